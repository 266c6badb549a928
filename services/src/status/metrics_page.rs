//! Metrics in the text format of Prometheus.

use std::fmt::Write as _;
use std::time::Duration;

use vaylix_engine::histogram::{DurationHistogram, SizeHistogram};

/// A page being written.
#[derive(Default)]
pub struct MetricsPage(String);

impl MetricsPage {
    /// The content type of a page.
    pub const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

    /// The lines so far.
    #[must_use]
    pub fn into_text(self) -> String {
        self.0
    }

    /// Formats a time as decimal seconds, to the microsecond.
    #[must_use]
    pub fn seconds(time: Duration) -> String {
        let text = format!("{}.{:06}", time.as_secs(), time.subsec_micros());
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }

    /// Begins a metric of this type.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    /// Adds a value. `label` has its braces, or is empty.
    pub fn sample(&mut self, name: &str, label: &str, value: impl std::fmt::Display) {
        self.line(format_args!("{name}{label} {value}"));
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        self.family(name, "gauge", help);
        self.sample(name, "", value);
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, count: u64) {
        self.family(name, "counter", help);
        self.sample(name, "", count);
    }

    /// Adds the values of a histogram, in seconds. `label` has no braces.
    pub fn durations(&mut self, name: &str, label: &str, durations: &DurationHistogram) {
        let in_seconds = |us| Self::seconds(Duration::from_micros(us));
        let buckets = durations.cumulative().map(|(bound, count)| (bound.map(in_seconds), count));
        self.histogram(name, label, buckets, &in_seconds(durations.sum()));
    }

    /// Adds the values of a histogram without labels.
    pub fn sizes(&mut self, name: &str, sizes: &SizeHistogram) {
        let buckets = sizes.cumulative().map(|(bound, count)| (bound.map(|bound| bound.to_string()), count));
        self.histogram(name, "", buckets, &sizes.sum().to_string());
    }

    /// The last bucket has no upper bound and contains all values.
    fn histogram(
        &mut self,
        name: &str,
        label: &str,
        buckets: impl Iterator<Item = (Option<String>, u64)>,
        sum: &str,
    ) {
        let comma = if label.is_empty() { "" } else { "," };
        let mut all = 0;
        for (bound, count) in buckets {
            let bound = bound.as_deref().unwrap_or("+Inf");
            self.line(format_args!("{name}_bucket{{{label}{comma}le=\"{bound}\"}} {count}"));
            all = count;
        }
        let label = if label.is_empty() { String::new() } else { format!("{{{label}}}") };
        self.line(format_args!("{name}_sum{label} {sum}"));
        self.line(format_args!("{name}_count{label} {all}"));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.0, "{line}").expect("writing to a string does not fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_written_in_full() {
        assert_eq!(MetricsPage::seconds(Duration::from_micros(100)), "0.0001");
        assert_eq!(MetricsPage::seconds(Duration::from_secs(10)), "10");
        assert_eq!(MetricsPage::seconds(Duration::from_millis(2500)), "2.5");
        assert_eq!(MetricsPage::seconds(Duration::ZERO), "0");
    }

    #[test]
    fn the_last_bucket_of_a_histogram_counts_all_values() {
        let mut durations = DurationHistogram::default();
        durations.count(Duration::from_millis(3));
        let mut page = MetricsPage::default();
        page.durations("x_seconds", "surface=\"grpc\"", &durations);
        let lines: Vec<_> = page.0.lines().collect();
        assert_eq!(lines[0], "x_seconds_bucket{surface=\"grpc\",le=\"0.0001\"} 0");
        assert_eq!(lines[5], "x_seconds_bucket{surface=\"grpc\",le=\"0.005\"} 1");
        assert_eq!(lines[16], "x_seconds_bucket{surface=\"grpc\",le=\"+Inf\"} 1");
        assert_eq!(
            &lines[17..],
            ["x_seconds_sum{surface=\"grpc\"} 0.003", "x_seconds_count{surface=\"grpc\"} 1"]
        );
    }

    #[test]
    fn sizes_are_whole_numbers() {
        let mut sizes = SizeHistogram::default();
        sizes.count(3);
        sizes.count(5000);
        let mut page = MetricsPage::default();
        page.sizes("x_records", &sizes);
        let lines: Vec<_> = page.0.lines().collect();
        assert_eq!(
            lines[..3],
            ["x_records_bucket{le=\"1\"} 0", "x_records_bucket{le=\"2\"} 0", "x_records_bucket{le=\"4\"} 1"]
        );
        assert_eq!(
            lines[13..],
            ["x_records_bucket{le=\"+Inf\"} 2", "x_records_sum 5003", "x_records_count 2"]
        );
    }
}
