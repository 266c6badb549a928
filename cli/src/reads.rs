//! Reads without `--consistency`: linearizable, or a follower's local state if no node confirms them in time.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use vaylix_client::protocol::{CallError, Cluster, ClusterConfig, Endpoint, Transaction};
use vaylix_proto::{Code, Command, ErrorReply, Reply};

/// The pause before the only server is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long the nodes have to confirm a read after the previous one has timed out.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type Response = Result<Result<Reply, ErrorReply>, CallError>;

/// The default reads of one session.
#[derive(Default)]
pub(crate) struct DefaultReads {
    /// Whether the last read was stale. A script must not wait for the full timeout on every line.
    is_in_outage: bool,
}

impl DefaultReads {
    /// Sends any command. If the response may be stale, it comes with the address of its node.
    pub(crate) async fn call(
        &mut self,
        cluster: &mut Cluster,
        config: &ClusterConfig,
        command: &Command,
    ) -> (Response, Option<Endpoint>) {
        // A write may succeed, so the read after it gets the full timeout.
        self.is_in_outage &= !command.rules().leader_only;
        if !config.connection.linearizable_reads
            || !has_local_answer(command)
            || cluster.transaction() != Transaction::Closed
        {
            return (cluster.call(command).await, None);
        }
        let mut config = config.clone();
        config.connection.credentials = cluster.login().cloned();
        if self.is_in_outage
            && !is_confirmed_anywhere(&config, command).await
            && let Some((reply, node)) = read_locally(config.clone(), cluster, command).await
        {
            return (Ok(Ok(reply)), Some(node));
        }
        self.is_in_outage = false;
        let deadline = Instant::now() + config.deadline;
        let mut response = cluster.call(command).await;
        // With several servers, the call has retried already.
        while !cluster.has_choice() && is_unconfirmed(&response, cluster) && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
            response = cluster.call(command).await;
        }
        if is_unconfirmed(&response, cluster)
            && !is_under_lock()
            && let Some((reply, node)) = read_locally(config, cluster, command).await
        {
            self.is_in_outage = true;
            return (Ok(Ok(reply)), Some(node));
        }
        (response, None)
    }
}

/// Whether a program under `vaylix-client lock` has started this client.
pub(crate) fn is_under_lock() -> bool {
    std::env::var_os("VAYLIX_LOCK").is_some()
}

/// Whether the command only reads replicated state, and a follower can answer it without a leader.
fn has_local_answer(command: &Command) -> bool {
    let rules = command.rules();
    match command {
        Command::Auth { .. } | Command::Backup => false,
        // It counts as stateless, but on a linearizable connection it needs a leader.
        Command::MaintenanceStatus => true,
        _ => rules.is_repeatable && !rules.leader_only && !rules.is_stateless,
    }
}

fn is_unconfirmed(response: &Response, cluster: &Cluster) -> bool {
    match response.as_ref().map(|answer| answer.as_ref().map_err(ErrorReply::known_code)) {
        Ok(Err(Some(Code::FollowerWriteRejected | Code::ReplicationAcknowledgementUnavailable))) => true,
        // This is the failure of the last node that was tried. Another one may have a state to read.
        Ok(Err(Some(Code::EngineWorkerClosed))) => cluster.has_choice(),
        Err(_) => cluster.has_choice() && !cluster.is_usable(),
        Ok(_) => false,
    }
}

/// Asks each server once. The replies are discarded, because only the session verifies a server's cluster id.
async fn is_confirmed_anywhere(config: &ClusterConfig, command: &Command) -> bool {
    let probe = |seed: &Endpoint| {
        let config = ClusterConfig { seeds: vec![seed.clone()], ..config.clone() };
        timeout(PROBE_TIMEOUT, read(config, command.clone()))
    };
    let probes: JoinSet<_> = config.seeds.iter().map(probe).collect();
    probes.join_all().await.iter().any(|result| matches!(result, Ok(Some(_))))
}

/// Reads the state of a follower in the session's cluster. A former leader refuses local reads of keys.
async fn read_locally(
    mut config: ClusterConfig,
    session: &Cluster,
    command: &Command,
) -> Option<(Reply, Endpoint)> {
    config.connection.linearizable_reads = false;
    // The first server decides which cluster the new connection accepts.
    config.seeds.sort_by_key(|seed| seed != session.at());
    // This read waits for no election, only for servers that hang.
    config.deadline /= 2;
    let (reply, source) = read(config, command.clone()).await?;
    (source.id() == session.id()).then(|| (reply, source.at().clone()))
}

/// Reads on a new connection. After a failure, the caller reports the error of the linearizable read.
async fn read(config: ClusterConfig, command: Command) -> Option<(Reply, Cluster)> {
    let mut cluster = Cluster::connect(config).await.ok()?;
    cluster.log_in().await.ok()?.ok()?;
    let reply = cluster.call(&command).await.ok()?.ok()?;
    Some((reply, cluster))
}
