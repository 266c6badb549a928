//! Counts the requests to the control plane, by protocol.

use std::time::Duration;

use axum::response::Response;
use parking_lot::Mutex;
use vaylix_services::DurationHistogram;

/// The protocol of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Http,
    Probe,
}

impl Protocol {
    pub(crate) const ALL: [Self; 3] = [Self::Grpc, Self::Http, Self::Probe];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Http => "http",
            Self::Probe => "probe",
        }
    }
}

/// Counts the requests to the control plane.
#[derive(Default)]
pub(crate) struct RequestMetrics(Mutex<[RequestCounts; Protocol::ALL.len()]>);

#[derive(Clone, Default)]
pub(crate) struct RequestCounts {
    pub(crate) refused: u64,
    pub(crate) durations: DurationHistogram,
}

impl RequestMetrics {
    /// The counts so far, in the order of [`Protocol::ALL`].
    pub(crate) fn counts(&self) -> [RequestCounts; Protocol::ALL.len()] {
        self.0.lock().clone()
    }

    /// Counts a response; for a stream, its beginning.
    pub(crate) fn count(&self, protocol: Protocol, response: &Response, duration: Duration) {
        let grpc_status = response.headers().get("grpc-status");
        let is_refused = response.status().is_client_error()
            || response.status().is_server_error()
            || grpc_status.is_some_and(|status| status != "0");
        let counts = &mut self.0.lock()[protocol as usize];
        counts.refused += u64::from(is_refused);
        counts.durations.count(duration);
    }
}
