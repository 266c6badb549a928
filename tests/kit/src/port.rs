//! Ports for programs that cannot choose one themselves and say which.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

use crate::wait;

/// A port of this machine for one program of a test, in IPv4 and in IPv6. As long as this lives, the system
/// gives the port to no other program that asks for any, also while nothing listens there. The program it is
/// for can listen there all the same, with `SO_REUSEADDR`, which servers set.
#[derive(Debug)]
pub struct Port {
    /// The number of the port.
    pub number: u16,
    _held: [Option<TcpSocket>; 2],
}

impl Port {
    /// Reserves a free port.
    ///
    /// # Panics
    /// When the system has none.
    #[must_use]
    pub fn reserve() -> Self {
        loop {
            let four = TcpSocket::new_v4().expect("a socket");
            four.set_reuseaddr(true).expect("an option of every socket");
            four.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
            let number = four.local_addr().expect("it is bound").port();
            let six = TcpSocket::new_v6().and_then(|six| {
                six.set_reuseaddr(true)?;
                six.bind((Ipv6Addr::LOCALHOST, number).into())?;
                Ok(six)
            });
            match six {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                // Some machines have no IPv6.
                six => return Self { number, _held: [Some(four), six.ok()] },
            }
        }
    }

    /// The port on the loopback address of IPv4.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((IpAddr::from(Ipv4Addr::LOCALHOST), self.number))
    }
}

/// A host that only this process has: all of 127.0.0.0/8 is this machine. No other program takes the port of
/// a node that is down.
fn host(number: u8) -> Ipv4Addr {
    assert!(number < 4, "two bits are left beside the process id");
    let [_, rest @ ..] = (std::process::id() << 2 | u32::from(number)).to_be_bytes();
    let [a, b, c] = rest;
    Ipv4Addr::new(127, a, b, c)
}

/// One port on the first few of these hosts. No other test gets it, and no program that listens on every
/// address has it.
#[must_use]
pub fn one_port_on_hosts(count: u8) -> Vec<SocketAddr> {
    // Below those that the system gives to connections.
    static NEXT: AtomicU16 = AtomicU16::new(12_000);
    wait::until("a port that is free everywhere", || {
        let port = NEXT.fetch_add(1, Ordering::Relaxed);
        let addresses: Vec<_> = (0..count).map(|number| SocketAddr::from((host(number), port))).collect();
        addresses.iter().all(|address| TcpListener::bind(address).is_ok()).then_some(addresses)
    })
}

/// An address where nothing listens.
#[must_use]
pub fn free_port() -> SocketAddr {
    one_port_on_hosts(1)[0]
}
