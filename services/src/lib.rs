//! The access layer: authentication, authorization, and execution of commands.
//!
//! [`Access`] holds the [`Gateway`], which is the core, and the features above it. Listeners reach the node
//! only through these. A session keeps the [`ClientContext`] from [`Gateway::new_client`], creates a
//! [`RequestContext`] for each request, and passes each command to [`Gateway::admit`]. The result is an
//! [`Admission`], and only the [`AuthorizedRequest`] inside can be executed: no code path can skip the checks
//! of login, size or permission. Every result is an [`AuditedResponse`], which is audited when its content is
//! taken: no code path can skip the [audit] log either. The control plane takes these steps through a
//! [`Caller`].
//!
//! # The order of checks
//! [`Gateway::admit`] checks in this order, and the first failed check is the answer:
//! 1. size limits of the arguments (`SRV-013`),
//! 2. AUTH is passed on to [`Gateway::login`],
//! 3. login (`SRV-007`), which all commands but PING need; the identity is updated to changed rules here,
//! 4. the time limit of an open transaction (`SRV-034`),
//! 5. maintenance mode (`SRV-033`),
//! 6. leadership, where only the leader executes it (`SRV-037`); an undiverged state, where it needs one (`SRV-005`),
//! 7. the transaction: full (`SRV-013`), active or missing (`SRV-014`, `SRV-015`), or not for this command (`SRV-016`),
//! 8. permission (`SRV-017`); the owner of a lease, and the limits of the user (`SRV-013`),
//! 9. the rules for every write (`core::write::rules`): memory limit (`SRV-101`), valid flags (`SRV-110`),
//! 10. the user's share of the memory reserve (`SRV-101`).
//!
//! # Access rules are data
//! Users, roles and grants are system records of the replicated state ([`vaylix_policy::record`]). Every change
//! carries their revision. The state refuses a change authorized at an older revision, and the gateway then
//! authorizes it again. So a revoked permission is gone everywhere at once, and rules and keys have one
//! history. Maintenance mode is such a record too: no command authorized before it is applied after it.

mod access;
pub mod archive;
mod backup;
pub mod cluster;
mod configuration;
mod core;
pub mod etcd;
pub mod flags;
pub mod identity;
pub mod keys;
pub mod locks;
mod maintenance;
pub mod peers;
mod status;
#[cfg(test)]
mod tests;
mod users;

pub use self::core::activity::busiest::{BusyAddress, BusySubject, SubjectKind};
pub use self::core::activity::totals::{Totals, UserTotals};
pub use self::core::audit::token_uses::{ExpiringToken, token_uses_known_since_ms};
pub use self::core::auth::lockout::Lockout;
pub use self::core::auth::secret::Secret;
pub use self::core::auth::session::{SessionChoice, SessionView};
pub use self::core::auth::token::{RENEWALS_TIME_MAX, TOKEN_LIFE, Token};
pub use self::core::auth::token_key::TokenKey;
pub use self::core::counters::{Counters, Metric};
pub use self::core::forwarding::commands::{Execution, Executor};
pub use self::core::forwarding::format::Format;
pub use self::core::forwarding::login::ForwardedLogin;
pub use self::core::forwarding::requests::ForwardedRequests;
pub use self::core::gateway::{Gateway, OpenError};
pub use self::core::latency::{RequestClass, RequestTimes};
pub use self::core::leases::lost_grants::LostKeys;
pub use self::core::limits::memory::{MemoryLevel, resident_bytes};
pub use self::core::limits::memory_available::free_memory_bytes;
pub use self::core::request::admission::{
    Admission, AuthorizedRequest, DeferredCommand, Login, Queued, SessionState, Transaction,
};
pub use self::core::request::caller::{CallError, CallFuture, Caller, ErrorDetail};
pub use self::core::request::counting::Relay;
pub use self::core::request::listener::{Connection, Listener, OpenConnection, SharedConnection, claim_of};
pub use self::core::request::{AuditedResponse, ClientContext, RequestContext};
pub use self::core::server_info::ServerInfo;
pub use self::core::settings::{Administrator, Authentication, Limits, Settings};
pub use self::core::user_limit::{Charge, UserLimitView, Work};
pub use self::core::watch::Watches;
pub use self::core::write::pipeline::{Pending, Pipeline};
pub use self::core::{audit, convert, errors};
pub use access::Access;
pub use backup::operations::{Download, RestoreMode, RestoreScope, Restored, Upload};
pub use backup::save::{SavedPart, Saving};
pub use backup::{Backups, Scope as BackupScope};
pub use configuration::Configuration;
pub use configuration::backup::PrefixPlan;
pub use configuration::history::{HistoryChoice, HistoryPage};
pub use configuration::plan::{Plan, PlanRequest, PlanSource};
pub use configuration::prefixes::{PrefixChange, PrefixUpdate, PrefixView};
pub use configuration::quotas::{PrefixUse, QuotaChange};
pub use keys::folders::Grouping;
pub use keys::forget::Forgotten;
pub use keys::{KeyChoice, KeyOutput, KeyPage};
pub use locks::ending::BrokenLock;
pub use locks::{LeaseView, LockView};
pub use maintenance::Maintenance;
pub use maintenance::scrub::{Finding, ScrubSummary, Verification};
pub use status::Reports;
pub use status::activity::ActivityReport;
pub use status::metrics_page::MetricsPage;
pub use status::metrics_sample::{LeaderInfo, MetricsSample};
pub use status::node_health::NodeHealth;
pub use status::node_status::{MetricsReport, NodeReport};
pub use status::tls::Certificate;
pub use status::usage::{UsageReport, UserUse};
pub use users::Users;
pub use users::administrator::has_configured_administrator;
pub use users::backup::{AccessChanges, NameChanges};
pub use users::credentials::{NewToken, TokenRequest, TokenView};
pub use users::limit::LimitChange;
pub use users::returning::returning_access;
pub use users::views::{RightView, RightsView, RoleView, UserView, WhoAmI};
pub use vaylix_consensus::{
    Arrival, BoxFuture, ForwardHandler, ForwardTarget, LeaderReport, MemberRelease, MemberReport,
    MemberStatus, Role, Status,
};
pub use vaylix_engine::FeatureLevel;
pub use vaylix_engine::backups::{BackupFile, IfExists};
pub use vaylix_engine::dump::Summary as BackupContent;
pub use vaylix_engine::glob::Pattern;
pub use vaylix_engine::histogram::{DurationHistogram, SharedDurationHistogram, SizeHistogram};
pub use vaylix_engine::key::{Key, Shown, is_binary, text_len_max};
pub use vaylix_engine::op::KeyWrite;
pub use vaylix_engine::prefixes::{Bucketing, FlagSet, ManagedPrefixes};
pub use vaylix_engine::state::key_history::{At, Origin, Record};
pub use vaylix_engine::state::{KeyRecord, PREFETCH_KEYS_MAX, Usage};
pub use vaylix_fairness::{Bucket, Rate, network};
pub use vaylix_policy::Identity;
pub use vaylix_proto::{Permission, Permissions};
