//! Tests that span the gateway and several services.

mod audit;
mod forwarded;
mod logins;
mod memory;
mod writes;
