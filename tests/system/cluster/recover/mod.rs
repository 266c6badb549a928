//! `vaylix recover`. `tests/slow recover` runs the ignored tests.

mod administrator;
mod applications;
mod archive;
mod crashes;
mod damage;
mod false_alarms;
mod old_nodes;
mod point_in_time;
mod quorum_loss;
mod rehearsals;
mod roles;
mod steps;
