//! The wire contract of Vaylix: VTP2 frames, hellos, commands, replies and error codes.
//!
//! This crate contains only definitions, which both ends of a connection share. It uses no sockets, files, users or
//! time.

#![deny(clippy::indexing_slicing, clippy::arithmetic_side_effects)]

pub mod api_token;
pub mod code;
pub mod command;
mod compress;
mod credential;
pub mod error;
pub mod frame;
pub mod hello;
pub mod jwt;
mod payload;
pub mod permission;
pub mod reader;
pub mod reply;
pub mod request;
pub mod response;
pub mod table;
pub mod text;
pub mod watch;
mod writer;

pub use code::{Code, Retry};
pub use command::{Compare, Condition, Dump, Expiration, Operand, RangeOutput, Relation, SetOptions, Text};
pub use credential::Credential;
pub use error::WireError;
pub use frame::{Compression, FrameDecoder, FrameEncoder};
pub use permission::{Permission, Permissions};
pub use reply::{ErrorReply, NamedValue, Reply, ScanPage};
pub use request::{Metadata, Request, RequestError, RequestId, WriteId};
pub use response::{Response, Shape, Status, encode_reply};
/// Programs know it by this name, too.
pub use table as opcode;
pub use table::{Command, Opcode, OperationKind};
