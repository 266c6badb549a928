//! The audit log through the control plane.

use serde_json::{Value, json};
use tonic::Code;
use vaylix_admin_proto::v1::audit_service_client::AuditServiceClient;
use vaylix_admin_proto::v1::*;
use vaylix_proto::Command;
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::outcome::Outcome;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, ctl, wait};

use crate::support::{
    admin_address, by_admin, call, call_as, caught_up_leader, channel, cluster_with_failover, run,
    with_authorization,
};
use crate::tokens::{by_token, change, create_application};

fn create_role(server: &Server, name: &str) {
    assert_eq!(call(server, "POST", "/v1/roles", &format!(r#"{{"name":"{name}"}}"#)).0, 200);
}

#[test]
fn events_are_paged_and_filtered() {
    let server = Server::start(&[]).unwrap();
    for name in ["one", "two", "three"] {
        create_role(&server, name);
    }
    run(async {
        let mut client = AuditServiceClient::new(channel(admin_address(&server)).await);
        let (mut after, mut sequences, mut found) = (0, Vec::new(), Vec::new());
        loop {
            let page = ReadEventsRequest { after_sequence: after, size: 2, ..Default::default() };
            let page = client.read_events(by_admin(page)).await.unwrap().into_inner();
            for event in &page.events {
                sequences.push(event.sequence);
                if event.event_type == "rbac_create_role" {
                    found.push(event.details["role"].clone());
                }
            }
            after = page.next_sequence;
            if found.len() == 3 {
                break;
            }
            assert!(page.more || !page.events.is_empty(), "there are three: {found:?}");
        }
        assert_eq!(found, ["one", "two", "three"]);
        assert!(sequences.windows(2).all(|pair| pair[1] == pair[0] + 1), "without gaps: {sequences:?}");

        let filter = AuditFilter { event_type: "rbac_create_role".to_owned(), ..Default::default() };
        let chosen = ReadEventsRequest { filter: Some(filter), ..Default::default() };
        let chosen = client.read_events(by_admin(chosen)).await.unwrap().into_inner().events;
        assert_eq!(chosen.len(), 3, "{chosen:?}");
        assert!(chosen.iter().all(|event| event.user == "vaylix" && event.status == "ok"), "{chosen:?}");

        let chain = client.verify_audit(by_admin(VerifyAuditRequest {})).await.unwrap().into_inner();
        assert_eq!((chain.file_count, chain.first_sequence), (1, 1));
        assert_eq!(chain.event_count, chain.last_sequence);
    });
}

#[test]
fn the_tail_continues_across_files_until_the_permission_is_revoked() {
    // Files so small that a few events fill one.
    let server = Server::start(&["--audit-max-bytes", "4096", "--audit-retain-files", "100"]).unwrap();
    create_role(&server, "before");
    assert_eq!(call(&server, "POST", "/v1/users", r#"{"name":"al","password":"correct horse 7"}"#).0, 200);
    assert_eq!(call(&server, "PUT", "/v1/users/al/roles/admin", "").0, 200);
    let token =
        call(&server, "POST", "/v1/login", r#"{"user":"al","password":"correct horse 7"}"#).1["token"]
            .as_str()
            .unwrap()
            .to_owned();
    run(async {
        let mut client = AuditServiceClient::new(channel(admin_address(&server)).await);
        let filter = AuditFilter { event_type: "rbac_create_role".to_owned(), ..Default::default() };
        let request = TailEventsRequest { last: 1, filter: Some(filter), after_sequence: 0 };
        let request = with_authorization(&format!("Bearer {token}"), request);
        let mut tail = client.tail_events(request).await.unwrap().into_inner();
        let mut next = async || tail.message().await.map(|response| response.unwrap().event.unwrap());
        assert_eq!(next().await.unwrap().details["role"], "before");
        for number in 0..40 {
            let name = format!("role-{number}");
            create_role(&server, &name);
            assert_eq!(next().await.unwrap().details["role"], name);
        }
        assert_eq!(call(&server, "DELETE", "/v1/users/al/roles/admin", "").0, 200);
        assert_eq!(next().await.unwrap_err().code(), Code::PermissionDenied);
    });
    let (status, chain) = call(&server, "POST", "/v1/audit/verify", "");
    assert_eq!(status, 200, "{chain}");
    assert!(chain["fileCount"].as_str().unwrap().parse::<u64>().unwrap() > 2, "{chain}");
}

#[test]
fn the_newest_events_come_first_on_request() {
    let server = Server::start(&[]).unwrap();
    for number in 0..5 {
        create_role(&server, &format!("r{number}"));
    }
    let (mut after, mut pages) = ("0".to_owned(), Vec::new());
    loop {
        let filter = r#"{"typeContains":"create_r","withoutRoutine":true}"#;
        let request =
            format!(r#"{{"afterSequence":"{after}","size":2,"newestFirst":true,"filter":{filter}}}"#);
        let page = call(&server, "POST", "/v1/audit/events", &request).1;
        let roles =
            page["events"].as_array().unwrap().iter().map(|event| event["details"]["role"].as_str().unwrap());
        pages.push(roles.collect::<Vec<_>>().join(" "));
        if page["more"] != true {
            break;
        }
        after = page["nextSequence"].as_str().unwrap().to_owned();
    }
    assert_eq!(pages, ["r4 r3", "r2 r1", "r0"]);
}

#[test]
fn a_list_in_pages_of_one_event_ends_and_a_token_of_another_cluster_is_refused() {
    let server = Server::start(&[]).unwrap();
    create_role(&server, "wanted");
    let list = |token: &str| {
        call(&server, "POST", "/v1/audit/list", &json!({"page": {"size": 1, "token": token}}).to_string())
    };
    let mut token = String::new();
    let mut types = Vec::new();
    loop {
        let (_, page) = list(&token);
        types.push(page["events"][0]["eventType"].clone());
        let Some(next) = page["nextToken"].as_str().filter(|next| !next.is_empty()) else { break };
        token = next.to_owned();
        assert!(types.len() < 50, "{types:?}");
    }
    assert!(types.contains(&json!("rbac_create_role")), "{types:?}");
    assert_eq!(list("7:0:9").0, 400);
}

#[test]
fn a_list_says_from_when_the_log_is_complete() {
    let server = Server::start(&["--audit-max-bytes", "4096", "--audit-retain-files", "1"]).unwrap();
    assert_eq!(ctl::run(&server, "audit list").stderr, "");
    for number in 0..40 {
        create_role(&server, &format!("r{number}"));
    }
    let Outcome { status, stderr: message, .. } = ctl::run(&server, "audit list --limit 1000");
    assert!(status == 0 && message.contains("the log is complete from 20"), "{message}");
}

#[test]
fn a_secret_in_the_place_of_a_name_stays_out_of_the_log() {
    let server = Server::start(&[]).unwrap();
    let (_, api_token) = create_application(&server, "app", &[("read", "own/*")]);
    let log_in = |user: &str, password: &str| {
        call_as(&server, None, "POST", "/v1/login", &json!({"user": user, "password": password}).to_string())
    };
    let session_token = log_in("vaylix", "vaylix").1["token"].as_str().unwrap().to_owned();
    for (user, password) in
        [(&*session_token, "x"), (&api_token[1..], &*api_token), ("correct horse", "app"), ("nobody", "x")]
    {
        assert_eq!(log_in(user, password).0, 401);
    }
    let failed = ctl::run(&server, "audit list --type auth --status error --json").stdout;
    let name = |line| serde_json::from_str::<Value>(line).unwrap()["details"]["username"].clone();
    let names: Vec<_> = failed.lines().map(name).collect();
    assert_eq!(names, ["…", &format!("{}…", &api_token[1..21]), "…", "nobody"]);
}

#[test]
fn refusals_are_limited_also_when_all_commands_are_audited() {
    const REFUSALS: usize = 2000;
    let server = Server::start(&["--audit-commands"]).unwrap();
    let (_, token) = create_application(&server, "app", &[("read", "own/*")]);
    let mut session = Connection::open(server.address()).unwrap();
    session.call(&Command::Auth { user: "app".into(), password: token.into() }).unwrap().unwrap();
    let denied = Command::Get { key: "other".into() };
    wait::until("refusals are counted", || {
        for _ in 0..REFUSALS {
            session.call(&denied).unwrap().unwrap_err();
        }
        ctl::run(&server, "audit list --type suppressed --json").stdout.contains("denied").then_some(())
    });
}

#[test]
fn any_node_lists_the_events_and_token_uses_of_all_and_names_one_that_is_missing() {
    let mut cluster = cluster_with_failover();
    let leader = caught_up_leader(&cluster);
    let asked = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let (id, token) = create_application(cluster.server(leader).unwrap(), "app", &[("read", "own/*")]);
    let (_, only_there) = create_application(cluster.server(leader).unwrap(), "rare", &[("read", "own/*")]);
    by_token(cluster.server(other).unwrap(), &only_there, "GET", "/v1/keys/own/a", "");
    let mut denied = Vec::new();
    for number in 0..7 {
        let key = format!("k{number}");
        let node = number % 3;
        assert_eq!(
            by_token(cluster.server(node).unwrap(), &token, "GET", &format!("/v1/keys/{key}"), "").0,
            403
        );
        denied.push((key, node_name(node)));
    }
    let keys_of = |output: &str| {
        let events: Vec<Value> = output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let times = events.iter().map(|event| event["timestampMs"].as_str().unwrap().parse::<u64>().unwrap());
        assert!(times.is_sorted(), "{output}");
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let mut keys: Vec<_> =
            events.iter().map(|event| (text(&event["details"]["key"]), text(&event["node"]))).collect();
        // Events of one millisecond have no order.
        keys.sort();
        keys
    };
    let list = "audit list --of-user app --type command";

    // Each page comes from another node, as behind a load balancer.
    let mut output = String::new();
    let mut from = String::new();
    for node in (0..3).cycle() {
        let Outcome { status, stdout: page, stderr: message } =
            ctl::run(cluster.server(node).unwrap(), &format!("{list} --json --limit 2{from}"));
        assert_eq!(status, 0, "{message}");
        output += &page;
        let Some((_, rest)) = message.split_once("continue with") else { break };
        from = rest.split_once(", or").unwrap().0.to_owned();
    }
    assert_eq!(keys_of(&output), denied);
    let last_use_of_rare = |server| {
        let Outcome { status, stdout: table, stderr: message } = ctl::run(server, "token list rare");
        assert_eq!(status, 0, "{message}");
        (table.rsplit("  ").next().unwrap().trim().to_owned(), message)
    };
    let (last_use, message) = last_use_of_rare(cluster.server(asked).unwrap());
    assert!(
        last_use.starts_with("20") && last_use.ends_with('Z') && message.is_empty(),
        "{last_use} {message}"
    );
    let Outcome { stdout: table, stderr: message, .. } =
        ctl::run(cluster.server(asked).unwrap(), &format!("{list} --after 0"));
    assert!(
        !table.contains("NODE") && message.contains(&format!("node {} only", node_name(asked))),
        "{message}"
    );

    denied.retain(|(_, node)| *node != node_name(other));
    let missing = format!("node {} is missing", node_name(other));
    cluster.freeze(other).unwrap();
    let Outcome { status, stdout: output, stderr: message } =
        ctl::run(cluster.server(asked).unwrap(), &format!("{list} --json"));
    assert!(status == 3 && message.contains(&missing), "{status} {message}");
    assert_eq!(keys_of(&output), denied);

    cluster.kill(other);
    let server = cluster.server(asked).unwrap();
    let Outcome { status, stdout: table, stderr: message } = ctl::run(server, list);
    assert!(status == 3 && message.contains(&missing) && table.contains("NODE"), "{status} {message}");
    let tokens = change(server, "GET", "/v1/tokens?user=app", Value::Null);
    assert_eq!(
        (&tokens["tokens"][0]["id"], &tokens["tokens"][0]["lastUseKnown"]),
        (&json!(id), &Value::Null)
    );
    let Outcome { status, stdout: table, stderr: message } = ctl::run(server, "token list rare");
    assert!(
        status == 0 && table.trim().ends_with("unknown") && message.contains(&missing),
        "{table} {message}"
    );
}

#[test]
fn searches_parse_only_the_events_that_they_may_need() {
    let server = Server::start(&[]).unwrap();
    let add_events = |count: usize| {
        for _ in 0..count {
            assert_eq!(call(&server, "POST", "/v1/audit/events", r#"{"size":1}"#).0, 200);
        }
    };
    add_events(30);
    create_application(&server, "app", &[("read", "own/*")]);
    add_events(80);
    let sequences = |command: &str| {
        let Outcome { status, stdout, stderr } = ctl::run(&server, &format!("{command} --json"));
        assert_eq!(status, 0, "{command}: {stderr}");
        let sequence = |line| serde_json::from_str::<Value>(line).unwrap()["sequence"].clone();
        stdout.lines().map(sequence).collect::<Vec<_>>()
    };
    let of_app = sequences("audit list --of-user app");
    assert!(!of_app.is_empty());

    // Whoever parses the second line fails.
    let path = server.data_dir().join("audit.log");
    let text = std::fs::read_to_string(&path).unwrap();
    let (line_end, _) = text.match_indices('\n').nth(1).unwrap();
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b" ", line_end as u64 - 1).unwrap();
    assert_ne!(ctl::run(&server, "audit list").status, 0);

    assert_eq!(sequences("audit tail -n 3").len(), 3);
    assert_eq!(sequences("audit list --of-user app"), of_app);
    assert_eq!(sequences("audit tail -n 100 --of-user app"), of_app);
    assert!(sequences("audit list --type restore").is_empty());

    // The stream finds its last events in several stretches, and sends them oldest first.
    create_role(&server, "first");
    create_role(&server, "second");
    add_events(20);
    create_role(&server, "third");
    let login = call(&server, "POST", "/v1/login", r#"{"user":"vaylix","password":"vaylix"}"#).1;
    let authorization = format!("Bearer {}", login["token"].as_str().unwrap());
    run(async {
        let mut client = AuditServiceClient::new(channel(admin_address(&server)).await);
        let filter = AuditFilter { event_type: "rbac_create_role".to_owned(), ..Default::default() };
        let request = TailEventsRequest { last: 2, filter: Some(filter), after_sequence: 0 };
        let mut tail =
            client.tail_events(with_authorization(&authorization, request)).await.unwrap().into_inner();
        for role in ["second", "third"] {
            assert_eq!(tail.message().await.unwrap().unwrap().event.unwrap().details["role"], role);
        }
    });
}

#[test]
fn a_gap_is_reported_and_pages_lead_across_it() {
    let mut server = Server::start(&[]).unwrap();
    server.stop("TERM").unwrap();
    // The log has had more events than one request reads, and has lost its end.
    let head = json!({ "sequence": 50_000, "hash": "7".repeat(64) });
    std::fs::write(server.data_dir().join("audit.log.head"), head.to_string()).unwrap();
    server.restart().unwrap();
    let verified = ctl::run(&server, "audit verify").different();
    assert!(verified.contains("has removed events 2 to 50000"), "{verified}");

    let newest_first = |after: &Value| {
        let body = json!({ "afterSequence": after, "newestFirst": true });
        call(&server, "POST", "/v1/audit/events", &body.to_string()).1
    };
    let newer = newest_first(&json!(0));
    assert_eq!(newer["events"].as_array().unwrap().last().unwrap()["eventType"], "audit_gap");
    assert_eq!(newer["more"], true);
    let older = newest_first(&newer["nextSequence"]);
    assert_eq!((&older["events"][0]["sequence"], &older["more"]), (&json!("1"), &Value::Null));
}
