//! No lease and no key ends before its time, by the true time. Both end once the cluster is well.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use vaylix_proto::{Code, Command, Expiration, Reply, SetOptions};
use vaylix_services::Execution;

use super::{RETRY_INTERVAL, insist, is_over, on_any_node};
use crate::world::{World, millis, whole_millis};

/// A node may be a step ahead of the clients, and a step ahead of the next node.
const STEPS_AHEAD_MAX: u32 = 2;

/// How far a node's time of the log may be ahead of the leader's.
const LOG_TIME_ERROR_MAX: Duration = millis(500);

const POLL_INTERVAL: Duration = millis(500);

pub(super) async fn hold_leases(world: Arc<World>) {
    while !is_over(&world) {
        let ttl = world.random_time(2_000..8_000);
        let mut promised = world.now() + ttl;
        let Ok(granted) = on_any_node(&world, Command::GrantLease { ttl_ms: whole_millis(ttl) }).await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let Reply::Count(lease) = granted else { panic!("{granted:?}") };
        let key = format!("held/{lease}");
        let options = SetOptions::default();
        let hold = Command::SetLease { key: key.as_str().into(), lease, value: "x".into(), options };
        if on_any_node(&world, hold).await.is_err() {
            continue;
        }
        let renewals = world.rng().u8(..20);
        for _ in 0..renewals {
            sleep(ttl / 4).await;
            let sent = world.now();
            match on_any_node(&world, Command::RenewLease { lease }).await {
                Ok(_) => promised = sent + ttl,
                Err(failure) if failure.is(Code::LeaseNotFound) => break,
                Err(_) => {}
            }
            if is_over(&world) {
                break;
            }
        }
        await_end(&world, &key).await;
        check_end(&world, &key, promised);
        world.count("leases that have ended");
    }
}

pub(super) async fn write_expiring_keys(world: Arc<World>) {
    for number in 0.. {
        if is_over(&world) {
            return;
        }
        let ttl = world.random_time(1_000..10_000);
        // A clock that is ahead may move the time of the log by a hundredth.
        let promised = world.now() + ttl * 99 / 100 - LOG_TIME_ERROR_MAX;
        let key = format!("expiring/{number}");
        let options =
            SetOptions { expiration: Some(Expiration::Millis(whole_millis(ttl))), ..SetOptions::default() };
        match on_any_node(&world, Command::Set { key: key.as_str().into(), value: "x".into(), options }).await
        {
            Ok(_) => {
                await_end(&world, &key).await;
                // The clocks decide after each stop of all nodes, so a log that was held back may leap forward.
                let lag = *world.log_lag_max.lock();
                check_end(&world, &key, promised.saturating_sub(lag));
            }
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn await_end(world: &World, key: &str) {
    while insist(world, Command::Get { key: key.into() }, Execution::default()).await != Reply::NotFound {
        sleep(POLL_INTERVAL).await;
    }
}

/// The key has just been found gone, which it must not be before `promised`.
fn check_end(world: &World, key: &str, promised: Duration) {
    if world.now() + world.shape.step * STEPS_AHEAD_MAX < promised {
        world.fail(format_args!("{key} has ended {:?} early", promised - world.now()));
    }
}
