//! The data of the status commands, for the control plane.

use std::collections::BTreeMap;

use vaylix_consensus::{MemberStatus, NodeId, Status};
use vaylix_proto::permission::Permission;
use vaylix_proto::{Command, ErrorReply, Text};

use crate::auth::identity::Identity;
use crate::errors;
use crate::execute::scrub::ScrubSummary;
use crate::gateway::Gateway;
use crate::rbac::grant::{EVERYWHERE, Grant};
use crate::rbac::policy::{Policy, role_record};
use crate::rbac::record::User;
use crate::rbac::show::grants_by_role;
use crate::request::caller::{CallFuture, Caller};
use crate::status::latency::RequestTimes;
use crate::status::node_health::NodeHealth;
use crate::status::server_info::ServerInfo;
use crate::status::tls::Certificate;

/// The data of SHOW CLUSTER and SHOW REPLICATION.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The status of the node.
    pub status: Status,
    /// Its health at the same time.
    pub health: NodeHealth,
    /// The members by name; a node that was started alone lists itself.
    pub members: Vec<MemberStatus>,
    /// Whether maintenance mode is on.
    pub in_maintenance: bool,
    /// Time of the last backup of this node, in milliseconds since 1970; 0 if there is none. After a restart it is the
    /// time of the newest one in its backup directory.
    pub last_backup_ms: u64,
    /// The memory limit, in bytes; none if there is none.
    pub memory_limit_bytes: Option<u64>,
    /// How full the store of the cluster is.
    pub fill: vaylix_consensus::Fill,
    /// The result of the last completed verification of the storage, since the process started.
    pub last_verification: Option<ScrubSummary>,
    /// The certificate of its listeners, if they have one.
    pub certificate: Option<Certificate>,
    /// How the server was configured.
    pub report: ServerInfo,
    /// The node's time, in milliseconds since 1970.
    pub now_ms: u64,
}

impl NodeReport {
    /// The leader, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<&MemberStatus> {
        let leader: NodeId = self.status.leader?;
        self.members.iter().find(|member| member.node == leader)
    }
}

/// The metrics of METRICS PROM, and more.
#[derive(Clone, Debug)]
pub struct MetricsReport {
    /// The text of METRICS PROM.
    pub contract: String,
    /// Latencies of requests, by class.
    pub requests: Vec<RequestTimes>,
    /// The state of the node.
    pub overview: NodeReport,
}

/// A user, as in SHOW USERS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserView {
    /// The name.
    pub name: String,
    /// Whether the user may log in.
    pub enabled: bool,
    /// Whether the user has a password.
    pub has_password: bool,
    /// The roles, by name.
    pub roles: Vec<String>,
}

/// A role, as in SHOW ROLES.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleView {
    /// The name.
    pub name: String,
    /// Permissions, each with the pattern of keys it holds on.
    pub grants: Vec<(String, String)>,
}

/// The current user, as in WHOAMI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WhoAmI {
    /// The name; `anonymous` on a server without authentication.
    pub user: String,
    /// The roles, by name.
    pub roles: Vec<String>,
    /// Permissions held on every key.
    pub permissions: Vec<String>,
    /// What the roles grant; without authentication everything.
    pub rights: Vec<RightView>,
}

/// A permission on some keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RightView {
    /// The permission.
    pub permission: String,
    /// The pattern of keys it holds on.
    pub pattern: String,
    /// The roles that grant it, by name.
    pub roles: Vec<String>,
}

/// The permissions of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RightsView {
    /// What the roles of the user grant.
    pub rights: Vec<RightView>,
    /// Whether they allow the requested permission; none if none was requested.
    pub allowed: Option<bool>,
}

impl Caller {
    /// Executes SHOW CLUSTER.
    pub fn overview(&mut self) -> CallFuture<'_, NodeReport> {
        self.query(Command::ShowCluster, |gateway, _| gateway.node_report())
    }

    /// The same for the plan of a change of the cluster, which needs `admin` as the change does.
    pub fn overview_for_change(&mut self) -> CallFuture<'_, NodeReport> {
        self.query(Command::ShowCluster, |gateway, identity| {
            let is_allowed = identity.rights().allow_everywhere(Permission::Admin.into());
            if is_allowed { gateway.node_report() } else { Err(errors::denied()) }
        })
    }

    /// Executes METRICS PROM.
    pub fn metrics(&mut self) -> CallFuture<'_, MetricsReport> {
        self.query(Command::MetricsProm, |gateway, _| gateway.unauthenticated_metrics())
    }

    /// Executes MAINTENANCE STATUS: whether the mode is on.
    pub fn in_maintenance(&mut self) -> CallFuture<'_, bool> {
        self.query(Command::MaintenanceStatus, |gateway, _| Ok(gateway.policy()?.in_maintenance()))
    }

    /// Executes SHOW USERS: the users, by name.
    pub fn users(&mut self) -> CallFuture<'_, Vec<UserView>> {
        let view = |(name, user): (&Text, &User)| UserView {
            name: name.to_string(),
            enabled: !user.disabled,
            has_password: !user.password_hash.is_empty(),
            roles: user.roles.iter().map(ToString::to_string).collect(),
        };
        self.query(Command::ShowUsers, move |gateway, _| {
            Ok(gateway.policy_with_users()?.users.iter().map(view).collect())
        })
    }

    /// Executes SHOW ROLES: the roles, by name.
    pub fn roles(&mut self) -> CallFuture<'_, Vec<RoleView>> {
        self.query(Command::ShowRoles, |gateway, _| {
            let policy = gateway.policy_with_users()?;
            let roles = policy.roles.iter().map(|(name, grants)| (name.to_string(), role_record(grants)));
            Ok(roles.map(|(name, role)| RoleView { name, grants: role.grants }).collect())
        })
    }

    /// Executes WHOAMI.
    pub fn whoami(&mut self) -> CallFuture<'_, WhoAmI> {
        self.query(Command::WhoAmI, |gateway, identity| {
            let policy = gateway.policy()?;
            let user = policy.users.get(identity.user()).filter(|_| identity.created_revision().is_some());
            Ok(WhoAmI {
                user: identity.user().to_string(),
                roles: user.iter().flat_map(|user| &user.roles).map(ToString::to_string).collect(),
                permissions: identity.rights().held().iter().map(|held| held.name().to_owned()).collect(),
                rights: user.map_or_else(|| everything(&identity), |user| rights(&policy, user)),
            })
        })
    }

    /// Executes SHOW GRANTS FOR USER: the permissions of the user, and whether they allow `requested` on `key`. For an empty
    /// key, or a permission that is not about keys, it must hold everywhere. A disabled user has none.
    pub fn rights(
        &mut self,
        name: Text,
        requested: Option<Permission>,
        key: String,
    ) -> CallFuture<'_, RightsView> {
        self.query(Command::ShowGrantsForUser { user: name.clone() }, move |gateway, _| {
            let policy = gateway.policy_with_users()?;
            let user = policy.users.get(&name).ok_or_else(|| errors::no_such_user(&name))?;
            let is_allowed = |permission: Permission| match policy.identify(&name) {
                Some(identity) if permission.is_about_keys() && !key.is_empty() => {
                    let has = |permission: Permission| identity.rights().allow_key(permission.into(), &key);
                    has(permission) || permission == Permission::Evaluate && has(Permission::Read)
                }
                Some(identity) => identity.rights().allow_everywhere(permission.into()),
                None => false,
            };
            Ok(RightsView { rights: rights(&policy, user), allowed: requested.map(is_allowed) })
        })
    }
}

impl Gateway {
    /// The metrics without login, for a listener that the operator opened for metrics collectors.
    ///
    /// # Errors
    /// `SRV-026` when the access records are unreadable.
    pub fn unauthenticated_metrics(&self) -> Result<MetricsReport, ErrorReply> {
        let requests = self.0.recorder.latencies.get();
        Ok(MetricsReport { contract: self.metrics().prometheus(), requests, overview: self.node_report()? })
    }

    /// The members by name; a node that was started alone lists itself.
    pub(crate) fn members(&self, status: &Status) -> Vec<MemberStatus> {
        let Some(cluster) = &status.cluster else {
            return vec![MemberStatus {
                has_bad_disk: status.obstacle.is_some_and(|obstacle| obstacle.is_of_disk()),
                secret_count: self
                    .0
                    .tls
                    .certificate()
                    .map(|own| own.authority_names.len())
                    .filter(|count| *count > 0),
                node: status.identity.node,
                name: self.node_name(status),
                address: self.0.server_info.advertise_addr.clone(),
                voter: status.voters > 0,
                matched_index: None,
                since_last_contact: None,
            }];
        };
        let mut members = cluster.members.clone();
        members.sort_by(|a, b| a.name.cmp(&b.name).then(a.node.cmp(&b.node)));
        members
    }

    /// The number of keys on this node.
    #[must_use]
    pub fn key_count(&self) -> usize {
        let view = self.0.node.local();
        view.reader.root().live_count(view.now_ms)
    }

    /// The state of this node without login, for another member.
    ///
    /// # Errors
    /// `SRV-026` when the access records are unreadable.
    pub fn node_report(&self) -> Result<NodeReport, ErrorReply> {
        let status = self.0.node.status();
        let last_verification = *self.0.last_verified.lock();
        Ok(NodeReport {
            health: self.health_of(&status),
            members: self.members(&status),
            in_maintenance: self.policy()?.in_maintenance(),
            last_backup_ms: self.0.last_backup_ms.load(std::sync::atomic::Ordering::Relaxed),
            memory_limit_bytes: self.0.memory.limit_bytes(),
            fill: self.0.memory.fills.of_cluster(&status),
            last_verification,
            certificate: self.0.tls.certificate(),
            report: self.0.server_info.clone(),
            now_ms: self.0.node.local().now_ms,
            status,
        })
    }
}

/// The permissions that the roles of a user grant, without duplicates.
fn rights(policy: &Policy, user: &User) -> Vec<RightView> {
    let mut rights: BTreeMap<&Grant, Vec<String>> = BTreeMap::new();
    for (role, grant) in grants_by_role(policy, user) {
        rights.entry(grant).or_default().push(role.to_string());
    }
    let view = |(grant, roles): (&Grant, Vec<String>)| RightView {
        permission: grant.permission().name().to_owned(),
        pattern: grant.pattern().to_string(),
        roles,
    };
    rights.into_iter().map(view).collect()
}

/// The permissions of an identity without roles.
fn everything(identity: &Identity) -> Vec<RightView> {
    let view = |held: Permission| RightView {
        permission: held.name().to_owned(),
        pattern: EVERYWHERE.to_owned(),
        roles: Vec::new(),
    };
    identity.rights().held().iter().map(view).collect()
}
