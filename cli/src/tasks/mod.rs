//! `watch`, `lock`, `run` and `render`: commands that last, and the programs that they supervise.

pub(crate) mod changes;
mod configuration;
mod family;
pub(crate) mod guard;
pub(crate) mod locking;
mod outage;
pub(crate) mod program;
pub(crate) mod watching;
pub(crate) mod words;

pub(crate) use configuration::renderer;
pub(crate) use configuration::run::tether;
