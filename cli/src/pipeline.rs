//! Sends the consecutive reads of a script together, so that they share one round trip.
//!
//! Any other command is sent only after the previous response: if a line fails, the script may have to stop.

use std::collections::VecDeque;

use vaylix_client::protocol::Cluster;
use vaylix_proto::table::Class;
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Code, Command};

use crate::reads::Response;

/// The number of responses that are kept in memory.
const READS_MAX: usize = 64;

/// The responses to the next lines of a script.
#[derive(Default)]
pub(crate) struct Pipeline {
    responses: VecDeque<(Command, Response)>,
    /// Whether the last command was a successful read. Only then is the connection known to serve reads.
    pub(crate) follows_read: bool,
}

impl Pipeline {
    /// Sends the reads at the start of `upcoming`, which is the part of the script that is already available.
    pub(crate) async fn fill(&mut self, cluster: &mut Cluster, upcoming: &[u8]) {
        if !self.follows_read || !self.responses.is_empty() {
            return;
        }

        let reads = leading_reads(upcoming);
        let responses = cluster.pipeline_here(&reads).await;

        // The other reads are sent again in their turn, with the usual retries. So are all reads after them, which
        // could otherwise show an older state.
        let is_final = |response: &Response| match response {
            Ok(Ok(_)) => true,
            Ok(Err(refusal)) => refusal.known_code() == Some(Code::PermissionDenied),
            Err(_) => !cluster.has_choice(),
        };
        self.responses = reads.into_iter().zip(responses.into_iter().take_while(is_final)).collect();
    }

    /// The response to the script's next command, if that was sent ahead.
    pub(crate) fn take(&mut self, command: &Command) -> Option<Response> {
        let (sent, response) = self.responses.pop_front()?;
        if sent != *command {
            self.responses.clear();
            return None;
        }
        Some(response)
    }
}

/// Whether the command reads keys, and leaves neither a watch nor a cursor on the server.
pub(crate) fn is_plain_read(command: &Command) -> bool {
    let rules = command.rules();
    rules.class == Class::Read
        && !rules.leader_only
        && !matches!(command, Command::Watch { .. } | Command::Scan { .. })
}

fn leading_reads(script: &[u8]) -> Vec<Command> {
    let read = |line: &[u8]| {
        let line = std::str::from_utf8(line.strip_suffix(b"\n")?).ok()?;
        match parse_line(line.trim()) {
            Ok(Line::Command(command)) if is_plain_read(&command) => Some(command),
            _ => None,
        }
    };
    let lines = script.split_inclusive(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
    lines.map_while(read).take(READS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_reads_before_any_other_line_are_sent_ahead() {
        for (script, count) in [
            ("get a\r\n\nrange a*\nshow key a\n", 3),
            ("get a\nget b", 1),
            ("get a\nset a 1\nget a\n", 1),
            ("getdel a\n", 0),
            ("renew 7\n", 0),
            ("multi\nget a\n", 0),
            ("txn\nget a\n", 0),
            ("auth ann secret\nget a\n", 0),
            ("exit\nget a\n", 0),
            ("watch a\n", 0),
            (&"get a\n".repeat(100), READS_MAX),
        ] {
            assert_eq!(leading_reads(script.as_bytes()).len(), count, "{script}");
        }
    }
}
