//! The metrics of quotas, prefixes and users. The report has only names that the client may see, and a
//! bounded number.

use vaylix_access::{PrefixUse, UsageReport, UserUse};

use super::{Page, label_value};

/// The name of a gauge, its help, and its value for one prefix or user.
type Gauge<T> = (&'static str, &'static str, fn(&T) -> Option<u64>);

const OF_PREFIXES: [Gauge<PrefixUse>; 3] = [
    (
        "vaylix_prefix_used_bytes",
        "Bytes under a prefix that count towards its quota. Requires the inspect permission, or read on the prefix.",
        |used| Some(used.bytes),
    ),
    ("vaylix_prefix_keys", "Number of keys under a prefix. The empty prefix counts all keys.", |used| {
        Some(used.key_count)
    }),
    ("vaylix_prefix_quota_bytes", "Quota of a prefix, in bytes.", |used| used.quota_bytes),
];

const OF_USERS: [Gauge<UserUse>; 3] = [
    (
        "vaylix_user_sessions",
        "Sessions per user on this node. Users without the inspect permission see only their own.",
        |used| Some(used.session_count),
    ),
    ("vaylix_user_watches", "Watches per user on this node.", |used| Some(used.watch_count)),
    ("vaylix_user_leases", "Leases per user in the cluster.", |used| Some(used.lease_count)),
];

/// Their part of the page.
pub(crate) fn text(fullest_quota: Option<f64>, report: &UsageReport) -> String {
    let mut page = Page::default();
    if let Some(ratio) = fullest_quota {
        page.gauge(
            "vaylix_quota_fullest_ratio",
            "Highest ratio of usage to quota among all prefixes; 0 if there are no quotas.",
            ratio,
        );
    }
    for gauge in OF_PREFIXES {
        write(&mut page, gauge, "prefix", report.prefixes.iter().map(|used| (&used.prefix, used)));
    }
    for gauge in OF_USERS {
        write(&mut page, gauge, "user", report.users.iter());
    }
    page.into_text()
}

fn write<'a, T: 'a>(
    page: &mut Page,
    (name, help, value_of): Gauge<T>,
    label: &str,
    rows: impl Iterator<Item = (&'a String, &'a T)>,
) {
    page.family(name, "gauge", help);
    for (subject, used) in rows {
        if let Some(value) = value_of(used) {
            page.sample(name, &format!("{{{label}=\"{}\"}}", label_value(subject)), value);
        }
    }
}
