//! Reads without `--consistency`: they are linearizable, and wait for an election.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use vaylix_client::protocol::{CallError, Cluster, ClusterConfig, Transaction};
use vaylix_proto::{Code, Command, ErrorReply, Reply};

/// The pause before the only server is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) type Response = Result<Result<Reply, ErrorReply>, CallError>;

/// Sends any command.
#[expect(clippy::result_large_err, reason = "the error type of the client library")]
pub(crate) async fn call(cluster: &mut Cluster, config: &ClusterConfig, command: &Command) -> Response {
    if !config.connection.linearizable_reads
        || !reads_state(command)
        || cluster.transaction() != Transaction::Closed
    {
        return cluster.call(command).await;
    }

    let deadline = Instant::now() + config.deadline;
    let mut response = cluster.call(command).await;
    // With several servers, the call has retried already.
    while !cluster.has_choice() && is_unconfirmed(&response, cluster) && Instant::now() < deadline {
        sleep(RETRY_PAUSE).await;
        response = cluster.call(command).await;
    }

    if *command == Command::MaintenanceStatus
        && is_unconfirmed(&response, cluster)
        && let Some(reply) = local_maintenance_status(config.clone(), cluster).await
    {
        return Ok(Ok(reply));
    }
    response
}

/// Whether the command only reads replicated state, so that a leader has to confirm it.
fn reads_state(command: &Command) -> bool {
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

/// The maintenance mode as a node of the session's cluster knows it. An operator needs it without a quorum too.
/// After a failure, the caller reports the error of the linearizable read.
async fn local_maintenance_status(mut config: ClusterConfig, session: &Cluster) -> Option<Reply> {
    config.connection.linearizable_reads = false;
    config.connection.credentials = session.login().cloned();
    // The first server decides which cluster the new connection accepts.
    config.seeds.sort_by_key(|seed| seed != session.at());
    // This read waits for no election, only for servers that hang.
    config.deadline /= 2;

    let mut source = Cluster::connect(config).await.ok()?;
    source.log_in().await.ok()?.ok()?;
    let reply = source.call(&Command::MaintenanceStatus).await.ok()?.ok()?;
    (source.id() == session.id()).then_some(reply)
}
