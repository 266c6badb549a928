//! Warns when the configured administrator is a user who could do less before.
//!
//! The client reads `VAYLIX_USER` and `VAYLIX_PASSWORD` too. A server that is started from a shell with the variables of a
//! client would otherwise make an administrator of that user in silence.

use tracing::warn;

use crate::logging::ALWAYS_LOGGED;

/// Warns of it. In a cluster, the leader applies the credentials, when they are new.
pub(crate) fn warn_of(user: &str, in_cluster: bool) {
    let event = if in_cluster {
        "will become an administrator if these credentials are new"
    } else {
        "is now an administrator"
    };
    warn!(
        target: ALWAYS_LOGGED,
        "the existing user {user} {event}, because --user (VAYLIX_USER) sets the server's administrator. If \
         the variable was meant for a client, unset it and revoke the role (revoke role admin from {user})"
    );
}
