//! Damaged requests, from fixed seeds. `VAYLIX_FUZZ_ROUNDS` sets the number for each test.

use std::fmt::Debug;

use fastrand::Rng;
use vaylix_etcd_proto::etcdserverpb::{
    AuthenticateRequest, LeaseGrantRequest, RangeRequest, TxnRequest, WatchRequest,
};

use super::*;

/// Pieces that change the structure of a message.
const PIECES: [&[u8]; 14] = [
    b"{",
    b"}",
    b"[",
    b"]",
    b"\"",
    b"\\",
    b",",
    b":",
    b"null",
    b"1e999",
    b"-9223372036854775809",
    b"\\ud800",
    b"\xff\xff\xff\xff\x0f",
    br#"{"$serde_json::private::RawValue":"#,
];

fn rounds() -> usize {
    std::env::var("VAYLIX_FUZZ_ROUNDS").map_or(3000, |rounds| rounds.parse().unwrap())
}

fn damaged(bytes: &[u8], random: &mut Rng) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..random.usize(..4) {
        let from = random.usize(..=bytes.len());
        let to = (from + random.usize(..6)).min(bytes.len());
        let new = match random.u8(..4) {
            0 => random.choice(PIECES).unwrap().to_vec(),
            1 => bytes[from..to].repeat(random.usize(..200)),
            2 => vec![random.u8(..)],
            _ => Vec::new(),
        };
        bytes.splice(from..to, new);
    }
    bytes
}

/// The messages of a stream that arrives in pieces of this length, and whether it was refused after them.
fn frames(stream: &[u8], piece_len: usize) -> (Vec<Bytes>, bool) {
    let mut buffer = BytesMut::new();
    let mut messages = Vec::new();
    for piece in stream.chunks(piece_len) {
        buffer.extend_from_slice(piece);
        loop {
            match take_frame(&mut buffer, 100) {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(_) => return (messages, true),
            }
        }
        assert!(buffer.len() < grpc::PREFIX_LEN + 100, "a whole message or too much stays in the buffer");
    }
    (messages, false)
}

#[test]
fn the_frames_of_grpc_do_not_depend_on_how_they_arrive() {
    let mut random = Rng::with_seed(1);
    for _ in 0..rounds() {
        let sent: Vec<Bytes> = (0..4).map(|_| vec![random.u8(..); random.usize(..=100)].into()).collect();
        let framed = |message: &Bytes| [&grpc::prefix(message.len()).unwrap()[..], message].concat();
        let stream: Vec<u8> = sent.iter().flat_map(framed).collect();
        assert_eq!(frames(&stream, random.usize(1..20)), (sent, false));
        let stream = damaged(&stream, &mut random);
        assert_eq!(frames(&stream, random.usize(1..20)), frames(&stream, usize::MAX), "{stream:?}");
    }
}

/// Damages a request in both forms. What is accepted must mean the same after a round trip through protobuf.
fn check<T: Received + PartialEq + Debug>(json: &str) {
    let mut random = Rng::with_seed(2);
    let whole: T = Form::Json.decode(Bytes::copy_from_slice(json.as_bytes())).unwrap();
    for (form, seed) in [(Form::Json, json.as_bytes().to_vec()), (Form::Grpc, whole.encode_to_vec())] {
        let mut refused = 0;
        for _ in 0..rounds() {
            let bytes = Bytes::from(damaged(&seed, &mut random));
            let Ok(request) = form.decode::<T>(bytes.clone()) else {
                refused += 1;
                continue;
            };
            assert_eq!(T::decode(&*request.encode_to_vec()).as_ref(), Ok(&request), "{bytes:?}");
            // A stream finds the end of every document that the parser accepts.
            if form == Form::Json && !bytes.trim_ascii().is_empty() {
                assert_eq!(Search::default().resume(&bytes), Some(bytes.trim_ascii_end().len()), "{bytes:?}");
            }
        }
        assert!(refused > rounds() / 10 && refused < rounds(), "the damage reaches the checks: {refused}");
    }
}

#[test]
fn damaged_requests_are_refused_or_keep_their_meaning() {
    check::<AuthenticateRequest>(r#"{"name":"root","password":"a \" \u00e9"}"#);
    check::<LeaseGrantRequest>(r#"{"TTL":10.0,"ID":"-7"}"#);
    check::<RangeRequest>(
        r#"{"key":"YQ==","range_end":"AA==","limit":"5","sort_order":"DESCEND","keysOnly":true}"#,
    );
    check::<WatchRequest>(
        r#"{"create_request":{"key":"YQ==","start_revision":3,"filters":["NOPUT"],"prev_kv":null}}"#,
    );
    check::<TxnRequest>(
        r#"{"compare":[{"key":"YQ==","target":"MOD","mod_revision":"2"}],"success":[{"request_txn":{"failure":
        [{"request_put":{"key":"Yg==","value":"Yw==","lease":1}}]}}],"failure":[{"request_delete_range":{"key":"YQ=="}}]}"#,
    );
}

#[test]
fn deep_transactions_do_not_overflow_the_stack() {
    let depth = 5000;
    let json = [r#"{"success":[{"request_txn":"#.repeat(depth), "{}".into(), "}]}".repeat(depth)].concat();
    assert!(Form::Json.decode::<TxnRequest>(json.into()).is_err());
    let mut message = Vec::new();
    // The fields `request_txn` and `success`.
    for tag in [0x22, 0x12].repeat(depth) {
        let mut outer = vec![tag];
        prost::encode_length_delimiter(message.len(), &mut outer).unwrap();
        message = [outer, message].concat();
    }
    assert!(Form::Grpc.decode::<TxnRequest>(message.into()).is_err());
}
