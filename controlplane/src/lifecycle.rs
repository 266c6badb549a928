//! The state of the server between start and stop.

use std::sync::{Arc, OnceLock};

use tokio::runtime::Handle;
use tokio::sync::watch;
use vaylix_services::{Gateway, NodeHealth, Services};

use crate::handlers::Handlers;
use crate::metrics_history::MetricsHistory;
use crate::recent_delays::DelayHistory;
use crate::request_metrics::RequestMetrics;
use crate::settings::Setting;

/// The progress of the start, for `/startupz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartupProgress {
    /// The current step.
    pub what: &'static str,
    /// The unit of the progress, `bytes` or `entries`; empty if it is not measured.
    pub unit: &'static str,
    /// How many are done.
    pub done: u64,
    /// How many there are.
    pub total: u64,
}

/// Returns the progress of the start; `None` before it has begun.
type ProgressFn = dyn Fn() -> Option<StartupProgress> + Send + Sync;

/// The state of the server, for all requests. Clones share it.
#[derive(Clone)]
pub struct Lifecycle(Arc<Shared>);

/// The state of the server. It only moves forward.
#[derive(Default)]
struct ServerState {
    /// None until the server is ready.
    services: Option<Arc<Services>>,
    is_stopping: bool,
}

struct Shared {
    state: watch::Sender<ServerState>,
    handlers: Handlers,
    progress: Box<ProgressFn>,
    request_metrics: RequestMetrics,
    settings: Vec<Setting>,
    metrics_history: MetricsHistory,
    delay_history: DelayHistory,
    /// Known once the server is ready.
    node_id: OnceLock<String>,
}

impl Lifecycle {
    /// A server that is starting with these settings; `progress` returns its progress. Requests run on
    /// `handlers`, which must serve neither probes nor other nodes.
    #[must_use]
    pub fn starting(
        settings: Vec<Setting>,
        handlers: Handle,
        progress: impl Fn() -> Option<StartupProgress> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Shared {
            state: watch::Sender::default(),
            handlers: Handlers::new(handlers),
            progress: Box::new(progress),
            request_metrics: RequestMetrics::default(),
            settings,
            metrics_history: MetricsHistory::default(),
            delay_history: DelayHistory::default(),
            node_id: OnceLock::new(),
        }))
    }

    /// The server is ready: from now on requests go to `services`.
    pub fn serve(&self, services: Arc<Services>) {
        self.0.node_id.get_or_init(|| services.reports.node_health().node_id);
        self.0.state.send_if_modified(|state| {
            let is_next = state.services.is_none() && !state.is_stopping;
            if is_next {
                state.services = Some(services);
            }
            is_next
        });
    }

    /// A function that returns this state while the server exists, and does not keep it alive.
    pub(crate) fn downgrade(&self) -> impl Fn() -> Option<Self> + Send + Sync + use<> {
        let weak = Arc::downgrade(&self.0);
        move || weak.upgrade().map(Self)
    }

    /// The server is stopping: from now on its probes say so.
    pub fn stop(&self) {
        self.0.state.send_modify(|state| state.is_stopping = true);
    }

    /// The gateway, once the server is ready.
    pub(crate) fn gateway(&self) -> Option<Gateway> {
        self.0.state.borrow().services.as_ref().map(|services| services.gateway.clone())
    }

    /// The features, once the server is ready.
    pub(crate) fn services(&self) -> Option<Arc<Services>> {
        self.0.state.borrow().services.clone()
    }

    pub(crate) fn handlers(&self) -> &Handlers {
        &self.0.handlers
    }

    /// The settings that the server was started with.
    pub(crate) fn settings(&self) -> &[Setting] {
        &self.0.settings
    }

    /// The recent history for the web console.
    pub(crate) fn metrics_history(&self) -> &MetricsHistory {
        &self.0.metrics_history
    }

    pub(crate) fn delay_history(&self) -> &DelayHistory {
        &self.0.delay_history
    }

    /// The ids of this node and of its cluster; `None` before the server is ready. The second changes when the
    /// node joins a cluster.
    pub(crate) fn ids(&self) -> Option<(&str, [u8; 16])> {
        let cluster_id = self.0.state.borrow().services.as_ref()?.gateway.cluster_id();
        Some((self.0.node_id.get()?.as_str(), cluster_id))
    }

    /// The counters of requests to the control plane.
    pub(crate) fn request_metrics(&self) -> &RequestMetrics {
        &self.0.request_metrics
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.0.state.borrow().is_stopping
    }

    /// The progress of the start; `None` before it has begun and when it is complete.
    pub(crate) fn startup_progress(&self) -> Option<StartupProgress> {
        if self.gateway().is_none() && !self.is_stopping() { (self.0.progress)() } else { None }
    }

    /// The current health of the node; `None` before the server is ready.
    pub(crate) fn health(&self) -> Option<NodeHealth> {
        self.services().map(|services| services.reports.node_health())
    }

    /// A receiver for later changes of the state.
    pub(crate) fn changes(&self) -> Changes {
        Changes(self.0.state.subscribe())
    }
}

/// Follows a [`Lifecycle`].
pub(crate) struct Changes(watch::Receiver<ServerState>);

impl Changes {
    /// Whether the server is stopping.
    pub(crate) fn is_stopping(&self) -> bool {
        self.0.borrow().is_stopping
    }

    /// Returns when the server is stopping.
    pub(crate) async fn stopping(&mut self) {
        if self.0.wait_for(|state| state.is_stopping).await.is_err() {
            // The sender is gone with the server.
            std::future::pending::<()>().await;
        }
    }

    /// Returns at the next change.
    pub(crate) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            // The sender is gone with the server.
            std::future::pending::<()>().await;
        }
    }
}
