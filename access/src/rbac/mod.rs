//! What a user may do: users, roles and grants.

pub(crate) mod access_commands;
pub(crate) mod backup;
pub(crate) mod change;
pub(crate) mod credentials;
pub(crate) mod grant;
pub(crate) mod policy;
pub(crate) mod record;
pub(crate) mod show;
