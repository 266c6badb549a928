//! `range` against a server whose pages are short.

use bytes::Bytes;
use vaylix_proto::{Code, Command, ErrorReply, RangeOutput, Reply};

use crate::mock_server::{Action, MockServer};
use crate::process::{Run, client};

/// Runs `range *` with these words. The server returns one of the keys `a`, `b` and `c` in each page, but refuses the
/// page of the key `refused`.
fn range(words: &[&str], refused: &'static str) -> Run {
    let server = MockServer::start(move |command| {
        let Command::Range { output, after, .. } = command else { return Action::Answer(Ok(Reply::Ok)) };
        let is_next = |key: &&str| after.as_deref().is_none_or(|after| after < *key);
        let key = ["a", "b", "c"].into_iter().find(is_next).expect("the last page has no continuation");
        if key == refused {
            return Action::Answer(Err(ErrorReply::new(Code::PermissionDenied, "permission denied")));
        }
        let mut slots = vec![Some("7"), (key != "c").then_some(key), Some(key)];
        if *output == RangeOutput::Entries {
            slots.extend([Some("v"), Some("1"), Some("2"), Some("3"), None]);
        }
        Action::Answer(Ok(Reply::Strings(slots.into_iter().map(|slot| slot.map(Bytes::from)).collect())))
    });
    client(&[&["--port", &server.port(), "range", "*"], words].concat(), &[], "")
}

#[test]
fn range_fetches_the_rest_of_a_short_page() {
    assert_eq!(range(&["keys"], "").stdout, "key=a\nkey=b\nkey=c\n");

    let limited = range(&["limit", "2"], "").stdout;
    let starts: Vec<_> = limited.lines().filter_map(|line| line.split(',').next()).collect();
    assert_eq!(starts, ["key=a", "key=b", "there are more keys: continue with after b"]);
}

#[test]
fn range_prints_no_keys_if_a_later_page_fails() {
    let run = range(&["keys"], "c");
    assert_eq!(run.stdout, "");
    assert!(run.stderr.contains("SRV-017"), "{}", run.stderr);
}
