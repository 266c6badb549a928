use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn drain(allowance: &mut Allowance, now: Instant) -> usize {
    (0..10_000).take_while(|_| allowance.take(1, now).is_ok()).count()
}

fn limit(per_second: u32) -> Arc<UserLimit> {
    let allowance = Allowance::new(per_second, HOUR, Instant::now());
    Arc::new(UserLimit::new("shop".into(), allowance, Holdings::default()))
}

fn start_waiting(limit: &Arc<UserLimit>, count: u32, bytes: usize) -> JoinSet<bool> {
    let mut calls = JoinSet::new();
    for _ in 0..count {
        let limit = Arc::clone(limit);
        calls.spawn(async move { limit.wait(bytes).await });
    }
    calls
}

#[test]
fn the_rate_allows_a_burst_of_one_second() {
    let start = Instant::now();
    let mut allowance = Allowance::new(200, HOUR, start);
    assert_eq!(drain(&mut allowance, start), 200);
    assert_eq!(allowance.take(1, start), Err(Duration::from_millis(5)));
    assert_eq!(drain(&mut allowance, start + Duration::from_millis(50)), 10);
    assert_eq!(drain(&mut allowance, start + Duration::from_secs(600)), 200);
}

#[test]
fn a_request_above_the_burst_is_admitted_and_delays_the_next_for_a_bounded_time() {
    let start = Instant::now();
    let mut allowance = Allowance::new(1, HOUR, start);
    assert_eq!(allowance.take(10, start), Ok(()));
    assert_eq!(allowance.take(1, start), Err(Duration::from_secs(10)));
    allowance.owe(usize::MAX, start);
    assert_eq!(allowance.take(1, start), Err(Duration::from_secs(60)));
}

#[test]
fn a_pause_and_a_debt_end_with_the_limit() {
    let start = Instant::now();
    let end = start + Duration::from_secs(2);
    for per_second in [0, 1] {
        let mut allowance = Allowance::new(per_second, end - start, start);
        allowance.owe(100, start);
        assert_eq!(allowance.take(1, end - Duration::from_nanos(1)), Err(Duration::from_nanos(1)));
        assert_eq!(drain(&mut allowance, end), 10_000);
        assert_eq!(allowance.remaining(end), None);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_run_at_the_rate_until_they_time_out() {
    let admitted = start_waiting(&limit(2), 20, 0).join_all().await;
    // Two at once, and two in each second of the wait.
    assert!((11..=12).contains(&admitted.iter().filter(|is_admitted| **is_admitted).count()), "{admitted:?}");
}

#[tokio::test(start_paused = true)]
async fn few_calls_wait_and_the_end_of_the_limit_admits_them() {
    for (bytes, waiting) in [(0, WAITING_PLACES), (15 * BYTES_PER_PLACE, WAITING_PLACES / 16)] {
        let limit = limit(0);
        let calls = start_waiting(&limit, waiting, bytes);
        sleep(WAIT_MAX / 2).await;
        let before = Instant::now();
        assert!(!limit.wait(0).await);
        assert_eq!(Instant::now(), before, "a call without a place does not wait");

        assert!(limit.allowance.lock().end(Instant::now()));
        assert_eq!(calls.join_all().await, vec![true; waiting as usize]);
    }
}
