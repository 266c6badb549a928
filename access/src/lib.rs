//! The access layer: authentication, authorization, and execution of commands.
//!
//! Both planes use a [`Gateway`] and nothing behind it. A session keeps the [`ClientContext`] that
//! [`Gateway::new_client`] returned, creates a [`RequestContext`] for each request, and passes each command to
//! [`Gateway::admit`]. The result is an [`Admission`], and only the [`AuthorizedRequest`] inside can be executed: no
//! code path can skip the checks of login, size or permission. Every result is an [`AuditedResponse`], which is audited
//! when its content is taken: no code path can skip the [audit] log either. The control plane takes these steps
//! through a [`Caller`].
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
//! 9. the rules for every write (`write::rules`): the memory limit (`SRV-101`), valid flags (`SRV-110`),
//! 10. the user's share of the memory reserve (`SRV-101`).
//!
//! # Access rules are data
//! Users, roles and grants are records in the system part of the replicated state (see `record`). Their revision is
//! part of every change, and the state refuses a change that was authorized at an older one; the gateway then
//! authorizes it again. So a revoked permission is gone everywhere at once, and rules and keys have one history.
//! Maintenance mode is such a record too: no command that was authorized before it is applied after it.

pub mod archive;
pub mod audit;
mod auth;
mod backup;
mod configuration;
pub mod convert;
pub mod errors;
pub mod etcd;
mod execute;
pub mod flags;
mod forwarding;
mod gateway;
mod limits;
pub mod peers;
mod rbac;
mod request;
mod settings;
mod status;
mod watch;
mod write;

pub use auth::administrator::is_limited_user;
pub use auth::identity::Identity;
pub use auth::lockout::{Lockout, network};
pub use auth::secret::Secret;
pub use auth::session::{SessionChoice, SessionView};
pub use auth::token::{RENEWALS_TIME_MAX, TOKEN_LIFE, Token};
pub use backup::Scope as BackupScope;
pub use backup::backup_operations::{Download, RestoreMode, Restored, Upload};
pub use backup::save::{SavedPart, Saving};
pub use configuration::backup::PrefixPlan;
pub use configuration::history::{Forgotten, HistoryChoice, HistoryPage};
pub use configuration::plan::{Plan, PlanRequest, PlanSource};
pub use configuration::prefixes::{PrefixChange, PrefixUpdate, PrefixView};
pub use configuration::quotas::QuotaChange;
pub use execute::Pending;
pub use execute::cluster;
pub use execute::folders::Grouping;
pub use execute::keys::{KeyChoice, KeyOutput, KeyPage};
pub use execute::lease_lists::{LeaseView, LockView};
pub use execute::leases::BrokenLock;
pub use execute::lost_grants::LostKeys;
pub use execute::scrub::{Finding, ScrubSummary, Verification};
pub use forwarding::commands::{Execution, Executor};
pub use forwarding::format::Format;
pub use forwarding::login::ForwardedLogin;
pub use forwarding::requests::ForwardedRequests;
pub use gateway::{Gateway, OpenError};
pub use limits::memory::{MemoryLevel, resident_bytes};
pub use limits::memory_available::free_memory_bytes;
pub use limits::rate_limit::{Bucket, Rate};
pub use rbac::backup::{AccessChanges, NameChanges};
pub use rbac::credentials::{NewToken, TokenRequest, TokenView};
pub use request::admission::{
    Admission, AuthorizedRequest, DeferredCommand, Login, Queued, SessionState, Transaction,
};
pub use request::caller::{CallError, CallFuture, Caller, ErrorDetail};
pub use request::listener::{Connection, Listener, SharedConnection};
pub use request::{AuditedResponse, ClientContext, RequestContext};
pub use settings::{Administrator, Authentication, Limits, Settings};
pub use status::counters::{Counters, Metric};
pub use status::latency::{RequestClass, RequestTimes};
pub use status::metrics_page::MetricsPage;
pub use status::metrics_sample::{LeaderInfo, MetricsSample};
pub use status::node_health::NodeHealth;
pub use status::node_status::{MetricsReport, NodeReport, RightView, RightsView, RoleView, UserView, WhoAmI};
pub use status::server_info::ServerInfo;
pub use status::tls::Certificate;
pub use status::usage::{PrefixUse, UsageReport, UserUse};
pub use vaylix_consensus::{
    BoxFuture, ForwardHandler, ForwardTarget, LeaderReport, MemberRelease, MemberReport, MemberStatus, Role,
    Status,
};
pub use vaylix_engine::FeatureLevel;
pub use vaylix_engine::backups::BackupFile;
pub use vaylix_engine::dump::Summary as BackupContent;
pub use vaylix_engine::glob::Pattern;
pub use vaylix_engine::histogram::{DurationHistogram, SharedDurationHistogram, SizeHistogram};
pub use vaylix_engine::key::{Key, Shown, is_binary, text_len_max};
pub use vaylix_engine::op::KeyWrite;
pub use vaylix_engine::prefixes::{Bucketing, FlagSet, ManagedPrefixes};
pub use vaylix_engine::state::key_history::{At, Origin, Record};
pub use vaylix_engine::state::{KeyRecord, Usage};
pub use vaylix_proto::{Permission, Permissions};
pub use watch::Watches;
