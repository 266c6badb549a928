//! API tokens on both planes, and changes of passwords.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};

use serde_json::{Value, json};
use vaylix_proto::watch::WatchOptions;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Server, ctl, http, wait};

use crate::support::{SetOnDrop, admin_address, call, call_as, call_with, log_in};

pub(crate) const PASSWORD: &str = "correct horse 7 battery";

/// The body of a request; `null` stands for none.
pub(crate) fn body_of(value: &Value) -> String {
    if value.is_null() { String::new() } else { value.to_string() }
}

/// A change by the administrator that succeeds.
pub(crate) fn change(server: &Server, method: &str, path: &str, body: Value) -> Value {
    let (status, answer) = call(server, method, path, &body_of(&body));
    assert_eq!(status, 200, "{method} {path}: {answer}");
    answer
}

fn id_and_text(answer: &Value) -> (String, String) {
    (answer["info"]["id"].as_str().unwrap().to_owned(), answer["token"].as_str().unwrap().to_owned())
}

/// The id and the text of a new token.
pub(crate) fn create_token(server: &Server, user: &str, ttl_ms: u64) -> (String, String) {
    id_and_text(&change(server, "POST", "/v1/tokens", json!({ "user": user, "ttlMs": ttl_ms })))
}

/// The same for a new application with these permissions and patterns.
pub(crate) fn create_application(server: &Server, name: &str, grants: &[(&str, &str)]) -> (String, String) {
    let grant =
        |(permission, pattern): &(&str, &str)| json!({ "permission": permission, "pattern": pattern });
    let grants: Vec<_> = grants.iter().map(grant).collect();
    id_and_text(&change(server, "POST", "/v1/applications", json!({ "name": name, "grants": grants })))
}

/// A request with a token.
pub(crate) fn by_token(server: &Server, token: &str, method: &str, path: &str, body: &str) -> (u16, Value) {
    call_with(server, Some(&format!("Bearer {token}")), method, path, body)
}

/// A session of the data plane, or the code of the refusal.
fn session(server: &Server, user: &str, password: &str) -> Result<Connection, String> {
    let mut connection = Connection::open_to_watch(server.address(), TIMEOUT).unwrap();
    let answer = connection.call(&Command::Auth { user: user.into(), password: password.into() }).unwrap();
    answer.map(|_| connection).map_err(|refusal| refusal.code.to_string())
}

/// A session, and a watch on each plane.
struct Open {
    session: Connection,
    watch: Connection,
    stream: http::Events,
}

impl Open {
    /// None if the token is not valid.
    fn new(server: &Server, token: &str) -> Option<Self> {
        let mut watch = session(server, "shop", token).ok()?;
        let command =
            Command::Watch { pattern: "shop/quiet".into(), after: None, options: WatchOptions::default() };
        watch.call(&command).unwrap().ok()?;
        let bearer = [("authorization", &*format!("Bearer {token}"))];
        let mut stream =
            http::Events::open(admin_address(server), "/v1/watch?pattern=shop/quiet", &bearer).ok()?;
        stream.await_event("synced").ok()?;
        Some(Self { session: session(server, "shop", token).ok()?, watch, stream })
    }

    fn expect_end(mut self) {
        let ended = wait::until("the end of the watch", || self.watch.receive_push().unwrap().content.err());
        assert_eq!(ended.code, "SRV-007");
        assert!(self.stream.await_event("end").unwrap().contains("SRV-007"));
        assert_eq!(self.session.call(&Command::WhoAmI).unwrap().unwrap_err().code, "SRV-007");
    }
}

/// The errors that a change of leader can cause. A rejected token is not among them.
const ELECTION_ERRORS: [&str; 3] = ["SRV-005", "SRV-036", "SRV-037"];

#[derive(Clone, Copy)]
struct Leader {
    node: usize,
    term: u64,
}

impl Leader {
    /// Waits until all nodes follow a leader of a later term. Returns `None` if there is no election.
    fn elected_after(cluster: &Cluster, earlier_term: u64) -> Option<Self> {
        let elected = wait::within("an election", TIMEOUT / 2, || {
            let node = cluster.find_leader()?;
            let status = cluster.status(node)?;
            let term = status.get("current_term").parse().ok()?;
            (status.get("role") == "leader" && term > earlier_term).then_some(Self { node, term })
        });
        cluster.await_caught_up(TIMEOUT).unwrap();
        elected.ok()
    }

    /// Returns the next leader if an election explains `error`.
    fn after_error(self, cluster: &Cluster, error: &str) -> Option<Self> {
        if !ELECTION_ERRORS.iter().any(|code| error.contains(code)) {
            return None;
        }
        Self::elected_after(cluster, self.term)
    }
}

const SHOP: [(&str, &str); 2] = [("read", "shop/*"), ("write", "shop/*")];

#[test]
fn clients_under_load_move_to_a_second_token_and_the_first_ends_on_all_nodes() {
    let cluster = Cluster::start(3, &[]);
    cluster.leader();
    let leader = Leader::elected_after(&cluster, 0).unwrap();
    let follower = (leader.node + 1) % 3;
    let servers = [0, 1, 2].map(|node| cluster.server(node).unwrap());
    let (first_id, first) = create_application(servers[follower], "shop", &SHOP);
    let open = servers.map(|server| Open::new(server, &first).unwrap());
    let (second, is_done) = (OnceLock::<String>::new(), AtomicBool::new(false));
    // For each node: the rounds of its client with the first token, and with the second.
    let rounds = [0, 1, 2].map(|_| [0, 0].map(AtomicUsize::new));
    let failure = Mutex::new(None);
    let round = |node: usize, leader: usize, token: &str| -> Result<(), String> {
        let key = format!("shop/{node}");
        let (status, answer) =
            by_token(servers[node], token, "PUT", &format!("/v1/keys/{key}"), r#"{"text":"1"}"#);
        if status != 200 {
            return Err(answer.to_string());
        }
        for (at, command) in [(leader, set_command(&key, "1")), (node, Command::Get { key: key.into() })] {
            session(servers[at], "shop", token)?
                .call(&command)
                .unwrap()
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    };
    let await_rounds = |token: usize| {
        let goals = rounds.each_ref().map(|rounds| rounds[token].load(Ordering::SeqCst) + 3);
        wait::until("calls at every node", || {
            assert_eq!(*failure.lock().unwrap(), None);
            rounds
                .iter()
                .zip(goals)
                .all(|(done, goal)| done[token].load(Ordering::SeqCst) >= goal)
                .then_some(())
        });
    };
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        for (node, rounds) in rounds.iter().enumerate() {
            let (round, first, second, is_done, failure) = (&round, &first, &second, &is_done, &failure);
            let cluster = &cluster;
            scope.spawn(move || {
                let mut leader = leader;
                while !is_done.load(Ordering::Relaxed) {
                    let token = second.get();
                    match round(node, leader.node, token.unwrap_or(first)) {
                        Ok(()) => drop(rounds[usize::from(token.is_some())].fetch_add(1, Ordering::SeqCst)),
                        Err(error) => match leader.after_error(cluster, &error) {
                            Some(next) => leader = next,
                            None => return *failure.lock().unwrap() = Some(error),
                        },
                    }
                }
            });
        }
        await_rounds(0);
        // From the leader, so that followers get the token from clients before they may have applied it.
        second.set(create_token(servers[leader.node], "shop", 0).1).unwrap();
        await_rounds(1);
        // Sessions and watches from an earlier term must end with their token too.
        let transfer = format!("leader transfer {} --yes", node_name(follower));
        // A transfer gives up after three seconds, which a busy machine can exceed.
        wait::until("a new leader", || (ctl::run(servers[follower], &transfer).status == 0).then_some(()));
        await_rounds(1);
        change(servers[leader.node], "DELETE", &format!("/v1/tokens/{first_id}"), Value::Null);
        open.into_iter().for_each(Open::expect_end);
        await_rounds(1);
    });
    assert_eq!(*failure.lock().unwrap(), None);
    for server in servers {
        assert_eq!(by_token(server, &first, "GET", "/v1/whoami", "").0, 401);
    }
}

#[test]
fn a_token_ends_with_its_time_or_its_user_and_not_with_a_password_or_a_restart() {
    let mut server = Server::start(&[]).unwrap();
    let (id, token) = create_application(&server, "shop", &SHOP);
    // On a busy machine, a short life can be over before the watches have begun.
    let (short, open) = (0..7)
        .map(|power| create_token(&server, "shop", 1000 << power).1)
        .find_map(|short| Open::new(&server, &short).map(|open| (short, open)))
        .unwrap();
    open.expect_end();
    assert_eq!(session(&server, "shop", &short).unwrap_err(), "SRV-008");
    let listed = call(&server, "GET", "/v1/tokens", "").1;
    let mut tokens = listed["tokens"].as_array().unwrap().iter();
    assert!(tokens.all(|listed| (listed["expired"] == true) == (listed["id"] != *id)), "{listed}");

    server.stop("TERM").unwrap();
    server.restart().unwrap();
    let (mut open, login) = (Open::new(&server, &token).unwrap(), log_in(&server, ("shop", &token)));
    change(&server, "PUT", "/v1/users/shop/password", json!({ "password": PASSWORD }));
    assert!(open.session.call(&Command::WhoAmI).unwrap().is_ok());
    assert_eq!(call_with(&server, Some(&login), "GET", "/v1/whoami", "").0, 200);
    assert_eq!(call_with(&server, Some(&login), "POST", "/v1/tokens", r#"{"user":"shop"}"#).0, 403);
    assert_eq!(by_token(&server, &token, "POST", "/v1/logout", "").0, 400, "it would end nothing");
    let sessions_of_token = || call(&server, "GET", "/v1/sessions", "").1.to_string().matches(&id).count();
    assert_eq!(sessions_of_token(), 4, "two connections, a stream and a login");

    change(&server, "DELETE", "/v1/users/shop", Value::Null);
    assert_eq!(sessions_of_token(), 0);
    open.expect_end();
    assert_eq!(call_with(&server, Some(&login), "GET", "/v1/whoami", "").0, 401);
    change(&server, "POST", "/v1/users", json!({ "name": "shop", "noPassword": true }));
    for password in [&*token, ""] {
        assert_eq!(session(&server, "shop", password).unwrap_err(), "SRV-008");
    }
}

#[test]
fn users_manage_their_own_tokens_and_no_one_gains_rights_by_them() {
    let server = Server::start(&[]).unwrap();
    create_application(&server, "keeper", &[("user_admin", "*"), ("role_admin", "*")]);
    change(&server, "PUT", "/v1/users/keeper/password", json!({ "password": PASSWORD }));
    change(&server, "POST", "/v1/users", json!({ "name": "al", "password": PASSWORD }));
    let (admin_id, admin_token) = create_token(&server, "vaylix", 0);
    let [al, keeper] = ["al", "keeper"].map(|user| log_in(&server, (user, PASSWORD)));
    let create = |who: &str, user: &str| {
        call_with(&server, Some(who), "POST", "/v1/tokens", &json!({ "user": user }).to_string())
    };
    let revoke =
        |who: &str, id: &str| call_with(&server, Some(who), "DELETE", &format!("/v1/tokens/{id}"), "").0;
    assert_eq!(
        [
            create(&al, "keeper").0,
            create(&keeper, "vaylix").0,
            revoke(&al, &admin_id),
            revoke(&keeper, &admin_id)
        ],
        [403; 4]
    );
    let own: Vec<_> = (0..32).map(|_| id_and_text(&create(&al, "al").1).0).collect();
    assert_eq!(create(&al, "al").1["code"], "SRV-013");
    assert_eq!(
        call_with(&server, Some(&al), "GET", "/v1/tokens", "").1["tokens"].as_array().unwrap().len(),
        32
    );
    assert_eq!([revoke(&al, &own[0]), revoke(&keeper, &own[1]), revoke(&keeper, &own[1])], [200, 200, 404]);
    wait::until("the rate limit", || (create(&al, "al").1["code"] == "SRV-012").then_some(()));

    // An application is made whole or not at all.
    for (permission, status) in [("admin", 403), ("fly", 400), ("read", 200)] {
        let grants = [
            json!({ "permission": "write", "pattern": "*" }),
            json!({ "permission": permission, "pattern": "*" }),
        ];
        let body = json!({ "name": "shop", "grants": grants }).to_string();
        assert_eq!(call_with(&server, Some(&keeper), "POST", "/v1/applications", &body).0, status);
    }
    let set_password = |body: Value| call(&server, "PUT", "/v1/users/vaylix/password", &body.to_string()).1;
    assert_eq!(set_password(json!({ "noPassword": true }))["code"], "SRV-024");
    assert!(
        set_password(json!({ "password": admin_token }))["detail"]
            .as_str()
            .unwrap()
            .contains("an API token cannot be set")
    );
    let alike = format!("vxt_{admin_id}_{}", "7".repeat(72));
    change(&server, "PUT", "/v1/users/al/password", json!({ "password": alike }));
    session(&server, "al", &alike).unwrap();
}

#[test]
fn the_use_of_a_bearer_token_its_expiry_and_a_logout_are_reported() {
    let server = Server::start(&["--metrics-bind", "127.0.0.1:0"]).unwrap();
    let created = change(&server, "POST", "/v1/tokens", json!({ "user": "vaylix", "ttlMs": 7_200_000 }));
    let (id, token) = id_and_text(&created);
    let has_expiry = |seconds: u64| {
        let page = http::get(server.metrics_address().unwrap(), "/metrics").unwrap().text();
        page.contains(&format!("\nvaylix_api_token_expiry_timestamp_seconds {seconds}\n"))
    };
    assert!(has_expiry(0), "the token is not in use");
    for _ in 0..3 {
        assert_eq!(by_token(&server, &token, "GET", "/v1/whoami", "").0, 200);
    }
    assert!(has_expiry(created["info"]["expiresAtMs"].as_str().unwrap().parse::<u64>().unwrap() / 1000));
    let login = log_in(&server, ("vaylix", "vaylix"));
    assert_eq!(call_with(&server, Some(&login), "POST", "/v1/logout", "").0, 200);

    let events = wait::until("the event of the logout", || {
        let log = std::fs::read_to_string(server.data_dir().join("audit.log")).unwrap();
        let events: Vec<Value> = log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        events
            .iter()
            .any(|event| event["event_type"] == "logout" && event["username"] == "vaylix")
            .then_some(events)
    });
    let is_use = |event: &&Value| event["event_type"] == "auth" && event["details"]["token"] == *id;
    let uses: Vec<_> = events.iter().filter(is_use).collect();
    assert_eq!(uses.len(), 1, "{uses:?}");
    assert_eq!(uses[0]["details"]["method"], "bearer");
    assert!(uses[0]["peer"].as_str().unwrap().starts_with("127.0.0.1:"));
}

#[test]
fn a_token_revokes_only_itself_and_maintenance_mode_prevents_no_revocation() {
    let server = Server::start(&[]).unwrap();
    let (stolen_id, stolen) = create_application(&server, "shop", &[("read", "*")]);
    let (next_id, _) = create_token(&server, "shop", 0);
    let revoke = |id: &str| by_token(&server, &stolen, "DELETE", &format!("/v1/tokens/{id}"), "").0;
    session(&server, "vaylix", "vaylix").unwrap().call(&Command::MaintenanceOn).unwrap().unwrap();
    assert_eq!([revoke(&next_id), revoke(&stolen_id), revoke(&stolen_id)], [403, 200, 401]);
}

#[test]
fn the_previous_password_locks_no_one_out_and_guesses_still_do() {
    let server = Server::start(&["--auth-failure-limit", "2"]).unwrap();
    change(&server, "POST", "/v1/users", json!({ "name": "al", "password": "the old password 1" }));
    for _repeated in 0..2 {
        change(&server, "PUT", "/v1/users/al/password", json!({ "password": PASSWORD }));
    }
    let over_http =
        |password| call_as(&server, Some(("al", password)), "GET", "/v1/whoami", "").1["code"].clone();
    for _ in 0..2 {
        assert_eq!(session(&server, "al", "the old password 1").unwrap_err(), "SRV-008");
        assert_eq!(over_http("the old password 1"), "SRV-008");
    }
    session(&server, "al", PASSWORD).unwrap();
    assert_eq!(["guess 1", "guess 2", PASSWORD].map(over_http), ["SRV-008", "SRV-008", "SRV-031"]);
    session(&server, "al", &create_token(&server, "al", 0).1).unwrap();
}

/// A token is sent in the right places and in wrong ones.
#[test]
fn no_log_error_or_file_has_a_token() {
    let mut server =
        Server::start(&["--audit-commands", "--auth-failure-limit", "1", "RUST_LOG=trace"]).unwrap();
    let (id, token) = create_application(&server, "root", &[("admin", "*")]);
    let mut root = session(&server, "root", &token).unwrap();
    let mut seen = String::new();
    let auth = || Command::Auth { user: token.as_str().into(), password: "x".into() };
    let as_user = Command::Auth { user: "al".into(), password: token.as_str().into() };
    for command in [auth(), auth(), as_user, Command::DropUser { user: token.as_str().into() }] {
        seen += &root.call(&command).unwrap().unwrap_err().to_string();
    }
    for (method, path, body) in [
        ("DELETE", format!("/v1/tokens/{token}"), Value::Null),
        ("GET", format!("/v1/tokens?user={token}"), Value::Null),
        ("GET", format!("/v1/{token}"), Value::Null),
        ("POST", "/v1/tokens".to_owned(), json!({ "user": "root", "name": token })),
        ("POST", "/v1/tokens".to_owned(), json!({ "user": "root", "ttlMs": token })),
        ("POST", "/v1/roles".to_owned(), json!({ "name": token })),
    ] {
        let (status, answer) = call(&server, method, &path, &body_of(&body));
        assert!(status >= 400, "{path}");
        seen += &answer.to_string();
    }
    assert_eq!(root.call(&set_command("k", "v")).unwrap(), Ok(Reply::Ok));
    assert_eq!(by_token(&server, &token, "POST", "/v1/backups", r#"{"name":"b","withUsers":true}"#).0, 200);
    seen += &by_token(&server, &token, "GET", "/v1/tokens", "").1.to_string();
    server.stop("TERM").unwrap();
    let [audit, backup] =
        ["audit.log", "backups/b"].map(|name| std::fs::read_to_string(server.data_dir().join(name)).unwrap());
    let is_set = |event: &Value| event["opcode"] == "SET";
    let set = audit.lines().map(|line| serde_json::from_str(line).unwrap()).find(is_set).unwrap();
    assert_eq!((&set["username"], &set["details"]), (&json!("root"), &json!({ "key": "k", "token": id })));
    let log = std::iter::from_fn(|| server.next_line().unwrap()).collect::<Vec<_>>().join("\n");
    assert!(log.contains(&format!("/v1/tokens/vxt_{id}_")) && backup.contains(&id), "{log}");
    for text in [seen, audit, backup, log] {
        assert!(!text.contains(&token[21..53]), "{text}");
    }
}
