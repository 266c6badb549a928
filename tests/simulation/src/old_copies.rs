//! The end of some runs: one machine or all are restored from copies that were made at different times.
//!
//! That may lose acknowledged writes, so the clients are not judged again. One promise is left: all nodes that say
//! that they are ready have the same history. A node with another one exits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::nemesis::Nemesis;
use crate::plan::Fault;
use crate::world::{World, name_of, seconds};

/// The copies are made within this time, and the nodes start on them within as much.
const SPREAD_MS: u64 = 4_000;

/// How long the nodes run after the restore.
const OBSERVED_TIME: Duration = seconds(8);

pub(crate) fn restore(world: &Arc<World>, nemesis: &mut Nemesis) {
    let mut victims: Vec<_> = world.nodes().collect();
    world.rng().shuffle(&mut victims);
    if world.rng().bool() {
        victims.truncate(1);
    }
    let mut copies = Vec::new();
    for node in victims {
        // A restarted node applies as much as its snapshot has, without asking a leader.
        nemesis.hit(node, Fault::Snapshot, Duration::ZERO);
        write(world, nemesis, world.random_time(0..SPREAD_MS / world.shape.nodes as u64), || ());
        copies.extend(world.process(node).map(|process| (node, process.disk.copy())));
    }
    write(world, nemesis, world.random_time(0..500), || ());
    // The newest copy usually starts last, when the others have gone on without its writes.
    let newest = copies.last().map(|(node, _)| *node);
    for (node, copy) in copies {
        let downtime_max_ms = if Some(node) == newest { SPREAD_MS } else { SPREAD_MS / 8 };
        nemesis.roll_back(node, copy, world.random_time(0..downtime_max_ms));
    }
    let mut digests = BTreeMap::new();
    let mut compare = || {
        for process in world.nodes().filter_map(|node| world.process(node)) {
            if let Some((server, services)) = process.server()
                && process.within(|| services.reports.node_health()).ready
                && let Some((last, state)) = server.applied_state()
                && *digests.entry(last.index).or_insert(state.digest()) != state.digest()
            {
                world.fail(format_args!("{} is ready with another history", name_of(process.node)));
            }
        }
    };
    let end = world.now() + OBSERVED_TIME;
    while world.now() < end && !world.has_finding() {
        write(world, nemesis, world.random_time(100..1_000), &mut compare);
    }
}

/// Runs the nodes for this time, and calls `look` after each step. The leader gets writes during a part of it.
fn write(world: &Arc<World>, nemesis: &mut Nemesis, time: Duration, mut look: impl FnMut()) {
    for process in world.nodes().filter_map(|node| world.process(node)) {
        if process.server().is_some_and(|(server, _)| server.is_leader()) {
            nemesis.hit(process.node, Fault::Load, time / 2);
        }
    }
    let end = world.now() + time;
    while world.now() < end && !world.has_finding() {
        nemesis.step();
        world.advance();
        look();
    }
}
