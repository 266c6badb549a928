//! Sets the quotas of prefixes, and checks restores against them. The state checks all other writes.

use std::collections::BTreeMap;

use vaylix_engine::dump::{self, prefixes as saved};
use vaylix_engine::op::RestoreEntry;
use vaylix_engine::quotas::{Quota, Quotas, RECORD_PREFIX, bytes_of};
use vaylix_engine::state::{PrefixUsage, StateView};
use vaylix_gateway::errors::invalid;
use vaylix_gateway::for_services::{Edit, Operation, size_limits};
use vaylix_gateway::{CallFuture, Caller, Limits, errors};
use vaylix_policy::Identity;
use vaylix_proto::{ErrorReply, OperationKind, Permission, Text};
use vaylix_rules::limits::QUOTAS_MAX;

use super::{Configuration, edit_settings};

/// The usage of a prefix. A key counts for every prefix that it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixUse {
    /// Literal text; empty for all keys.
    pub prefix: String,
    /// The number of keys under the prefix.
    pub key_count: u64,
    /// The size that a quota limits: keys, values and a fixed overhead per key.
    pub bytes: u64,
    /// The quota of exactly this prefix.
    pub quota_bytes: Option<u64>,
}

impl PrefixUse {
    pub(crate) fn of(root: &StateView, prefix: &str) -> Self {
        let PrefixUsage { key_count, bytes } = root.usage_under(prefix);
        Self { prefix: prefix.to_owned(), key_count, bytes, quota_bytes: root.quotas().get(prefix) }
    }
}

/// What a change of a quota has done, or would do.
#[derive(Debug)]
pub struct QuotaChange {
    /// The prefix with its new quota.
    pub usage: PrefixUse,
    /// The quota before the change; none if the prefix had no quota.
    pub previous_bytes: Option<u64>,
}

impl Configuration {
    /// Sets the quota of a prefix, or removes it.
    pub fn set_quota<'a>(
        &'a self,
        caller: &'a mut Caller,
        prefix: String,
        bytes: Option<u64>,
        is_dry_run: bool,
    ) -> CallFuture<'a, QuotaChange> {
        Box::pin(async move {
            let quota = bytes.map_or_else(|| "off".to_owned(), |bytes| bytes.to_string());
            let operation = Operation::audited(
                OperationKind::SetQuota,
                "quota_set",
                &[("prefix", &prefix), ("quota", &quota)],
            );
            let mut context = caller.authorize_operation(&operation).await?;
            let limits = self.gateway.limits().clone();
            let plan = move |root: &StateView, _| {
                let edits = edits(root, &[(&prefix, bytes)], &limits)?;
                let present = PrefixUse::of(root, &prefix);
                let previous_bytes = present.quota_bytes;
                Ok((
                    edits,
                    QuotaChange { usage: PrefixUse { quota_bytes: bytes, ..present }, previous_bytes },
                ))
            };
            let changed = edit_settings(caller, &operation, Some(&mut context), is_dry_run, plan).await;
            caller.conclude(context, changed, is_dry_run).await
        })
    }
}

/// The edits that give these distinct prefixes these quotas.
pub(super) fn edits(
    root: &StateView,
    wanted: &[(&str, Option<u64>)],
    limits: &Limits,
) -> Result<Vec<Edit>, ErrorReply> {
    let mut count = root.quotas().iter().len();
    let mut edits = Vec::new();
    for &(prefix, bytes) in wanted {
        size_limits::check_entry(prefix, &[], limits)?;
        if prefix.is_empty() || prefix.contains(['*', '?']) {
            return Err(invalid(
                "a quota prefix is literal text, such as shop/: it must not be empty or contain * or ?",
            ));
        }
        if bytes == Some(0) {
            return Err(invalid(format_args!("the quota of {prefix:?} must be at least one byte")));
        }
        let present = root.quotas().get(prefix);
        if bytes != present {
            count = count + usize::from(bytes.is_some()) - usize::from(present.is_some());
            edits.push(Edit { key: format!("{RECORD_PREFIX}{prefix}"), record: bytes.map(Quota::encode) });
        }
    }
    if count > QUOTAS_MAX {
        return Err(errors::quota_exceeded(format_args!("at most {QUOTAS_MAX} prefixes can have a quota")));
    }
    Ok(edits)
}

pub(crate) fn quotas_of(state: &StateView) -> Vec<saved::Quota> {
    let save = |quota: &Quota| saved::Quota { prefix: quota.prefix.to_string(), bytes: quota.bytes };
    state.quotas().iter().map(save).collect()
}

/// Adds up what the entries of a restore take of each quota.
pub(crate) struct RestoredSizes {
    quotas: Quotas,
    /// Has only the prefixes whose quota is checked.
    by_prefix: BTreeMap<Text, Sizes>,
    now_ms: u64,
}

struct Sizes {
    present_bytes: u64,
    restored_bytes: u64,
}

impl RestoredSizes {
    /// None if no quota can refuse the restore. The backup's own quotas, `restored`, are not checked: a
    /// prefix that was above its quota comes back as it was.
    pub(crate) fn new(root: &StateView, restored: &[saved::Quota], now_ms: u64) -> Option<Self> {
        let sizes = |quota: &Quota| {
            let present_bytes = root.usage_under(&quota.prefix).bytes;
            (quota.prefix.clone(), Sizes { present_bytes, restored_bytes: 0 })
        };
        let mut by_prefix: BTreeMap<_, _> = root.quotas().iter().map(sizes).collect();
        for quota in restored {
            by_prefix.remove(&*quota.prefix);
        }
        (!by_prefix.is_empty()).then(|| Self { quotas: root.quotas().clone(), by_prefix, now_ms })
    }

    pub(crate) fn add(&mut self, entry: &RestoreEntry<'_>) {
        if !dump::is_live(entry.expires_at_ms, self.now_ms) {
            return;
        }
        for quota in self.quotas.covering(&entry.key) {
            if let Some(sizes) = self.by_prefix.get_mut(&quota.prefix) {
                sizes.restored_bytes += bytes_of(&entry.key, &entry.value);
            }
        }
    }

    /// Refuses a restore that makes a prefix grow beyond its quota.
    pub(crate) fn check(&self) -> Result<(), ErrorReply> {
        for quota in self.quotas.iter() {
            let Some(&Sizes { present_bytes, restored_bytes }) = self.by_prefix.get(&quota.prefix) else {
                continue;
            };
            quota.check(present_bytes, restored_bytes).map_err(|exceeded| {
                errors::quota_exceeded(format_args!(
                    "the backup has {restored_bytes} bytes under the prefix '{}', whose quota is {} \
                     bytes; an administrator can raise the quota with `vaylixctl prefix set --quota`",
                    exceeded.prefix, exceeded.quota_bytes
                ))
            })?;
        }
        Ok(())
    }
}

pub(crate) fn sees_usage(identity: &Identity, prefix: &str) -> bool {
    let rights = identity.rights();
    rights.allow_everywhere(Permission::Inspect.into())
        || rights.allow_prefix(Permission::Read, prefix.as_bytes())
}

#[cfg(test)]
mod tests {
    use vaylix_engine::state::State;
    use vaylix_proto::Code;

    use super::*;

    fn refusal(wanted: &[(&str, Option<u64>)]) -> Option<ErrorReply> {
        edits(&State::new().root(), wanted, &Limits::default()).err()
    }

    #[test]
    fn the_number_of_quotas_is_limited() {
        let prefixes: Vec<_> = (0..=QUOTAS_MAX).map(|number| format!("{number}/")).collect();
        let wanted: Vec<_> = prefixes.iter().map(|prefix| (&**prefix, Some(1))).collect();
        assert_eq!(refusal(&wanted[1..]), None);
        assert_eq!(refusal(&wanted).unwrap().known_code(), Some(Code::QuotaExceeded));
    }
}
