//! Gives every test command the same features of dependencies. Only the manifest of this crate matters.
//!
//! Cargo turns on the features that the selected crates ask for. So `cargo test -p CRATE` would choose fewer
//! than `cargo test --workspace`, and compile those dependencies again. This crate asks for all of them, and
//! each crate of the workspace has it as a dev-dependency. A build of the programs does not include it.
