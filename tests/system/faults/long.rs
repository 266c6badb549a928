//! Many faults in one run.

use vaylix_testkit::{Link, Stall};

use crate::trial::{FAST_ELECTIONS, TIMEOUT, Trial, setting};

/// A way to lose the leader.
struct Fault {
    /// The variable with the number of times, and the default.
    setting: (&'static str, u32),
    /// Injects the fault, waits until writes continue, and repairs it.
    inject: fn(&mut Trial, usize),
}

const FAULTS: [Fault; 4] = [
    Fault {
        setting: ("VAYLIX_FAULT_KILLS", 2),
        inject: |trial, leader| {
            trial.interrupt(|cluster| cluster.kill(leader));
            trial.cluster.start_node(leader).unwrap();
        },
    },
    Fault {
        setting: ("VAYLIX_FAULT_PAUSES", 1),
        inject: |trial, leader| {
            trial.interrupt(|cluster| cluster.freeze(leader).unwrap());
            trial.cluster.thaw(leader).unwrap();
        },
    },
    Fault {
        setting: ("VAYLIX_FAULT_CUTS", 1),
        inject: |trial, leader| {
            trial.interrupt(|cluster| cluster.network().isolate(leader, Link::Drop));
            assert_ne!(trial.acknowledged_by, Some(leader), "a write of one node alone was acknowledged");
            trial.cluster.network().heal();
        },
    },
    Fault {
        setting: ("VAYLIX_FAULT_STALLS", 1),
        inject: |trial, leader| {
            let stall = trial.interrupt(|cluster| cluster.stall(leader).unwrap());
            stall.end().unwrap();
        },
    },
];

/// Loses one leader after the other, by all faults in turn.
#[test]
#[ignore = "long: tests/slow runs it"]
fn many_leaders_are_lost() {
    if !Stall::is_allowed() {
        return;
    }
    let times = FAULTS.map(|fault| setting(fault.setting.0, fault.setting.1));
    // Each fault is evenly spread over the run.
    let mut plan: Vec<_> = (0..FAULTS.len())
        .flat_map(|fault| {
            (0..times[fault]).map(move |nth| (f64::from(2 * nth + 1) / f64::from(times[fault]), fault))
        })
        .collect();
    plan.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    let mut trial = Trial::start("leader is lost, in all these ways", 3, &FAST_ELECTIONS);
    for (_, fault) in plan {
        let leader = trial.leader();
        (FAULTS[fault].inject)(&mut trial, leader);
        trial.cluster.await_caught_up(TIMEOUT).unwrap();
    }
    trial.finish_and_check();
}
