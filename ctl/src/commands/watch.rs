//! The changes of keys as they happen. The watch goes on at another endpoint when one is lost.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use vaylix_admin_proto::v1::*;
use vaylix_client::protocol::is_successor;
use vaylix_proto::Code as Stable;

use super::Session;
use super::keys::{SECRET, value_cell};
use crate::connection::Kind;
use crate::error::Error;
use crate::options::WatchChoice;
use crate::output::{print, print_status};
use crate::render::table::line;
use crate::render::{escaped, quoted};

/// Headings and fixed widths: changes are printed as they arrive, so the widest cell is unknown.
const HEADS: [&str; 5] = ["REVISION", "CHANGE", "VERSION", "KEY", "VALUE"];
const WIDTHS: [usize; 5] = [10, 14, 8, 24, 0];

/// How long no endpoint may go on with a watch before it ends.
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(60);
/// A quiet watch gets a sign of life each 15 to 30 seconds: an endpoint without one for this long is lost.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(60);
/// Pause before the endpoints are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A watch, whichever endpoint serves it.
struct Watch {
    /// Resumes after the last message.
    request: WatchRequest,
    has_begun: bool,
    /// Since when no endpoint has sent anything.
    silent_since: Option<Instant>,
    /// The id of the cluster that has sent the last message.
    cluster: Option<u128>,
}

/// Why a stream that was open sends nothing more.
enum End {
    /// The endpoint is lost, for this reason.
    Endpoint(&'static str),
    /// The server has ended the session. Whether the login still holds, only a new stream tells.
    Session,
}

pub(super) async fn run(mut session: Session, choice: &WatchChoice) -> Result<(), Error> {
    let pattern = &choice.pattern;
    if pattern.ends_with(['/', ':']) && !pattern.contains(['*', '?']) {
        print_status(&escaped(&format!(
            "note: {pattern} matches only the key with exactly that name; to watch the whole prefix, use {}",
            quoted(&format!("{pattern}*"))
        )))?;
    }
    let request = WatchRequest {
        pattern: pattern.clone(),
        after: choice.after.clone(),
        previous: choice.previous,
        keys_only: choice.keys_only,
        skip_state: choice.changes,
        reveal: choice.reveal,
        ..Default::default()
    };
    // A node of 0.19 starts a watch from unconfirmed data without saying so. This read finds a current node.
    session.client.allow_change_of_node();
    session.client.call(Kind::READ, WhoAmIRequest {}).await?;

    let mut watch = Watch { request, has_begun: false, silent_since: None, cluster: None };
    loop {
        let reason = match watch.follow(&mut session).await {
            Ok(End::Endpoint(reason)) => reason.to_owned(),
            Ok(End::Session) => {
                print_status("the server terminated the session; logging in again to resume the watch")?;
                sleep(RETRY_PAUSE).await;
                continue;
            }
            Err(error) if watch.has_begun && error.is_of_node() => {
                if watch.silent_since.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_TIME_MAX {
                    return Err(error);
                }
                error.to_string()
            }
            Err(error) => return Err(error),
        };
        if let Some(address) = session.client.leave_node() {
            print_status(&format!(
                "lost the connection to {address} ({reason}); resuming the watch on the next endpoint"
            ))?;
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl Watch {
    /// Prints what one endpoint sends.
    async fn follow(&mut self, session: &mut Session) -> Result<End, Error> {
        let mut stream = session.client.open(self.request.clone()).await?;
        if !std::mem::replace(&mut self.has_begun, true) {
            session.ui.show_heads(&WIDTHS, &HEADS)?;
        }
        loop {
            let response = match timeout(SILENCE_TIME_MAX, stream.next()).await {
                Ok(Ok(Some(response))) => response,
                Ok(Ok(None)) => return Ok(End::Endpoint("the stream was closed")),
                Ok(Err(error)) if error.is(Stable::AuthenticationRequired) => return Ok(End::Session),
                Ok(Err(error)) => return Err(error),
                Err(_elapsed) => return Ok(End::Endpoint("timed out")),
            };
            self.check_cluster(&response)?;
            self.silent_since = None;
            if !response.token.is_empty() {
                self.request.after.clone_from(&response.token);
            }
            show(session, &response, self.request.reveal)?;
        }
    }

    /// The watch follows a recovery, but goes to no other cluster, such as the copy of a rehearsal.
    fn check_cluster(&mut self, response: &WatchResponse) -> Result<(), Error> {
        let Some(header) = &response.header else { return Ok(()) };
        let named = u128::from_str_radix(&header.cluster_id, 16)
            .map_err(|error| Error::Local(format!("the server has sent an invalid cluster id: {error}")))?;
        if let Some(own) = self.cluster
            && named != own
            && !is_successor(named, own)
        {
            return Err(Error::Local(format!(
                "{}: the node {} belongs to another cluster than the one that was watched",
                Stable::AnotherCluster.code(),
                header.node_name
            )));
        }

        self.cluster = Some(named);
        Ok(())
    }
}

fn show(session: &Session, response: &WatchResponse, reveal: bool) -> Result<(), Error> {
    if !session.ui.is_table() {
        return session.ui.show_next(response, "");
    }
    if response.kind == "resync" {
        print_status(&format!(
            "the watch missed some changes ({}); listing the current keys again",
            response.reason
        ))?;
    }
    rows(response, reveal).iter().try_for_each(|row| print(&line(&WIDTHS, row)))
}

/// One row for each present key, and for each change.
fn rows(response: &WatchResponse, reveal: bool) -> Vec<[String; 5]> {
    let row = |revision: u64, change: &str, key: &str, entry: Option<&KeyEntry>| {
        let version = entry.map_or_else(|| "-".to_owned(), |entry| entry.version.to_string());
        let value = match entry {
            Some(entry) if entry.secret && !reveal => SECRET.to_owned(),
            Some(entry) => value_cell(&entry.value),
            None => String::new(),
        };
        [revision.to_string(), change.to_owned(), version, key.to_owned(), value]
    };
    let present = response.keys.iter().map(|key| row(key.modified_revision, "present", &key.key, Some(key)));
    let changes = response
        .changes
        .iter()
        .map(|change| row(change.revision, &change.cause, &change.key, change.entry.as_ref()));
    present.chain(changes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_goes_only_to_a_successor_of_its_cluster() {
        let request = WatchRequest::default();
        let mut watch = Watch { request, has_begun: true, silent_since: None, cluster: None };
        let mut check = |first_half: u64, second_half: u64| {
            let cluster_id = format!("{first_half:016x}{second_half:016x}");
            let header = Some(ResponseHeader { cluster_id, ..ResponseHeader::default() });
            watch.check_cluster(&WatchResponse { header, ..WatchResponse::default() })
        };

        check(7, u64::MAX).unwrap();
        check(7, u64::MAX).unwrap();
        assert!(check(8, 1 << 40).unwrap_err().to_string().starts_with("SRV-107"));
        check(3, 1).unwrap();
        assert!(check(7, u64::MAX).is_err(), "the replaced cluster");
    }

    #[test]
    fn a_change_is_one_line() {
        let entry = KeyEntry { key: "a".into(), value: b"x\ny".to_vec(), version: 2, ..KeyEntry::default() };
        let gone =
            KeyChange { revision: 9, cause: "deleted".into(), key: "b".into(), ..KeyChange::default() };
        let updated = KeyChange {
            revision: 8,
            cause: "updated".into(),
            key: "a".into(),
            entry: Some(entry),
            ..gone.clone()
        };
        let response = WatchResponse { changes: vec![updated, gone], ..WatchResponse::default() };
        assert_eq!(
            rows(&response, false),
            [["8", "updated", "2", "a", "x\\ny"], ["9", "deleted", "-", "b", ""]]
        );
    }
}
