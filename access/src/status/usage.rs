//! What each team uses: bytes and keys by prefix, and sessions, watches and leases by user.
//!
//! A user sees the prefixes whose keys it may all read, and itself. With `inspect` it sees all. Only
//! administrators choose the names in these lists, so no team can make them longer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vaylix_consensus::BoxFuture;
use vaylix_engine::quotas::Quota;
use vaylix_engine::state::{PrefixUsage, StateView};
use vaylix_proto::{ErrorReply, OperationKind, Permission};

use crate::auth::identity::Identity;
use crate::configuration::check_reads_prefix;
use crate::gateway::Gateway;
use crate::limits::{USAGE_PREFIXES_MAX, USAGE_USERS_MAX, size_limits};
use crate::rbac::policy::Policy;
use crate::request::admin_operation::Operation;
use crate::request::caller::{CallFuture, Caller};

/// What the keys with a prefix take. Nested prefixes count the same keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixUse {
    /// Literal text; empty for all keys.
    pub prefix: String,
    /// The keys.
    pub key_count: u64,
    /// What a quota counts.
    pub bytes: u64,
    /// The quota of exactly this prefix.
    pub quota_bytes: Option<u64>,
}

/// What a user has. Sessions and watches are those of one node, and leases those of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserUse {
    /// Its sessions, as `session list` shows them.
    pub session_count: u64,
    /// Its watches.
    pub watch_count: u64,
    /// Its leases.
    pub lease_count: u64,
}

/// The usage that one user may see on one node.
#[derive(Clone, Debug, Default)]
pub struct UsageReport {
    /// In the order of their names.
    pub prefixes: Vec<PrefixUse>,
    /// The users who have anything, by name.
    pub users: BTreeMap<String, UserUse>,
    /// Whether the smallest prefixes or users are left out, because there are too many.
    pub is_truncated: bool,
}

impl PrefixUse {
    pub(crate) fn of(root: &StateView, prefix: &str) -> Self {
        let PrefixUsage { key_count, bytes } = root.usage_under(prefix);
        Self { prefix: prefix.to_owned(), key_count, bytes, quota_bytes: root.quotas().get(prefix) }
    }
}

impl Caller {
    /// The usage of a prefix, and of the users. Without a prefix, it has all keys together, and each prefix
    /// that has a quota, is managed, or is the subject of a `write` grant.
    pub fn usage_report(&mut self, prefix: Option<String>) -> CallFuture<'_, UsageReport> {
        Box::pin(async move {
            let context = self.authorize_operation(&Operation::new(OperationKind::ShowUsage)).await?;
            let report = async {
                let identity = self.logged_in()?.clone();
                if let Some(prefix) = &prefix {
                    size_limits::check_entry(prefix, &[], self.gateway.limits())?;
                    // With `inspect` alone, a user could find the names of keys and the lengths of their
                    // values.
                    check_reads_prefix(&identity, prefix)?;
                }
                drop(self.gateway.view(false).await?);
                let gateway = self.gateway.clone();
                self.gateway
                    .0
                    .work
                    .long_reads
                    .run(move || gateway.usage_seen_by(&identity, prefix.as_deref()))
                    .await?
            };
            context.conclude(report.await)
        })
    }

    /// The same for the metrics, after [`metrics`](Self::metrics) has authorized the request. It needs no
    /// leader.
    pub fn usage_metrics(&self) -> CallFuture<'_, UsageReport> {
        Box::pin(async move {
            let identity = self.logged_in()?.clone();
            let gateway = self.gateway.clone();
            Ok(self.gateway.0.work.samples.run(move || gateway.usage_seen_by(&identity, None)).await??)
        })
    }
}

impl Gateway {
    /// How much of the fullest quota is used: 1 is all of it, and 0 without a quota. It names no prefix.
    ///
    /// # Errors
    /// `SRV-005` while the server stops.
    pub fn fullest_quota(&self) -> BoxFuture<'_, Result<f64, ErrorReply>> {
        Box::pin(async move {
            let root = self.root().await?;
            #[allow(clippy::cast_precision_loss, reason = "a ratio needs few digits")]
            let ratio =
                |quota: &Quota| root.usage_under(&quota.prefix).bytes as f64 / quota.bytes.max(1) as f64;
            Ok(root.quotas().iter().map(ratio).fold(0.0, f64::max))
        })
    }

    /// Blocks.
    fn usage_seen_by(&self, identity: &Identity, wanted: Option<&str>) -> Result<UsageReport, ErrorReply> {
        let policy = self.policy()?;
        let root = self.0.reader.root();
        let names = match wanted {
            None => known_prefixes(&root, &policy),
            Some(prefix) => BTreeSet::from([prefix]),
        };
        let shown = names.into_iter().filter(|prefix| sees_usage(identity, prefix));
        let mut prefixes: Vec<_> = shown.map(|prefix| PrefixUse::of(&root, prefix)).collect();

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
        for user in self.sessions().into_iter().filter_map(|session| session.user) {
            users.entry(user).or_default().session_count += 1;
        }
        for (user, count) in self.0.watches.open_by_user() {
            users.entry(user.into()).or_default().watch_count = count as u64;
        }
        for (user, held) in root.usage_by_owner().into_iter().filter(|(_, held)| held.leases > 0) {
            users.entry(user.into()).or_default().lease_count = held.leases as u64;
        }
        users
    }
}

/// Whether a user sees what a prefix takes.
pub(crate) fn sees_usage(identity: &Identity, prefix: &str) -> bool {
    let rights = identity.rights();
    rights.allow_everywhere(Permission::Inspect.into())
        || rights.allow_prefix(Permission::Read, prefix.as_bytes())
}

fn known_prefixes<'a>(root: &'a StateView, policy: &'a Policy) -> BTreeSet<&'a str> {
    let grants = policy.roles.values().flatten().filter(|grant| grant.permission() == Permission::Write);
    let written = grants.filter_map(|grant| grant.pattern().strip_suffix('*'));
    let mut known: BTreeSet<_> = written.filter(|prefix| !prefix.contains(['*', '?'])).collect();
    known.insert("");
    known.extend(root.quotas().iter().map(|quota| &*quota.prefix));
    known.extend(root.key_history().prefixes().iter().map(|managed| &*managed.prefix));
    known
}
