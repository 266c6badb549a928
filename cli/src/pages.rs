//! Joins the pages of `range`. A page can end at any key, because of its size or for lack of memory on the server.

use vaylix_proto::{Command, RangeOutput, Reply, Text};

use crate::error::Error;
use crate::session::Answer;

/// The slots before the keys of a page: the revision, and the key after which the next page begins.
const HEAD_SLOTS: usize = 2;
const AFTER_SLOT: usize = 1;

/// The slots of a key with its value and attributes.
const ENTRY_SLOTS: usize = 6;

/// The answer to a command. For `range` it has all keys up to the limit, and the revision of the first page. If a
/// later page fails, the answer is that failure.
pub(crate) fn whole_answer(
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
    fn the_failure_of_a_later_page_is_the_answer() {
        assert_eq!(range(RangeOutput::Keys, 0, "c").unwrap_err().known_code(), Some(Code::PermissionDenied));
    }
}
