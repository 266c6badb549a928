//! `vaylix recover`. `tests/slow recover` runs the ignored tests.

mod administrator;
mod applications;
mod archive;
mod clones;
mod crashes;
mod damage;
mod false_alarms;
mod former_members;
mod old_nodes;
mod point_in_time;
mod preconditions;
mod quorum_loss;
mod rehearsals;
mod roles;
mod steps;
