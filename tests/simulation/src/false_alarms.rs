//! Stray files and failed reads on nodes whose data is intact. These overlap with the faults of the plan.
//!
//! The judge counts such a node as healthy, so the cluster has to make progress with it. The other promise is that no
//! failed read leads to a repair or a rejoin.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use vaylix_consensus::Node;

use crate::damage::Findings;
use crate::durable_files::Files;
use crate::nemesis::Nemesis;
use crate::plan::{FAULTY_TIME, FileFaults};
use crate::process::Process;
use crate::world::{World, millis, name_of};

const PAUSE_MAX_MS: u64 = 4_000;
const DOWNTIME: Duration = millis(200);

const STRAY_FILE: &str = "snapshots/before-upgrade.bin";

pub(crate) struct FalseAlarms {
    world: Arc<World>,
    rng: Rng,
    next_at: Duration,
}

impl FalseAlarms {
    pub(crate) fn new(world: &Arc<World>, seed: u64) -> Self {
        let has_alarms = world.shape.file_faults == FileFaults::FalseAlarms;
        let next_at = if has_alarms { Duration::ZERO } else { FAULTY_TIME };
        Self { world: Arc::clone(world), rng: Rng::with_seed(seed.rotate_left(32) ^ 0xFA), next_at }
    }

    pub(crate) fn step(&mut self, nemesis: &mut Nemesis) {
        let now = self.world.now();
        if !(self.next_at..FAULTY_TIME).contains(&now) {
            return;
        }
        self.next_at = now + millis(self.rng.u64(..PAUSE_MAX_MS));
        let node = self.rng.usize(self.world.nodes());
        let Some(process) = self.world.serving(node) else { return };
        let Some((server, _)) = process.server() else { return };
        match self.rng.u8(..30) {
            // Rare, because no progress is demanded of a node for some time after its start.
            0 => self.fail_read_at_start(node, nemesis),
            1..10 => self.add_stray_file(&process, &server),
            _ => self.fail_read_in_verification(&process, &server),
        }
    }

    fn add_stray_file(&self, process: &Arc<Process>, server: &Node) {
        let path = process.disk.root.join(STRAY_FILE);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "the operator's").unwrap();
        self.world.note(format_args!("FAULT [{}] has a stray file", process.node));
        self.world.count("stray files");
        self.verify(process, server, Path::new(STRAY_FILE));
    }

    /// The node does not run meanwhile, so only the verification meets the error.
    fn fail_read_in_verification(&mut self, process: &Arc<Process>, server: &Node) {
        let is_verified = |name: &Path| is_read_at_start(name) || name.starts_with("snapshots");
        let name = self.choose_file(&process.disk.copy(), is_verified);
        self.world.note(format_args!("FAULT [{}] cannot read {}", process.node, name.display()));
        self.world.count("failed reads in a verification");
        let path = process.disk.root.join(&name);
        let intact = fail_reads(&process.disk.root, &name);
        self.verify(process, server, &name);
        fs::rename(intact, path).unwrap();
    }

    fn fail_read_at_start(&mut self, node: usize, nemesis: &mut Nemesis) {
        nemesis.cut_power(node, DOWNTIME);
        let name = self.choose_file(nemesis.files(node).as_ref().unwrap(), is_read_at_start);
        self.world.note(format_args!("FAULT [{node}] cannot read {} at its next start", name.display()));
        self.world.count("failed reads at a start");
        self.world.machine(node).unreadable_at_start = Some(name);
    }

    fn verify(&self, process: &Arc<Process>, server: &Node, suspect: &Path) {
        let name = name_of(process.node);
        let mut findings = Findings::default();
        assert!(process.within(|| server.scrub(&mut findings)).is_continue());
        if !findings.0.iter().any(|finding| finding.file().is_some_and(|file| file.ends_with(suspect))) {
            self.world.fail(format_args!("{name} has not reported {}", suspect.display()));
        }
        let is_mistaken = findings.0.iter().any(|finding| finding.is_io() && finding.is_damage());
        // Without `snapshot.bin`, the node rightly writes one: a start would need the unreadable older snapshot.
        let has_snapshot = process.disk.root.join("snapshot.bin").exists();
        if is_mistaken || has_snapshot && process.within(|| server.status()).repairs.is_due {
            self.world.fail(format_args!("{name} takes an intact file for corrupt: {}", suspect.display()));
        }
    }

    fn choose_file(&mut self, files: &Files, is_wanted: impl Fn(&Path) -> bool) -> PathBuf {
        let names: Vec<_> = files.keys().filter(|name| is_wanted(name)).collect();
        names[self.rng.usize(..names.len())].clone()
    }
}

fn is_read_at_start(name: &Path) -> bool {
    let whole = ["keyring.bin", "vote.bin", "manifest.bin", "snapshot.bin", "wal/origin.bin"];
    whole.map(Path::new).contains(&name) || name.extension().is_some_and(|extension| extension == "wal")
}

/// Replaces a file by a link to a directory, which can be opened and fails each read. Returns where the file is now.
pub(crate) fn fail_reads(root: &Path, name: &Path) -> PathBuf {
    let intact = root.with_file_name("intact");
    fs::rename(root.join(name), &intact).unwrap();
    std::os::unix::fs::symlink(root, root.join(name)).unwrap();
    intact
}
