//! VTP2 over sockets: the server's sessions, and the connections between nodes.

pub mod client;
mod input;
pub mod peers;
pub mod server;
