//! The timers of background tasks.

use std::time::Duration;

use tokio::time::{Interval, MissedTickBehavior, interval};
pub(crate) use vaylix_settings::timestamp::millis;

/// Ticks at once, and then after each `period`. Ticks that a frozen process has missed are not made up for.
pub(crate) fn ticks(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
