//! The listeners for HTTP and gRPC while they run. All start and stop in the same way.

use std::io;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{error, warn};
use vaylix_http::{Network, Socket};
use vaylix_services::{BoxFuture, Gateway};

use crate::options::Options;

/// The running listeners.
pub(crate) struct Listeners {
    stop: watch::Sender<bool>,
    tasks: Vec<(&'static str, JoinHandle<()>)>,
    trusted_proxies: Vec<Network>,
    /// See [`Listeners::start_after_bootstrap`].
    gateway: Option<Gateway>,
}

impl Listeners {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            stop: watch::Sender::new(false),
            tasks: Vec::new(),
            trusted_proxies: options.trusted_proxy.clone(),
            gateway: None,
        }
    }

    /// Listeners that start from now on leave connections in the socket's backlog during a delayed bootstrap.
    /// They would close the gRPC connections of a node that is not ready.
    pub(crate) fn start_after_bootstrap(&mut self, gateway: &Gateway) {
        self.gateway = Some(gateway.clone());
    }

    /// Serves `socket` on `runtime` from now on. `serve` gets the future that tells it to stop.
    pub(crate) fn start(
        &mut self,
        runtime: &Handle,
        name: &'static str,
        socket: Socket,
        has_clear_logins: bool,
        serve: impl FnOnce(Socket, BoxFuture<'static, ()>) -> BoxFuture<'static, io::Result<()>>,
    ) {
        let address = socket.local_addr();
        if has_clear_logins && !address.ip().is_loopback() {
            warn!("{name} on {address} has no TLS: credentials are sent in clear text");
        }
        let mut stopping = self.stop.subscribe();
        // An error means that the sender is gone, which is a reason to stop too.
        let shutdown = async move { drop(stopping.wait_for(|stop| *stop).await) };
        let served = serve(socket.behind(&self.trusted_proxies), Box::pin(shutdown));
        let gateway = self.gateway.clone();
        let mut stopping = self.stop.subscribe();
        let task = runtime.spawn(async move {
            if let Some(gateway) = gateway {
                tokio::select! {
                    () = gateway.wait_for_bootstrap() => {}
                    _ = stopping.changed() => {}
                }
            }
            if let Err(error) = served.await {
                error!(%error, "{name} failed");
            }
        });
        self.tasks.push((name, task));
    }

    /// Stops accepting connections, and gives requests in progress a short time to finish.
    pub(crate) async fn stop(self) {
        self.stop.send_replace(true);
        for (name, task) in self.tasks {
            if let Err(error) = task.await {
                error!(%error, "{name} task failed");
            }
        }
    }
}
