//! The second step of a request: whether its user may do this, here and now.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use vaylix_consensus::{BoxFuture, Consistency};
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_proto::permission::Permission;
use vaylix_proto::table::{Class, InTransaction, Needs};
use vaylix_proto::{Code, Command, ErrorReply, OperationKind, Reply, Text};

use super::admission::{
    Admission, AuthorizedCommand, AuthorizedRequest, DeferredCommand, ExecutionKind, Login, SessionState,
    Transaction,
};
use crate::core::audit::prefixes::AuditedPrefixes;
use crate::core::auth::claimed_name;
use crate::core::auth::session::{self, SessionChoice};
use crate::core::rbac::grant::EVERYWHERE;
use crate::core::rbac::record::{self, MAINTENANCE_KEY};
use crate::core::write::rules::op_of;
use crate::core::{
    AuditDetails, ClientContext, Effects, Gateway, Identity, Keys, Metric, Operation, Policy, RequestContext,
    errors, leases, size_limits,
};

/// The access rules that this node has applied.
#[derive(Default)]
pub(crate) struct AccessRules {
    pub(crate) policy: ArcSwap<Policy>,
    /// Held while the policy is reloaded, so that its revision only increases.
    reload_lock: Mutex<()>,
    /// Held while this node changes access rules: its concurrent changes would invalidate each other.
    pub(crate) change_lock: tokio::sync::Mutex<()>,
    /// The last rules under which this node has ended the leases with keys that their user may not write.
    pub(crate) leases_checked: Mutex<Option<Arc<Policy>>>,
}

impl Gateway {
    /// Authorizes a command or refuses it; see the order of checks in the [crate's documentation](crate).
    ///
    /// If the access rules have changed, the client's identity is updated first; it is removed if its user is gone.
    pub fn admit(
        &self,
        client: &mut ClientContext,
        session: SessionState,
        command: Command,
        mut context: RequestContext,
    ) -> Admission {
        macro_rules! check {
            ($decision:expr) => {
                match $decision {
                    Ok(decided) => decided,
                    Err(refusal) => return refuse(context, refusal),
                }
            };
        }
        check!(size_limits::check(&command, self.limits()));
        context.set_audit_details(AuditDetails::of(&command));
        // A login after this starts a new session, not the terminated one.
        client.apply_revocation();
        self.apply_expiry(client);
        let mut command = match command {
            Command::Auth { user, password } => {
                let name = claimed_name::for_audit(self, &user, &password);
                context.set_audit_details(Some(AuditDetails::new("auth", &[("username", &name)])));
                return Admission::Login(Login { user, password, context });
            }
            other => other,
        };
        let policy = check!(self.policy());
        let revision = policy.revision();
        if client.identity().is_some_and(|identity| identity.revision() != revision) {
            if session.writes_in_flight {
                return Admission::AfterWrites(DeferredCommand { command, context });
            }
            client.renew(&policy);
        }
        let identity = client.identity();
        let rules = command.rules();
        if identity.is_none() && rules.needs != Needs::Nothing {
            self.recorder.counters.increment(Metric::LoginsFailed);
            return refuse(context, errors::login_required());
        }
        let has_audited_keys = !policy.audited.is_empty();
        if (has_audited_keys || context.names_changes())
            && let Some(op) = op_of(&command)
        {
            context.name_changes(&policy.audited, &Effects::of(&op));
        }
        if has_audited_keys {
            context.name_reads(&policy.audited, Keys::read_by(&command));
            // Writes in flight hold slots until they are answered, so the session must not wait for more.
            if !context.try_reserve_audit_slots() && session.writes_in_flight {
                return Admission::AfterWrites(DeferredCommand { command, context });
            }
        }
        let queued = check!(self.check_transaction_time(session.transaction));
        // A refusal that rests on the state of this node may have to wait for the newest state.
        macro_rules! catch_up_first {
            () => {
                if queued.is_none()
                    && !context.has_caught_up()
                    && self.may_refuse_wrongly(client, rules.leader_only)
                {
                    return Admission::AfterCatchUp(DeferredCommand { command, context });
                }
            };
        }
        // DISCARD of an open transaction writes nothing: it needs no leader.
        let is_discarding = queued.is_some() && command == Command::Discard;
        if self.node.is_removed() && !is_discarding && !rules.is_stateless {
            return refuse(context, errors::removed());
        }
        if policy.in_maintenance() && !rules.in_maintenance {
            catch_up_first!();
            return refuse(context, errors::in_maintenance());
        }
        if rules.leader_only && !is_discarding && !self.node.is_leader() {
            return refuse(context, errors::not_leader(self.node.leader().as_ref()));
        }
        if self.node.is_quarantined() && !is_discarding && !rules.is_stateless {
            return refuse(context, errors::quarantined());
        }
        match (&command, queued) {
            (Command::Multi, None) => {
                return Admission::Begin(context.answer_without_timing(Ok(Reply::Ok)));
            }
            (Command::Multi, Some(_)) => return refuse(context, errors::transaction_active()),
            (Command::Exec | Command::Discard, None) => return refuse(context, errors::no_transaction()),
            (Command::Exec, Some(_)) => return Admission::Commit(context),
            (Command::Discard, Some(_)) => {
                return Admission::Discard(context.answer_without_timing(Ok(Reply::Ok)));
            }
            // MULTI counts as one of the commands.
            (_, Some(queued)) if queued + 1 >= self.limits().transaction_commands_max => {
                let commands_max = self.limits().transaction_commands_max;
                return refuse(context, errors::transaction_too_long(commands_max));
            }
            (_, Some(_)) if rules.in_transaction == InTransaction::Refused => {
                return refuse(context, errors::not_in_transaction());
            }
            _ => {}
        }
        if let Err(refusal) = check_permission(rules.needs, identity, &command) {
            catch_up_first!();
            let refusal = client.explain(refusal, &command, &mut context);
            return refuse(context, refusal);
        }
        if leases::names_future_lease(self, &command) {
            catch_up_first!();
        }
        if let Some(identity) = identity {
            check!(leases::check_command(self, &mut command, identity));
        }
        let mut needs = check!(self.check_command(&command, client.listener(), identity, &policy));
        needs.keys_of_lease = has_audited_keys && matches!(command, Command::DropLease { .. });
        if self.memory.reserve.is_in_use()
            && let Some((identity, op)) = identity.zip(op_of(&command))
        {
            check!(self.charge_reserve(identity, &Effects::of(&op), &policy));
        }
        let kind = match rules.in_transaction {
            InTransaction::Queued if rules.leader_only => ExecutionKind::Write,
            InTransaction::Refused if rules.class == Class::Write => ExecutionKind::Write,
            InTransaction::Queued => ExecutionKind::Read,
            InTransaction::Immediate | InTransaction::Refused => ExecutionKind::Other,
        };
        let authorized = AuthorizedCommand {
            command,
            caller: client.connection_id(),
            listener: client.listener(),
            identity: identity.cloned(),
            revision,
            kind,
            linearizable: client.linearizable_reads,
            write: None,
            needs,
            message: client.message.clone(),
            answer_bytes_max: self.server_info.frame_len_max,
        };
        let admitted = AuthorizedRequest { authorized: Box::new(authorized), context };
        if queued.is_some() { Admission::Queue(admitted) } else { Admission::Run(admitted) }
    }

    /// Whether a request needs the newest state, and this node may lack it. Linearizable reads need that
    /// state, and so do writes at a node that considers itself the leader.
    pub(crate) fn may_refuse_wrongly(&self, client: &ClientContext, is_for_leader: bool) -> bool {
        let is_owed = if is_for_leader { self.node.is_leader() } else { client.linearizable_reads };
        is_owed && self.node.try_read(Consistency::Linearizable).is_none()
    }

    /// Waits for the newest state, after [`Admission::AfterCatchUp`].
    ///
    /// # Errors
    /// As a linearizable read.
    pub fn catch_up<'a>(&'a self, context: &'a mut RequestContext) -> BoxFuture<'a, Result<(), ErrorReply>> {
        Box::pin(
            async move { self.view_since(context.arrival(), true).await.map(|_| context.set_caught_up()) },
        )
    }

    /// The number of commands in an open transaction that has not expired.
    fn check_transaction_time(&self, transaction: Transaction) -> Result<Option<usize>, ErrorReply> {
        match transaction {
            Transaction::Closed => Ok(None),
            Transaction::Open { age, .. } if age > self.limits().transaction_time_max => {
                Err(errors::transaction_expired(self.limits().transaction_time_max.as_secs()))
            }
            Transaction::Open { queued, .. } => Ok(Some(queued)),
        }
    }

    /// Authorizes a command again, because the access rules have changed since.
    ///
    /// # Errors
    /// `SRV-007` when the user or its API token is gone, `SRV-033` when maintenance mode has been turned on,
    /// `SRV-017` when the permission is gone.
    pub(crate) fn reauthorize(&self, authorized: &mut AuthorizedCommand) -> Result<(), ErrorReply> {
        if authorized.identity.as_ref().is_some_and(|identity| self.has_expired(identity)) {
            return Err(errors::login_required());
        }
        let policy = self.policy()?;
        if authorized.revision == policy.revision() {
            return Ok(());
        }
        if let Some(identity) = &authorized.identity {
            authorized.identity = Some(policy.renew(identity).ok_or_else(errors::login_required)?);
        }
        let rules = authorized.command.rules();
        if policy.in_maintenance() && !rules.in_maintenance {
            return Err(errors::in_maintenance());
        }
        check_permission(rules.needs, authorized.identity.as_ref(), &authorized.command)?;
        authorized.revision = policy.revision();
        Ok(())
    }

    /// The current access rules. Costs two atomic loads while they do not change.
    pub(crate) fn policy(&self) -> Result<Guard<Arc<Policy>>, ErrorReply> {
        let policy = self.rules.policy.load();
        if policy.revision() == self.reader.access_revision() {
            return Ok(policy);
        }
        drop(policy);
        self.reload_policy()?;
        Ok(self.rules.policy.load())
    }

    /// The audited prefixes. Empty while the access rules are unreadable: every request is refused then.
    pub(crate) fn audited_prefixes(&self) -> AuditedPrefixes {
        self.policy().map(|policy| policy.audited.clone()).unwrap_or_default()
    }

    /// Reloads the access rules if those of the state are newer.
    pub(crate) fn reload_policy(&self) -> Result<(), ErrorReply> {
        let _lock = self.rules.reload_lock.lock();
        let root = self.reader.root();
        let revision = root.access_revision();
        if self.rules.policy.load().revision() != revision {
            let records = root.system_iter(record::PREFIX).map(|(key, bytes)| (key, &**bytes));
            // A server without authentication has no users and no roles, only maintenance mode.
            let records = records.filter(|(key, _)| self.auth.requires_login || *key == MAINTENANCE_KEY);
            let mut policy = Policy::decode(revision, records)?;
            policy.prefixes = root.key_history().prefixes().clone();
            policy.audited = AuditedPrefixes::of(&policy.prefixes);
            self.rules.policy.store(Arc::new(policy));
        }
        Ok(())
    }

    /// Authorizes an operation or refuses it, with the same order of checks as for commands.
    ///
    /// # Errors
    /// `SRV-007` without a login, `SRV-033` in maintenance mode, `SRV-037` where only the leader can execute it,
    /// `SRV-017` without the permission, `SRV-101` for uploads above the memory limit.
    pub(crate) fn check_operation(
        &self,
        client: &mut ClientContext,
        operation: &Operation,
    ) -> Result<(), ErrorReply> {
        let policy = self.policy()?;
        self.revalidate(&policy, client);
        client.check_not_terminated()?;
        let Some(identity) = client.identity() else {
            self.counters().increment(Metric::LoginsFailed);
            return Err(errors::login_required());
        };
        let rules = operation.kind.rules();
        if policy.in_maintenance() && !rules.in_maintenance && !operation.gives_back {
            return Err(errors::in_maintenance());
        }
        if rules.leader_only && !self.node.is_leader() {
            return Err(errors::not_leader(self.node.leader().as_ref()));
        }
        let needs = match &operation.sessions {
            // As for every other change that touches administrators.
            Some(choice) if self.touches_administrators(choice, &policy) => {
                Needs::Everywhere(Permission::Admin)
            }
            _ if operation.owner.as_ref() == Some(identity.user()) => Needs::Login,
            _ => rules.needs,
        };

        if !is_covered(needs, identity, std::iter::empty(), operation.pattern.as_ref()) {
            return Err(client.deny_operation(identity, needs, operation.pattern.as_ref()));
        }
        // A backup is uploaded to be restored.
        if operation.kind == OperationKind::WriteBackup && self.memory.is_full() {
            return Err(self.memory_full());
        }
        Ok(())
    }

    fn touches_administrators(&self, choice: &SessionChoice, policy: &Policy) -> bool {
        match choice {
            SessionChoice::User(user) => policy.is_privileged(user),
            SessionChoice::Id(id) => {
                let meant = session::list(self).into_iter().find(|session| session.id == *id);
                meant.and_then(|session| session.user).is_some_and(|user| policy.is_privileged(&user))
            }
        }
    }

    /// The managed prefixes, as this node has applied them.
    ///
    /// # Errors
    /// `SRV-026` when the access records are unreadable.
    pub fn managed_prefixes(&self) -> Result<ManagedPrefixes, ErrorReply> {
        Ok(self.policy()?.prefixes.clone())
    }
}

#[cold]
fn refuse(context: RequestContext, refusal: ErrorReply) -> Admission {
    let is_expired = refusal.known_code() == Some(Code::TransactionExpired);
    let answer = context.refuse(refusal);
    if is_expired { Admission::Expired(answer) } else { Admission::Refused(answer) }
}

fn check_permission(needs: Needs, identity: Option<&Identity>, command: &Command) -> Result<(), ErrorReply> {
    let Some(identity) = identity else {
        return if needs == Needs::Nothing { Ok(()) } else { Err(errors::login_required()) };
    };
    if !is_own_password(identity, command) && !is_covered(needs, identity, command.keys(), command.pattern())
    {
        return Err(errors::denied());
    }
    if matches!(command, Command::AlterUserPassword { .. }) {
        check_not_by_token(identity)?;
    }
    if let Command::Rename { source, destination } | Command::RenameNx { source, destination } = command {
        // The user could read the value under its new name.
        let may_read = |key| identity.rights().allow_key(Permission::Read.into(), key);
        if may_read(destination) && !may_read(source) {
            return Err(errors::denied());
        }
    }
    if let Command::Txn { compares, .. } = command {
        // A condition reveals the data that it compares. Each step of both branches needs its own permission.
        let compared = compares.iter().map(|compare| &compare.key);
        if !compares.is_empty() && !is_covered(Needs::Keys(Permission::Read.into()), identity, compared, None)
        {
            return Err(errors::denied());
        }
        command.steps().try_for_each(|step| check_permission(step.rules().needs, Some(identity), step))?;
    }
    Ok(())
}

/// Whether the command changes the user's own password, which needs no permission.
pub(super) fn is_own_password(identity: &Identity, command: &Command) -> bool {
    matches!(command, Command::AlterUserPassword { user, .. } if identity.user() == user)
}

/// Whether the user's rights cover what a request needs, for these keys or this pattern. Without a pattern it is about
/// every key.
fn is_covered<'a>(
    needs: Needs,
    identity: &Identity,
    keys: impl Iterator<Item = &'a Text>,
    pattern: Option<&Text>,
) -> bool {
    let rights = identity.rights();
    match needs {
        Needs::Nothing | Needs::Login => true,
        Needs::Everywhere(permission) => rights.allow_everywhere(permission.into()),
        Needs::Keys(needed) => {
            // Rights on keys do not cover a request without keys.
            let mut keys = keys.peekable();
            rights.allow_everywhere(needed)
                || (keys.peek().is_some() && keys.all(|key| rights.allow_key(needed, key)))
        }
        Needs::Pattern(needed) => rights.allow_pattern(needed, pattern.map_or(EVERYWHERE, |pattern| pattern)),
    }
}

/// Refuses a login by a program's API token or JWT: a thief could otherwise keep the access after the revocation.
pub(crate) fn check_not_by_token(actor: &Identity) -> Result<(), ErrorReply> {
    if actor.is_restricted() { Err(errors::by_token()) } else { Ok(()) }
}
