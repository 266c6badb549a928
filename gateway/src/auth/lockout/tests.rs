//! The rule, case by case, with a clock of its own.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Attempt, Begin, Failures, Lockout, RECORDS_MAX};

const SECOND: Duration = Duration::from_secs(1);

fn settings() -> Lockout {
    Lockout { failures_max: 3, window: 100 * SECOND, duration: 300 * SECOND }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

impl Failures {
    /// An attempt while the password is unknown.
    fn begin(self: &Arc<Self>, user: &str, peer: IpAddr, now: Instant) -> Begin {
        self.begin_for(user, None, peer, now)
    }
}

fn begin(failures: &Arc<Failures>, user: &str, peer: &str, now: Instant) -> Attempt {
    match failures.begin(user, ip(peer), now) {
        Begin::Go(attempt) => attempt,
        Begin::Wait => panic!("{user} from {peer} has to wait"),
        Begin::Locked(_) => panic!("{user} from {peer} is locked"),
    }
}

fn fail(failures: &Arc<Failures>, user: &str, peer: &str, now: Instant) -> bool {
    begin(failures, user, peer, now).failed(now)
}

fn is_locked(failures: &Arc<Failures>, user: &str, peer: &str, now: Instant) -> bool {
    matches!(failures.begin(user, ip(peer), now), Begin::Locked(_))
}

/// Whether these failed logins from one address, in seconds, cause a lockout with the default settings.
fn is_locked_by(times: impl IntoIterator<Item = u32>) -> bool {
    let failures = Failures::new(Lockout::default());
    let start = Instant::now();
    times.into_iter().any(|at| fail(&failures, "ann", "10.0.0.1", start + at * SECOND))
}

#[test]
fn the_retries_of_one_client_library_cause_no_lockout() {
    let schedules = include_str!("../../../../clients/conformance/login-retries.txt");
    for line in schedules.lines().filter(|line| !line.starts_with('#')) {
        let times = line.split_whitespace().map(|at| at.trim_end_matches(':').parse::<u32>().unwrap());
        assert!(!is_locked_by(times.clone()), "{line}");
        assert!(is_locked_by(times.flat_map(|at| [at, at])), "two clients at one address: {line}");
    }
}

#[test]
fn the_limit_locks_one_name_for_one_address_for_a_while() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    assert!(!fail(&failures, "a", "10.0.0.1", now));
    assert!(!fail(&failures, "a", "10.0.0.1", now));
    assert!(fail(&failures, "a", "10.0.0.1", now), "the third one locks");
    assert!(is_locked(&failures, "a", "10.0.0.1", now + 299 * SECOND));
    let Begin::Locked(left) = failures.begin("a", ip("10.0.0.1"), now + 290 * SECOND) else {
        panic!("no lock")
    };
    assert_eq!(left, 10 * SECOND, "until the next try");
    assert!(!is_locked(&failures, "a", "10.0.0.2", now), "not from elsewhere");
    assert!(!is_locked(&failures, "b", "10.0.0.1", now), "not another user");
    // Afterwards the count starts again.
    let later = now + 300 * SECOND;
    assert!(!fail(&failures, "a", "10.0.0.1", later));
    assert!(!fail(&failures, "a", "10.0.0.1", later));
    assert!(fail(&failures, "a", "10.0.0.1", later));
}

#[test]
fn a_correct_password_delays_no_other_user() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    let mut checked: Vec<_> = (0..3).map(|_| begin(&failures, "a", "10.0.0.1", now)).collect();
    assert!(matches!(failures.begin("a", ip("10.0.0.1"), now), Begin::Wait));
    checked[0].release();
    let next = begin(&failures, "a", "10.0.0.1", now);
    assert!(
        matches!(failures.begin("a", ip("10.0.0.1"), now), Begin::Wait),
        "one has ended, another has begun"
    );
    for attempt in checked {
        attempt.succeeded(now);
    }
    // Released attempts are not subtracted twice.
    let _others = [begin(&failures, "a", "10.0.0.1", now), begin(&failures, "a", "10.0.0.1", now)];
    assert!(matches!(failures.begin("a", ip("10.0.0.1"), now), Begin::Wait));
    drop(next);
}

/// All connections of a service at one address, when its password is changed.
#[test]
fn concurrent_failures_do_not_throttle_the_name() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    let attempts = std::iter::repeat_with(|| {
        let mut attempt = begin(&failures, "a", "10.0.0.1", now);
        attempt.release();
        attempt
    });
    let attempts: Vec<_> = attempts.take(50).collect();
    assert_eq!(attempts.into_iter().map(|attempt| attempt.failed(now)).filter(|locks| *locks).count(), 1);
    assert!(is_locked(&failures, "a", "10.0.0.1", now));
    for _ in 0..2 {
        assert!(!fail(&failures, "a", "10.0.0.2", now), "the limit elsewhere is what it was");
    }
}

#[test]
fn failures_are_reset_after_the_window_and_by_a_login() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    for _ in 0..2 {
        fail(&failures, "a", "10.0.0.1", now);
    }
    let later = now + 101 * SECOND;
    assert!(!fail(&failures, "a", "10.0.0.1", later));
    assert!(!fail(&failures, "a", "10.0.0.1", later));
    begin(&failures, "a", "10.0.0.1", later).succeeded(later);
    assert!(!fail(&failures, "a", "10.0.0.1", later));
    assert!(!fail(&failures, "a", "10.0.0.1", later));
    assert!(fail(&failures, "a", "10.0.0.1", later));
}

/// An administrator gives a user who is locked out another password.
#[test]
fn a_new_password_ends_the_lockout() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    let begin = |user, hash, peer| failures.begin_for(user, Some(hash), ip(peer), now);
    let fail = |user, hash, peer| {
        let Begin::Go(attempt) = begin(user, hash, peer) else { panic!("{user} with {hash} from {peer}") };
        attempt.failed(now)
    };
    for peer in ["10.0.0.1", "2001:db8::1"] {
        assert!(
            [fail("a", "old", peer), fail("a", "old", peer), fail("a", "old", peer)] == [false, false, true]
        );
        assert!(matches!(begin("a", "old", peer), Begin::Locked(_)));
    }
    for _ in 0..3 {
        fail("b", "old", "10.0.0.1");
    }
    // From both addresses, and with the whole number of tries; not for another user.
    assert!(!fail("a", "new", "10.0.0.1"));
    assert!(matches!(begin("a", "new", "10.0.0.1"), Begin::Go(_)));
    assert!(matches!(begin("a", "new", "2001:db8::1"), Begin::Go(_)));
    assert!(matches!(begin("b", "old", "10.0.0.1"), Begin::Locked(_)));
    // The old password does not come back, and neither does its lock.
    assert!(matches!(begin("a", "old", "2001:db8::1"), Begin::Go(_)));
}

/// Clients send the new password to a follower, which receives the change while it checks them.
#[test]
fn a_failure_against_the_old_password_does_not_lock_the_new_one() {
    for old_hash in [None, Some("old")] {
        let failures = Failures::new(settings());
        let now = Instant::now();
        let begin = |hash| failures.begin_for("a", hash, ip("10.0.0.1"), now);
        let fail = |begun| {
            let Begin::Go(attempt) = begun else { panic!("no try is left") };
            attempt.failed(now)
        };
        let early = [old_hash; 3].map(begin);
        assert!(matches!(begin(Some("new")), Begin::Wait));
        assert_eq!(early.map(fail), [false; 3]);
        assert_eq!([Some("new"); 3].map(begin).map(fail), [false, false, true]);
    }
}

/// A client has tried to log in too early.
#[test]
fn a_new_user_is_not_locked_out_by_failures_from_before() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    let begin = |hash| failures.begin_for("a", hash, ip("10.0.0.1"), now);
    for _ in 0..3 {
        let Begin::Go(attempt) = begin(None) else { panic!("not locked yet") };
        attempt.failed(now);
    }
    assert!(matches!(begin(None), Begin::Locked(_)));
    assert!(matches!(begin(Some("first")), Begin::Go(_)));
}

#[test]
fn an_address_is_a_v4_address_or_a_v6_network() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    for n in 1..=3 {
        fail(&failures, "a", &format!("2001:db8:1:2::{n}"), now);
    }
    assert!(is_locked(&failures, "a", "2001:db8:1:2:ffff::1", now));
    assert!(!is_locked(&failures, "a", "2001:db8:1:3::1", now));
    for peer in ["10.0.0.1", "::ffff:10.0.0.1", "10.0.0.1"] {
        fail(&failures, "b", peer, now);
    }
    assert!(is_locked(&failures, "b", "::ffff:10.0.0.1", now));
    assert!(!is_locked(&failures, "b", "::ffff:10.0.0.2", now));
}

/// Attempts that are being checked count, so that many at once get no more tries.
#[test]
fn parallel_attempts_get_no_extra_tries() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    let attempts: Vec<Attempt> = (0..3).map(|_| begin(&failures, "a", "10.0.0.1", now)).collect();
    assert!(matches!(failures.begin("a", ip("10.0.0.1"), now), Begin::Wait));
    assert!(matches!(failures.begin("a", ip("10.0.0.2"), now), Begin::Go(_)), "others do not wait");
    for (at, attempt) in attempts.into_iter().enumerate() {
        assert_eq!(attempt.failed(now), at == 2);
    }
    assert!(is_locked(&failures, "a", "10.0.0.1", now));
    // An attempt that is dropped without a result does not count.
    drop(begin(&failures, "b", "10.0.0.1", now));
    assert!(!fail(&failures, "b", "10.0.0.1", now));
    assert!(!fail(&failures, "b", "10.0.0.1", now));
}

#[tokio::test]
async fn waiting_attempts_continue_when_another_has_ended() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    let attempts: Vec<Attempt> = (0..3).map(|_| begin(&failures, "a", "10.0.0.1", now)).collect();
    let waiting = {
        let failures = Arc::clone(&failures);
        tokio::spawn(async move {
            let attempt = failures.attempt("a", || Ok(None), ip("10.0.0.1")).await.unwrap();
            attempt.map(|attempt| attempt.succeeded(Instant::now())).is_ok()
        })
    };
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    let mut attempts = attempts.into_iter();
    attempts.next().unwrap().succeeded(now);
    assert!(waiting.await.unwrap(), "one has ended, so there is a try left");
    drop(attempts);

    let attempts: Vec<Attempt> = (0..3).map(|_| begin(&failures, "b", "10.0.0.1", now)).collect();
    let waiting = {
        let failures = Arc::clone(&failures);
        tokio::spawn(
            async move { failures.attempt("b", || Ok(None), ip("10.0.0.1")).await.unwrap().is_err() },
        )
    };
    tokio::task::yield_now().await;
    for attempt in attempts {
        attempt.failed(Instant::now());
    }
    assert!(waiting.await.unwrap(), "locked by those before");
}

/// Attackers at many addresses get one try from each once they are noticed, and lock no user out.
#[test]
fn only_addresses_with_failed_logins_are_slowed_down() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    let home = "192.0.2.1";
    begin(&failures, "a", home, now).succeeded(now);
    let mut tries = 0;
    for n in 0..200 {
        let peer = format!("10.0.{}.{}", n / 100, n % 100);
        while !is_locked(&failures, "a", &peer, now) {
            tries += 1;
            fail(&failures, "a", &peer, now);
        }
    }
    // Nine failures throttle the name: three addresses with three tries, then one each.
    assert_eq!(tries, 3 * 3 + 197);
    // The user can log in from an address that has not failed, ...
    assert!(!is_locked(&failures, "a", "198.51.100.7", now));
    begin(&failures, "a", "198.51.100.7", now).succeeded(now);
    // ... may mistype there, and at home, as often as ever, ...
    for peer in ["198.51.100.7", home] {
        assert!(!fail(&failures, "a", peer, now));
        assert!(!fail(&failures, "a", peer, now));
        begin(&failures, "a", peer, now).succeeded(now);
    }
    // ... and other users notice nothing.
    assert!(!fail(&failures, "b", "10.0.0.1", now));
    assert!(!fail(&failures, "b", "10.0.0.1", now));

    // The name is throttled until a lockout time after the last of these failures.
    let later = now + 301 * SECOND;
    assert!(!fail(&failures, "a", "203.0.113.1", later));
    assert!(!is_locked(&failures, "a", "203.0.113.1", later));
}

#[test]
fn a_throttled_name_is_locked_for_addresses_that_failed_before() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    fail(&failures, "a", "10.0.9.9", now);
    for n in 1..=3 {
        for _ in 0..3 {
            if !is_locked(&failures, "a", &format!("10.0.0.{n}"), now) {
                fail(&failures, "a", &format!("10.0.0.{n}"), now);
            }
        }
    }
    assert!(is_locked(&failures, "a", "10.0.9.9", now));
}

#[test]
fn reading_the_counts_changes_nothing() {
    let failures = Failures::new(settings());
    let now = Instant::now();
    fail(&failures, "a", "10.0.0.1", now);
    fail(&failures, "a", "10.0.0.1", now);
    for _ in 0..10 {
        assert_eq!(failures.locked_count(now), 0);
    }
    assert!(fail(&failures, "a", "10.0.0.1", now), "the two are still counted");
    for _ in 0..10 {
        assert_eq!(failures.locked_count(now), 1);
        assert_eq!(failures.locked_count(now + 300 * SECOND), 0);
    }
    assert!(is_locked(&failures, "a", "10.0.0.1", now));
}

/// The records of a flood of names and addresses are evicted before locks are.
#[test]
fn memory_is_bounded_and_locks_are_evicted_last() {
    let failures = Failures::bounded(settings(), 100, 80);
    let now = Instant::now();
    for _ in 0..3 {
        fail(&failures, "victim", "10.0.0.1", now);
    }
    for n in 0..5000_u32 {
        let now = now + n * Duration::from_millis(10);
        let peer = IpAddr::from(n.to_be_bytes());
        let Begin::Go(attempt) = failures.begin(&format!("made up {n}"), peer, now) else { panic!("{n}") };
        attempt.failed(now);
        let state = failures.state.lock();
        assert!(state.pairs.len() <= 100 && state.names.len() <= 101, "{n}");
    }
    assert!(is_locked(&failures, "victim", "10.0.0.1", now + 60 * SECOND));
    assert_eq!(failures.locked_count(now + 60 * SECOND), 1);
}

/// The limit on the number of records must also bound their memory.
#[test]
fn records_are_small() {
    let pair = size_of::<super::UserAtAddress>() + size_of::<super::Record>();
    let name = size_of::<super::Name>() + size_of::<super::NameThrottle>();
    assert!(RECORDS_MAX * (pair + name) <= 16 << 20, "{pair} {name}");
}

/// Otherwise a client could guess without limit, and leave whenever the answer takes longer than one hash.
#[tokio::test]
async fn a_client_that_leaves_while_its_wrong_password_may_be_excused_has_failed() {
    let (failures, now) = (Failures::new(settings()), Instant::now());
    for _ in 0..3 {
        begin(&failures, "al", "192.0.2.1", now).wait_for(async {}).await;
        let mut attempt = begin(&failures, "al", "192.0.2.2", now);
        tokio::time::timeout(Duration::ZERO, attempt.wait_for(std::future::pending::<()>()))
            .await
            .unwrap_err();
    }
    assert!(!is_locked(&failures, "al", "192.0.2.1", now) && is_locked(&failures, "al", "192.0.2.2", now));
}
