//! Keys and their values.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Read as _};

use vaylix_admin_proto::v1::txn_condition::Operand;
use vaylix_admin_proto::v1::txn_step::Action;
use vaylix_admin_proto::v1::*;

use super::access::unless_denied;
use super::configuration::{Moment, prefixes};
use super::key_name::KeyName;
use super::{Session, open, txn};
use crate::connection::{Kind, PAGE_SIZE};
use crate::error::{Error, file_error};
use crate::options::{KeyChange, KeyChoice, KeyVerb, NewValue};
use crate::output::{can_ask, print_status, write};
use crate::render::table::{fields, table};
use crate::render::{self, bytes, escaped, keys, quoted, time};

/// The longest value that the control plane accepts in a message.
const VALUE_BYTES_MAX: u64 = 1024 * 1024;
/// The keys that the plan of a deletion shows.
const SAMPLE_KEYS_MAX: u32 = 10;
/// Stands for a masked value.
pub(super) const SECRET: &str = "(secret)";

pub(super) async fn run(mut session: Session, verb: &KeyVerb) -> Result<(), Error> {
    match verb {
        KeyVerb::List(choice) => list(session, choice).await,
        KeyVerb::Get { key, escaped, raw } => {
            let KeyName { key, escaped } = KeyName::of(key, *escaped)?;
            let answer =
                session.client.call(Kind::READ, GetKeyRequest { key, escaped, reveal: None }).await?;
            let entry = answer.entry.clone().unwrap_or_default();
            if *raw { write(entry.value) } else { session.ui.show(&answer, &entry_text(&entry)) }
        }
        KeyVerb::Put(change) => put(session, change).await,
        KeyVerb::Delete { prefix: Some(prefix), plan, message, .. } => {
            delete_prefix(session, prefix, *plan, message).await
        }
        KeyVerb::Delete { key, escaped, expected_version, expected_revision, message, .. } => {
            let key = key.as_deref().unwrap_or_default();
            let name = KeyName::of(key, *escaped)?;
            let done = format!("key {name} deleted");
            if let Some(revision) = expected_revision
                && !name.escaped
            {
                let step = TxnStep { action: Some(Action::Delete(name.key.clone())), ..Default::default() };
                let answer = at_revision(&mut session, &name.key, *revision, step, message).await?;
                return session.ui.show(&answer, &done);
            }
            if expected_version.or(*expected_revision).is_none() {
                let effect = format!("key {name} will be deleted regardless of its current value");
                session.confirm(&effect, &format!("Delete {name}")).await?;
            }
            let request = DeleteKeyRequest {
                key: name.key,
                escaped: name.escaped,
                expected_version: *expected_version,
                expected_revision: *expected_revision,
                message: message.clone(),
            };
            session.change(request, &done).await
        }
        KeyVerb::Txn { file } => txn::execute(session, file).await,
        KeyVerb::Expire { key, seconds } => {
            let message =
                SetExpiryRequest { key: key.clone(), ttl_ms: millis(*seconds), ..Default::default() };
            session.change(message, &format!("key {key} expires in {seconds} s")).await
        }
        KeyVerb::Persist { key } => {
            let message = SetExpiryRequest { key: key.clone(), ttl_ms: 0, ..Default::default() };
            let answer = session.client.call(Kind::CHANGE, message).await?;
            let text = match answer.changed {
                true => format!("key {key} does not expire"),
                false => format!(
                    "nothing to do: key {key} has no TTL or does not exist; a key with a lease still ends with it"
                ),
            };
            session.ui.show(&answer, &text)
        }
        // It opens its own sessions.
        KeyVerb::Configuration(_) => Ok(()),
    }
}

async fn list(mut session: Session, choice: &KeyChoice) -> Result<(), Error> {
    super::key_name::warn_of_escapes(&choice.prefix)?;
    let (values, at) = (choice.values || choice.reveal, choice.at);
    if at.is_some() {
        prefixes::check_history(&mut session, &choice.prefix).await?;
    }
    let mut all = ListKeysResponse { next_token: choice.after.clone(), ..Default::default() };
    let mut left = choice.limit.unwrap_or(u64::MAX);
    let mut revisions = BTreeSet::new();
    loop {
        let size = u32::try_from(left).unwrap_or(PAGE_SIZE).min(PAGE_SIZE);
        let message = ListKeysRequest {
            prefix: choice.prefix.clone(),
            glob: choice.glob.clone(),
            page: Some(PageRequest { size, token: all.next_token }),
            values,
            count: choice.count,
            reveal: choice.reveal,
            at_revision: at.and_then(Moment::revision),
            at_time_ms: at.and_then(Moment::time_ms),
            skip_gaps: choice.skip_gaps,
            binary_keys: true,
            ..Default::default()
        };
        let page = prefixes::list_keys(&mut session, message).await?;
        left = left.saturating_sub(page.keys.len() as u64);
        revisions.insert(page.revision);
        let mut keys = all.keys;
        keys.extend(page.keys);
        // A watch after the first page has every change of the others too.
        let token = if all.token.is_empty() { page.token } else { all.token };
        all = ListKeysResponse { keys, token, ..page };
        if left == 0 || all.next_token.is_empty() {
            break;
        }
    }
    if revisions.len() > 1 {
        // The keys changed meanwhile: no revision has had all of these.
        all.revision = 0;
    }
    let text = match all.count {
        Some(count) => count.to_string(),
        // A table of many values takes long.
        None if !session.ui.is_table() => String::new(),
        None => key_table(&all.keys, values, choice.reveal),
    };
    session.ui.show(&all, &text)?;
    if all.next_token.is_empty() {
        return Ok(());
    }
    // A token with control characters would affect the terminal.
    let further = match all.next_token.contains(char::is_control) {
        true => String::new(),
        false => format!("continue with --after {}, or ", quoted(&all.next_token)),
    };
    Ok(print_status(&format!("there are more keys: {further}raise --limit"))?)
}

fn key_table(keys: &[KeySummary], has_values: bool, reveal: bool) -> String {
    let columns = ["KEY", "VERSION", "SIZE", "ENDS", "VALUE"];
    let row = |key: &KeySummary| {
        let ends = time::timestamp(key.expires_at_ms);
        let (size, missing) = match key.secret && !reveal {
            true => ("-".to_owned(), SECRET),
            false => (bytes(key.size_bytes), "(too long: use the data plane)"),
        };
        let mut row = vec![render::key(&key.key, key.escaped), key.version.to_string(), size, ends];
        if has_values {
            row.push(key.value.as_deref().map_or(missing.to_owned(), value_cell));
        }
        row
    };
    table(&columns[..4 + usize::from(has_values)], keys.iter().map(row))
}

/// A value on one line: control characters are escaped.
pub(super) fn value_cell(value: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(value) else { return "(not text: use --output json)".to_owned() };
    if render::has_outer_space(text) { format!("{text:?}") } else { escaped(text) }
}

/// The details of a key and its value: next to its name if it is one line, below the details otherwise.
fn entry_text(entry: &KeyEntry) -> String {
    let cell = value_cell(&entry.value);
    let (line, lines) = match printable(&entry.value) {
        None => ("not printable: use --raw or --output json", None),
        Some("") => ("(empty)", None),
        Some(text) if text.contains(['\n', '\t']) => ("(below)", Some(text)),
        Some(text) if render::has_outer_space(text) => (&*cell, None),
        Some(text) => (text, None),
    };
    let mut rows =
        vec![("Key", render::key(&entry.key, entry.escaped)), ("Version", entry.version.to_string())];
    if entry.modified_revision > 0 {
        rows.push(("Created", format!("revision {}", entry.created_revision)));
        rows.push(("Changed", format!("revision {}", entry.modified_revision)));
    }
    if entry.lease == 0 {
        rows.push(("Ends", time::timestamp(entry.expires_at_ms)));
    } else {
        rows.push(("Ends", format!("with lease {}", entry.lease)));
        rows.push(("Lock", format!("held with token {}", entry.created_revision)));
    }
    rows.extend([("Size", bytes(entry.value.len() as u64)), ("Value", line.to_owned())]);
    let mut text = fields(&rows);
    if let Some(lines) = lines {
        text.push_str("\n\n");
        text.push_str(lines.strip_suffix('\n').unwrap_or(lines));
    }
    text
}

/// The value as text, if it has no effect on a terminal.
fn printable(value: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(value).ok()?;
    text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\t')).then_some(text)
}

async fn put(mut session: Session, change: &KeyChange) -> Result<(), Error> {
    let KeyChange { key, expected_version, keep_ttl, .. } = change;
    let value = read_value(&change.value)?;
    let value = if change.trim { crate::files::trimmed(&value).to_vec() } else { value };
    let (value, ttl_ms, keep_ttl) = (Some(value), change.ttl.map_or(0, millis), *keep_ttl);
    if let Some(revision) = change.expected_revision {
        let step =
            TxnStep { action: Some(Action::Put(key.clone())), value, ttl_ms, keep_ttl, ..Default::default() };
        let answer = at_revision(&mut session, key, revision, step, &change.message).await?;
        return session.ui.show(&answer, &format!("key {key} is written at revision {}", answer.revision));
    }
    let message = PutKeyRequest {
        key: key.clone(),
        value,
        expected_version: *expected_version,
        ttl_ms,
        keep_ttl,
        message: change.message.clone(),
        details: true,
        ..Default::default()
    };
    let answer = session.client.call(Kind::CHANGE, message).await?;
    let text = match answer.version {
        0 => format!("key {} is written", change.key),
        version => format!("key {} is written and has version {version}", change.key),
    };
    session.ui.show(&answer, &text)?;
    // Scripts compare the line above, and cron mails whatever else is printed. They have the revision in JSON.
    if answer.revision > 0 && session.ui.is_table() && io::stderr().is_terminal() {
        print_status(&format!("revision {}", answer.revision))?;
    }
    Ok(())
}

/// Executes a step if the key was last changed at `revision`.
async fn at_revision(
    session: &mut Session,
    key: &str,
    revision: u64,
    step: TxnStep,
    message: &str,
) -> Result<TxnResponse, Error> {
    let operand = if revision == 0 { Operand::Exists(false) } else { Operand::ModifiedRevision(revision) };
    let condition = TxnCondition { key: key.to_owned(), operand: Some(operand), ..Default::default() };
    let request = TxnRequest {
        conditions: vec![condition],
        then: vec![step],
        otherwise: Vec::new(),
        message: message.to_owned(),
    };
    let answer = session.client.call(Kind::CHANGE, request).await?;
    match (answer.succeeded(), revision) {
        (true, _) => Ok(answer),
        (false, 0) => Err(Error::Local(format!("key {key} already exists; nothing was changed"))),
        (false, _) => Err(Error::Local(format!(
            "key {key} was not last changed at revision {revision}, or no longer exists; read it again \
             first"
        ))),
    }
}

/// Refuses a value that is the first line of a pasted document, or that names input which exists. Behind `--`
/// every value is text.
pub(super) fn check_value(value: &str) -> Result<(), Error> {
    let problem = match value {
        _ if std::env::args_os().any(|argument| argument == "--") => return Ok(()),
        "{" | "[" => "enclose the whole document in single quotes",
        "-" if vaylix_settings::has_piped_input() => "use --stdin to read standard input",
        _ => return Ok(()),
    };
    Err(Error::Usage(format!(
        "the value would be the literal text {value}; {problem}, or put -- before the value"
    )))
}

fn read_value(value: &NewValue) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let limit = VALUE_BYTES_MAX + 1;
    if let Some(text) = &value.value {
        bytes.extend_from_slice(text.as_bytes());
    } else if let Some(path) = &value.file {
        open(path)?.take(limit).read_to_end(&mut bytes).map_err(file_error(path))?;
    } else {
        io::stdin().lock().take(limit).read_to_end(&mut bytes)?;
    }
    if bytes.len() as u64 > VALUE_BYTES_MAX {
        return Err(Error::Local("the value exceeds the control plane's limit of 1 MiB".to_owned()));
    }
    Ok(bytes)
}

async fn delete_prefix(mut session: Session, prefix: &str, only_plan: bool, why: &str) -> Result<(), Error> {
    super::key_name::warn_of_escapes(prefix)?;
    let mut message = DeleteKeysRequest {
        prefix: prefix.to_owned(),
        validate_only: true,
        message: why.to_owned(),
        binary_keys: true,
        ..Default::default()
    };
    let planning = session.client.call(Kind::READ, message.clone()).await?;
    let what = format!(
        "{} {} with {prefix}",
        keys(planning.count()),
        if planning.count() == 1 { "begins" } else { "begin" }
    );
    if !planning.warning.is_empty() {
        crate::output::print_status(&format!("warning: {}", planning.warning))?;
    }
    if planning.count() > 0 && prefixes::lacks_separator(prefix) {
        print_status(&format!("warning: {}", prefixes::NO_SEPARATOR))?;
    }
    if planning.count() > 0 && (only_plan || session.ui.asks() && can_ask()) {
        print_sample(&mut session, prefix).await?;
    }
    if only_plan || planning.count() == 0 {
        return session.show_plan(&planning, &what);
    }
    session.confirm(&what, "Delete them").await?;
    message.validate_only = false;
    let mut all = DeleteKeysResponse::default();
    loop {
        let answer = session.client.call(Kind::CHANGE, message.clone()).await?;
        all = DeleteKeysResponse { count: Some(all.count() + answer.count()), ..answer };
        if !all.more {
            return session.ui.show(&all, &format!("{} deleted", keys(all.count())));
        }
    }
}

/// Shows the first keys that a deletion affects, if the user may list them.
async fn print_sample(session: &mut Session, prefix: &str) -> Result<(), Error> {
    let page = Some(PageRequest { size: SAMPLE_KEYS_MAX, token: String::new() });
    let request =
        ListKeysRequest { prefix: prefix.to_owned(), page, binary_keys: true, ..Default::default() };
    let sample = unless_denied(session.client.call(Kind::READ, request).await)?.unwrap_or_default();
    for key in &sample.keys {
        print_status(&format!("- {}", render::key(&key.key, key.escaped)))?;
    }
    if !sample.next_token.is_empty() {
        print_status("...")?;
    }
    Ok(())
}

fn millis(seconds: u64) -> u64 {
    seconds.saturating_mul(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_of(value: &[u8]) -> String {
        let entry =
            KeyEntry { key: "k".to_owned(), value: value.to_vec(), version: 3, ..KeyEntry::default() };
        let text = entry_text(&entry);
        let (head, value) = text.split_once("Value:").unwrap();
        assert!(head.starts_with("Key:      k\nVersion:  3\nEnds:     -\nSize:     "), "{text}");
        value.to_owned()
    }

    #[test]
    fn a_lock_is_shown_with_its_lease_and_token() {
        let entry = KeyEntry { created_revision: 8, modified_revision: 9, lease: 7, ..KeyEntry::default() };
        let rows = "Created:  revision 8\nChanged:  revision 9\nEnds:     with lease 7\nLock:     held with token 8\n";
        assert!(entry_text(&entry).contains(rows), "{}", entry_text(&entry));
    }

    #[test]
    fn a_value_in_a_table_has_one_line() {
        let cells = [&b"a b"[..], b"a: 1\nb:\t2", b"\x1b[2J", b""].map(value_cell);
        assert_eq!(cells, ["a b", "a: 1\\nb:\\t2", "\\u{1b}[2J", ""]);
        assert!(value_cell(b"\xff").starts_with("(not text"));
    }

    #[test]
    fn values_are_shown_as_far_as_they_are_text() {
        assert_eq!(value_of("grüße".as_bytes()), "    grüße");
        assert_eq!(value_of(b"a: 1\nb:\t2\n"), "    (below)\n\na: 1\nb:\t2");
        assert_eq!(value_of(b""), "    (empty)");
        for value in [&b"\xff"[..], b"\x1b[2J", b"a\0b", b"a\r\nb", "\u{9b}2J".as_bytes()] {
            assert!(value_of(value).contains("not printable"), "{value:?}");
        }
    }
}
