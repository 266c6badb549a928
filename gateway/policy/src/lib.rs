//! Who may do what. Every decision is a function of its arguments: this crate has no clock, no I/O and no node.
//!
//! | Question | Answer |
//! |---|---|
//! | Which users, roles, tokens and trust rules exist? | a [`Policy`], decoded from [records](record) |
//! | Who has logged in, and with which permissions? | an [`Identity`] and its [`Rights`] |
//! | Is that login still valid? | [`validate`] |
//! | What stays revoked? | [`Policy::is_reset`] and [`Policy::certificates_refused_until_ms`] |
//! | May it run this request? | [`authorize`], [`authorize_operation`] and [`etcd::authorize`] |
//! | Why not? | a [`Denial`], the source of both the error and the audit event |
//!
//! [`vaylix_proto::table`] lists the permissions of each command and operation.
//!
//! `vaylix-gateway` verifies passwords and signatures, and supplies the clocks. It also makes the checks that depend
//! on what a request finds, such as the owner of a lease, the keys of a plan, or the roles of a changed user. Those
//! checks ask the same [`Rights`].

mod audited_prefixes;
mod authorization;
mod denial;
pub mod errors;
pub mod etcd;
mod grant;
mod identity;
mod index;
mod keys;
mod policy;
pub mod record;
mod revocations;
mod table;
#[cfg(test)]
mod tests;
mod trust;
mod validity;

pub use audited_prefixes::AuditedPrefixes;
pub use authorization::{OperationRequest, authorize, authorize_operation, check_not_by_token};
pub use denial::Denial;
pub use grant::{EVERYWHERE, Grant, Rights};
pub use identity::{ANONYMOUS, Identity, JwtProof, Proof};
pub use keys::Keys;
pub use policy::{ADMIN_ROLE, Policy, grants_of, role_record};
pub use table::Table;
pub use validity::{Clocks, Validity, validate};
