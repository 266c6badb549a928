//! Which watches may hold a view of the whole state while their clients read it.
//!
//! Writes copy what a held view shares, so only a limited number of watches hold one, and each only while its
//! client makes progress. Each user has a share; the other watches of that user wait, the oldest first.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vaylix_engine::state::StateView;
use vaylix_proto::Text;

use super::slot::Slot;
use crate::core::Gateway;

/// How long a client may take to read one page of the state.
pub(super) const PAGE_TIME_MAX: Duration = Duration::from_secs(60);

/// All users together have this many shares.
const SHARES: usize = 4;

#[derive(Default)]
pub(super) struct Transfers(Mutex<Permits>);

#[derive(Default)]
struct Permits {
    last_id: u64,
    running: HashMap<u64, Running>,
    /// By user, and by the id of the slot.
    waiting: HashMap<Text, BTreeMap<u64, Arc<Slot>>>,
}

struct Running {
    user: Text,
    /// When the watch took its permit, or its last page.
    advanced_at: Instant,
    /// The node owns the view, because a watch does not run while its client does not read.
    view: Option<Arc<StateView>>,
}

/// How many more transfers a user may begin.
fn room(running: &HashMap<u64, Running>, user: &str, share: usize) -> usize {
    let own = running.values().filter(|transfer| transfer.user == user).count();
    share.saturating_sub(own).min(share.saturating_mul(SHARES).saturating_sub(running.len()))
}

impl Transfers {
    /// Takes views and permits from the watches whose clients have stopped reading.
    pub(super) fn expire(&self, now: Instant, share: usize) {
        self.end(share, |_, advanced_at| now.saturating_duration_since(advanced_at) > PAGE_TIME_MAX);
    }

    /// Removes an ending watch from the queue.
    pub(super) fn leave(&self, slot: &Slot) {
        if let Some(queue) = self.0.lock().waiting.get_mut(&slot.interest.user) {
            queue.remove(&slot.id);
        }
    }

    /// Ends transfers, and wakes as many waiting watches as there is room for. A watch whose client does not
    /// read takes no permit, so the hub repeats this.
    fn end(&self, share: usize, is_over: impl Fn(u64, Instant) -> bool) {
        let mut permits = self.0.lock();
        let Permits { running, waiting, .. } = &mut *permits;
        let ended: Vec<_> = running.extract_if(|id, transfer| is_over(*id, transfer.advanced_at)).collect();
        waiting.retain(|user, queue| {
            for (_, slot) in std::iter::from_fn(|| queue.pop_first()).take(room(running, user, share)) {
                slot.is_queued.store(false, Ordering::Release);
                slot.wake();
            }
            !queue.is_empty()
        });
        // Freeing a view can take long.
        drop(permits);
        drop(ended);
    }
}

/// Allows a watch to hold a view of the whole state.
pub(super) struct TransferPermit {
    gateway: Gateway,
    id: u64,
}

impl TransferPermit {
    /// A permit; without one, the client is woken when the watch may try again.
    pub(super) fn acquire(gateway: &Gateway, slot: &Arc<Slot>) -> Option<Self> {
        if slot.is_queued.load(Ordering::Acquire) {
            return None;
        }
        let mut permits = gateway.watches.transfers.0.lock();
        let user = slot.interest.user.clone();
        if room(&permits.running, &user, gateway.limits().transfers_per_user_max) == 0 {
            slot.is_queued.store(true, Ordering::Release);
            permits.waiting.entry(user).or_default().insert(slot.id, Arc::clone(slot));
            return None;
        }
        permits.last_id += 1;
        let id = permits.last_id;
        permits.running.insert(id, Running { user, advanced_at: Instant::now(), view: None });
        Some(Self { gateway: gateway.clone(), id })
    }

    /// Keeps the view until the permit is dropped or expires.
    pub(super) fn hold(&self, view: StateView) -> Weak<StateView> {
        let view = Arc::new(view);
        if let Some(transfer) = self.gateway.watches.transfers.0.lock().running.get_mut(&self.id) {
            transfer.view = Some(Arc::clone(&view));
        }
        Arc::downgrade(&view)
    }

    /// Starts the timeout again, because the client has room for another page.
    pub(super) fn renew(&self) {
        if let Some(transfer) = self.gateway.watches.transfers.0.lock().running.get_mut(&self.id) {
            transfer.advanced_at = Instant::now();
        }
    }
}

impl Drop for TransferPermit {
    fn drop(&mut self) {
        let share = self.gateway.limits().transfers_per_user_max;
        self.gateway.watches.transfers.end(share, |id, _| id == self.id);
    }
}

#[cfg(test)]
mod tests {
    use vaylix_proto::watch::{Push, WatchOptions};
    use vaylix_proto::{Command, Opcode};

    use super::*;
    use crate::core::request::admission::{Admission, SessionState};
    use crate::core::request::tests::{call, open};
    use crate::core::watch::FRAME_BYTES;

    #[tokio::test]
    async fn a_client_that_stops_reading_the_state_loses_its_view_in_time() {
        let dir = tempfile::tempdir().unwrap();
        let (_node, access) = open(dir.path(), 0).await;
        let gateway = access.gateway.clone();
        let mut client = gateway.new_client(crate::core::request::tests::connection(1));
        let pairs = ["a", "b", "c"].map(|key| (key.into(), vec![0; FRAME_BYTES].into())).to_vec();
        call(&gateway, &mut client, Command::MSet { pairs }).await.unwrap();
        let watch = Command::Watch { pattern: "*".into(), after: None, options: WatchOptions::default() };
        let context = client.context([1; 16], Some(Opcode::Watch), Instant::now().into_std()).unwrap();
        let Admission::Run(admitted) = gateway.admit(&mut client, SessionState::default(), watch, context)
        else {
            panic!("the watch was refused")
        };
        let mut watches = gateway.watches(&client);
        watches.execute(admitted).await.complete().unwrap();
        assert!(matches!(watches.next_frame(1 << 20).await.content, Ok(Push::State(_))));

        let transfers = &gateway.watches.transfers;
        let held = |running: &Running| (running.advanced_at, Arc::downgrade(running.view.as_ref().unwrap()));
        let (begun, view) = transfers.0.lock().running.values().next().map(held).unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(matches!(watches.next_frame(1 << 20).await.content, Ok(Push::State(_))));
        transfers.expire(begun + PAGE_TIME_MAX + Duration::from_millis(1), 1);
        assert!(view.upgrade().is_some(), "each page starts the timeout again");
        transfers.expire(Instant::now() + PAGE_TIME_MAX + Duration::from_millis(1), 1);
        assert!(view.upgrade().is_none(), "the view is freed although the watch has not run");
        assert!(transfers.0.lock().running.is_empty(), "another watch can have the permit");
        assert_eq!(watches.next_frame(1 << 20).await.content.unwrap_err().code, "SRV-013");
        gateway.close().await;
    }
}
