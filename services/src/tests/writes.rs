//! Every kind of write against every rule.

mod pauses;
mod repetition;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use vaylix_consensus::{Config, Node};
use vaylix_engine::etcd::{Change, Compare, Operand, Put, Span, Step, Txn};
use vaylix_engine::op::{KeyWrite, Relation};
use vaylix_gateway::for_services::{Effect, Effects, op_of};
use vaylix_gateway::tests::{connection, set_memory_full, settings};
use vaylix_proto::table::Class;
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Code, Command, ErrorReply, Opcode, Reply, WriteId};

use crate::etcd::{Error, LeaderCall};
use crate::{
    Admission, At, Caller, Connection, Execution, Listener, PlanRequest, PlanSource, PrefixUpdate,
    SessionState, Transaction,
};

/// What a write does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Does {
    /// Stores the given value in an existing key.
    Replace,
    /// Stores the given value in a new key.
    Create,
    Count,
    /// Gives the key the value of another key.
    Move,
    Expire,
    Persist,
    Delete,
}

/// How a write reaches the gateway.
#[derive(Clone, Copy, Debug)]
enum Way {
    Command(Listener, &'static str),
    Multi(&'static str),
    /// As a step of the second branch.
    Txn(Listener, &'static str),
    DeleteAtVersion,
    PlanPut,
    PlanPrune,
    EtcdPut,
    EtcdNestedPut,
    EtcdDelete,
    EtcdDeleteRange,
}

/// The commands, with `KEY` and `VALUE`; `REVISION` and `LEASE` are those that let them succeed.
const COMMANDS: &[(Does, &str)] = &[
    (Does::Replace, "set KEY VALUE"),
    (Does::Replace, "set KEY VALUE if revision REVISION"),
    (Does::Replace, "mset other 1 KEY VALUE"),
    (Does::Create, "setnx KEY VALUE"),
    (Does::Create, "set KEY VALUE lease LEASE"),
    (Does::Create, "lock KEY lease LEASE value VALUE"),
    (Does::Count, "incr KEY"),
    (Does::Count, "decr KEY"),
    (Does::Move, "rename other KEY"),
    (Does::Delete, "rename KEY other"),
    (Does::Delete, "renamenx KEY missing"),
    (Does::Expire, "expire KEY 1000"),
    (Does::Expire, "getex KEY ex 1000"),
    (Does::Persist, "persist KEY"),
    (Does::Delete, "expire KEY 0"),
    (Does::Delete, "del KEY"),
    (Does::Delete, "getdel KEY"),
    (Does::Delete, "delif KEY revision REVISION"),
    (Does::Delete, "delrange KEY*"),
];

fn table() -> Vec<(Does, Way)> {
    let mut table = vec![
        (Does::Delete, Way::DeleteAtVersion),
        (Does::Replace, Way::PlanPut),
        (Does::Delete, Way::PlanPrune),
        (Does::Replace, Way::EtcdPut),
        (Does::Replace, Way::EtcdNestedPut),
        (Does::Delete, Way::EtcdDelete),
        (Does::Delete, Way::EtcdDeleteRange),
    ];
    for &(does, line) in COMMANDS {
        let listeners = [Listener::DataPlane, Listener::ControlPlane];
        table.extend(listeners.map(|listener| (does, Way::Command(listener, line))));
        if !line.starts_with("lock") {
            table.push((does, Way::Multi(line)));
            table.extend(listeners.map(|listener| (does, Way::Txn(listener, line))));
        }
    }
    table
}

const KEY_BYTES_MAX: usize = 64;
const VALUE_BYTES_MAX: usize = 256;
const RULES: &str = r#"{"staff":{"==":[{"var":"team"},"staff"]}}"#;
const FLAG: &str = r#"{"state":"ENABLED","variants":{"on":true,"off":false},"defaultVariant":"off",
    "targeting":{"if":[{"$ref":"staff"},"on"]}}"#;

/// A gateway with the prefix `h/`, which has history, and the flag set `f/`.
struct Fixture {
    services: Arc<crate::Services>,
    node: Node,
    lease: u64,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn open() -> Self {
        Self::open_with(|_| {}).await
    }

    async fn open_with(adjust: impl FnOnce(&mut crate::Settings)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(Config::new(dir.path())).await.unwrap();
        let mut settings = settings(&node, dir.path());
        settings.audit.commands = true;
        settings.limits.key_bytes_max = KEY_BYTES_MAX;
        settings.limits.value_bytes_max = VALUE_BYTES_MAX;
        adjust(&mut settings);
        let services = crate::Services::open(node.clone(), settings).await.unwrap();
        let mut fixture = Self { services, node, lease: 0, dir };
        for (prefix, flags) in [("h/", None), ("f/", Some("shop"))] {
            fixture.manage(prefix, flags).await.unwrap();
        }
        let Reply::Count(lease) = fixture.run("lease 1000").await else { panic!("no lease") };
        fixture.lease = lease;
        fixture
    }

    async fn close(self) {
        self.services.gateway.close().await;
        self.node.shutdown().await.unwrap();
    }

    async fn manage(&self, prefix: &str, flags: Option<&str>) -> Result<(), crate::CallError> {
        let update = PrefixUpdate { flags: flags.map(str::to_owned), ..PrefixUpdate::default() };
        let mut caller = self.caller(Listener::ControlPlane);
        self.services
            .configuration
            .change_prefix(&mut caller, prefix.into(), Some(update), false)
            .await
            .map(drop)
    }

    fn caller(&self, listener: Listener) -> Caller {
        let client = self.services.gateway.new_client(Connection { listener, ..connection(1) });
        Caller::new(self.services.gateway.clone(), client, [1; 16])
    }

    async fn run(&self, line: &str) -> Reply {
        self.caller(Listener::DataPlane).run(command(line)).await.unwrap()
    }

    /// Gives a key the state in which a write of this kind changes it.
    async fn prepare(&self, does: Does, key: &str, value: &str) {
        self.run("clear").await;
        self.run("set other 1").await;
        match does {
            Does::Create => {}
            Does::Persist => _ = self.run(&format!("set {key} {value:?} ex 1000")).await,
            _ => _ = self.run(&format!("set {key} {value:?}")).await,
        }
    }

    /// The code of the refusal; none if the write was executed. Checks that exactly then the state has changed.
    async fn write(&self, way: Way, key: &str, value: &str) -> Option<Code> {
        let before = self.services.gateway.revision();
        let refusal = self.send(way, key, value).await.err();
        assert_eq!(
            self.services.gateway.revision() != before,
            refusal.is_none(),
            "{way:?} on {key}: {refusal:?}"
        );
        refusal.map(|refusal| refusal.known_code().unwrap())
    }

    async fn send(&self, way: Way, key: &str, value: &str) -> Result<(), ErrorReply> {
        let record = self.services.gateway.reader.record(key, 0);
        let filled = |line: &str| {
            let revision = record.as_ref().map_or(0, |record| record.modified);
            let line =
                line.replace("REVISION", &revision.to_string()).replace("LEASE", &self.lease.to_string());
            command(&line.replace("KEY", key).replace("VALUE", &format!("{value:?}")))
        };
        let put = || {
            let value = Some(Bytes::copy_from_slice(value.as_bytes()));
            Step::Put(Put { key: key.into(), value, lease: Some(0), returns_previous: false })
        };
        let delete = |end: String| {
            let span = Span { key: key.to_owned().into(), end: end.into() };
            Step::Delete { span, returns_previous: false }
        };
        match way {
            Way::Command(listener, line) => _ = self.caller(listener).run(filled(line)).await?,
            Way::Multi(line) => self.multi(filled(line)).await?,
            Way::Txn(listener, line) => {
                let operand = vaylix_proto::Operand::Exists(true);
                let relation = vaylix_proto::Relation::Equal;
                let compares = vec![vaylix_proto::Compare { key: "never".into(), relation, operand }];
                let txn = Command::Txn { compares, then: Vec::new(), otherwise: vec![filled(line)] };
                self.caller(listener).run(txn).await?;
            }
            Way::DeleteAtVersion => {
                let if_version = record.as_ref().map(|record| record.entry.version());
                let execution = Execution { if_version, ..Execution::default() };
                self.caller(Listener::ControlPlane).execute(filled("del KEY"), execution).await?;
            }
            Way::PlanPut => {
                let value = Some(value.as_bytes().to_vec().into());
                self.plan(key, vec![KeyWrite { key: key.to_owned().into(), value, expires_at_ms: None }])
                    .await?;
            }
            Way::PlanPrune => self.plan(key, Vec::new()).await?,
            Way::EtcdPut => self.etcd(put()).await?,
            Way::EtcdNestedPut => self.etcd(Step::Txn(Txn::of(put()))).await?,
            Way::EtcdDelete => self.etcd(delete(String::new())).await?,
            Way::EtcdDeleteRange => self.etcd(delete(format!("{key}0"))).await?,
        }
        Ok(())
    }

    async fn multi(&self, command: Command) -> Result<(), ErrorReply> {
        let mut client = self.services.gateway.new_client(connection(1));
        let context = client.context([1; 16], Some(command.opcode()), Instant::now()).unwrap();
        let transaction = Transaction::Open { queued: 0, age: Duration::ZERO };
        let state = SessionState { transaction, writes_in_flight: false };
        let queued = match self.services.gateway.admit(&mut client, state, command, context) {
            Admission::Queue(admitted) => admitted.queue().0,
            Admission::Refused(answer) => return answer.complete().map(drop),
            other => panic!("{other:?}"),
        };
        let context = client.context([1; 16], Some(Opcode::Exec), Instant::now()).unwrap();
        self.services.gateway.commit(context, vec![queued], None, 1 << 20).await.complete().map(drop)
    }

    async fn plan(&self, prefix: &str, entries: Vec<KeyWrite<'static>>) -> Result<(), ErrorReply> {
        let source =
            PlanSource::Entries { entries, prunes: true, keeps_secrets: false, keeps_expiries: true };
        let request = PlanRequest {
            prefix: prefix.into(),
            source,
            is_forced: false,
            ignores_secrets: false,
            changes_secrets: false,
            with_binary_keys: false,
            expected: None,
        };
        self.services.configuration.apply(&mut self.caller(Listener::ControlPlane), request).await?;
        Ok(())
    }

    async fn etcd(&self, step: Step) -> Result<(), ErrorReply> {
        let call = LeaderCall::Change(Change::Txn(Txn::of(step)));
        match self.services.etcd.call(&mut self.caller(Listener::Etcd), &call).await {
            Ok(_) => Ok(()),
            Err(Error::Failed(refusal) | Error::KeyTooLong(refusal)) => Err(refusal),
            Err(Error::Refused(refusal)) => Err(ErrorReply::new(refusal.code(), refusal.to_string())),
        }
    }

    async fn audit_log(&self) -> String {
        self.services.gateway.recorder.audit.flush().await;
        std::fs::read_to_string(self.dir.path().join("audit.log")).unwrap()
    }
}

fn command(line: &str) -> Command {
    match parse_line(line) {
        Ok(Line::Command(command)) => command,
        other => panic!("{line}: {other:?}"),
    }
}

fn example(line: &str) -> Command {
    command(&line.replace("REVISION", "1").replace("LEASE", "1"))
}

#[test]
fn the_table_has_every_command_that_writes_a_named_key() {
    let mut covered: BTreeSet<_> = COMMANDS.iter().map(|(_, line)| example(line).opcode().name()).collect();
    // TXN is a `Way`. CLEAR and GRANT_LEASE name no key. DROP_LEASE and UNLOCK only end what a lease holds.
    covered.extend(["TXN", "CLEAR", "GRANT_LEASE", "DROP_LEASE", "UNLOCK"]);
    let writes =
        Opcode::ALL.iter().filter(|opcode| !opcode.is_internal() && opcode.rules().class == Class::Write);
    assert_eq!(writes.map(|opcode| opcode.name()).collect::<BTreeSet<_>>(), covered);
}

#[test]
fn the_rules_that_clients_see_agree_with_the_effects() {
    let others = ["clear", "lease 10", "drop lease 1", "unlock KEY lease 1", "restore {}"];
    for command in COMMANDS.iter().map(|(_, line)| *line).chain(others).map(example) {
        let op = op_of(&command).unwrap();
        assert_eq!(Effects::of(&op).iter().any(Effect::adds_data), command.rules().adds_data, "{command:?}");
    }
}

#[tokio::test]
async fn no_write_stores_a_key_or_a_value_that_is_too_long() {
    let fixture = Fixture::open().await;
    for (does, way) in table() {
        let is_etcd = matches!(way, Way::EtcdPut | Way::EtcdNestedPut);
        let refusal = Some(if is_etcd { Code::FrameTooLarge } else { Code::QuotaExceeded });
        if matches!(does, Does::Replace | Does::Create) {
            fixture.prepare(does, "k", "1").await;
            assert_eq!(fixture.write(way, "k", &"v".repeat(VALUE_BYTES_MAX + 1)).await, refusal, "{way:?}");
            assert_eq!(fixture.write(way, "k", &"v".repeat(VALUE_BYTES_MAX)).await, None, "{way:?}");
        }
        if matches!(does, Does::Replace | Does::Create | Does::Count | Does::Move) {
            assert_eq!(fixture.write(way, &"k".repeat(KEY_BYTES_MAX + 1), "2").await, refusal, "{way:?}");
        }
    }
    fixture.close().await;
}

#[tokio::test]
async fn a_full_memory_refuses_exactly_the_writes_that_add_data() {
    let fixture = Fixture::open().await;
    for (does, way) in table() {
        fixture.prepare(does, "k", "1").await;
        set_memory_full(&fixture.services.gateway, true);
        let gets_longer_name =
            ["rename KEY", "renamenx KEY"].iter().any(|line| format!("{way:?}").contains(line));
        let adds_data = matches!(does, Does::Replace | Does::Create | Does::Count) || gets_longer_name;
        assert_eq!(
            fixture.write(way, "k", "2").await,
            adds_data.then_some(Code::MemoryLimitReached),
            "{way:?}"
        );
        set_memory_full(&fixture.services.gateway, false);
    }
    fixture.close().await;
}

#[tokio::test]
async fn a_quota_refuses_exactly_the_writes_that_make_its_prefix_grow() {
    let fixture = Fixture::open().await;
    let set_quota = async |bytes| {
        let mut caller = fixture.caller(Listener::ControlPlane);
        fixture.services.configuration.set_quota(&mut caller, "h/q/".into(), bytes, false).await.unwrap();
    };
    for (does, way) in table() {
        // A counter gets one more character either way.
        let is_decrement = format!("{way:?}").contains("decr");
        fixture.prepare(does, "h/q/k", if is_decrement { "0" } else { "9" }).await;
        fixture.run("set other 22").await;
        set_quota(Some(1)).await;
        let grows = matches!(does, Does::Replace | Does::Create | Does::Count | Does::Move);
        assert_eq!(fixture.write(way, "h/q/k", "22").await, grows.then_some(Code::QuotaExceeded), "{way:?}");
        if does == Does::Replace {
            assert_eq!(fixture.write(way, "h/q/k", "2").await, None, "{way:?}");
        }
        set_quota(None).await;
    }
    fixture.close().await;
}

#[tokio::test]
async fn no_write_stores_an_invalid_flag() {
    let fixture = Fixture::open().await;
    for (does, way) in table() {
        fixture.prepare(does, "f/a", FLAG).await;
        let stores = matches!(does, Does::Replace | Does::Create | Does::Count | Does::Move);
        assert_eq!(fixture.write(way, "f/a", "2").await, stores.then_some(Code::InvalidFlag), "{way:?}");
    }
    fixture.close().await;
}

#[tokio::test]
async fn no_write_removes_a_rule_that_a_flag_refers_to() {
    let fixture = Fixture::open().await;
    let removes = |does: &Does| matches!(does, Does::Replace | Does::Expire | Does::Delete);
    for (does, way) in table().into_iter().filter(|(does, _)| removes(does)) {
        fixture.prepare(does, "f/$evaluators", RULES).await;
        fixture.run(&format!("set f/a {FLAG:?}")).await;
        assert_eq!(fixture.write(way, "f/$evaluators", "{}").await, Some(Code::InvalidFlag), "{way:?}");
        fixture.run("del f/a").await;
        assert_eq!(fixture.write(way, "f/$evaluators", "{}").await, None, "{way:?}");
    }
    fixture.close().await;
}

#[tokio::test]
async fn a_flag_set_is_judged_by_what_a_write_really_does() {
    let fixture = Fixture::open().await;
    // A program may write a flag before its rule, unless it uses the control plane.
    let early = Way::Command(Listener::ControlPlane, "set KEY VALUE");
    assert_eq!(fixture.write(early, "f/a", FLAG).await, Some(Code::InvalidFlag));
    fixture.run(&format!("set f/a {FLAG:?}")).await;
    fixture.run(&format!("set f/$evaluators {RULES:?}")).await;
    assert_eq!(fixture.run("setnx f/$evaluators {}").await, Reply::Bool(false));
    let on_data_plane = |line| Way::Command(Listener::DataPlane, line);
    let dangling = FLAG.replace("staff", "nobody");
    assert_eq!(
        fixture.write(on_data_plane("set KEY VALUE"), "f/a", &dangling).await,
        Some(Code::InvalidFlag)
    );
    // A deletion in pages takes the rules first.
    assert_eq!(
        fixture.write(on_data_plane("delrange KEY* limit 1"), "f/$", "").await,
        Some(Code::InvalidFlag)
    );
    for _ in 0..2 {
        assert_eq!(fixture.run("delrange f/* limit 1").await, Reply::Count(1));
    }
    fixture.close().await;
}

#[tokio::test]
async fn a_condition_on_a_key_outside_of_the_set_may_go_either_way() {
    let fixture = Fixture::open().await;
    fixture.run(&format!("mset f/$evaluators {RULES:?} f/a {FLAG:?} taken 1")).await;
    let span = |key: &'static str| Span { key: key.into(), end: Bytes::new() };
    for (key, expected) in [("gate", Some(Code::InvalidFlag)), ("f/gate", None)] {
        let compare = Compare { span: span(key), relation: Relation::Greater, operand: Operand::Version(0) };
        let delete = Step::Delete { span: span("f/$evaluators"), returns_previous: false };
        let nested = Txn { compares: vec![compare], success: vec![delete], failure: Vec::new() };
        assert_eq!(
            fixture.etcd(Step::Txn(nested)).await.err().and_then(|error| error.known_code()),
            expected
        );
        let (relation, operand) = (vaylix_proto::Relation::Equal, vaylix_proto::Operand::Exists(true));
        let compares = vec![vaylix_proto::Compare { key: key.into(), relation, operand }];
        let txn = Command::Txn { compares, then: vec![command("del f/$evaluators")], otherwise: Vec::new() };
        let refusal = fixture.caller(Listener::DataPlane).run(txn).await.err();
        assert_eq!(refusal.and_then(|error| error.reply.known_code()), expected);
    }
    let rename = Way::Command(Listener::DataPlane, "renamenx KEY taken");
    assert_eq!(fixture.write(rename, "f/$evaluators", "").await, Some(Code::InvalidFlag));
    fixture.close().await;
}

#[tokio::test]
async fn rules_that_expire_serve_only_flags_that_expire_too() {
    let fixture = Fixture::open().await;
    fixture.run(&format!("set f/$evaluators {RULES:?} ex 1000")).await;
    let lasting = Way::Command(Listener::DataPlane, "set KEY VALUE");
    assert_eq!(fixture.write(lasting, "f/a", FLAG).await, Some(Code::InvalidFlag));
    fixture.run(&format!("set f/a {FLAG:?} ex 1000")).await;
    let persist = Way::Command(Listener::DataPlane, "persist KEY");
    assert_eq!(fixture.write(persist, "f/a", "").await, Some(Code::InvalidFlag));
    let set = Way::Command(Listener::ControlPlane, "set KEY VALUE ex 1000");
    assert_eq!(fixture.write(set, "f/a", &FLAG.replace("ENABLED", "DISABLED")).await, None);
    let delete = Way::Command(Listener::DataPlane, "del KEY");
    assert_eq!(fixture.write(delete, "f/$evaluators", "").await, Some(Code::InvalidFlag));
    fixture.close().await;
}

#[tokio::test]
async fn a_repeated_write_gets_its_first_answer_although_the_set_has_changed() {
    let fixture = Fixture::open().await;
    let mut caller = fixture.caller(Listener::DataPlane);
    caller.run(Command::RegisterWriter { writer: 7 }).await.unwrap();
    let write = Some(WriteId { writer: 7, number: 1, confirmed_below: 1 });
    let execution = Execution { write, ..Execution::default() };
    let first = caller.execute(command("set f/$evaluators {}"), execution).await.unwrap();
    fixture.run(&format!("mset f/$evaluators {RULES:?} f/a {FLAG:?}")).await;
    assert_eq!(caller.execute(command("set f/$evaluators {}"), execution).await.unwrap(), first);
    fixture.close().await;
}

#[tokio::test]
async fn only_a_whole_set_returns_to_a_flag_that_is_left_out() {
    let fixture = Fixture::open().await;
    fixture.run(&format!("set f/a {FLAG:?}")).await;
    let then = fixture.services.gateway.revision();
    fixture.run(&format!("set f/a {:?}", FLAG.replace(r#"{"$ref":"staff"}"#, "true"))).await;
    for (prefix, expected) in [("f/a", Some(Code::InvalidFlag)), ("f/", None)] {
        let source = PlanSource::Return(At::Revision(then));
        let request = PlanRequest {
            prefix: prefix.into(),
            source,
            is_forced: false,
            ignores_secrets: false,
            changes_secrets: false,
            with_binary_keys: false,
            expected: None,
        };
        let mut caller = fixture.caller(Listener::ControlPlane);
        let refusal = fixture.services.configuration.apply(&mut caller, request).await.err();
        assert_eq!(refusal.and_then(|error| error.reply.known_code()), expected, "{prefix}");
    }
    fixture.close().await;
}

#[tokio::test]
async fn a_new_prefix_takes_no_flag_away() {
    let fixture = Fixture::open().await;
    fixture.run(&format!("mset f/$evaluators {RULES:?} f/team/a {FLAG:?}")).await;
    let refused = Some(Code::InvalidFlag);
    for (prefix, flags, expected) in [
        ("f/$", None, refused),
        ("f/team/", None, refused),
        ("f/other/", None, None),
        ("f/team/", Some("team"), None),
    ] {
        let refusal = fixture.manage(prefix, flags).await.err();
        assert_eq!(refusal.and_then(|error| error.reply.known_code()), expected, "{prefix}");
    }
    fixture.close().await;
}

#[tokio::test]
async fn of_two_writes_that_together_would_hide_a_flag_one_is_refused() {
    let fixture = Fixture::open().await;
    let plain = r#"{"state":"ENABLED","variants":{"on":true},"defaultVariant":"on"}"#;
    for _ in 0..20 {
        fixture.run(&format!("mset f/a {plain:?} f/$evaluators {RULES:?}")).await;
        let refer = fixture.send(Way::EtcdPut, "f/a", FLAG);
        let remove = fixture.send(Way::Command(Listener::DataPlane, "del KEY"), "f/$evaluators", "");
        let (referred, removed) = tokio::join!(refer, remove);
        assert_ne!(referred.is_ok(), removed.is_ok());
    }
    fixture.close().await;
}

#[tokio::test]
async fn every_write_has_its_author_in_the_history_and_its_key_in_the_audit_log() {
    let fixture = Fixture::open().await;
    for (number, (does, way)) in table().into_iter().enumerate() {
        let key = format!("h/{number}.");
        fixture.prepare(does, &key, "1").await;
        let logged = fixture.audit_log().await.len();
        assert_eq!(fixture.write(way, &key, "2").await, None, "{way:?}");
        assert!(fixture.audit_log().await[logged..].contains(&key), "{way:?}");
        let root = fixture.services.gateway.reader.root();
        // A new key with a lease has no history.
        if root.get(&key, 0).is_none_or(|entry| entry.lease().is_none()) {
            let origin = &root.key_history().of_key(key.as_bytes()).next().unwrap().origin;
            assert_eq!((origin.at.revision, &*origin.user), (root.revision(), "anonymous"), "{way:?}");
        }
    }
    fixture.close().await;
}
