//! The address of a server.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};

/// The longest host name of DNS, in bytes.
const HOST_LEN_MAX: usize = 253;

/// Host and port of a server. `Display` gives `host:port`, with brackets around an IPv6 address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// Host name, IPv4 or IPv6 address, without brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

impl Endpoint {
    /// The server at `host` and `port`.
    #[must_use]
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port }
    }

    /// Reads `host:port` or `[IPv6]:port`. The port must be given and not be 0.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => rest.split_once("]:").filter(|(host, _)| host.parse::<Ipv6Addr>().is_ok())?,
            None => text.split_once(':')?,
        };
        let port = port.parse().ok().filter(|_| port.bytes().all(|byte| byte.is_ascii_digit()))?;
        let plausible = !host.is_empty()
            && host.len() <= HOST_LEN_MAX
            && host.chars().all(|c| !c.is_control() && !c.is_whitespace());
        (plausible && port != 0).then(|| Self::new(host, port))
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self::new(address.ip().to_string(), address.port())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_they_are_shown() {
        for text in ["10.0.0.1:9173", "db-1.example:1", "[::1]:65535"] {
            assert_eq!(Endpoint::parse(text).unwrap().to_string(), text);
        }
        let long = format!("{}:1", "a".repeat(HOST_LEN_MAX + 1));
        for text in [
            "", ":1", "db", "db:", "db:0", "db:+1", "db:65536", "[::1]", "[x]:1", "::1", "a b:1", "none",
            &long,
        ] {
            assert_eq!(Endpoint::parse(text), None, "{text}");
        }
        assert_eq!(Endpoint::from(SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], 5))), Endpoint::new("::1", 5));
    }
}
