//! Writes users, roles and grants to the log. [`vaylix_policy`] decides what they allow.

pub(crate) mod edit;
