//! What backup jobs and monitors ask of etcd's API, and ranges in parts. The suite `move` of `tests/etcd/run` gives
//! the snapshots to etcd itself.

use std::io::Cursor;
use std::net::SocketAddr;
use std::time::Duration;

use prost::Message;
use prost::bytes::Bytes;
use tokio_stream::StreamExt as _;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use vaylix_etcd_proto::etcdserverpb::*;
use vaylix_etcd_proto::health::health_check_response::ServingStatus;
use vaylix_etcd_proto::health::{HealthCheckRequest, HealthCheckResponse};
use vaylix_etcd_proto::mvccpb::KeyValue;
use vaylix_etcd_snapshot::Snapshot;
use vaylix_proto::text::{Line, parse_line};
use vaylix_testkit::ctl::run;
use vaylix_testkit::outcome::Outcome;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, grpc, http, server};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";

/// Values of this size, so many of them, are more than the buffers between a server and a client take.
const LARGE_BYTES: usize = 600_000;
const LARGE_COUNT: usize = 16;

/// A server with logins.
struct Node {
    server: Server,
    address: SocketAddr,
}

impl Node {
    fn start(flags: &[&str]) -> Self {
        let server = Server::start(&[&["--etcd-port", "0"], flags].concat()).unwrap();
        let address = server.etcd_address();
        Self { server, address }
    }

    fn ctl(&self, line: &str) -> Outcome {
        run(&self.server, line)
    }

    fn native(&self, line: &str) {
        let Ok(Line::Command(command)) = parse_line(line) else { panic!("{line}") };
        Connection::login(self.server.address()).unwrap().call(&command).unwrap().unwrap();
    }

    /// The API token of a new user who may write under this prefix.
    fn app(&self, name: &str, prefix: &str) -> String {
        self.ctl(&format!("app create {name} --write {prefix} --print-token")).ok().trim().to_owned()
    }

    async fn client(&self, token: &str) -> Client {
        let endpoint = grpc::endpoint(self.address);
        let channel = endpoint.initial_stream_window_size(64 * 1024).connect().await.unwrap();
        Client { channel, token: token.to_owned() }
    }

    async fn admin(&self) -> Client {
        let mut client = self.client("").await;
        let login = AuthenticateRequest { name: "vaylix".into(), password: "vaylix".into() };
        let answer: AuthenticateResponse =
            client.call("/etcdserverpb.Auth/Authenticate", login).await.unwrap();
        Client { token: answer.token, ..client }
    }
}

struct Client {
    channel: Channel,
    token: String,
}

impl Client {
    async fn open<R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        message: impl Message + 'static,
    ) -> Result<Streaming<R>, Status> {
        let request = grpc::with_metadata("token", &self.token, tokio_stream::once(message));
        grpc::streaming(&self.channel, path, request).await
    }

    async fn all<R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        message: impl Message + 'static,
    ) -> Result<Vec<R>, Status> {
        rest(&mut self.open(path, message).await?).await
    }

    async fn call<R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        message: impl Message + 'static,
    ) -> Result<R, Status> {
        Ok(self.all(path, message).await?.remove(0))
    }

    /// Returns the revision.
    async fn put(&mut self, key: &str, value: impl Into<Bytes>, lease: i64) -> i64 {
        let put = PutRequest { key: key.to_owned().into(), value: value.into(), lease, ..Default::default() };
        let answer: PutResponse = self.call("/etcdserverpb.KV/Put", put).await.unwrap();
        answer.header.unwrap().revision
    }

    async fn grant(&mut self, id: i64) {
        let grant = LeaseGrantRequest { ttl: 600, id };
        self.call::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", grant).await.unwrap();
    }

    async fn put_large_values(&mut self) {
        for number in 0..LARGE_COUNT {
            self.put(&format!("large/{number:02}"), vec![7; LARGE_BYTES], 0).await;
        }
    }

    async fn range(&mut self, request: RangeRequest) -> RangeResponse {
        self.call("/etcdserverpb.KV/Range", request).await.unwrap()
    }

    async fn compact(&mut self, revision: i64) {
        let request = CompactionRequest { revision, physical: false };
        self.call::<CompactionResponse>("/etcdserverpb.KV/Compact", request).await.unwrap();
    }
}

async fn rest<R>(stream: &mut Streaming<R>) -> Result<Vec<R>, Status> {
    let mut messages = Vec::new();
    while let Some(message) = stream.message().await? {
        messages.push(message);
    }
    Ok(messages)
}

fn everything() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

fn large_values() -> RangeRequest {
    RangeRequest { key: "large/".into(), range_end: "large0".into(), ..Default::default() }
}

fn joined(parts: Vec<RangeStreamResponse>) -> RangeResponse {
    let mut parts: Vec<_> = parts.into_iter().map(|part| part.range_response.unwrap()).collect();
    let mut last = parts.pop().unwrap();
    assert!(parts.iter().all(|part| part.header.is_none() && !part.more && part.count == 0));
    last.kvs.splice(..0, parts.into_iter().flat_map(|part| part.kvs));
    last
}

fn file_of(chunks: &[SnapshotResponse]) -> Vec<u8> {
    chunks.iter().flat_map(|chunk| &chunk.blob).copied().collect()
}

#[tokio::test]
async fn a_snapshot_has_the_keys_and_leases_of_its_beginning() {
    let node = Node::start(&[]);
    node.ctl("prefix set shop/ --secret *password --audit").ok();
    let mut admin = node.admin().await;
    admin.put_large_values().await;
    let grant = LeaseGrantRequest { ttl: 3600, id: -9 };
    admin.call::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", grant).await.unwrap();
    admin.put("leased", "1", -9).await;
    admin.put("shop/password", "first", 0).await;
    admin.put("shop/password", "second", 0).await;
    node.native("mset b 1 a 2");
    node.native("set expiring 1 ex 100000");
    let mut expected = admin.range(everything()).await;

    let mut stream: Streaming<SnapshotResponse> = admin.open(SNAPSHOT, SnapshotRequest {}).await.unwrap();
    let mut chunks = vec![stream.message().await.unwrap().unwrap()];
    admin.put("a", "later", 0).await;
    chunks.extend(rest(&mut stream).await.unwrap());
    let file = file_of(&chunks);
    assert_eq!(chunks[0].header, expected.header);
    assert_eq!(chunks[0].remaining_bytes, (file.len() - chunks[0].blob.len()) as u64);

    let mut snapshot = Snapshot::open(Cursor::new(&file)).unwrap();
    assert!(snapshot.has_checksum());
    assert_eq!(snapshot.revision(), expected.header.unwrap().revision);
    let &[stand_in, granted] = snapshot.leases() else { panic!("{:?}", snapshot.leases()) };
    assert_eq!((granted.id, granted.ttl), (-9, 3600));
    assert!((90_000..=101_000).contains(&stand_in.ttl), "{stand_in:?}");
    expected.kvs.iter_mut().find(|key| key.key == "expiring").unwrap().lease = stand_in.id;
    assert!(snapshot.keys(b"").map(Result::unwrap).eq(expected.kvs), "the keys, and no system record");

    let events = node.ctl("--json audit list --key shop/password").ok();
    assert!(events.contains("ETCD_SNAPSHOT"), "{events}");
    let events = node.ctl("--json audit list --type backup_save").ok();
    assert!(events.contains("ETCD_SNAPSHOT"), "{events}");
}

#[tokio::test]
async fn the_import_takes_a_snapshot_and_no_damaged_one() {
    let source = Node::start(&[]);
    let mut admin = source.admin().await;
    admin.put("shop/city", "Rome", 0).await;
    admin.put("other", "1", 0).await;
    source.native("set shop/session 1 ex 100000");
    let file = file_of(&admin.all(SNAPSHOT, SnapshotRequest {}).await.unwrap());

    let target = Node::start(&[]);
    let folder = tempfile::tempdir().unwrap();
    let import = |bytes: &[u8]| {
        let path = folder.path().join("etcd.db");
        std::fs::write(&path, bytes).unwrap();
        let to = target.address;
        target.ctl(&format!("--yes import etcd --snapshot {} --prefix shop/ --to {to}", path.display()))
    };
    let mut flipped = file.clone();
    flipped[file.len() / 2] ^= 1;
    for (bytes, reason) in
        [(&file[..9000], "is truncated"), (&flipped, "is damaged"), (b"{}", "not an etcd snapshot")]
    {
        import(bytes).failed(1, reason);
    }
    target.ctl("prefix set shop/ --quota 100").ok();
    import(&file).failed(1, "the keys under shop/ would use");
    target.ctl("prefix set shop/ --quota off").ok();
    import(&file).ok();
    let keys = target.admin().await.range(everything()).await.kvs;
    let found: Vec<_> = keys.iter().map(|key| (&*key.key, &*key.value, key.lease != 0)).collect();
    assert_eq!(found, [(&b"shop/city"[..], &b"Rome"[..], false), (b"shop/session", b"1", false)]);
    assert!(target.ctl("key persist shop/session").ok().contains("does not expire"), "it had its deadline");
    import(&file).failed(1, "`vaylix-client clear` with the --host and --port of that cluster");
}

#[tokio::test]
async fn the_import_brings_leases_in_the_same_step_or_nothing() {
    let source = Node::start(&["--disable-auth"]);
    let mut old = source.client("").await;
    old.put("plain/z", "1", 0).await;
    for (id, key) in [(9, "job/9"), (-3, "job/fffffffffffffffd"), (5, "job/5")] {
        old.grant(id).await;
        old.put(key, "first", id).await;
        old.put(key, "second", id).await;
    }
    old.put("plain/k", "1", 0).await;
    let mut target = Node::start(&[]);
    let owner = target.app("worker", "job/");
    target.app("other", "other/");
    target.ctl("prefix set plain/ --history on").ok();
    let snapshot = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&snapshot, file_of(&old.all(SNAPSHOT, SnapshotRequest {}).await.unwrap())).unwrap();
    let path = snapshot.path().display();
    let import = |owner| target.ctl(&format!("--yes import etcd --snapshot {path} --lease-owner {owner}"));
    import("other").failed(1, "other may not write job/9");
    assert_eq!(target.admin().await.range(everything()).await.count, 0);
    import("worker").ok();

    target.server.kill().unwrap();
    target.server.restart().unwrap();
    target.address = target.server.etcd_address();
    let keys = listed_by_creation(&mut target.admin().await).await;
    assert_eq!(
        Vec::from_iter(keys.iter().map(|key| (key.lease, key.version))),
        [(0, 1), (9, 2), (-3, 2), (5, 2), (0, 1)]
    );
    assert_eq!(keys[0].key, "plain/z");
    target.ctl("key put plain/k 2").ok();
    target.ctl(&format!("--yes key rollback --prefix plain/ --to {}", keys[0].mod_revision)).ok();
    assert_eq!(target.ctl("key get plain/k --raw").ok(), "1");
    let revoke = LeaseRevokeRequest { id: -3 };
    target
        .client(&owner)
        .await
        .call::<LeaseRevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", revoke)
        .await
        .unwrap();
    assert_eq!(target.admin().await.range(everything()).await.count, 4);

    target.ctl("backup create all.json").ok();
    target.ctl("--yes backup restore all.json").ok();
    let keys = listed_by_creation(&mut target.admin().await).await;
    assert_eq!(Vec::from_iter(keys.iter().map(|key| &key.key)), ["job/9", "job/5", "plain/k", "plain/z"]);
}

/// Lists one key at a time, with the last creation revision as the cursor, as Dapr does.
async fn listed_by_creation(client: &mut Client) -> Vec<KeyValue> {
    let mut keys: Vec<KeyValue> = Vec::new();
    loop {
        let request = RangeRequest {
            sort_target: range_request::SortTarget::Create.into(),
            sort_order: range_request::SortOrder::Ascend.into(),
            min_create_revision: keys.last().map_or(0, |last| last.create_revision) + 1,
            limit: 1,
            ..everything()
        };
        let Some(key) = client.range(request).await.kvs.pop() else { return keys };
        keys.push(key);
    }
}

#[tokio::test]
async fn a_revocation_in_a_script_succeeds_and_spares_the_other_keys_of_a_lease() {
    let node = Node::start(&[]);
    let mut app = node.client(&node.app("api", "new/")).await;
    // The last key is a lock, whose holder must see its lease end.
    for (lease, key, option, warning, left_count) in [
        (5, "old/host", "", "deleted old/host", 1),
        (6, "old/host", "--yes ", "  new/host\n  old/host", 0),
        (7, "old/lock/7", "", "this deletes 2 keys", 0),
    ] {
        node.ctl("grant add write old/* api").ok();
        app.grant(lease).await;
        app.put("new/host", "1", lease).await;
        app.put(key, "1", lease).await;
        node.ctl(&format!("{option}grant remove write old/* api")).failed(0, warning);
        node.ctl("user rights api write old/host").different();
        assert_eq!(node.admin().await.range(everything()).await.count, left_count, "{lease}");
    }

    app.grant(8).await;
    app.put("new/host", "1", 8).await;
    node.ctl("role revoke api api").failed(0, "warning: this deletes 1 key");
}

#[tokio::test]
async fn the_audit_log_finds_a_prefix_and_has_refusals_of_a_quota_but_no_evaluations() {
    let node = Node::start(&["--flags-port", "0"]);
    for line in ["prefix set small/ --quota 10", "prefix set flags/ --flags shop --audit", "flag create f"] {
        node.ctl(line).ok();
    }
    let put = PutRequest { key: "small/k".into(), ..Default::default() };
    node.admin().await.call::<PutResponse>("/etcdserverpb.KV/Put", put).await.unwrap_err();
    let refusals = node.ctl("audit list --status error").ok();
    assert!(refusals.contains("small/"), "{refusals}");

    for (key, is_found) in [("flags/", true), ("fl*", true), ("flags", false), ("flags/f/", false)] {
        let events = node.ctl(&format!("--json audit list --type command --key {key}")).ok();
        assert_eq!(events.contains("flags/f"), is_found, "{key}: {events}");
    }

    let bearer = format!("Bearer {}", node.app("page", "flags/"));
    let flags = server::address_after(node.server.startup_log(), "feature flags listen on ").unwrap();
    let headers = [("authorization", &*bearer), ("content-type", "application/json")];
    assert_eq!(
        http::request(flags, "POST", "/ofrep/v1/evaluate/flags/f", &headers, b"{}").unwrap().status,
        200
    );
    assert!(!node.ctl("--json audit list --of-user page").ok().contains("key_read"));
}

#[tokio::test]
async fn the_import_of_a_running_vaylix_is_refused() {
    let source = Node::start(&["--disable-auth"]);
    source.client("").await.put("a", "1", 0).await;
    let line = format!("--yes import etcd http://{}", source.address);
    Node::start(&[]).ctl(&line).failed(1, "the imported keys would never expire");
}

#[tokio::test]
async fn the_tools_tell_the_holder_of_a_lock_from_its_waiters() {
    let node = Node::start(&[]);
    let mut admin = node.admin().await;
    for id in [7, 5, 6] {
        admin.grant(id).await;
        admin.put(&format!("job/{id}"), "", id).await;
    }
    let listed = node.ctl("--output json lock list").json();
    let locks = listed["locks"].as_array().unwrap();
    let waits: Vec<_> = locks.iter().map(|lock| lock["isWaiter"] == true).collect();
    assert_eq!(waits, [true, true, false]);
    assert_eq!(locks[2]["waiting"], serde_json::json!(["5", "6"]));
    let queue = node.ctl("lock queue job/7").ok();
    let ids: Vec<_> = queue.lines().skip(1).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(ids, ["5", "6"]);
    assert!(node.ctl("lock break job/7 --plan").ok().contains("lease 5 gets it, the first of 2 that wait"));
    assert!(node.ctl("lock break job/5 --plan").ok().contains("the holder keeps the lock"));
}

#[tokio::test]
async fn snapshots_hashes_and_the_move_of_the_leader_need_admin() {
    let node = Node::start(&[]);
    let mut app = node.client(&node.app("app", "large/")).await;
    node.native("grant permission read on * to app");
    node.native("grant permission backup to app");
    for path in [SNAPSHOT, HASH_KV, "/etcdserverpb.Maintenance/Hash", "/etcdserverpb.Maintenance/MoveLeader"]
    {
        assert_eq!(app.call::<()>(path, ()).await.unwrap_err().code(), Code::PermissionDenied, "{path}");
    }
    app.put_large_values().await;
    node.native("grant role admin to app");
    let mut stream: Streaming<SnapshotResponse> = app.open(SNAPSHOT, SnapshotRequest {}).await.unwrap();
    stream.message().await.unwrap();
    node.native("revoke role admin from app");
    assert_eq!(rest(&mut stream).await.err().unwrap().code(), Code::PermissionDenied, "until its end");
}

#[tokio::test]
async fn the_parts_of_a_range_are_together_its_answer() {
    let node = Node::start(&[]);
    let mut admin = node.admin().await;
    let early = admin.put("a", "1", 0).await;
    admin.put_large_values().await;
    admin.put("a", "2", 0).await;
    let all = (LARGE_COUNT + 1) as i64;
    for request in [
        everything(),
        RangeRequest { limit: 3, ..everything() },
        RangeRequest { limit: all, keys_only: true, ..everything() },
        RangeRequest { limit: 3, count_only: true, ..everything() },
        RangeRequest { revision: early + 2, serializable: true, ..everything() },
        RangeRequest { key: "a".into(), revision: early, ..Default::default() },
        RangeRequest { key: "missing".into(), ..Default::default() },
    ] {
        let parts: Vec<RangeStreamResponse> = admin.all(RANGE_STREAM, request.clone()).await.unwrap();
        assert!(parts.iter().all(|part| part.encoded_len() < 2 * LARGE_BYTES), "{request:?}");
        assert!(joined(parts) == admin.range(request.clone()).await, "{request:?}");
    }
    for (request, lacking) in [
        (RangeRequest { sort_order: 2, ..everything() }, "custom sort orders"),
        (RangeRequest { min_mod_revision: 2, ..everything() }, "revision filters"),
    ] {
        let refusal = admin.all::<RangeStreamResponse>(RANGE_STREAM, request).await.unwrap_err();
        assert_eq!(refusal.code(), Code::Unimplemented);
        assert_eq!(refusal.message(), format!("RangeStream does not support {lacking}"));
    }
    for (request, code) in [
        (RangeRequest { revision: 9999, ..everything() }, Code::OutOfRange),
        (RangeRequest::default(), Code::InvalidArgument),
    ] {
        assert_eq!(admin.call::<()>(RANGE_STREAM, request).await.unwrap_err().code(), code);
    }
}

#[tokio::test]
async fn a_range_in_parts_stays_at_its_revision_or_fails() {
    let node = Node::start(&[]);
    let mut app = node.client(&node.app("app", "large/")).await;
    let mut admin = node.admin().await;
    app.put_large_values().await;
    assert_eq!(app.call::<()>(RANGE_STREAM, everything()).await.unwrap_err().code(), Code::PermissionDenied);
    let expected = app.range(large_values()).await;
    let mut begin = async || {
        let mut stream: Streaming<RangeStreamResponse> =
            app.open(RANGE_STREAM, large_values()).await.unwrap();
        (vec![stream.message().await.unwrap().unwrap()], stream)
    };

    let (mut parts, mut stream) = begin().await;
    admin.put("large/14b", "new", 0).await;
    node.native("del large/15");
    parts.extend(rest(&mut stream).await.unwrap());
    assert!(joined(parts) == expected);

    let (_, mut stream) = begin().await;
    let revision = admin.put("other", "1", 0).await;
    admin.compact(revision).await;
    assert!(rest(&mut stream).await.err().unwrap().message().ends_with("has been compacted"));

    let (_, mut stream) = begin().await;
    node.native("revoke role app from app");
    assert_eq!(rest(&mut stream).await.err().unwrap().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn a_refused_snapshot_in_json_has_the_status_and_the_code_of_its_refusal() {
    let node = Node::start(&[]);
    let save = |token: &str| {
        let headers = [("authorization", token)];
        http::request(node.address, "POST", "/v3/maintenance/snapshot", &headers, b"{}").unwrap()
    };
    let refused = save(&node.app("app", "app/"));
    assert_eq!(refused.status, 403);
    let line: serde_json::Value = serde_json::from_str(&refused.text()).unwrap();
    assert_eq!(line["error"]["code"], 7);

    let saved = save(&node.admin().await.token);
    assert_eq!(saved.status, 200);
    assert!(saved.text().starts_with(r#"{"result":{"header":"#), "the first message is sent too");
}

#[tokio::test]
async fn an_expired_token_cancels_a_watch_and_fails_only_a_stream_whose_client_waits_on() {
    const WATCH: &str = "/etcdserverpb.Watch/Watch";
    let node = Node::start(&[]);
    let mut client = node.client("expired.1").await;
    let create = WatchCreateRequest { key: "a".into(), start_revision: 70, ..Default::default() };
    let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let mut half_closed: Streaming<WatchResponse> = client.open(WATCH, create.clone()).await.unwrap();

    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    let requests = grpc::with_metadata("token", &client.token, requests);
    let mut waiting = grpc::streaming(&client.channel, WATCH, requests).await.unwrap();

    for stream in [&mut half_closed, &mut waiting] {
        let answer = stream.message().await.unwrap().unwrap();
        assert_eq!((answer.created, answer.canceled, answer.watch_id), (true, true, -1));
        assert_eq!(
            answer.cancel_reason,
            "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
        );
        assert_eq!(answer.header.unwrap().revision, 69);
    }
    assert_eq!(waiting.message().await.unwrap_err().code(), Code::Unauthenticated);
    let end = tokio::time::timeout(Duration::from_millis(100), half_closed.message()).await;
    assert!(end.is_err(), "the earlier stream is still open: {end:?}");
}

#[tokio::test]
async fn the_hash_of_a_revision_stays_until_it_is_compacted() {
    let node = Node::start(&[]);
    let mut admin = node.admin().await;
    let hash = async |admin: &mut Client, revision| {
        let answer = admin.call::<HashKvResponse>(HASH_KV, HashKvRequest { revision }).await;
        answer.map(|answer| (answer.hash, answer.compact_revision)).map_err(|status| status.code())
    };
    let first = admin.put("a", "1", 0).await;
    let then = hash(&mut admin, 0).await.unwrap();
    assert_eq!(then.1, -1);
    let second = admin.put("a", "2", 0).await;
    let now = hash(&mut admin, 0).await.unwrap();
    assert_ne!(now, then);
    for (revision, hashed) in [(0, second), (first, first)] {
        let answer: HashKvResponse = admin.call(HASH_KV, HashKvRequest { revision }).await.unwrap();
        assert_eq!(answer.hash_revision, hashed);
    }
    assert_eq!(hash(&mut admin, first).await, Ok(then));
    assert_eq!(hash(&mut admin, second + 1).await, Err(Code::OutOfRange));
    admin.compact(second).await;
    assert_eq!(hash(&mut admin, first).await, Err(Code::OutOfRange));
    assert_eq!(hash(&mut admin, 0).await, Ok((now.0, second)));
}

#[tokio::test]
async fn probes_need_no_login_and_answer_as_those_of_etcd() {
    let node = Node::start(&[]);
    let get =
        |path: &str| http::get(node.address, path).map(|answer| (answer.status, answer.text())).unwrap();
    for (path, body) in [
        ("/health", r#"{"health":"true","reason":""}"#),
        ("/livez", "ok\n"),
        ("/readyz", "ok\n"),
        ("/livez?verbose", "[+]serializable_read ok\nok\n"),
        ("/livez?verbose&exclude=serializable_read&exclude=unknown", "ok\n"),
        ("/readyz/linearizable_read?verbose=true", "[+]linearizable_read ok\nok\n"),
    ] {
        assert_eq!(get(path), (200, body.to_owned()), "{path}");
    }
    assert_eq!(http::request(node.address, "OPTIONS", "/health", &[], b"").unwrap().status, 200);
    assert_eq!(["/livez/linearizable_read", "/health/x"].map(|path| get(path).0), [404, 404]);

    let mut stranger = node.client("").await;
    let of = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let answer: HealthCheckResponse = stranger.call("/grpc.health.v1.Health/Check", of("")).await.unwrap();
    assert_eq!(answer.status(), ServingStatus::Serving);
    let unknown = stranger.call::<()>("/grpc.health.v1.Health/Check", of("other")).await;
    assert_eq!(unknown.unwrap_err().code(), Code::NotFound);
    let mut states: Streaming<HealthCheckResponse> =
        stranger.open("/grpc.health.v1.Health/Watch", of("")).await.unwrap();
    assert_eq!(states.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    node.server.signal("TERM").unwrap();
    assert_eq!(states.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
}

#[tokio::test]
async fn the_metrics_of_etcd_need_the_permission_or_the_port_for_collectors() {
    let node = Node::start(&["--metrics-bind", "127.0.0.1:0", "--memory-limit-bytes", "1073741824"]);
    let token = node.app("app", "shop/");
    let mut app = node.client(&token).await;
    app.put("shop/city", "Rome", 0).await;
    app.call::<()>("/etcdserverpb.KV/Range", everything()).await.unwrap_err();
    app.call::<()>(SNAPSHOT, ()).await.unwrap_err();
    let bearer = format!("Bearer {token}");
    let scrape =
        || http::request(node.address, "GET", "/metrics", &[("authorization", &bearer)], b"").unwrap();
    let refused = http::get(node.address, "/metrics").unwrap();
    assert!(refused.status == 401 && refused.text().contains("--metrics-bind"), "{}", refused.text());
    assert_eq!(scrape().status, 403);
    node.native("grant permission metrics to app");

    let of_kv = r#"grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    let of_snapshot =
        r#"grpc_method="Snapshot",grpc_service="etcdserverpb.Maintenance",grpc_type="server_stream"}"#;
    for page in
        [scrape().text(), http::get(node.server.metrics_address().unwrap(), "/metrics").unwrap().text()]
    {
        for line in [
            "etcd_server_has_leader 1",
            "etcd_server_is_leader 1",
            "etcd_server_quota_backend_bytes 1073741824",
            "etcd_debugging_mvcc_keys_total 1",
            "# TYPE etcd_disk_wal_fsync_duration_seconds histogram",
            &format!(r#"grpc_server_started_total{{grpc_method="Put",{of_kv} 1"#),
            &format!(r#"grpc_server_handled_total{{grpc_code="OK",grpc_method="Put",{of_kv} 1"#),
            &format!(
                r#"grpc_server_handled_total{{grpc_code="PermissionDenied",grpc_method="Range",{of_kv} 1"#
            ),
            &format!(r#"grpc_server_handled_total{{grpc_code="PermissionDenied",{of_snapshot} 1"#),
            &format!(r#"grpc_server_handling_seconds_count{{grpc_method="Put",{of_kv} 1"#),
        ] {
            assert!(page.lines().any(|found| found == line), "{line}\n{page}");
        }
    }
}
