//! Starts real Vaylix processes for tests: servers on free ports with their own directories, interactive clients, and
//! recorded sessions that are replayed against both.
//!
//! For tests of faults there are whole clusters ([`Cluster`]), a network between their nodes that can be interrupted
//! and slowed down ([`Network`]), disks that hang ([`Stall`]), are small ([`Mount`]) or lose a write ([`FailingDisk`]), and clients that record their
//! operations ([`Workload`]) or what they watch ([`Watcher`]) for `vaylix-checker`, or the times at which a cluster accepts writes ([`ContinuousWriters`]).
//!
//! The clients are [`wire`] for the data plane, [`control`] and [`etcd`] for JSON, [`grpc`], and [`ctl`].
//!
//! A program under test gets nothing from the machine but what its test passes to it: [`process::isolated`] creates the
//! command for any program, and [`binary::Program::command`] for those of Vaylix.
//!
//! Everything a test starts is stopped when its handle is dropped, by process id.

pub mod binary;
pub mod certificates;
pub mod clocks;
pub mod cluster;
pub mod continuous_writer;
pub mod control;
pub mod ctl;
pub mod etcd;
pub mod failing_disk;
pub mod grpc;
pub mod http;
pub mod measurement;
pub mod mount;
pub mod network;
pub mod noise;
pub mod outcome;
pub mod port;
pub mod process;
pub mod reference;
pub mod refusing;
pub mod scratch;
pub mod semaphore;
pub mod server;
pub mod session;
pub mod skip;
pub mod stall;
pub mod timeouts;
pub mod transcript;
pub mod wait;
pub mod watcher;
pub mod wire;
pub mod workload;
pub mod workspace;

pub use clocks::Clocks;
pub use cluster::Cluster;
pub use continuous_writer::ContinuousWriters;
pub use failing_disk::FailingDisk;
pub use mount::Mount;
pub use network::{Link, Network, Party};
pub use refusing::Refusing;
pub use server::Server;
pub use session::Session;
pub use stall::Stall;
pub use watcher::Watcher;
pub use workload::Workload;
