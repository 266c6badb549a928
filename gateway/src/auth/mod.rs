//! Who a client is: logins, passwords, tokens and sessions.

pub(crate) mod abandoned;
pub mod api_token;
mod argon;
pub(crate) mod authentication;
pub mod cache_sharing;
pub(crate) mod claimed_name;
pub(crate) mod confirmation;
mod hash_queues;
mod issuer_clocks;
pub(crate) mod jwt;
pub(crate) mod lockout;
pub mod password;
pub(crate) mod password_cache;
pub(crate) mod refused_passwords;
pub(crate) mod secret;
pub mod session;
pub(crate) mod token;
pub(crate) mod token_key;
mod validity;
