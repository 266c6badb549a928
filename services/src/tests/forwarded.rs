//! What nodes forward to each other, byte for byte as release 0.12.0 wrote it. It is never recorded again.

use serde::Serialize;
use serde::de::DeserializeOwned;
use vaylix_gateway::Format;
use vaylix_gateway::convert::hex;
use vaylix_gateway::for_services::commands;

use crate::etcd::forwarding;

/// Checks that each message whose name begins with `prefix` has `format`, and encodes to the same bytes.
fn check<T: Serialize + DeserializeOwned>(prefix: &str, format: Format) {
    let lines = include_str!("forwarded.txt").lines().map(|line| line.split_once(": ").unwrap());
    let chosen: Vec<_> = lines.filter(|(name, _)| name.starts_with(prefix)).collect();
    assert!(!chosen.is_empty(), "{prefix} is not recorded");
    for (name, digits) in chosen {
        let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
        assert_eq!(Format::of(&bytes), format, "{name}");
        let message: T = format.decode(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(hex(&format.encode(&message)), digits, "{name}");
    }
}

#[test]
fn commands_keep_their_bytes() {
    check::<commands::WireRequest>("commands request", Format::Commands);
    check::<commands::WireAnswer>("commands answer", Format::Commands);
}

#[test]
fn calls_of_etcd_keep_their_bytes() {
    check::<forwarding::Request<'_>>("etcd request", Format::Etcd);
    check::<forwarding::Response>("etcd answer", Format::Etcd);
}
