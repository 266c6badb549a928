//! What a user may do: users, roles and grants.

pub(crate) mod edit;
pub(crate) mod grant;
pub(crate) mod policy;
pub(crate) mod record;
mod trust;
