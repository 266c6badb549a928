//! Which watches may hold a view of the whole state while their clients read it.
//!
//! Writes copy what a held view shares, so only a limited number of watches hold one, and each only while its
//! client makes progress. Each user has a share; the other watches of that user wait, the oldest first. One
//! connection gets three quarters of what the user's other connections leave, so a slow one does not hold them up.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vaylix_engine::state::StateView;
use vaylix_proto::Text;

use super::slot::Slot;
use crate::Gateway;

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
    connection: u64,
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

/// Whether the connection of a watch holds less than its part of the user's share.
fn is_within_part(running: &HashMap<u64, Running>, slot: &Slot, share: usize) -> bool {
    let of_user = || running.values().filter(|transfer| transfer.user == slot.interest.user);
    let own = of_user().filter(|transfer| transfer.connection == slot.interest.connection).count();
    let left = share.saturating_sub(of_user().count() - own);
    own < left - left / 4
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
            let next = queue.extract_if(.., |_, slot| is_within_part(running, slot, share));
            for (_, slot) in next.take(room(running, user, share)) {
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
        let share = gateway.limits().transfers_per_user_max;
        if room(&permits.running, &user, share) == 0 || !is_within_part(&permits.running, slot, share) {
            slot.is_queued.store(true, Ordering::Release);
            permits.waiting.entry(user).or_default().insert(slot.id, Arc::clone(slot));
            return None;
        }
        permits.last_id += 1;
        let id = permits.last_id;
        permits.running.insert(
            id,
            Running { user, connection: slot.interest.connection, advanced_at: Instant::now(), view: None },
        );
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
    use crate::request::admission::{Admission, SessionState};
    use crate::tests::{call, open};
    use crate::watch::FRAME_BYTES;

    #[tokio::test]
    async fn a_connection_that_stops_reading_leaves_transfers_to_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let (_node, gateway) = open(dir.path(), 0).await;
        let share = gateway.limits().transfers_per_user_max;
        let connect = |id| gateway.new_client(crate::tests::connection(id));
        let pairs = ["a", "b", "c"].map(|key| (key.into(), vec![0; FRAME_BYTES].into())).to_vec();
        call(&gateway, &mut connect(1), Command::MSet { pairs }).await.unwrap();

        // As on the control plane, each watch of a connection is read on its own.
        let mut unread = Vec::new();
        for connection in std::iter::repeat_n(1, share).chain([2]) {
            let mut client = connect(connection);
            let watch = Command::Watch { pattern: "*".into(), after: None, options: WatchOptions::default() };
            let context = client.context([1; 16], Some(Opcode::Watch), Instant::now().into_std()).unwrap();
            let Admission::Run(admitted) =
                gateway.admit(&mut client, SessionState::default(), watch, context)
            else {
                panic!("the watch was refused")
            };
            let mut watches = gateway.watches(&client);
            watches.execute(admitted).await.complete().unwrap();
            let has_page = (0..10).any(|_| watches.next(1 << 20).is_some());
            assert_eq!(has_page, connection == 2 || unread.len() < share / 4 * 3, "{}", unread.len());
            unread.push(watches);
        }
        drop(unread);
        gateway.close().await;
    }

    #[tokio::test]
    async fn a_client_that_stops_reading_the_state_loses_its_view_in_time() {
        let dir = tempfile::tempdir().unwrap();
        let (_node, gateway) = open(dir.path(), 0).await;
        let mut client = gateway.new_client(crate::tests::connection(1));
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
