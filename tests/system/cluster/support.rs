//! The parts of the test kit that most of these tests use.

pub(crate) use vaylix_testkit::cluster::{Cluster, Node};
pub(crate) use vaylix_testkit::port::{free_port, one_port_on_hosts};
pub(crate) use vaylix_testkit::process::TIMEOUT;
pub(crate) use vaylix_testkit::timeouts::{
    FAST_ELECTIONS, LONG_ACK_TIMEOUT, SLOW_ELECTION_MAX, SLOW_ELECTIONS,
};
pub(crate) use vaylix_testkit::wait::until;
