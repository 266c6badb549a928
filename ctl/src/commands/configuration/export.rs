//! `key export`.

use std::collections::BTreeSet;

use vaylix_admin_proto::v1::{ApplyEntry, ApplyRequest, KeyEntry, ListPrefixesRequest};
use vaylix_flags::Flag;
use vaylix_proto::Code;
use vaylix_rules::passwords::is_suspected;

use super::options::{Export, Moment};
use super::prefixes::{NO_SEPARATOR, deciding, lacks_separator};
use super::snapshot::Snapshot;
use super::source::APPLY_BYTES_MAX;
use crate::commands::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::files::Format;
use crate::files::documents::Choice;
use crate::files::export::{Skipped, Target, Values};
use crate::output::print_status;
use crate::render::{bytes, escaped, keys};

/// What the placeholders of `--skip-secrets` contain, or begin with. Both lists are closed.
const OPENINGS: [&str; 5] = ["${", "{{", "$(", "%env(", "<%"];
const REFERENCES: [&str; 5] = ["$", "op://", "vault:", "ref+", "secretref+"];

/// Checks where the export goes, and reads its model.
pub(super) fn target(choice: &Export) -> Result<Target<'_>, Error> {
    let implied = choice.like.last().and_then(|like| Format::of_name(&choice.to).or(Format::of_name(like)));
    let target = Target::new(&choice.to, choice.format.or(implied), &choice.separator, choice.replace)?;
    target.like(&choice.like, Choice { numbers: &choice.document, profiles: &choice.profile })
}

pub(super) async fn run(mut session: Session, choice: &Export, target: &Target<'_>) -> Result<(), Error> {
    let Snapshot { revision, mut entries, leased_count } = match choice.at {
        Some(at) => Snapshot::at(&mut session, &choice.prefix, at, choice.reveal, choice.skip_gaps).await?,
        None => Snapshot::now(&mut session, &choice.prefix, choice.reveal).await?,
    };
    if lacks_separator(&choice.prefix) {
        print_status(&format!("warning: {NO_SEPARATOR}"))?;
    }
    if !choice.reveal {
        refuse_unmasked_passwords(entries.values())?;
    }
    let has_secrets =
        choice.reveal && entries.values().any(|entry| entry.secret || is_suspected(&entry.key, &entry.value));
    let secret_count = entries.values().filter(|entry| entry.secret).count() as u64;
    let mut skipped = Vec::new();
    if let Some(secret) = entries.values().find(|entry| entry.secret && !choice.reveal) {
        if !choice.skip_secrets {
            return Err(Error::Usage(format!(
                "{} is a secret: export secrets with --reveal, or leave them out with --skip-secrets",
                escaped(&secret.key)
            )));
        }
        skipped.extend(entries.extract_if(.., |_, entry| entry.secret).map(|(name, _)| name));
        print_status(&format!("warning: secrets are left out ({})", keys(secret_count)))?;
    }
    if leased_count > 0 {
        print_status(&format!("warning: keys with a lease are left out ({})", keys(leased_count)))?;
    }
    if entries.is_empty() {
        // A misspelt prefix must not empty the file in git.
        return Err(Error::Local(format!("{} has no keys to export", escaped(&choice.prefix))));
    }
    let expiring_count = entries.values().filter(|entry| entry.expires_at_ms != 0).count() as u64;
    if expiring_count > 0 {
        print_status(&format!("warning: expiry times are not exported ({})", keys(expiring_count)))?;
    }
    if choice.skip_gaps {
        print_status("warning: keys may be left out; applying this export with --prune would delete them")?;
    }
    if entries.values().map(|entry| entry.key.len() + entry.value.len()).sum::<usize>() > APPLY_BYTES_MAX {
        print_status(&format!(
            "warning: this export is too large for a single `key apply`, which is limited to {}",
            bytes(APPLY_BYTES_MAX as u64)
        ))?;
    }
    let count = keys(entries.len() as u64);
    let mut values = entries.into_iter().map(|(name, entry)| (name, entry.value)).collect();
    leave_pauses_out(&mut session, &choice.prefix, &mut values).await?;
    let [own, base] = target.texts_of(&skipped, &values);
    let skipped = Skipped {
        names: skipped,
        misfits: misfits(&mut session, &choice.prefix, own).await?,
        base_misfits: misfits(&mut session, &choice.prefix, base).await?,
    };
    for remark in target.write(&values, &skipped, has_secrets)? {
        print_status(&remark)?;
    }
    let moment = choice.at.unwrap_or(Moment::Revision(revision));
    Ok(print_status(&format!("{count} exported from {} at {moment}", session.cluster()))?)
}

/// `--skip-secrets` cannot leave such keys out: no pattern protects them, so an apply of the export with
/// `--prune` would delete them.
fn refuse_unmasked_passwords<'a>(entries: impl Iterator<Item = &'a KeyEntry>) -> Result<(), Error> {
    let suspected = entries.filter(|entry| !entry.secret && is_suspected(&entry.key, &entry.value));
    let names = Vec::from_iter(suspected.map(|entry| escaped(&entry.key)));
    if names.is_empty() {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "these keys seem to hold passwords, but match no secret pattern: {}. Mask them with `vaylixctl \
         prefix set PREFIX --secret PATTERN`, or export them with --reveal",
        names.join(", ")
    )))
}

/// The names whose text an apply with `--skip-secrets` would store, skip or refuse. The leader judges, so no
/// secret is revealed.
async fn misfits(session: &mut Session, prefix: &str, by_name: Values) -> Result<BTreeSet<String>, Error> {
    let texts = Vec::from_iter(by_name);
    let mut misfits = BTreeSet::new();
    let mut pending = vec![&texts[..]];
    while let Some(part) = pending.pop().filter(|part| !part.is_empty()) {
        let entry = |(name, value): &(String, Vec<u8>)| ApplyEntry {
            key: format!("{prefix}{name}"),
            value: Some(value.clone()),
            ..Default::default()
        };
        let request = ApplyRequest {
            prefix: prefix.to_owned(),
            entries: part.iter().map(entry).collect(),
            keep_secrets: true,
            validate_only: true,
            keys_only: true,
            details: true,
            ..Default::default()
        };
        let refusals = [Code::InvalidArguments, Code::InvalidFlag, Code::QuotaExceeded];
        match (session.client.call_large(Kind::READ, request).await, part) {
            (Ok(plan), _) => {
                let differing = plan.changes.iter().map(|change| &change.key).chain(&plan.skipped_keys);
                let changed = differing.filter_map(|key| key.strip_prefix(prefix));
                misfits.extend(changed.map(str::to_owned));
            }
            (Err(error), _) if error.is_of_node() || error.is(Code::FollowerWriteRejected) => {
                print_status(&format!(
                    "warning: the file keeps its placeholders unchecked, and loses other text for secrets, \
                     because no leader can compare them with the stored values: {error}"
                ))?;
                let is_kept = |text: &[u8]| str::from_utf8(text).is_ok_and(may_be_placeholder);
                return Ok(texts
                    .iter()
                    .filter(|(_, text)| !is_kept(text))
                    .map(|(name, _)| name.clone())
                    .collect());
            }
            (Err(error), _) if !refusals.into_iter().any(|code| error.is(code)) => return Err(error),
            (Err(_), [(name, _)]) => drop(misfits.insert(name.clone())),
            // One misfit refuses the whole plan.
            (Err(_), _) => pending.extend(part.chunks(part.len().div_ceil(2))),
        }
    }
    Ok(misfits)
}

/// Whether `--skip-secrets` may take this text for a placeholder. Only the leader can tell for certain.
fn may_be_placeholder(text: &str) -> bool {
    let text = text.trim();
    text.is_empty()
        || OPENINGS.iter().any(|opening| text.contains(opening))
        || REFERENCES.iter().any(|start| text.starts_with(start))
}

/// In a file, an operator's pause would come back with each apply after the resume. A file's own rule stays.
async fn leave_pauses_out(session: &mut Session, prefix: &str, values: &mut Values) -> Result<(), Error> {
    let flags =
        values.iter_mut().filter_map(|(name, value)| Some((name, Flag::parse("flag", value).ok()?, value)));
    let paused = Vec::from_iter(flags.filter(|(_, flag, _)| flag.paused_value().is_some()));
    if paused.is_empty() {
        return Ok(());
    }
    let managed = session.client.call(Kind::READ, ListPrefixesRequest {}).await?.prefixes;
    for (name, mut flag, value) in paused {
        let key = format!("{prefix}{name}");
        if deciding(&managed, &key).is_none_or(|set| set.flags.is_empty()) {
            continue;
        }
        if flag.is_paused_by_file() {
            flag.unmark_paused_by_file();
        } else {
            flag.resume();
            print_status(&format!(
                "warning: {} is paused, but the export contains its unpaused definition",
                escaped(&key)
            ))?;
        }
        *value = flag.to_json().into_bytes();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::may_be_placeholder;

    #[test]
    fn a_plain_password_is_no_placeholder() {
        assert!(["${PW}", "{{ pw }}", "op://shop/db", " "].into_iter().all(may_be_placeholder));
        assert!(!["second-one", "pa$$word%"].into_iter().any(may_be_placeholder));
    }
}
