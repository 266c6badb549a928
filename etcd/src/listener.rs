//! etcd's API as the service of a listener, and what its requests share.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Instant;

use axum::body::Body;
use http::{Request, Response};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use uuid::Uuid;
use vaylix_etcd_proto::etcdserverpb::ResponseHeader;
use vaylix_fairness::User;
use vaylix_http::{
    Client, ClientCertificate, Failure, Limits, PendingBodies, Permit, Place, Service, ShareLimit, Socket,
};
use vaylix_proto::RequestId;
use vaylix_services::etcd::{Etcd, LastToken};
use vaylix_services::{BoxFuture, Gateway, Metric, Reports, Services, SharedConnection, TokenKey};
use vaylix_tls::{SharedTlsConfig, UserRule};

use crate::limits::{
    ANONYMOUS_BODIES_MAX, ANONYMOUS_WAITS_MAX, CALLS_MAX, CALLS_PER_CONNECTION_MAX, CERTIFICATE_AGE_MAX,
    CONNECTION_WINDOW_BYTES, EXPIRED_WATCHES_MAX, HEALTH_WATCHES_MAX, MEMORY_PER_CALL_BYTES,
    OVERLAPPING_RENEWALS_MAX, STOP_GRACE, STREAM_WINDOW_BYTES, TERM_AGE_MAX, VALUE_BYTES_DEFAULT,
    WAITING_PROBES_MAX,
};
use crate::metrics::Metrics;
use crate::room::{ConnectionRooms, UserRooms};
use crate::routes;

const LISTENER: vaylix_services::Listener = vaylix_services::Listener::Etcd;

/// The settings of the listener.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The certificate, when it speaks TLS.
    pub tls: Option<SharedTlsConfig>,
    /// How certificates of clients name users, if they do.
    pub user_rule: Option<UserRule>,
    /// The key of the tokens that `Authenticate` returns.
    pub token_key: TokenKey,
    /// Where clients reach this node; none if each is told the address that it has used.
    pub url: Option<String>,
    /// Concurrent connections.
    pub connections_max: usize,
    /// Conditions, and steps of one branch, of a transaction.
    pub branch_len_max: usize,
}

/// Serves until `shutdown` completes, then gives calls in progress a short time to finish.
///
/// # Errors
/// When the socket cannot be registered with the runtime.
pub fn serve(
    socket: Socket,
    settings: Settings,
    Services { gateway, etcd, reports, .. }: &Services,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, io::Result<()>> {
    let limits = Limits {
        connections_max: settings.connections_max,
        streams_per_connection_max: CALLS_PER_CONNECTION_MAX,
        connection_window_bytes: CONNECTION_WINDOW_BYTES,
        stream_window_bytes: STREAM_WINDOW_BYTES,
        stop_grace: STOP_GRACE,
        // Go's client keeps a spare connection to each node, and cannot open it again while DNS is down.
        keeps_idle_http2: true,
        ..Limits::DEFAULT
    };
    let http = vaylix_http::Settings {
        tls: settings.tls.clone(),
        limits,
        connection_id_base: LISTENER.connection_id_base(),
    };
    let rooms = UserRooms::new(gateway.room_bytes());
    let calls_max = gateway.within_memory(CALLS_MAX, MEMORY_PER_CALL_BYTES);
    let metrics = Arc::new(Metrics::new(routes::grpc_methods()));
    let shown = Arc::clone(&metrics);
    etcd.set_metrics(move |figures| shown.text(figures));
    let shared = Arc::new(Shared {
        request_bytes_max: gateway.limits().value_bytes_max.max(VALUE_BYTES_DEFAULT),
        gateway: gateway.clone(),
        etcd: etcd.clone(),
        reports: reports.clone(),
        settings,
        waits: ShareLimit::new(calls_max, calls_max / 4 * 3),
        calls: ShareLimit::new(calls_max, calls_max / 4 * 3),
        anonymous_bodies: PendingBodies::new(ANONYMOUS_BODIES_MAX),
        probes: PendingBodies::new(WAITING_PROBES_MAX),
        health_watches: ShareLimit::new(HEALTH_WATCHES_MAX, HEALTH_WATCHES_MAX / 4),
        expired_watches: ShareLimit::new(EXPIRED_WATCHES_MAX, EXPIRED_WATCHES_MAX / 4),
        metrics,
        rooms,
        credentials_warning: Once::new(),
        header: Mutex::default(),
        stopping: watch::Sender::new(false),
    });
    let listener = Listener(Arc::clone(&shared));
    let shutdown = async move {
        shutdown.await;
        shared.stopping.send_replace(true);
    };
    Box::pin(socket.serve(listener, http, shutdown))
}

/// What all requests share.
pub(crate) struct Shared {
    pub(crate) gateway: Gateway,
    pub(crate) etcd: Etcd,
    pub(crate) reports: Reports,
    pub(crate) settings: Settings,
    /// The largest request that writes.
    pub(crate) request_bytes_max: usize,
    /// Watches and calls that wait for a lock, by user. They must not use up the calls that end their wait.
    pub(crate) waits: ShareLimit<User>,
    /// All other calls in progress, by user.
    pub(crate) calls: ShareLimit<User>,
    pub(crate) anonymous_bodies: PendingBodies,
    /// Probes that wait for a majority.
    pub(crate) probes: PendingBodies,
    pub(crate) health_watches: ShareLimit<User>,
    pub(crate) expired_watches: ShareLimit<User>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) rooms: UserRooms,
    /// Only the first call without credentials is logged, because anyone can send such calls.
    pub(crate) credentials_warning: Once,
    /// The last header, and when its term was read.
    header: Mutex<Option<(Instant, ResponseHeader)>>,
    stopping: watch::Sender<bool>,
}

impl Shared {
    /// The header of a response about the state at this revision.
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        let mut known = self.header.lock();
        known.take_if(|(at, header)| at.elapsed() > TERM_AGE_MAX || header.cluster_id == 0);
        let (_, header) = known.get_or_insert_with(|| {
            let standing = self.etcd.standing();
            let (cluster_id, member_id, raft_term) = (standing.cluster, standing.node, standing.term);
            (Instant::now(), ResponseHeader { cluster_id, member_id, raft_term, revision: 0 })
        });
        Some(ResponseHeader { revision: revision.cast_signed(), ..*header })
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Returns when the listener begins to stop.
    pub(crate) async fn stopping(&self) {
        // The sender lives as long as `self`.
        drop(self.stopping.subscribe().wait_for(|is_stopping| *is_stopping).await);
    }
}

/// The client of a connection.
pub(crate) struct Connection {
    pub(crate) shared: SharedConnection,
    pub(crate) certificate: Option<Arc<ClientCertificate>>,
    /// The address at which it has reached this machine.
    pub(crate) local: SocketAddr,
    pub(crate) place: Place,
    pub(crate) rooms: ConnectionRooms,
    pub(crate) anonymous_waits: Semaphore,
    pub(crate) overlapping_renewals: Semaphore,
    pub(crate) last_token: LastToken,
    /// The id of its next request: a UUID, counted up.
    request_id: Mutex<u128>,
}

impl Connection {
    pub(crate) fn next_request_id(&self) -> RequestId {
        let mut id = self.request_id.lock();
        *id = id.wrapping_add(1);
        id.to_be_bytes()
    }
}

struct Listener(Arc<Shared>);

impl Service for Listener {
    type Connection = Arc<Connection>;

    const MENDS_AUTHORITY: bool = true;

    fn takes_grpc(&self) -> bool {
        // etcd clients spread their calls over all open connections, whatever errors they get.
        self.0.gateway.is_caught_up() && !self.0.gateway.is_stalled()
    }

    fn stalled(&self) -> impl Future<Output = ()> + Send {
        self.0.gateway.stall_changed(false)
    }

    fn connect(&self, client: Client<'_>) -> Self::Connection {
        let Shared { gateway, settings, rooms, .. } = &*self.0;
        let certificate =
            ClientCertificate::of(&client, settings.tls.as_ref(), settings.user_rule, CERTIFICATE_AGE_MAX);
        Arc::new(Connection {
            shared: SharedConnection::new(gateway, LISTENER.connection(client.id, client.peer)),
            certificate: certificate.map(Arc::new),
            local: client.local,
            place: client.place,
            rooms: rooms.for_connection(),
            anonymous_waits: Semaphore::new(ANONYMOUS_WAITS_MAX),
            overlapping_renewals: Semaphore::new(OVERLAPPING_RENEWALS_MAX),
            last_token: LastToken::default(),
            request_id: Mutex::new(Uuid::now_v7().as_u128()),
        })
    }

    fn handle(
        &self,
        request: Request<Body>,
        connection: Self::Connection,
    ) -> impl Future<Output = (Response<Body>, Option<Permit>)> + Send {
        routes::handle(Arc::clone(&self.0), connection, request)
    }

    fn report(&self, failure: Failure<'_>) {
        if let Failure::Handshake(..) = failure {
            self.0.gateway.counters().increment(Metric::TlsHandshakeFailures);
        }
        vaylix_http::log_failure!(failure, "etcd", full: warn "etcd.accept");
    }
}
