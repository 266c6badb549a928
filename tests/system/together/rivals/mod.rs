//! One user against another. The user `shop` sends each kind of request on several connections at once, in its
//! costliest form, at a size and at ten times that size. Meanwhile the user `pay` logs in, writes, takes a lock
//! and switches a flag.
//!
//! - `pay` is never refused.
//! - The processor time of the servers grows no faster than the size.
//! - Long work runs on no thread that serves heartbeats or probes.
//!
//! With `VAYLIX_RIVALS_SECONDS`, `shop` has 64 connections and ten times the keys, and repeats each request for
//! that long. The test then prints the delays that `pay` has met.

mod bystander;
mod readers;
mod requests;
mod rival;
mod shares;
mod stopped;
mod unread;

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use vaylix_testkit::measurement::print_measurement;
use vaylix_testkit::server::REAL_HASHES;

use self::bystander::Bystander;
use self::requests::{Request, Size, Work};
use self::rival::Rival;
use crate::clients::{Client, Credential};
use crate::nodes::Nodes;

/// The threads that serve other nodes, and those that serve probes.
const HEARTBEAT_THREADS: &str = "serving";
const PROBE_THREADS: &str = "control-plane";

/// The rival repeats a large request until it has cost about this much, so that its cost stands out.
const COST_WANTED: Duration = Duration::from_millis(500);
const REPETITIONS_MAX: u32 = 20;

/// What idle nodes and the bystander may add to a processor time.
const NOISE: Duration = Duration::from_millis(100);

#[test]
fn no_user_stops_another_on_one_node() -> Result<()> {
    Contest::begin(1)?.run()
}

#[test]
fn no_user_stops_another_through_a_follower() -> Result<()> {
    Contest::begin(3)?.run()
}

struct Contest {
    nodes: Nodes,
    rivals: Vec<Rival>,
    bystander: Bystander,
    sizes: [Size; 2],
    /// How long the rival repeats each request; zero sends it once on each connection.
    duration: Duration,
}

/// The processor time of all nodes, and the longest wait of the bystander.
#[derive(Debug)]
struct Cost {
    all: Duration,
    on_heartbeat_threads: Duration,
    on_probe_threads: Duration,
    longest_wait: Duration,
}

impl Contest {
    fn begin(node_count: usize) -> Result<Self> {
        let duration = Duration::from_secs(crate::number("VAYLIX_RIVALS_SECONDS").unwrap_or(0));
        let connections = if duration.is_zero() { 2 } else { 64 };
        let sizes = Size::both(if duration.is_zero() { 1_000 } else { 10_000 });
        let nodes = Nodes::start_plain(node_count, &[REAL_HASHES])?;
        let mut clients =
            (0..node_count).map(|node| Client::connect(&nodes, node)).collect::<Result<Vec<_>>>()?;
        let leader = nodes.leader()?;
        // Only the control plane and etcd's API forward without being asked to.
        let mut addresses = clients[(leader + 1) % node_count].addresses;
        addresses.data = clients[leader].addresses.data;
        let admin = &mut clients[leader];
        let shop = requests::prepare(admin, &sizes)?;
        let bystander = Bystander::prepare(admin, addresses)?;
        let rivals = (0..connections).map(|_| Rival::connect(addresses, &shop)).collect::<Result<_>>()?;
        Ok(Self { nodes, rivals, bystander, sizes, duration })
    }

    fn run(mut self) -> Result<()> {
        let mut findings = Vec::new();
        let mut longest_wait = Duration::ZERO;
        let term = self.bystander.term()?;
        for kind in requests::sized() {
            let [small, large] = self.sizes.map(|size| [(kind.make)(size)]);
            let is_forwarded = matches!(large, [Request::Method(..) | Request::Call(..)]);
            if self.nodes.count() > 1 && !is_forwarded && self.duration.is_zero() {
                continue;
            }
            let first = self.cost(&large, 1, true).context(kind.name)?;
            if !self.duration.is_zero() {
                longest_wait = longest_wait.max(first.longest_wait);
                self.report(kind.name, first.longest_wait);
                continue;
            }
            let repetitions = (1..REPETITIONS_MAX).find(|count| first.all * *count >= COST_WANTED);
            let repetitions = repetitions.unwrap_or(REPETITIONS_MAX);
            let small = self.cost(&small, repetitions, true).context(kind.name)?;
            let large = if repetitions == 1 { first } else { self.cost(&large, repetitions, true)? };
            let broken = broken_promises(kind.work, &small, &large);
            findings
                .extend(broken.map(|promise| format!("{}: {promise}: {small:?}, then {large:?}", kind.name)));
        }
        let others = self.cost(&requests::all_others()?, 1, false)?;
        self.report("all other requests", others.longest_wait);
        self.report("any request", longest_wait.max(others.longest_wait));
        ensure!(self.bystander.term()? == term, "the leader has changed");
        ensure!(findings.is_empty(), "{findings:#?}");
        Ok(())
    }

    fn report(&self, kind: &str, wait: Duration) {
        if !self.duration.is_zero() {
            let name = format!("{} node(s), longest wait beside {kind}", self.nodes.count());
            print_measurement(&name, wait.as_secs_f64() * 1000.0, "ms");
        }
    }

    /// Sends the requests on all connections of the rival, while the bystander works.
    fn cost(&mut self, requests: &[Request], repetitions: u32, must_succeed: bool) -> Result<Cost> {
        let before = self.processor_times()?;
        let start = Barrier::new(self.rivals.len() + 1);
        let end = Instant::now() + self.duration;
        let flood = |rival: &mut Rival| {
            start.wait();
            let mut sent = 0;
            while sent < repetitions || Instant::now() < end {
                requests.iter().try_for_each(|request| rival.send(request, must_succeed))?;
                sent += 1;
            }
            anyhow::Ok(())
        };
        let longest_wait = thread::scope(|scope| {
            let floods: Vec<_> = self.rivals.iter_mut().map(|rival| scope.spawn(|| flood(rival))).collect();
            start.wait();
            let mut longest = self.bystander.work()?;
            while Instant::now() < end {
                longest = longest.max(self.bystander.work()?);
            }
            for flood in floods {
                flood.join().map_err(|_| anyhow!("the rival panicked"))??;
            }
            anyhow::Ok(longest)
        })?;
        let after = self.processor_times()?;
        let [all, on_heartbeat_threads, on_probe_threads] = [0, 1, 2].map(|at| after[at] - before[at]);
        Ok(Cost { all, on_heartbeat_threads, on_probe_threads, longest_wait })
    }

    /// Of all threads, of those for heartbeats, and of those for probes.
    fn processor_times(&self) -> Result<[Duration; 3]> {
        let mut times = [Duration::ZERO; 3];
        for server in self.nodes.servers() {
            times[0] += server.processor_time()?;
            times[1] += server.processor_time_of(HEARTBEAT_THREADS)?;
            times[2] += server.processor_time_of(PROBE_THREADS)?;
        }
        Ok(times)
    }
}

/// Compares the costs of one kind of request at the two sizes.
fn broken_promises(work: Work, small: &Cost, large: &Cost) -> impl Iterator<Item = &'static str> {
    let growth = |time: fn(&Cost) -> Duration| time(large).saturating_sub(time(small));
    let lesser_part = growth(|cost| cost.all) / 2 + NOISE;
    let is_beside_heartbeats = growth(|cost| cost.on_heartbeat_threads) > lesser_part;
    let checks = [
        // A square would be a hundred times as much.
        (large.all > 25 * small.all + 5 * NOISE, "the cost grows faster than the size"),
        (growth(|cost| cost.on_probe_threads) > lesser_part, "it runs beside probes"),
        (work == Work::Long && is_beside_heartbeats, "it runs beside heartbeats"),
    ];
    checks.into_iter().filter(|(is_broken, _)| *is_broken).map(|(_, promise)| promise)
}

/// Creates a user who may read and write the keys of its name, and returns its token.
fn create_team(admin: &mut Client, name: &'static str) -> Result<Credential> {
    let grants = ["read", "write"].map(|right| format!(r#"{{"permission":"{right}","pattern":"{name}/*"}}"#));
    let request = format!(r#"POST /v1/applications {{"name":"{name}","grants":[{}]}}"#, grants.join(","));
    let secret = operate(admin, &request)?["token"].as_str().context("no token")?.to_owned();
    Ok(Credential { user: name, secret })
}

/// A request of the administrator that has to succeed.
fn operate(admin: &mut Client, request: &str) -> Result<serde_json::Value> {
    let answer = admin.request(&Credential::of_admin(), request)?.context("the node does not lead")?;
    ensure!(answer.is_accepted(), "{request:.60}: {}", answer.content);
    Ok(answer.content)
}
