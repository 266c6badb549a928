//! `key export`.

use vaylix_admin_proto::v1::KeyEntry;

use super::options::{Export, Moment};
use super::prefixes::lacks_separator;
use super::snapshot::Snapshot;
use super::source::APPLY_BYTES_MAX;
use crate::commands::Session;
use crate::error::Error;
use crate::files::Format;
use crate::files::documents::Choice;
use crate::files::export::Target;
use crate::files::passwords::looks_like_password;
use crate::output::print_status;
use crate::render::{bytes, escaped, keys};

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
        print_status("warning: the prefix lacks a separator, so it also matches longer words")?;
    }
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
        print_status(&format!(
            "warning: secrets are left out ({}); an apply with --prune needs --skip-secrets to keep them",
            keys(secret_count)
        ))?;
    }
    if !choice.reveal {
        let is_password = |entry: &&KeyEntry| {
            str::from_utf8(&entry.value).is_ok_and(|text| looks_like_password(&entry.key, text))
        };
        for entry in entries.values().filter(is_password) {
            print_status(&format!(
                "warning: {} seems to hold a password, and is exported: no pattern makes it a secret",
                escaped(&entry.key)
            ))?;
        }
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
        print_status(&format!("warning: deadlines are not exported ({})", keys(expiring_count)))?;
    }
    if choice.skip_gaps {
        print_status("warning: keys may be left out; applying this export with --prune would delete them")?;
    }
    if entries.values().map(|entry| entry.key.len() + entry.value.len()).sum::<usize>() > APPLY_BYTES_MAX {
        print_status(&format!(
            "warning: one apply holds only {} of this export",
            bytes(APPLY_BYTES_MAX as u64)
        ))?;
    }
    let count = keys(entries.len() as u64);
    let values = entries.into_iter().map(|(name, entry)| (name, entry.value)).collect();
    for remark in target.write(&values, &skipped, choice.reveal && secret_count > 0)? {
        print_status(&remark)?;
    }
    let moment = choice.at.unwrap_or(Moment::Revision(revision));
    Ok(print_status(&format!("{count} exported from {} at {moment}", session.cluster()))?)
}
