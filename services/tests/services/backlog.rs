//! Watches that are far behind, with values of all sizes: the frames divide and merge the changes, and lose
//! none.

use std::collections::BTreeMap;

use bytes::Bytes;
use vaylix_checker::watch::{self, Delivery, Seen, Written, judge};
use vaylix_proto::watch::{Cause, Push};
use vaylix_proto::{Command, Reply, SetOptions, Text};
use vaylix_services::Authentication;

use crate::support::{Server, Session, run};
use crate::watching::{Watcher, token};

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

/// A value without its padding.
fn short(value: &[u8]) -> String {
    String::from_utf8_lossy(value.split(|byte| *byte == 0).next().unwrap()).into_owned()
}

/// Sets keys to values of these lengths, or deletes them, in one transaction. Returns what has changed.
async fn change(session: &mut Session, changes: BTreeMap<String, Option<usize>>) -> Vec<Written> {
    let name = (session.gateway.revision() + 1).to_string();
    let step = |(key, len): (&String, &Option<usize>)| match len {
        Some(len) => {
            let value = Bytes::from([name.as_bytes(), &vec![0; *len]].concat());
            Command::Set { key: Text::from(&**key), value, options: SetOptions::default() }
        }
        None => Command::Del { keys: vec![Text::from(&**key)] },
    };
    let txn = Command::Txn { compares: vec![], then: changes.iter().map(step).collect(), otherwise: vec![] };
    let Ok(Reply::Exec(replies)) = session.call(txn).await else { panic!("refused") };
    let changed = changes.into_iter().zip(&replies[1..]).filter(|(_, reply)| **reply != Reply::Count(0));
    changed.map(|((key, len), _)| (session.gateway.revision(), key, len.map(|_| name.clone()))).collect()
}

/// Reads the changes after `start` up to the present revision, and loses its connection now and then. Also
/// returns the keys of a client that applies each frame at once, as the Python client does.
async fn follow(
    server: &Server,
    start: u64,
    is_latest: bool,
    random: &mut Random,
) -> (watch::Watcher, BTreeMap<String, String>) {
    let (mut deliveries, mut keys) = (vec![Delivery::Synced(start)], BTreeMap::new());
    let mut after = Text::from(server.gateway.watch_token(start));
    loop {
        let mut watcher = Watcher::new(server.connect());
        let latest = if is_latest { " latest" } else { "" };
        watcher.watch(&format!("watch k* previous{latest} after {after}")).await.unwrap();
        for _ in 0..=random.below(8) {
            let frame = watcher.frame().await;
            after = token(&frame);
            let Ok(Push::Changes { changes, continued, .. }) = frame.content else { continue };
            let seen: Vec<_> = (changes.iter())
                .map(|change| Seen {
                    revision: change.revision,
                    key: change.key.to_string(),
                    value: change.entry.as_ref().and_then(|entry| entry.value.as_deref()).map(short),
                    previous: change.previous.as_deref().map(short),
                    is_created: change.cause == Cause::Created,
                })
                .collect();
            for Seen { key, value, .. } in seen.clone() {
                match value {
                    Some(value) => keys.insert(key, value),
                    None => keys.remove(&key),
                };
            }
            deliveries.push(Delivery::Changes { seen, complete: frame.revision, continued });
            if frame.revision == server.gateway.revision() {
                let name = format!("latest: {is_latest}");
                return (watch::Watcher { name, prefix: "k".into(), is_latest, deliveries }, keys);
            }
        }
        deliveries.push(Delivery::Resumed);
    }
}

/// Checks watchers with and without `latest` that begin at `start`, when there was no key.
async fn check(server: &Server, start: u64, written: &[Written], random: &mut Random) {
    let root = server.node.local().reader.root();
    let watched = root.iter().filter(|entry| entry.key_text().unwrap().starts_with('k'));
    let state: BTreeMap<_, _> =
        watched.map(|entry| (entry.key_text().unwrap().to_owned(), short(entry.value()))).collect();
    for is_latest in [false, true, true, true, true, true] {
        let (watcher, keys) = follow(server, start, is_latest, random).await;
        assert_eq!(judge(&[watcher], written), Vec::<String>::new());
        assert_eq!(keys, state);
    }
}

#[test]
fn a_backlog_of_mixed_sizes_arrives_in_whole_revisions() {
    const SIZES: [usize; 8] = [0, 0, 10, 1000, 9000, 30_000, 40_000, 70_000];
    run(async |dir| {
        let server = Server::start(&dir, Authentication::Disabled).await;
        let (mut session, mut random) = (server.connect(), Random(1));
        let (start, mut written) = (server.gateway.revision(), Vec::new());
        for _ in 0..300 {
            let mut changes = BTreeMap::new();
            for _ in 0..=random.below(4) {
                let key = format!("{}{}", if random.below(8) == 0 { "other" } else { "k" }, random.below(6));
                changes.insert(key, SIZES.get(usize::try_from(random.below(14)).unwrap()).copied());
            }
            written.extend(change(&mut session, changes).await);
        }
        written.extend(change(&mut session, [("k-last".into(), Some(0))].into()).await);
        check(&server, start, &written, &mut random).await;
        server.stop().await;
    });
}

#[test]
fn a_client_that_resumes_within_a_revision_learns_that_its_new_key_is_gone() {
    run(async |dir| {
        let server = Server::start(&dir, Authentication::Disabled).await;
        let mut session = server.connect();
        let token = server.gateway.watch_token(server.gateway.revision());
        for line in ["set a 1", "set b 1", "set a 2", "del a b", "set c 1"] {
            session.line(line).await;
        }
        let mut watcher = Watcher::new(server.connect());
        watcher.watch(&format!("watch * latest previous after {token}")).await.unwrap();
        assert_eq!(watcher.next().await, "created a=1, deleted a was 1, created c=1");
        server.stop().await;
    });
}

#[test]
fn a_revision_of_many_keys_is_read_in_turns_and_sent_whole() {
    run(async |dir| {
        let server = Server::start(&dir, Authentication::Disabled).await;
        let mut session = server.connect();
        let mut watcher = Watcher::new(server.connect());
        watcher.watch("watch k*00000 new").await.unwrap();
        let mset = |first: u32| Command::MSet {
            pairs: (first..first + 250)
                .map(|number| (format!("k{:06}", number * 10).into(), Bytes::new()))
                .collect(),
        };
        let then = (0..41).map(|step| mset(step * 250)).collect();
        session.call(Command::Txn { compares: vec![], then, otherwise: vec![] }).await.unwrap();
        assert!(
            watcher.watches.next(1 << 20).is_none() && watcher.watches.is_busy(),
            "other tasks run in between"
        );
        assert_eq!(watcher.next().await, "created k000000=, created k100000=");
        server.stop().await;
    });
}
