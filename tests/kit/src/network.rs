//! Proxies in front of the nodes of a cluster, which drop, reset and slow down connections while the cluster runs.
//!
//! Every node has one address here, which the other nodes and clients use. The proxy finds out which node a connection
//! is from by asking the operating system for the process that owns its other end. So each *directed* link between two
//! nodes, and between a node and the clients, can have its own faults, whichever side opened the connection.
//!
//! A node may listen on any address, which is set after each start ([`Network::attach`]). Its process id is needed
//! earlier ([`Network::set_process`]): a node connects to others before it listens.

mod owner;
mod pump;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// A sender or receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Party {
    /// A node, by its index in the cluster.
    Node(usize),
    /// All clients.
    Clients,
}

/// What happens to the bytes that one party sends to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    /// They are delivered.
    #[default]
    Pass,
    /// They are not delivered. Connections stay open, as when packets are dropped; the bytes are delivered once the
    /// link passes again.
    Drop,
    /// Connections are reset, existing and new ones.
    Reset,
    /// They are delivered after this time.
    Delay(Duration),
    /// At most this many bytes are delivered per second.
    Bandwidth(u32),
    /// About one write in `one_in` is delayed further, with everything after it, as when a lost packet has to
    /// be sent again.
    Lossy {
        /// How long all writes are on their way.
        delay: Duration,
        /// The inverse of the probability of a loss.
        one_in: u32,
        /// How long it takes to detect the loss and to send again.
        stall: Duration,
    },
}

/// The proxies of one cluster.
#[derive(Debug)]
pub struct Network {
    shared: Arc<Shared>,
    addresses: Vec<SocketAddr>,
    /// `None` while it is dropped.
    runtime: Option<Runtime>,
}

#[derive(Debug)]
struct Shared {
    nodes: Mutex<Vec<Option<Attached>>>,
    /// `from * parties + to`; the last party is the clients.
    links: Vec<watch::Sender<Setting>>,
    /// The bytes that each link has carried.
    carried: Vec<AtomicU64>,
    parties: usize,
}

/// The setting of a link.
#[derive(Clone, Copy, Debug, Default)]
struct Setting {
    link: Link,
    /// How often connections were reset: open connections notice a reset even if the link passes again before they
    /// check it.
    resets: u64,
}

/// A running node.
#[derive(Clone, Copy, Debug)]
struct Attached {
    process: u32,
    /// The address on which it listens, once it does.
    address: Option<SocketAddr>,
}

impl Network {
    /// Opens an address for each of `nodes` nodes. All links pass; no node is attached yet.
    ///
    /// # Errors
    /// When no sockets or threads can be created.
    pub fn start(nodes: usize) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("network")
            .enable_all()
            .build()
            .context("no runtime for the network")?;
        let parties = nodes + 1;
        let shared = Arc::new(Shared {
            nodes: Mutex::new(vec![None; nodes]),
            links: (0..parties * parties).map(|_| watch::Sender::new(Setting::default())).collect(),
            carried: (0..parties * parties).map(|_| AtomicU64::new(0)).collect(),
            parties,
        });
        let mut addresses = Vec::new();
        for node in 0..nodes {
            let listener = runtime
                .block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
                .context("no address for a node")?;
            addresses.push(listener.local_addr()?);
            runtime.spawn(Arc::clone(&shared).serve(node, listener));
        }
        Ok(Self { shared, addresses, runtime: Some(runtime) })
    }

    /// The address of this node for other nodes and clients.
    #[must_use]
    pub fn address(&self, node: usize) -> SocketAddr {
        self.addresses[node]
    }

    /// The addresses of all nodes, in order.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Sets the process of the node: its connections are those of the node. The node cannot be reached yet.
    pub fn set_process(&self, node: usize, process: u32) {
        self.shared.nodes()[node] = Some(Attached { process, address: None });
    }

    /// Sets the address on which a node listens. Its process was set before.
    pub fn attach(&self, node: usize, address: SocketAddr) {
        if let Some(attached) = &mut self.shared.nodes()[node] {
            attached.address = Some(address);
        }
    }

    /// Notes that the node does not run: connections to it are reset.
    pub fn detach(&self, node: usize) {
        self.shared.nodes()[node] = None;
    }

    /// Sets what happens to the bytes that `from` sends to `to`.
    pub fn set(&self, from: Party, to: Party, link: Link) {
        self.shared.link(from, to).send_modify(|setting| {
            setting.link = link;
            setting.resets += u64::from(link == Link::Reset);
        });
    }

    /// Sets both directions.
    pub fn set_both(&self, one: Party, other: Party, link: Link) {
        self.set(one, other, link);
        self.set(other, one, link);
    }

    /// Sets the links between `node` and the other nodes; clients still reach it.
    pub fn isolate(&self, node: usize, link: Link) {
        for other in (0..self.addresses.len()).filter(|other| *other != node) {
            self.set_both(Party::Node(node), Party::Node(other), link);
        }
    }

    /// Sets all links between the nodes.
    pub fn set_between_nodes(&self, link: Link) {
        for node in 0..self.addresses.len() {
            self.isolate(node, link);
        }
    }

    /// How many bytes `from` has sent to `to` so far, including those that are being delivered.
    #[must_use]
    pub fn carried_bytes(&self, from: Party, to: Party) -> u64 {
        self.shared.carried[self.shared.link_index(from, to)].load(Ordering::Relaxed)
    }

    /// Removes all faults.
    pub fn heal(&self) {
        for link in &self.shared.links {
            link.send_modify(|setting| setting.link = Link::Pass);
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Shared {
    fn nodes(&self) -> MutexGuard<'_, Vec<Option<Attached>>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn link_index(&self, from: Party, to: Party) -> usize {
        let index = |party| match party {
            Party::Node(node) => node,
            Party::Clients => self.parties - 1,
        };
        index(from) * self.parties + index(to)
    }

    fn link(&self, from: Party, to: Party) -> &watch::Sender<Setting> {
        &self.links[self.link_index(from, to)]
    }

    async fn serve(self: Arc<Self>, node: usize, listener: TcpListener) {
        // The next accept may succeed after a failed one; tests notice when no connection gets through.
        loop {
            if let Ok((stream, peer)) = listener.accept().await {
                tokio::spawn(Arc::clone(&self).proxy(node, stream, peer));
            }
        }
    }

    /// Serves one connection to `node` until it ends.
    async fn proxy(self: Arc<Self>, node: usize, mut near: TcpStream, peer: SocketAddr) {
        let from = self.identify(&near, peer).await;
        let mut there = self.link(from, Party::Node(node)).subscribe();
        let mut back = self.link(Party::Node(node), from).subscribe();
        let resets = (wait_for_reset(there.clone()), wait_for_reset(back.clone()));
        // The first packet of a connection is dropped like any other.
        let passable = async { there.wait_for(|now| now.link != Link::Drop).await.map(|now| now.link) };
        let target = match passable.await {
            Ok(Link::Reset) | Err(_) => None,
            Ok(_) => self.nodes()[node].and_then(|attached| attached.address),
        };
        let far = match target {
            Some(address) => TcpStream::connect(address).await.ok(),
            None => None,
        };
        let Some(mut far) = far else { return reset(&near) };
        for stream in [&near, &far] {
            // Without it, only the timing of small writes changes.
            let _ = stream.set_nodelay(true);
        }
        let both = async {
            let ((near_in, near_out), (far_in, far_out)) = (near.split(), far.split());
            let (to, from) =
                (self.link_index(from, Party::Node(node)), self.link_index(Party::Node(node), from));
            tokio::try_join!(
                pump::run(near_in, far_out, &mut there, &self.carried[to]),
                pump::run(far_in, near_out, &mut back, &self.carried[from])
            )
        };
        let ended = tokio::select! {
            ended = both => ended.is_ok(),
            () = resets.0 => false,
            () = resets.1 => false,
        };
        if !ended {
            reset(&near);
            reset(&far);
        }
    }

    /// The node whose process opened the connection, or the clients.
    async fn identify(&self, near: &TcpStream, peer: SocketAddr) -> Party {
        let nodes: Vec<_> = self.nodes().iter().map(|node| node.map(|attached| attached.process)).collect();
        let Ok(here) = near.local_addr() else { return Party::Clients };
        // It can take milliseconds, for which other connections must not wait.
        let owner = tokio::task::spawn_blocking(move || owner::find(&nodes, peer, here)).await;
        owner.ok().flatten().map_or(Party::Clients, Party::Node)
    }
}

/// Waits until connections over this link are reset, counted from this call.
fn wait_for_reset(mut link: watch::Receiver<Setting>) -> impl Future<Output = ()> {
    let before = link.borrow().resets;
    async move {
        if link.wait_for(|now| now.resets != before).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Makes closing this connection send a reset.
fn reset(stream: &TcpStream) {
    // It fails only for a connection that has already ended.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}
