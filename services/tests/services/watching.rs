//! Watches: the state, then every change, and never one that the user may not see.

use std::collections::BTreeMap;
use std::time::Duration;

use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::watch::{Cause, Change, Push, PushFrame, ResyncReason, WatchedKey};
use vaylix_proto::{Command, ErrorReply, Reply, Text};
use vaylix_services::{Admission, Authentication, Watches};

use crate::support::{Server, Session, required, root, run};

const PATIENCE: Duration = Duration::from_secs(60);
const FRAME_LEN_MAX: usize = 8 << 20;

pub(crate) struct Watcher {
    pub(crate) watches: Watches,
    session: Session,
}

impl Watcher {
    pub(crate) fn new(session: Session) -> Self {
        Self { watches: session.gateway.watches(&session.client), session }
    }

    pub(crate) async fn execute(&mut self, command: Command) -> Result<Reply, ErrorReply> {
        match self.session.admit(command)? {
            Admission::Run(admitted) => self.watches.execute(admitted).await.complete(),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn watch(&mut self, line: &str) -> Result<Reply, ErrorReply> {
        let Ok(Line::Command(command)) = parse_line(line) else { panic!("{line}") };
        self.execute(command).await
    }

    pub(crate) async fn frame(&mut self) -> PushFrame {
        tokio::time::timeout(PATIENCE, self.watches.next_frame(FRAME_LEN_MAX)).await.expect("a frame")
    }

    /// The next frame as text, without its token.
    pub(crate) async fn next(&mut self) -> String {
        loop {
            let frame = self.frame().await;
            match frame.content {
                Ok(Push::Progress { .. }) => {}
                content => return describe(&content),
            }
        }
    }
}

fn key(key: &WatchedKey) -> String {
    let value = key.value.as_ref().map_or("?".into(), |value| String::from_utf8_lossy(value).into_owned());
    format!("{}={value}", key.key)
}

fn change(change: &Change) -> String {
    let now = change.entry.as_ref().map_or(change.key.to_string(), key);
    let before = change.previous.as_ref().map(|value| format!(" was {}", String::from_utf8_lossy(value)));
    format!("{} {now}{}", change.cause.name(), before.unwrap_or_default())
}

fn describe(content: &Result<Push, ErrorReply>) -> String {
    match content {
        Ok(Push::State(keys)) => format!("state {}", keys.iter().map(key).collect::<Vec<_>>().join(" ")),
        Ok(Push::Synced { .. }) => "synced".into(),
        Ok(Push::Changes { changes, .. }) => changes.iter().map(change).collect::<Vec<_>>().join(", "),
        Ok(Push::Progress { .. }) => "progress".into(),
        Ok(Push::Resync(reason)) => format!("resync {}", reason.name()),
        Err(reason) => format!("ended {}", reason.code),
    }
}

pub(crate) fn token(frame: &PushFrame) -> Text {
    match &frame.content {
        Ok(Push::Synced { token } | Push::Changes { token, .. } | Push::Progress { token }) => token.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_client_gets_the_state_and_then_the_changes_and_resumes_after_a_token() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        root.line("mset app/a 1 app/b 2 other 3").await;
        let mut watcher = Watcher::new(server.login("root", "rootpw").await);
        assert_eq!(watcher.watch("watch app/*").await, Ok(Reply::Ok));
        assert_eq!(watcher.next().await, "state app/a=1 app/b=2");
        assert_eq!(watcher.next().await, "synced");
        root.line("set other 4").await;
        root.line("set app/a 5").await;
        let frame = watcher.frame().await;
        assert_eq!(describe(&frame.content), "updated app/a=5");
        let resumed = token(&frame);
        drop(watcher);
        root.line("set app/c 6").await;
        root.line("del app/b").await;
        let mut watcher = Watcher::new(server.login("root", "rootpw").await);
        watcher.watch(&format!("watch app/* previous after {resumed}")).await.unwrap();
        assert_eq!(watcher.next().await, "created app/c=6, deleted app/b was 2");
        // A second watch on the same connection needs an id of its own.
        assert_eq!(watcher.watch("watch *").await.unwrap_err().code, "TRN-018");
        assert_eq!(
            watcher.execute(Command::Unwatch { watch: crate::support::ID }).await,
            Ok(Reply::Bool(true))
        );
        watcher.watch("watch * new keys only deleted,expired").await.unwrap();
        root.line("set app/d 1").await;
        root.line("del app/c app/d").await;
        assert_eq!(watcher.next().await, "deleted app/c, deleted app/d");
        server.stop().await;
    });
}

#[test]
fn a_token_that_is_no_good_brings_the_state_again_or_an_error() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        root.line("set a 1").await;
        for wrong in ["7", "-", "00000000000000ab-x", "+0000000000000ab-1", "00000000000000ab"] {
            let mut watcher = Watcher::new(server.login("root", "rootpw").await);
            assert_eq!(watcher.watch(&format!("watch * after {wrong}")).await.unwrap_err().code, "SRV-030");
        }
        // That of another cluster, and one that this cluster has not reached.
        let mut watcher = Watcher::new(server.login("root", "rootpw").await);
        watcher.watch("watch * new").await.unwrap();
        root.line("set a 2").await;
        let own = token(&watcher.frame().await);
        let (cluster, _) = own.split_once('-').unwrap();
        for token in ["00000000000000ab-1", &format!("{cluster}-99999999999999999")] {
            let mut watcher = Watcher::new(server.login("root", "rootpw").await);
            watcher.watch(&format!("watch * after {token}")).await.unwrap();
            assert_eq!(watcher.next().await, "resync history-lost");
            assert_eq!(watcher.next().await, "state a=2");
            assert_eq!(watcher.next().await, "synced");
        }
        server.stop().await;
    });
}

#[test]
fn what_replaces_all_keys_is_announced_and_the_state_follows() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        root.line("set a 1").await;
        let backup = root.line("backup").await;
        let mut watcher = Watcher::new(server.login("root", "rootpw").await);
        watcher.watch("watch *").await.unwrap();
        assert_eq!((watcher.next().await, watcher.next().await), ("state a=1".into(), "synced".into()));
        root.line("flushdb").await;
        assert_eq!((watcher.next().await, watcher.next().await), ("resync cleared".into(), "synced".into()));
        root.call(Command::Restore(vaylix_proto::Dump::Inline(backup.into()))).await.unwrap();
        assert_eq!(watcher.next().await, "resync restored");
        assert_eq!((watcher.next().await, watcher.next().await), ("state a=1".into(), "synced".into()));
        server.stop().await;
    });
}

#[test]
fn a_watch_ends_with_the_right_to_it() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let reader = server.user_with(&mut root, "ann", &[("read", "app/*")]).await;
        let mut watcher = Watcher::new(reader);
        assert_eq!(watcher.watch("watch *").await.unwrap_err().code, "SRV-017");
        for (revoke, code, restore) in [
            (
                "revoke permission read on app/* from ann-role",
                "SRV-017",
                "grant permission read on app/* to ann-role",
            ),
            ("revoke role ann-role from ann", "SRV-017", "grant role ann-role to ann"),
            ("drop user ann", "SRV-007", "create user ann password abcdefghijk1"),
        ] {
            watcher.watch("watch app/* new").await.unwrap();
            root.line("set app/a 1").await;
            assert!(watcher.next().await.ends_with("app/a=1"));
            assert_eq!(root.line(revoke).await, "OK");
            root.line("set app/a secret").await;
            assert_eq!(watcher.next().await, format!("ended {code}"), "{revoke}");
            assert_eq!(root.line(restore).await, "OK");
        }
        server.stop().await;
    });
}

#[test]
fn a_token_shows_nothing_from_a_time_without_the_right() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let now = || server.gateway.watch_token(server.gateway.revision());
        let first_after = async |token: &str| {
            let mut watcher = Watcher::new(server.login("ann", "abcdefghijk1").await);
            watcher.watch(&format!("watch app/* after {token}")).await.unwrap();
            watcher.next().await
        };
        let before_the_user = now();
        root.line("set app/secret 1").await;
        root.line("del app/secret").await;
        let at_the_grant = now();
        server.user_with(&mut root, "ann", &[("read", "app/*")]).await;
        root.line("set app/a 1").await;
        // Changes of other users' rights cost no watch its place.
        server.user_with(&mut root, "bob", &[("read", "*")]).await;
        assert_eq!(first_after(&before_the_user).await, "resync history-lost");
        assert_eq!(first_after(&at_the_grant).await, "created app/a=1");
        for line in [
            "revoke role ann-role from ann",
            "set app/secret 2",
            "del app/secret",
            "grant role ann-role to ann",
        ] {
            root.line(line).await;
        }
        assert_eq!(first_after(&at_the_grant).await, "resync history-lost");
        server.stop().await;
    });
}

#[test]
fn a_new_server_without_logins_takes_a_watch_before_its_first_write() {
    run(async |dir| {
        let server = Server::start(&dir, Authentication::Disabled).await;
        let mut watcher = Watcher::new(server.connect());
        assert_eq!(watcher.watch("watch *").await, Ok(Reply::Ok));
        assert_eq!(watcher.next().await, "synced");
        server.stop().await;
    });
}

#[test]
fn changes_that_wait_are_merged_for_those_who_want_the_latest() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        root.line("mset a 1 gone 1 back 1").await;
        let mut all = Watcher::new(server.login("root", "rootpw").await);
        let mut latest = Watcher::new(server.login("root", "rootpw").await);
        all.watch("watch * new").await.unwrap();
        latest.watch("watch * new latest previous").await.unwrap();
        let back = ["del back", "set back 2", "expire back 60"];
        for line in
            ["set a 2", "set b 1", "del b", "set a 3", "del gone"].iter().chain(&back).chain(&["set c 1"])
        {
            root.line(line).await;
        }
        assert_eq!(
            latest.next().await,
            "updated a=3 was 1, deleted gone was 1, created back=2 was 1, created c=1"
        );
        let each = "updated a=2, created b=1, deleted b, updated a=3, deleted gone, \
                    deleted back, created back=2, expiry-changed back=2, created c=1";
        assert_eq!(all.next().await, each);
        server.stop().await;
    });
}

#[test]
fn a_watch_without_the_state_has_a_token_before_the_first_change() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let mut watcher = Watcher::new(server.login("root", "rootpw").await);
        watcher.watch("watch * new").await.unwrap();
        let frame = watcher.frame().await;
        assert_eq!(describe(&frame.content), "progress");
        root.line("set a 1").await;
        let mut resumed = Watcher::new(server.login("root", "rootpw").await);
        resumed.watch(&format!("watch * after {}", token(&frame))).await.unwrap();
        assert_eq!(resumed.next().await, "created a=1");
        server.stop().await;
    });
}

#[test]
fn a_revision_that_exceeds_a_frame_is_continued() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let mut watcher = Watcher::new(server.login("root", "rootpw").await);
        watcher.watch("watch k* new").await.unwrap();
        let keys: Vec<String> = (0..100).map(|number| format!("k{number:03} v")).collect();
        root.line("set k 1").await;
        root.line(&format!("mset {} x 1", keys.join(" "))).await;
        root.line("set k 2").await;
        let (mut seen, mut is_within) = (Vec::new(), None);
        while seen.len() < 102 {
            let frame = watcher.watches.next_frame(1000).await;
            let Ok(Push::Changes { changes, continued, .. }) = &frame.content else { panic!("{frame:?}") };
            for change in changes {
                assert!(is_within.is_none_or(|revision| change.revision == revision || !continued));
                seen.push(change.revision);
            }
            is_within = changes.last().map(|last| last.revision).filter(|_| *continued);
            assert!(!continued || frame.revision < *seen.last().unwrap());
        }
        assert!(seen.is_sorted() && seen[1] == seen[100] && seen[0] < seen[1] && seen[101] > seen[1]);
        // A change that the client can never receive ends the watch.
        root.line(&format!("set k {}", "x".repeat(2000))).await;
        let frame = watcher.watches.next_frame(1000).await;
        assert_eq!(describe(&frame.content), "ended TRN-006");
        server.stop().await;
    });
}

/// What a client knows that applies every frame.
#[derive(Default)]
struct Mirror {
    keys: BTreeMap<Text, (Vec<u8>, u64)>,
    revision: u64,
    is_synced: bool,
    resyncs: usize,
}

impl Mirror {
    fn apply(&mut self, frame: PushFrame) {
        let value = |key: &WatchedKey| (key.value.as_ref().unwrap().to_vec(), key.modified);
        match frame.content.expect("the watch goes on") {
            Push::Resync(reason) => {
                assert_eq!(reason, ResyncReason::HistoryLost);
                *self = Self { resyncs: self.resyncs + 1, revision: self.revision, ..Self::default() };
            }
            Push::State(keys) => {
                assert!(!self.is_synced);
                self.keys.extend(keys.iter().map(|key| (key.key.clone(), value(key))));
            }
            Push::Synced { .. } => {
                assert!(frame.revision >= self.revision && !std::mem::replace(&mut self.is_synced, true));
                self.revision = frame.revision;
            }
            Push::Progress { .. } => {
                assert!(frame.revision >= self.revision);
                self.revision = frame.revision;
            }
            Push::Changes { changes, .. } => {
                assert!(self.is_synced);
                for change in changes {
                    assert!(change.revision > self.revision, "nothing at or below what was complete");
                    let before = self.keys.remove(&change.key).map(|(value, _)| value);
                    assert_eq!(change.previous.map(|value| value.to_vec()), before);
                    assert_eq!(change.cause == Cause::Created, before.is_none());
                    if let Some(entry) = &change.entry {
                        assert_eq!(entry.modified, change.revision);
                        self.keys.insert(change.key, value(entry));
                    }
                }
                self.revision = frame.revision;
            }
        }
    }
}

#[test]
fn every_mirror_equals_the_state_in_the_end_also_when_it_was_too_slow() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        server.node.local().reader.history().set_bytes_max(64 * 1024);
        let (finished, is_finished) = tokio::sync::watch::channel(false);
        let mut mirrors = Vec::new();
        for number in 0..8_u64 {
            let mut is_finished = is_finished.clone();
            let mut watcher = Watcher::new(server.login("root", "rootpw").await);
            let pattern = ["*", "key:1*", "key:?5", "key:22"][usize::try_from(number % 4).unwrap()];
            watcher.watch(&format!("watch {pattern} previous")).await.unwrap();
            mirrors.push(tokio::spawn(async move {
                let mut mirror = Mirror::default();
                loop {
                    let frame = watcher.frame().await;
                    mirror.apply(frame);
                    let has_last_change = mirror.keys.contains_key("key:1end")
                        || ["key:22", "key:15"]
                            .iter()
                            .any(|key| mirror.keys.get(*key).is_some_and(|key| key.0 == b"end"));
                    // The state comes in several frames, and is whole after the last of them.
                    if mirror.is_synced && has_last_change {
                        return (pattern, mirror);
                    }
                    // Some read the state, and the next frame when the history has passed by.
                    if number >= 4 && mirror.is_synced && !*is_finished.borrow() {
                        is_finished.changed().await.unwrap();
                    }
                }
            }));
        }
        let mut writers = Vec::new();
        for writer in 0..4_u32 {
            let mut session = server.login("root", "rootpw").await;
            writers.push(tokio::spawn(async move {
                let mut random = writer + 1;
                for step in 0..600 {
                    random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                    let (key, what) = ((random >> 8) % 50, (random >> 20) % 8);
                    let line = match what {
                        0 => format!("del key:{key}"),
                        1 => format!("mset key:{key} {step} key:{} {step}", (key + 7) % 50),
                        2 => format!("expire key:{key} 0"),
                        _ => format!("set key:{key} {}", "v".repeat(random as usize % 400)),
                    };
                    session.line(&line).await;
                }
            }));
        }
        for writer in writers {
            writer.await.unwrap();
        }
        // The last change, which every pattern matches: one revision.
        let mut root = server.login("root", "rootpw").await;
        assert_eq!(root.line("mset key:15 end key:22 end key:1end end").await, "OK");
        finished.send(true).unwrap();
        let state = server.node.local().reader.root();
        let mut resyncs = 0;
        for mirror in mirrors {
            let (pattern, mirror) = mirror.await.unwrap();
            let matches = |key: &str| vaylix_engine::glob::Pattern::new(pattern).matches(key);
            let expected: BTreeMap<Text, (Vec<u8>, u64)> = state
                .iter()
                .filter(|entry| matches(entry.key_text().unwrap()))
                .map(|entry| {
                    (
                        Text::from(entry.key_text().unwrap()),
                        (entry.value().to_vec(), state.revisions_of(entry).1),
                    )
                })
                .collect();
            assert_eq!(mirror.keys, expected, "{pattern}");
            assert_eq!(mirror.revision, state.revision());
            resyncs += mirror.resyncs;
        }
        assert!(resyncs >= 2, "{resyncs}");
        server.stop().await;
    });
}
