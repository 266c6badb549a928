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
