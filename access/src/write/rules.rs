//! The rules for every write, on every listener. Each follows from the [effects](Effects) of the write.

use vaylix_engine::op::Op;
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_proto::{Command, ErrorReply};

use super::effects::{Effect, Effects, Reach, Value};
use crate::errors;
use crate::flags::validation;
use crate::gateway::Gateway;
use crate::limits::size_limits;
use crate::request::listener::Listener;

/// What an allowed write needs on its way to the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs {
    /// It can change a key with history, which records the author.
    pub(crate) author: bool,
    /// It can change a flag set, so it waits for other such writes, and the set is checked as a whole.
    pub(crate) flag_check: bool,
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
        prefixes: &ManagedPrefixes,
    ) -> Result<Needs, ErrorReply> {
        self.check_sizes(effects).map_err(|refusal| match listener {
            Listener::Etcd => errors::key_or_value_too_long(),
            Listener::DataPlane | Listener::ControlPlane | Listener::Flags => refusal,
        })?;
        if self.0.memory.is_full() && effects.iter().any(Effect::adds_data) {
            return Err(self.memory_full());
        }
        if prefixes.is_empty() {
            return Ok(Needs::default());
        }
        validation::check_values(prefixes, effects)?;
        let author = effects.iter().any(|effect| match effect.reach() {
            Reach::Nothing => matches!(effect, Effect::EndLease(_)) && prefixes.records_under(""),
            Reach::Key(key) => prefixes.records(key),
            Reach::Prefix(prefix) => prefixes.records_under(prefix),
        });
        Ok(Needs { author, flag_check: !validation::changed_sets(prefixes, effects).is_empty() })
    }

    /// The same for a command, before it has a payload.
    pub(crate) fn check_command(
        &self,
        command: &Command,
        listener: Listener,
        prefixes: &ManagedPrefixes,
    ) -> Result<Needs, ErrorReply> {
        match op_of(command) {
            Some(op) => self.check_write(&Effects::of(&op), listener, prefixes),
            None => Ok(Needs::default()),
        }
    }

    pub(crate) fn check_sizes(&self, effects: &Effects<'_>) -> Result<(), ErrorReply> {
        effects.iter().try_for_each(|effect| match effect {
            Effect::Put(key, Value::Given(value)) => size_limits::check_entry(key, value, self.limits()),
            Effect::Put(key, _) => size_limits::check_entry(key, &[], self.limits()),
            _ => Ok(()),
        })
    }
}

/// An operation with the effects of a command; none if the command changes no key and grants no lease.
pub(crate) fn op_of(command: &Command) -> Option<Op<'_>> {
    match command {
        Command::GrantLease { ttl_ms } => Some(Op::GrantLease { ttl_ms: *ttl_ms, owner: "" }),
        Command::Restore(_) => Some(Op::Restore { entries: Vec::new() }),
        _ if command.opcode().rules().leader_only => Op::from_command(command),
        _ => None,
    }
}
