//! Completes the commands that the server executes in parts: `range` and `delrange`.

use vaylix_proto::{Command, RangeOutput, Reply, Text};

use crate::error::Error;
use crate::session::Answer;

/// The slots before the keys of a page: the revision, and the key after which the next page begins.
const HEAD_SLOTS: usize = 2;
const AFTER_SLOT: usize = 1;

/// The slots of a key with its value and attributes.
const ENTRY_SLOTS: usize = 6;

/// The most keys that the server deletes for one request.
const DELETED_KEYS_MAX: u64 = 10_000;

/// The answer to a command, for all its parts. If a later part fails, the answer is that failure.
pub(crate) fn whole_answer(
    command: &Command,
    mut send: impl FnMut(&Command) -> Result<Answer, Error>,
) -> Result<Answer, Error> {
    match command {
        Command::DelRange { limit: 0, .. } => delete_all(|| send(command)),
        _ => join_pages(command, send),
    }
}

fn delete_all(mut delete_part: impl FnMut() -> Result<Answer, Error>) -> Result<Answer, Error> {
    let mut earlier = 0;
    loop {
        let mut answer = delete_part()?;
        let Answer::Received { reply: Ok(Reply::Count(count)), .. } = &mut answer else { return Ok(answer) };
        if *count < DELETED_KEYS_MAX {
            *count += earlier;
            return Ok(answer);
        }
        earlier += *count;
    }
}

/// For `range`, the answer has all keys up to the limit, and the revision of the first page. A page can end at any key,
/// because of its size or for lack of memory on the server.
fn join_pages(
    command: &Command,
    mut send: impl FnMut(&Command) -> Result<Answer, Error>,
) -> Result<Answer, Error> {
    let mut answer = send(command)?;
    let Command::Range { pattern, output, limit, .. } = command else { return Ok(answer) };
    let Answer::Received { reply: Ok(Reply::Strings(slots)), .. } = &mut answer else { return Ok(answer) };
    let slots_per_key = if *output == RangeOutput::Keys { 1 } else { ENTRY_SLOTS };

    while let Some(Some(last)) = slots.get(AFTER_SLOT) {
        let key_count = u32::try_from((slots.len() - HEAD_SLOTS) / slots_per_key).unwrap_or(u32::MAX);
        if *limit > 0 && key_count >= *limit {
            break;
        }
        let after = Text::from(String::from_utf8_lossy(last).into_owned());
        let rest = Command::Range {
            pattern: pattern.clone(),
            output: *output,
            after: Some(after),
            limit: limit.saturating_sub(key_count),
        };
        match send(&rest)? {
            Answer::Received { reply: Ok(Reply::Strings(mut page)), .. } if page.len() >= HEAD_SLOTS => {
                slots[AFTER_SLOT] = page[AFTER_SLOT].take();
                slots.extend(page.drain(HEAD_SLOTS..));
            }
            failure => return Ok(failure),
        }
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use vaylix_proto::{Code, ErrorReply};

    use super::*;

    /// The reply to `range *`. The server has one of the keys `a`, `b` and `c` in each page, but refuses the page of
    /// the key `refused`.
    fn range(output: RangeOutput, limit: u32, refused: &str) -> Result<Reply, ErrorReply> {
        let send = |command: &Command| {
            let Command::Range { after, .. } = command else { panic!("{command:?}") };
            let is_next = |key: &&str| after.as_deref().is_none_or(|after| after < *key);
            let key = ["a", "b", "c"].into_iter().find(is_next).expect("the last page has no continuation");
            let reply = if key == refused {
                Err(ErrorReply::new(Code::PermissionDenied, "permission denied"))
            } else {
                Ok(page(output, (key != "c").then_some(key), &[key]))
            };
            Ok(Answer::Received { reply, is_queued: false })
        };
        let command = Command::Range { pattern: "*".into(), output, after: None, limit };
        let Ok(Answer::Received { reply, .. }) = whole_answer(&command, send) else { panic!("no answer") };
        reply
    }

    fn page(output: RangeOutput, after: Option<&'static str>, keys: &[&'static str]) -> Reply {
        let mut slots = vec![Some("7"), after];
        for key in keys {
            slots.push(Some(*key));
            if output == RangeOutput::Entries {
                slots.extend([Some("v"), Some("1"), Some("2"), Some("3"), None]);
            }
        }
        Reply::Strings(slots.into_iter().map(|slot| slot.map(Bytes::from)).collect())
    }

    #[test]
    fn short_pages_are_joined_up_to_the_limit() {
        for output in [RangeOutput::Keys, RangeOutput::Entries] {
            assert_eq!(range(output, 0, ""), Ok(page(output, None, &["a", "b", "c"])));
            assert_eq!(range(output, 2, ""), Ok(page(output, Some("b"), &["a", "b"])));
        }
    }

    #[test]
    fn delrange_deletes_all_keys_unless_it_has_a_limit() {
        for (limit, expected) in [(0, 20_001), (10_000, 10_000)] {
            let mut left: u64 = 20_001;
            let send = |_: &Command| {
                let count = left.min(10_000);
                left -= count;
                Ok(Answer::Received { reply: Ok(Reply::Count(count)), is_queued: false })
            };
            let command = Command::DelRange { pattern: "*".into(), limit };
            let Ok(Answer::Received { reply, .. }) = whole_answer(&command, send) else {
                panic!("no answer")
            };
            assert_eq!(reply, Ok(Reply::Count(expected)));
            assert_eq!(left, 20_001 - expected);
        }
    }

    #[test]
    fn the_failure_of_a_later_page_is_the_answer() {
        assert_eq!(range(RangeOutput::Keys, 0, "c").unwrap_err().known_code(), Some(Code::PermissionDenied));
    }
}
