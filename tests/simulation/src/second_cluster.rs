//! Runs in which two clusters are bootstrapped on the same five machines, one after the other, and then meet under faults.
//!
//! An accidental second cluster must stop, stay stopped, and leave its places to the first one. The exit of any
//! other node is a finding, as in all runs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::clients;
use crate::durable_files::{CrashMode, Files};
use crate::journal::as_speaker;
use crate::nemesis::Nemesis;
use crate::plan::{CrashPoint, Fault, Incident, Victim, pick};
use crate::process::FOUNDING_FILE;
use crate::world::{Options, World, millis, name_of, seconds};

/// Consecutive seeds take the cases in turn.
pub(crate) const CASE_COUNT: u64 = 8;

/// How long a cluster may take to become whole without faults.
const FORMING_TIME_MAX: Duration = seconds(60);

/// After the faults, the first cluster elects a leader and stops the second one within this time.
const MEETING_TIME_MAX: Duration = seconds(15);

/// Long enough for a whole cluster to commit its last membership, and for a node to start.
const SETTLING_TIME: Duration = seconds(2);

const WRITE_INTERVAL: Duration = millis(500);

#[derive(Debug)]
struct Case {
    /// For the summary.
    name: &'static str,
    first: Cluster,
    second: Cluster,
    /// The nodes that run on their first volumes when the clusters meet.
    returning: Vec<usize>,
    must_second_stop: bool,
}

#[derive(Debug)]
struct Cluster {
    members: Vec<usize>,
    options: Options,
}

impl Cluster {
    /// The first `seed_count` members bootstrap it, and the others join.
    fn new(members: &[usize], seed_count: usize, needs_founding_file: bool) -> Self {
        let seeds = members[..seed_count].to_vec();
        Self { members: members.to_vec(), options: Options { seeds, needs_founding_file } }
    }
}

impl Case {
    fn draw(seed: u64, rng: &mut Rng) -> Self {
        let all = [0, 1, 2, 3, 4];
        let (minority, majority) = all.split_at(rng.usize(1..=2));
        let seed_count = rng.usize(1..=minority.len());
        let harmless = |name, first, second, returning: &[usize]| Self {
            name,
            first,
            second,
            returning: returning.to_vec(),
            must_second_stop: false,
        };

        match seed % CASE_COUNT {
            0 | 1 => Self {
                name: "accidental second clusters",
                first: Cluster::new(&all, pick(rng, [seed_count, all.len()]), rng.bool()),
                second: Cluster::new(minority, seed_count, false),
                returning: majority.to_vec(),
                must_second_stop: true,
            },
            2 => harmless(
                "lone servers beside a younger cluster",
                Cluster::new(&all[..1], 1, false),
                Cluster::new(&all[..3], 1, false),
                &all[..1],
            ),
            3 => harmless(
                "second clusters with other members",
                Cluster::new(&all[..3], 1, false),
                Cluster::new(&[0, 3, 4][..rng.usize(2..=3)], 1, false),
                &[1, 2],
            ),
            4 => harmless(
                "second clusters with the same members",
                Cluster::new(&all, seed_count, false),
                Cluster::new(&all, seed_count, false),
                &all[..rng.usize(1..all.len())],
            ),
            5 => harmless(
                "second clusters of more seeds",
                Cluster::new(&all[..2], 2, false),
                Cluster::new(&all, all.len(), false),
                &all[..2],
            ),
            6 => harmless(
                "lone survivors beside a larger cluster",
                Cluster::new(&all[..3], 3, false),
                Cluster::new(&all, 3, false),
                &[rng.usize(..3)],
            ),
            _ => harmless(
                "second clusters with a founding file",
                Cluster::new(&all, seed_count, false),
                Cluster::new(minority, seed_count, true),
                majority,
            ),
        }
    }
}

struct Scene<'a> {
    world: &'a Arc<World>,
    nemesis: &'a mut Nemesis,
    /// For the writers, which no crash of a server ends.
    runtime: Runtime,
    /// For each node, when the last write that it has acknowledged was sent.
    last_writes: Arc<Mutex<Vec<Option<Duration>>>>,
}

pub(crate) fn run(world: &Arc<World>, nemesis: &mut Nemesis, seed: u64) {
    let case = Case::draw(seed, &mut world.rng());
    world.note(format_args!("{case:?}"));
    world.count(case.name);
    nemesis.allow_faults_until(Duration::MAX);
    let last_writes = Arc::new(Mutex::new(vec![None; world.shape.nodes]));
    let mut scene = Scene { world, nemesis, runtime: world.new_runtime(), last_writes };
    for node in world.nodes() {
        scene.runtime.spawn(write_at(Arc::clone(world), node, Arc::clone(&scene.last_writes)));
    }

    scene.take_volumes();
    scene.bootstrap(&case.first);
    let mut first_volumes = scene.take_volumes();
    scene.bootstrap(&case.second);

    for &node in &case.second.members {
        world.machine(node).is_in_second_cluster = case.must_second_stop;
    }
    for &node in &case.returning {
        scene.mount(node, first_volumes[node].take());
    }
    scene.suffer_faults();
    if !case.must_second_stop {
        scene.run_for(MEETING_TIME_MAX);
        return;
    }

    scene.await_stop(&case.second.members);
    scene.restart_stopped_nodes();
    for &node in &case.second.members {
        world.machine(node).options = Some(case.first.options.clone());
        scene.mount(node, first_volumes[node].take());
    }
    scene.await_whole(&case.first.members);
}

/// Writes whenever this node leads.
async fn write_at(world: Arc<World>, node: usize, last_writes: Arc<Mutex<Vec<Option<Duration>>>>) {
    loop {
        let sent = world.now();
        if clients::write_if_leader(&world, node, &name_of(node)).await.is_some() {
            last_writes.lock()[node] = Some(sent);
        }
        sleep(WRITE_INTERVAL).await;
    }
}

impl Scene<'_> {
    fn step(&mut self) {
        self.nemesis.step();
        let step = self.world.shape.step;
        as_speaker(self.world, "a client", || self.runtime.block_on(async { sleep(step).await }));
        self.world.advance();
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.world.now() + time;
        while self.world.now() < end && !self.world.has_finding() {
            self.step();
        }
    }

    fn run_until(&mut self, time_max: Duration, finding: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.world.now() + time_max;
        while !self.world.has_finding() && !is_done(self) {
            if self.world.now() > deadline {
                self.world.fail(format_args!("{finding} after {time_max:?}"));
            }
            self.step();
        }
    }

    /// Switches all machines off, and leaves them with empty disks.
    fn take_volumes(&mut self) -> Vec<Option<Files>> {
        let mut volumes = Vec::new();
        for node in self.world.nodes() {
            self.nemesis.switch_off(node);
            volumes.push(self.nemesis.files(node).take());
        }
        // A call that is still on its way would keep the next cluster from bootstrapping.
        self.run_for(SETTLING_TIME);
        volumes
    }

    /// Restarts a node on this volume, with its latest options.
    fn mount(&mut self, node: usize, volume: Option<Files>) {
        self.nemesis.switch_off(node);
        *self.nemesis.files(node) = volume;
        let mut machine = self.world.machine(node);
        machine.is_in_second_cluster = false;
        machine.has_refused_data = false;
        drop(machine);
        self.nemesis.switch_on(node);
    }

    fn bootstrap(&mut self, cluster: &Cluster) {
        for &node in &cluster.members {
            self.world.machine(node).options = Some(cluster.options.clone());
            let has_file = cluster.options.needs_founding_file && node == cluster.members[0];
            self.mount(node, has_file.then(|| Files::from([(FOUNDING_FILE.into(), Bytes::new())])));
        }
        self.await_whole(&cluster.members);
        self.run_for(SETTLING_TIME);
    }

    /// Waits until these nodes are ready, have a key, and acknowledge a new write.
    fn await_whole(&mut self, members: &[usize]) {
        let begun = self.world.now();
        self.run_until(FORMING_TIME_MAX, "a cluster is not whole", |scene| {
            let has_written = members.iter().any(|&node| scene.last_writes.lock()[node] > Some(begun));
            has_written && members.iter().all(|&node| scene.is_ready_with_keys(node))
        });
    }

    fn is_ready_with_keys(&self, node: usize) -> bool {
        let Some(process) = self.world.process(node) else { return false };
        let Some((server, services)) = process.server() else { return false };
        server.applied_state().is_some_and(|(_, state)| !state.is_empty())
            && process.within(|| services.reports.node_health()).ready
    }

    fn suffer_faults(&mut self) {
        let mut calm_at = self.world.now();
        let count = self.world.rng().usize(..5);
        for _ in 0..count {
            let incident = draw_incident(self.world);
            calm_at = calm_at.max(incident.at + incident.lasts);
            self.nemesis.begin(incident);
            self.run_for(self.world.random_time(0..1_500));
        }
        self.run_for(calm_at.saturating_sub(self.world.now()));
    }

    /// Waits until these nodes have exited. One that restarts after the others have gone finds no leader, and may stay.
    fn await_stop(&mut self, members: &[usize]) {
        let has_stopped = |scene: &Self, node: usize| scene.world.machine(node).has_refused_data;
        self.run_until(MEETING_TIME_MAX, "the second cluster still runs", |scene| {
            members.iter().any(|&node| has_stopped(scene, node))
                && members.iter().all(|&node| has_stopped(scene, node) || !scene.has_caught_up(node))
        });
    }

    fn has_caught_up(&self, node: usize) -> bool {
        let Some(process) = self.world.process(node) else { return false };
        let Some((server, _)) = process.server() else { return false };
        process.within(|| server.status()).cluster.is_some_and(|cluster| cluster.is_caught_up)
    }

    /// A supervisor starts the nodes that have exited, while no other node can reach them.
    fn restart_stopped_nodes(&mut self) {
        let world = self.world;
        let stopped: Vec<_> = world.nodes().filter(|node| world.machine(*node).has_refused_data).collect();
        for &node in &stopped {
            let victim = Victim::Node(node);
            self.nemesis.begin(Incident {
                at: world.now(),
                victim,
                fault: Fault::Isolated,
                lasts: SETTLING_TIME,
            });
            world.machine(node).has_refused_data = false;
            self.nemesis.switch_on(node);
        }

        self.run_for(SETTLING_TIME);
        if let Some(&node) = stopped.iter().find(|node| !world.machine(**node).has_refused_data) {
            world.fail(format_args!("{} has started in the second cluster again", name_of(node)));
        }
    }
}

fn draw_incident(world: &World) -> Incident {
    let victim = Victim::Node(world.any_node());
    let lasts = world.random_time(200..5_000);
    let rng = &mut world.rng();
    let mode = pick(rng, [CrashMode::Killed, CrashMode::PowerLoss, CrashMode::PartialPowerLoss]);
    let clock_offset_ms = pick(rng, [-86_400_000, 3_600_000]);
    let fault = pick(
        rng,
        [
            Fault::Crash(mode, CrashPoint::Now),
            Fault::Crash(mode, CrashPoint::Now),
            Fault::Isolated,
            Fault::Deaf,
            Fault::Mute,
            Fault::InboundBlocked,
            Fault::OutboundBlocked,
            Fault::Lossy(30),
            Fault::Reordered(millis(300)),
            Fault::Frozen,
            Fault::WrongClock(clock_offset_ms),
        ],
    );
    Incident { at: world.now(), victim, fault, lasts }
}
