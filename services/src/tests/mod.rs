//! Tests that span the core and several features.

mod forwarded;
mod layout;
mod writes;
