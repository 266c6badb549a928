//! The rules for every write, on every listener. Each follows from the [effects](Effects) of the write.

use vaylix_engine::op::Op;
use vaylix_proto::{Command, ErrorReply};

use super::effects::{Effect, Effects, Reach, Value};
use crate::{Gateway, Identity, Listener, Policy, errors, size_limits};

/// What an allowed write needs on its way to the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs {
    /// The write can change a key with history, which records the author.
    pub(crate) author: bool,
    /// A service's [rule](crate::hooks::WriteRule) has to check the write against the state.
    pub(crate) state_check: bool,
    /// The write ends a lease, whose keys may be audited.
    pub(crate) keys_of_lease: bool,
}

impl Needs {
    /// Whether the write reads the state before its proposal, and so waits for its session's earlier writes.
    pub(crate) fn sees_earlier_writes(self) -> bool {
        self.state_check || self.keys_of_lease
    }
}

impl Gateway {
    /// Checks a write by itself, without reading a key.
    ///
    /// # Errors
    /// In this order: `SRV-013` for a key or a value that is too long (`TRN-006` in etcd's API), `SRV-101` if
    /// it adds data above the memory limit, `SRV-110` for an invalid flag.
    pub(crate) fn check_write(
        &self,
        effects: &Effects<'_>,
        listener: Listener,
        identity: Option<&Identity>,
        policy: &Policy,
    ) -> Result<Needs, ErrorReply> {
        let prefixes = &policy.prefixes;
        self.check_sizes(effects).map_err(|refusal| match listener {
            Listener::Etcd => self.too_long_for_etcd(effects),
            Listener::DataPlane | Listener::ControlPlane | Listener::Flags => refusal,
        })?;
        if self.memory.is_full()
            && effects.iter().any(Effect::adds_data)
            && !identity.is_some_and(|identity| self.may_use_reserve(identity, policy))
            && !self.hooks()?.write_rule().is_urgent(effects, prefixes)
        {
            return Err(self.memory_full());
        }
        if prefixes.is_empty() {
            return Ok(Needs::default());
        }
        let state_check = self.hooks()?.write_rule().check_values(effects, prefixes)?;
        let author = effects.iter().any(|effect| match effect.reach() {
            Reach::Nothing => matches!(effect, Effect::EndLease(_)) && prefixes.records_under(""),
            Reach::Key(key) => prefixes.records(key),
            Reach::Prefix(prefix) => prefixes.records_under(prefix),
        });
        Ok(Needs { author, state_check, keys_of_lease: false })
    }

    /// Charges a user for what a write takes of the memory reserve.
    pub(crate) fn charge_reserve(
        &self,
        identity: &Identity,
        effects: &Effects<'_>,
        policy: &Policy,
    ) -> Result<(), ErrorReply> {
        match self.memory.reserve.charge(identity, effects, policy) {
            Err(_) if self.hooks()?.write_rule().is_urgent(effects, &policy.prefixes) => Ok(()),
            Err(_) if self.only_shortens(effects) => Ok(()),
            charged => charged,
        }
    }

    /// Whether each value that a write adds replaces one that is at least as long. Its deletions do not count: a
    /// condition may skip them.
    fn only_shortens(&self, effects: &Effects<'_>) -> bool {
        let now_ms = self.now_ms();
        effects.iter().filter(|effect| effect.adds_data()).all(|effect| {
            let Effect::Put(key, Value::Given(value)) = effect else { return false };
            self.reader.record(key, now_ms).is_some_and(|old| value.len() <= old.entry.value().len())
        })
    }

    /// [`check_write`](Self::check_write) for a command, before it has a payload.
    pub(crate) fn check_command(
        &self,
        command: &Command,
        listener: Listener,
        identity: Option<&Identity>,
        policy: &Policy,
    ) -> Result<Needs, ErrorReply> {
        match op_of(command) {
            Some(op) => self.check_write(&Effects::of(&op), listener, identity, policy),
            None => Ok(Needs::default()),
        }
    }

    fn too_long_for_etcd(&self, effects: &Effects<'_>) -> ErrorReply {
        let bytes_max = self.limits().key_bytes_max;
        let long_key = effects.iter().find_map(|effect| match effect {
            Effect::Put(key, _) if key.len() > bytes_max => Some(errors::key_too_long(key, bytes_max)),
            _ => None,
        });
        long_key.unwrap_or_else(errors::key_or_value_too_long)
    }

    /// Checks the keys and values of a write against the size limits.
    pub fn check_sizes(&self, effects: &Effects<'_>) -> Result<(), ErrorReply> {
        effects.iter().try_for_each(|effect| match effect {
            Effect::Put(key, Value::Given(value)) => size_limits::check_entry(key, value, self.limits()),
            Effect::Put(key, _) => size_limits::check_entry(key, &[], self.limits()),
            _ => Ok(()),
        })
    }
}

/// An operation with the effects of a command; none if the command changes no key and grants no lease.
pub fn op_of(command: &Command) -> Option<Op<'_>> {
    match command {
        Command::GrantLease { ttl_ms } => Some(Op::GrantLease { ttl_ms: *ttl_ms, owner: "" }),
        Command::Restore(_) => Some(Op::Restore { entries: Vec::new() }),
        _ if command.opcode().rules().leader_only => Op::from_command(command),
        _ => None,
    }
}
