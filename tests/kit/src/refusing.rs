//! An address on which no server listens.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use socket2::{Domain, Socket, Type};

/// An address on this machine that refuses connections until this is dropped: the port is bound, and nothing listens on
/// it. A port that was merely free a short time ago may belong to another program by now.
#[derive(Debug)]
pub struct Refusing {
    address: SocketAddr,
    _socket: Option<Socket>,
}

impl Refusing {
    /// Binds a port.
    ///
    /// # Errors
    /// When the system has no free port.
    pub fn start() -> Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
        let address = socket.local_addr()?.as_socket().context("not an address with a port")?;
        // macOS ignores a connection to a bound port instead of refusing it, so the port is released there.
        Ok(Self { address, _socket: cfg!(target_os = "linux").then_some(socket) })
    }

    /// The address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}
