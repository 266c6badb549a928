//! The client of a request that comes through a trusted reverse proxy.
//!
//! Each proxy appends the address of its own client to `X-Forwarded-For`. So the list is read from its end, and
//! what precedes the first untrusted address is ignored: the client may have written it.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use http::{HeaderMap, HeaderName, Request};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// A range of addresses in CIDR notation, or one address.
#[derive(Clone, Copy, Debug)]
pub struct Network {
    /// An IPv4 address is mapped to IPv6.
    bits: u128,
    /// The trailing bits in which the addresses of the range differ.
    host_bits: u32,
}

impl Network {
    fn contains(self, address: IpAddr) -> bool {
        (self.bits ^ bits_of(address)).unbounded_shr(self.host_bits) == 0
    }
}

impl FromStr for Network {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected an IP address or a CIDR range, such as 10.0.0.0/8 or fd00::/8";
        let (address, prefix) = text.split_once('/').map_or((text, None), |(ip, len)| (ip, Some(len)));
        let address: IpAddr = address.parse().map_err(|_| EXPECTED)?;
        let all_bits: u32 = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = prefix.map_or(Ok(all_bits), str::parse).map_err(|_| EXPECTED)?;
        Ok(Self { bits: bits_of(address), host_bits: all_bits.checked_sub(prefix_bits).ok_or(EXPECTED)? })
    }
}

fn bits_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// What a trusted proxy reports about the client of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarded {
    /// The address of the client. Its port is 0 if the proxy reports none.
    pub peer: SocketAddr,
    /// Whether the client has reached the proxy with TLS.
    pub is_https: bool,
}

impl Forwarded {
    /// The report for a request of a listener; none unless it comes from a trusted proxy.
    #[must_use]
    pub fn of<B>(request: &Request<B>) -> Option<Self> {
        request.extensions().get().copied()
    }

    /// Reads the headers of a request whose connection comes from `peer`.
    pub(crate) fn read(proxies: &[Network], mut peer: SocketAddr, headers: &HeaderMap) -> Option<Self> {
        let is_trusted = |peer: SocketAddr| proxies.iter().any(|network| network.contains(peer.ip()));
        if !is_trusted(peer) {
            return None;
        }
        for hop in items(headers, FORWARDED_FOR).rev().map_while(address) {
            peer = hop;
            if !is_trusted(peer) {
                break;
            }
        }
        // The first is the client's own connection. A false one affects only that client.
        let scheme = items(headers, FORWARDED_PROTO).next();
        Some(Self { peer, is_https: scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"https")) })
    }
}

/// The items of a list in all lines of a header. They are bytes, so that a client's invalid text hides no other item.
fn items(headers: &HeaderMap, name: HeaderName) -> impl DoubleEndedIterator<Item = &[u8]> {
    let lines = headers.get_all(name).into_iter();
    let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items.map(<[u8]>::trim_ascii).filter(|item| !item.is_empty())
}

fn address(item: &[u8]) -> Option<SocketAddr> {
    let text = str::from_utf8(item).ok()?;
    let (ip, port) = match text.parse::<SocketAddr>() {
        Ok(address) => (address.ip(), address.port()),
        Err(_) => (text.trim_matches(['[', ']']).parse::<IpAddr>().ok()?, 0),
    };
    Some(SocketAddr::new(ip.to_canonical(), port))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(peer: &str, name: &HeaderName, lines: &[&str]) -> Option<Forwarded> {
        let proxies = ["10.0.0.0/8", "fd00::1"].map(|text| text.parse::<Network>().unwrap());
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(name, HeaderValue::from_bytes(line.as_bytes()).unwrap());
        }
        Forwarded::read(&proxies, peer.parse().unwrap(), &headers)
    }

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        for (network, inside, outside) in [
            ("10.1.2.3", "10.1.2.3", "10.1.2.2"),
            ("10.1.2.3/23", "10.1.3.255", "10.1.4.0"),
            ("0.0.0.0/0", "203.0.113.9", "::1"),
            ("fd00::/8", "fdff::1", "fe00::"),
        ] {
            let found: Network = network.parse().unwrap();
            assert!(found.contains(inside.parse().unwrap()), "{network}");
            assert!(!found.contains(outside.parse().unwrap()), "{network}");
        }
        assert!("::/0".parse::<Network>().unwrap().contains("ffff::1".parse().unwrap()));
        for text in ["", "proxy", "10.0.0.0/", "10.0.0.0/33", "::/129", "10.0.0.0/-1", "10.0.0.1:80"] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_client_is_the_last_untrusted_address() {
        let cases: [(&[&str], &str); 10] = [
            (&[], "10.0.0.1:5"),
            (&["192.0.2.1"], "192.0.2.1:0"),
            (&["192.0.2.9, 192.0.2.1,, 10.0.0.2"], "192.0.2.1:0"),
            (&["192.0.2.9", "192.0.2.1:77", "fd00::1"], "192.0.2.1:77"),
            (&["ü, 192.0.2.1"], "192.0.2.1:0"),
            (&["[2001:db8::1]"], "[2001:db8::1]:0"),
            (&["::ffff:192.0.2.1"], "192.0.2.1:0"),
            (&["10.0.0.3, 10.0.0.2"], "10.0.0.3:0"),
            (&["192.0.2.9, unknown, 10.0.0.2"], "10.0.0.2:0"),
            (&["192.0.2.9, unknown"], "10.0.0.1:5"),
        ];
        for (lines, client) in cases {
            let found = read("10.0.0.1:5", &FORWARDED_FOR, lines).unwrap();
            assert_eq!(found.peer.to_string(), client, "{lines:?}");
        }
    }

    #[test]
    fn only_a_trusted_proxy_is_believed() {
        assert_eq!(read("192.0.2.1:5", &FORWARDED_FOR, &["192.0.2.9"]), None);
        assert_eq!(read("192.0.2.1:5", &FORWARDED_PROTO, &["https"]), None);
        for (line, is_https) in [("https", true), ("HTTPS, http", true), ("http", false), ("", false)] {
            assert_eq!(read("10.0.0.1:5", &FORWARDED_PROTO, &[line]).unwrap().is_https, is_https, "{line}");
        }
    }
}
