//! Warns of commands for keys that end the pause of a flag. They store or delete exactly what they are given.

use vaylix_admin_proto::v1::*;
use vaylix_flags::Flag;
use vaylix_proto::Code;

use crate::commands::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::escaped;

/// What a command does to keys.
#[derive(Clone, Copy)]
pub(crate) enum Write<'a> {
    Put { key: &'a str, value: &'a [u8] },
    Delete { key: &'a str },
    DeleteUnder { prefix: &'a str },
}

impl Write<'_> {
    /// A flag set takes only valid flags, so other values need no lookup.
    fn may_concern_flags(self) -> bool {
        match self {
            Self::Put { value, .. } => Flag::parse("flag", value).is_ok(),
            Self::Delete { .. } | Self::DeleteUnder { .. } => true,
        }
    }

    fn concerns(self, set: &FlagSetSummary) -> bool {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => key.starts_with(&set.prefix),
            Self::DeleteUnder { prefix } => prefix.starts_with(&set.prefix) || set.prefix.starts_with(prefix),
        }
    }

    fn affects(self, flag: &FlagSummary) -> bool {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => key == flag.key,
            Self::DeleteUnder { prefix } => flag.key.starts_with(prefix),
        }
    }
}

/// Prints a warning for each pause that these writes would end.
pub(in crate::commands) async fn warn(session: &mut Session, writes: &[Write<'_>]) -> Result<(), Error> {
    let writes: Vec<_> = writes.iter().copied().filter(|write| write.may_concern_flags()).collect();
    if writes.is_empty() {
        return Ok(());
    }
    let ended = ended_pauses(session, &writes).await;
    // A node that is cut off may have answered, and would refuse the write that other endpoints take.
    session.client.disconnect();
    let ended = match ended {
        // The write would fail in the same way, and a second failed login counts towards a lockout.
        Err(error) if matches!(error, Error::Unreachable(_)) || error.is(Code::AuthenticationFailed) => {
            return Err(error);
        }
        // The write must also work for a user who may not read flags, and on a server without them.
        ended => ended.unwrap_or_default(),
    };
    for flag in ended {
        print_status(&escaped(&format!(
            "warning: this change, if it is made, ends the pause of {}, which serves {} to all users",
            flag.key, flag.paused_variant
        )))?;
    }
    Ok(())
}

/// The flags whose pause the writes would end.
async fn ended_pauses(session: &mut Session, writes: &[Write<'_>]) -> Result<Vec<FlagSummary>, Error> {
    let sets = session.client.call(Kind::READ, ListFlagSetsRequest {}).await?.sets;
    let mut ended = Vec::new();
    for set in sets.iter().filter(|set| writes.iter().any(|write| write.concerns(set))) {
        let request = |page| ListFlagsRequest { set: set.name.clone(), page, details: false };
        let flags = session.client.list(request, |all| &mut all.next_token).await?.flags;
        for flag in flags.into_iter().filter(|flag| flag.enabled && !flag.paused_variant.is_empty()) {
            for write in writes.iter().filter(|write| write.affects(&flag)) {
                if !keeps_pause(session, *write).await? {
                    ended.push(flag.clone());
                    break;
                }
            }
        }
    }
    Ok(ended)
}

/// Whether a paused flag serves the same value after the write, and its pause does not pass to a file.
async fn keeps_pause(session: &mut Session, write: Write<'_>) -> Result<bool, Error> {
    let Write::Put { key, value } = write else { return Ok(false) };
    let request = GetKeyRequest { key: key.to_owned(), ..Default::default() };
    let stored = session.client.call(Kind::READ, request).await?.entry.unwrap_or_default().value;
    let (Ok(old), Ok(new)) = (Flag::parse("flag", &stored), Flag::parse("flag", value)) else {
        return Ok(false);
    };
    Ok(new.paused_value() == old.paused_value() && (old.is_paused_by_file() || !new.is_paused_by_file()))
}
