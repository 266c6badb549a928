//! What each team uses: bytes and keys by prefix, and sessions, watches and leases by user.
//!
//! A user sees the prefixes whose keys it may all read, and itself. With `inspect` it sees all. Only
//! administrators choose the names in these lists, so no team can make them longer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vaylix_consensus::BoxFuture;
use vaylix_engine::quotas::Quota;
use vaylix_engine::state::StateView;
use vaylix_gateway::for_services::{Operation, session, size_limits};
use vaylix_gateway::{CallFuture, Caller};
use vaylix_policy::{Identity, Policy};
use vaylix_proto::{ErrorReply, OperationKind, Permission};

use super::Reports;
use crate::configuration::check_reads_prefix;
use crate::configuration::quotas::{PrefixUse, sees_usage};

/// Prefixes and users in a report of usage. Each has three series in the metrics.
const USAGE_PREFIXES_MAX: usize = 2048;
const USAGE_USERS_MAX: usize = 2048;

/// What a user has. Sessions and watches are those of one node, and leases those of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserUse {
    /// The user's sessions, as `session list` shows them.
    pub session_count: u64,
    /// The user's open watches on this node.
    pub watch_count: u64,
    /// The user's leases in the cluster.
    pub lease_count: u64,
}

/// The usage that one user may see on one node.
#[derive(Clone, Debug, Default)]
pub struct UsageReport {
    /// In the order of their names.
    pub prefixes: Vec<PrefixUse>,
    /// The users with a session, a watch or a lease, by name.
    pub users: BTreeMap<String, UserUse>,
    /// Whether the smallest prefixes or users are left out, because there are too many.
    pub is_truncated: bool,
}

impl Reports {
    /// The usage of a prefix, and of the users. Without a prefix, it has all keys together, and each prefix
    /// that has a quota, is managed, or is the subject of a `write` grant. It also has the caller's readable prefixes
    /// that none of those contain.
    pub fn usage_report<'a>(
        &'a self,
        caller: &'a mut Caller,
        prefix: Option<String>,
    ) -> CallFuture<'a, UsageReport> {
        Box::pin(async move {
            let context = caller.authorize_operation(&Operation::new(OperationKind::ShowUsage)).await?;
            let report = async {
                let identity = caller.logged_in()?.clone();
                if let Some(prefix) = &prefix {
                    size_limits::check_entry(prefix, &[], self.gateway.limits())?;
                    // With `inspect` alone, a user could probe for key names and value lengths.
                    check_reads_prefix(&identity, prefix)?;
                }
                drop(self.gateway.view_for(&caller.client, false).await?);
                let reports = self.clone();
                self.gateway
                    .long_reads
                    .run(move || reports.usage_seen_by(&identity, prefix.as_deref()))
                    .await?
            };
            context.conclude(report.await)
        })
    }

    /// The usage report for the metrics. [`Self::metrics`] must have authorized the request. Needs no leader.
    pub fn usage_metrics<'a>(&'a self, caller: &'a Caller) -> CallFuture<'a, UsageReport> {
        Box::pin(async move {
            let identity = caller.logged_in()?.clone();
            let reports = self.clone();
            Ok(self.samples.run(move || reports.usage_seen_by(&identity, None)).await??)
        })
    }

    /// How much of the fullest quota is used: 1 is all of it, and 0 without a quota. It names no prefix.
    ///
    /// # Errors
    /// `SRV-005` while the server stops.
    pub fn fullest_quota(&self) -> BoxFuture<'_, Result<f64, ErrorReply>> {
        Box::pin(async move {
            let root = self.gateway.root().await?;
            #[allow(clippy::cast_precision_loss, reason = "a ratio needs few digits")]
            let ratio =
                |quota: &Quota| root.usage_under(&quota.prefix).bytes as f64 / quota.bytes.max(1) as f64;
            Ok(root.quotas().iter().map(ratio).fold(0.0, f64::max))
        })
    }

    /// Blocks.
    fn usage_seen_by(&self, identity: &Identity, wanted: Option<&str>) -> Result<UsageReport, ErrorReply> {
        let policy = self.gateway.policy()?;
        let root = self.gateway.reader.root();
        let names = match wanted {
            None => listed_prefixes(&root, &policy, identity),
            Some(prefix) => BTreeSet::from([prefix]),
        };
        let mut prefixes: Vec<_> = names.into_iter().map(|prefix| PrefixUse::of(&root, prefix)).collect();

        let sees_all = identity.rights().allow_everywhere(Permission::Inspect.into());
        let mut users: Vec<_> = self.use_by_user(&root).into_iter().collect();
        users.retain(|(user, _)| sees_all || identity.user() == user);

        let is_truncated = prefixes.len() > USAGE_PREFIXES_MAX || users.len() > USAGE_USERS_MAX;
        prefixes.sort_by_key(|used| (used.quota_bytes.is_none(), Reverse(used.bytes)));
        prefixes.truncate(USAGE_PREFIXES_MAX);
        prefixes.sort_unstable_by(|one, other| one.prefix.cmp(&other.prefix));
        users.sort_by_key(|(_, used)| Reverse(used.session_count + used.watch_count + used.lease_count));
        users.truncate(USAGE_USERS_MAX);
        Ok(UsageReport { prefixes, users: users.into_iter().collect(), is_truncated })
    }

    fn use_by_user(&self, root: &StateView) -> BTreeMap<String, UserUse> {
        let mut users = BTreeMap::<String, UserUse>::new();
        for user in session::list(&self.gateway).into_iter().filter_map(|session| session.user) {
            users.entry(user).or_default().session_count += 1;
        }
        for (user, count) in self.gateway.watches.open_by_user() {
            users.entry(user.into()).or_default().watch_count = count as u64;
        }
        for (user, held) in root.usage_by_owner().into_iter().filter(|(_, held)| held.leases > 0) {
            users.entry(user.into()).or_default().lease_count = held.leases as u64;
        }
        users
    }
}

/// The known prefixes that a user may see, and as many others as it takes to cover all that the user may see.
pub(super) fn listed_prefixes<'a>(
    root: &'a StateView,
    policy: &'a Policy,
    identity: &Identity,
) -> BTreeSet<&'a str> {
    let known = known_prefixes(root, policy);
    let readable = granted_prefixes(policy, Permission::Read);

    let mut listed = BTreeSet::new();
    // In sorted order, the prefixes inside another one follow it directly.
    let mut outermost: Option<&str> = None;
    for prefix in known.union(&readable).copied().filter(|prefix| sees_usage(identity, prefix)) {
        let is_covered = outermost.is_some_and(|outer| prefix.starts_with(outer));
        if !is_covered {
            outermost = Some(prefix);
        }
        if !is_covered || known.contains(prefix) {
            listed.insert(prefix);
        }
    }
    listed
}

fn granted_prefixes(policy: &Policy, permission: Permission) -> BTreeSet<&str> {
    let grants = policy.roles.values().flatten().filter(|grant| grant.permission() == permission);
    let prefixes = grants.filter_map(|grant| grant.pattern().strip_suffix('*'));
    prefixes.filter(|prefix| !prefix.contains(['*', '?'])).collect()
}

fn known_prefixes<'a>(root: &'a StateView, policy: &'a Policy) -> BTreeSet<&'a str> {
    let mut known = granted_prefixes(policy, Permission::Write);
    known.insert("");
    known.extend(root.quotas().iter().map(|quota| &*quota.prefix));
    known.extend(root.key_history().prefixes().iter().map(|managed| &*managed.prefix));
    known
}
