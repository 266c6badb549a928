//! A seed decides for each object and request of a store whether it is slow, throttled, cut off, unreadable for
//! good, or gone. `VAYLIX_UNWELL_SEEDS=FIRST..END` takes other seeds.

use std::collections::HashMap;

use super::*;

const KEYS: [u8; 4] = [4, 3, 2, 1];
const SEEDS: Range<u64> = 0..12;
/// The illnesses that readers meet in each archive.
const ILLNESSES: u64 = 10;

/// What has happened to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mishap {
    Gone,
    /// The store refuses it.
    Cold,
    /// Each read fails as if the store were busy.
    Unreadable,
    Changed,
    /// Each answer ends early, without an error.
    Short,
}

/// What is wrong with a store.
#[derive(Debug, Default)]
pub(super) struct Illness {
    pub(super) mishaps: HashMap<String, Mishap>,
    random: u64,
    /// The requests in a hundred that fail.
    failing_percent: u64,
    /// Of each `period` requests, the last `refused` ones are throttled.
    period: u64,
    refused: u64,
    requests: u64,
}

impl Illness {
    /// Spoils some of these objects.
    fn draw(seed: u64, objects: &[Object]) -> Self {
        let mut illness = Self { random: seed, ..Self::default() };
        illness.failing_percent = illness.pick(&[0, 2, 10]);
        illness.period = 60 + illness.below(100);
        illness.refused = illness.below(2) * illness.below(40);
        let spoilt_percent = illness.pick(&[0, 5, 10, 30]);
        for object in objects {
            if illness.below(100) < spoilt_percent {
                let mishaps =
                    [Mishap::Gone, Mishap::Cold, Mishap::Unreadable, Mishap::Changed, Mishap::Short];
                let mishap = illness.pick(&mishaps);
                illness.mishaps.insert(object.name.clone(), mishap);
            }
        }
        illness
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::try_from(self.below(choices.len() as u64)).unwrap()]
    }

    /// SplitMix64.
    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    /// Decides about a request.
    pub(super) fn admit(&mut self) -> Result<()> {
        if self.period == 0 {
            return Ok(());
        }
        self.requests += 1;
        if self.requests % self.period + self.refused >= self.period {
            return Err(Error::Store("slow down".into()));
        }
        if self.below(100) == 0 {
            std::thread::sleep(Duration::from_millis(1));
        }
        if self.below(100) < self.failing_percent { Err(Error::Store("cut off".into())) } else { Ok(()) }
    }

    pub(super) fn is_gone(&self, name: &str) -> bool {
        self.mishaps.get(name) == Some(&Mishap::Gone)
    }

    /// The answer to a read of an object with this content.
    pub(super) fn spoil(&self, name: &str, content: Option<Vec<u8>>) -> Result<Option<Vec<u8>>> {
        let (Some(mishap), Some(mut spoilt)) = (self.mishaps.get(name), content.clone()) else {
            return Ok(content);
        };
        match mishap {
            Mishap::Gone => return Ok(None),
            Mishap::Cold => return Err(Error::Denied("cold".into())),
            Mishap::Unreadable => return Err(Error::Store("slow down".into())),
            Mishap::Changed => *spoilt.last_mut().unwrap() ^= 1,
            Mishap::Short => spoilt.truncate(spoilt.len() - 1),
        }
        Ok(Some(spoilt))
    }
}

/// An archive, and every state that its cluster had.
struct History {
    states: Vec<StateView>,
    bases: Vec<Object>,
    log: Vec<Object>,
}

impl History {
    fn write(site: &Site, seed: u64) -> (Self, Running<'_>) {
        let mut node = site.start("a");
        let mut states = vec![node.state()];
        for section in 0..KEYS.len() {
            if section > 0 {
                node = with_new_base(node, &KEYS[KEYS.len() - 1 - section..], None);
            }
            for step in 0..=(seed >> section) % 4 {
                states.push(node.step(&format!("{section}/{step}")));
            }
        }
        // An idle mark and a drill, which stay intact.
        node.flush().unwrap();
        node.drill();
        (Self { states, bases: node.folder.bases().unwrap(), log: node.log() }, node)
    }

    fn objects(&self) -> Vec<Object> {
        [self.bases.clone(), self.log.clone()].concat()
    }

    fn state_at(&self, at_ms: Option<u64>) -> &StateView {
        self.states.iter().rfind(|state| at_ms.is_none_or(|at_ms| state.time_ms() <= at_ms)).unwrap()
    }

    /// Whether a base and the log from there to the state are intact.
    fn has_chain(&self, illness: &Illness, at_ms: Option<u64>) -> bool {
        let index = self.state_at(at_ms).applied().unwrap().get();
        let is_intact = |object: &Object| !illness.mishaps.contains_key(&object.name);
        self.bases.iter().filter(|base| base.number <= index && is_intact(base)).any(|base| {
            self.log
                .iter()
                .filter(|object| base.number < object.number && object.number <= index)
                .all(is_intact)
        })
    }

    /// Restores as a tool does, and returns whether that has succeeded.
    #[track_caller]
    fn restores(&self, node: &Running<'_>, at_ms: Option<u64>, seed: u64) -> bool {
        let archive = node.site.archive(&KEYS).with_patience(Patience::Limited(PATIENCE));
        let restored = archive.folder(node.folder.cluster).restore(at(at_ms), &ProgressTracker::default());
        let restored = restored.inspect_err(|error| assert!(!error.is_of_store(), "seed {seed}: {error}"));
        let Some(restored) = restored.ok().filter(|restored| !restored.ends_early) else { return false };
        assert!(
            restored.state.iter().eq(self.state_at(at_ms).iter()),
            "seed {seed}: another state at {at_ms:?}"
        );
        true
    }
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("VAYLIX_UNWELL_SEEDS") else { return SEEDS };
    let (first, end) = text.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn a_restore_gives_the_right_state_whenever_one_chain_is_intact_and_else_a_refusal() {
    let mut outcomes = [0; 2];
    for seed in seeds() {
        let site = Site::new();
        let (history, node) = History::write(&site, seed);
        site.block_on(node.archiver.stop());
        for number in 0..ILLNESSES {
            let times = history.states[1..].iter().map(|state| Some(state.time_ms())).chain([None]);
            *site.illness.lock().unwrap() = Illness::draw(seed * ILLNESSES + number, &history.objects());
            for at_ms in times {
                let is_restored = history.restores(&node, at_ms, seed);
                let illness = site.illness.lock().unwrap();
                assert_eq!(
                    is_restored,
                    history.has_chain(&illness, at_ms),
                    "seed {seed}, {at_ms:?}: {illness:?}"
                );
                outcomes[usize::from(is_restored)] += 1;
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}

#[test]
fn after_a_passed_drill_every_time_of_the_status_can_be_restored() {
    for seed in seeds() {
        let site = Site::new();
        let (mut history, mut node) = History::write(&site, seed);
        let mut illness = Illness::draw(!seed, &history.objects());
        // A store forgets an object that is gone, so that its name is free again.
        for (name, _) in illness.mishaps.extract_if(|_, mishap| *mishap == Mishap::Gone) {
            fs::remove_file(site.root.path().join("archive").join(name)).unwrap();
        }
        *site.illness.lock().unwrap() = illness;
        if seed % 2 == 0 {
            node.stop();
            node = site.start_with(site.config("a"), &KEYS, ON_REQUEST);
        }
        let begun_ms = node.node.local().now_ms;
        node.let_time_pass();
        node.set("later", "value");
        history.states.push(node.state());
        let is_green = |drill: Drill| drill.outcome == DrillOutcome::Passed && drill.ended_ms > begun_ms;
        until(&format!("seed {seed}: a drill passes"), || node.flush().is_ok() && is_green(node.drill()));
        // A wait of its own: the throttling is periodic, so it can refuse the first flush after every drill.
        until(&format!("seed {seed}: a flush follows the drill"), || node.flush().is_ok());

        let status = node.archiver.status();
        assert!(history.restores(&node, None, seed), "seed {seed}: {status:?}");
        for range in &status.restorable {
            let changes =
                history.states.iter().flat_map(|state| [state.time_ms().saturating_sub(1), state.time_ms()]);
            let within = changes.filter(|time_ms| (range.from_ms..=range.to_ms).contains(time_ms));
            for at_ms in within.chain([range.from_ms, range.to_ms]) {
                assert!(history.restores(&node, Some(at_ms), seed), "seed {seed}, {at_ms}: {status:?}");
            }
        }
        *site.illness.lock().unwrap() = Illness::default();
    }
}
