//! Ports for programs that cannot choose one themselves and say which.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::TcpSocket;

/// A port of this machine for one program of a test, in IPv4 and in IPv6. As long as this lives, the system gives the port to no
/// other program that asks for any, also while nothing listens there. The program it is for can listen there all the same, with
/// `SO_REUSEADDR`, which servers set.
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
