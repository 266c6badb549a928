//! Several servers in one URL.

use vaylix_proto::{Code, Command, ErrorReply, NamedValue, Reply};

use crate::mock_server::{Action, MockServer};
use crate::process::client;

/// A node that is not the leader and knows who is, or not.
fn follower(leader: Option<u16>) -> u16 {
    let hint = leader.map_or_else(String::new, |port| format!("; leader=n2 address=127.0.0.1:{port}"));
    MockServer::serving(move |command| {
        Action::Answer(match command {
            Command::Set { .. } | Command::Multi => Err(ErrorReply::new(
                Code::FollowerWriteRejected,
                format!("writes are rejected on follower nodes{hint}"),
            )),
            Command::Get { .. } => Ok(Reply::Value("old".into())),
            Command::Health => Ok(Reply::Entries(Vec::new())),
            _ => Ok(Reply::Ok),
        })
    })
}

fn leader() -> u16 {
    MockServer::serving(|command| {
        Action::Answer(Ok(match command {
            Command::Get { .. } => Reply::Value("new".into()),
            Command::Health => Reply::Entries(Vec::new()),
            _ => Reply::Ok,
        }))
    })
}

#[test]
fn writes_find_the_leader_and_later_commands_stay_there() {
    let leader = leader();
    for hint in [Some(leader), None] {
        let follower = follower(hint);
        let url = format!("vaylix://127.0.0.1:{follower},127.0.0.1:{leader}");
        let run = client(&["--url", &url], &[], "get k\nset k new\nget k\n");
        assert_eq!(
            run.stdout,
            format!(
                "[INFO] [client.startup] connecting to 127.0.0.1:{follower},127.0.0.1:{leader} ssl=false\n\
                 [INFO] [client.startup] connection established to 127.0.0.1:{follower}\n\
                 OK\nold\n\
                 [INFO] [client.session] now connected to 127.0.0.1:{leader}\n\
                 OK\nnew\n\
                 [INFO] [client.session] reached end of input\nExiting...\n"
            )
        );
        assert_eq!((run.stderr.as_str(), run.status), ("", Some(0)));

        let run = client(&["--url", &url, "--", "set", "k", "new"], &[], "");
        assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.status), ("OK\n", "", Some(0)));
    }
}

#[test]
fn a_read_from_a_follower_that_is_not_ready_comes_with_a_warning() {
    for (role, warns) in [("follower", true), ("leader", false)] {
        let unready = MockServer::serving(move |command| {
            Action::Answer(Ok(match command {
                Command::Get { .. } => Reply::Value("old".into()),
                Command::Health => Reply::Entries(vec![
                    NamedValue { name: "ready".into(), value: "false".into() },
                    NamedValue { name: "role".into(), value: role.into() },
                ]),
                _ => Reply::Ok,
            }))
        });
        let url = format!("vaylix://127.0.0.1:{unready},127.0.0.1:{}", leader());
        let run = client(&["--url", &url, "get", "k"], &[], "");
        assert_eq!((run.stdout.as_str(), run.status), ("old\n", Some(0)));
        assert_eq!(run.stderr.contains("may be out of date"), warns, "{run:?}");
    }
}

#[test]
fn with_one_server_the_named_leader_is_not_tried() {
    let leader = leader();
    let port = follower(Some(leader)).to_string();
    let run = client(&["--port", &port, "--", "set", "k", "new"], &[], "");
    assert_eq!(
        run.stderr,
        format!(
            "ERROR [SRV-037] Follower Write Rejected: writes are rejected on follower nodes; leader=n2 \
             address=127.0.0.1:{leader}\n"
        )
    );
    assert_eq!(run.status, Some(1));
}

#[test]
fn a_lost_write_ends_a_script_and_is_not_repeated() {
    let dying = MockServer::start(|command| match command {
        Command::Set { .. } => Action::HangUp,
        _ => Action::Answer(Ok(Reply::Ok)),
    });
    let other = MockServer::serving(|command| panic!("{command:?} was sent to another server"));
    let url = format!("vaylix://127.0.0.1:{},127.0.0.1:{other}", dying.port());
    let run = client(&["--url", &url], &[], "set k v\nget k\n");
    assert!(run.stderr.starts_with("[TRN-013] Transport I/O Failure: "), "{run:?}");
    assert_eq!(run.status, Some(1));
}

#[test]
fn linearizable_reads_are_promised_or_refused() {
    let port = leader().to_string();
    for environment in [&[][..], &[("VAYLIX_CONSISTENCY", "linearizable")]] {
        let flags: &[&str] = if environment.is_empty() { &["--consistency", "linearizable"] } else { &[] };
        let run = client(&[&["--port", &port], flags, &["--", "get", "k"]].concat(), environment, "");
        assert_eq!(
            run.stderr,
            "[TRN-015] Transport Capability Mismatch: this server does not offer linearizable reads on \
             followers\n"
        );
        assert_eq!((run.stdout.as_str(), run.status), ("", Some(1)));
    }
    for flags in [&["--consistency", "local"][..], &[]] {
        let run = client(&[&["--port", &port], flags, &["--", "get", "k"]].concat(), &[], "");
        assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.status), ("new\n", "", Some(0)));
    }
}

#[test]
fn a_read_from_one_server_waits_for_an_election() {
    let mut refusals = vec![Code::FollowerWriteRejected, Code::ReplicationAcknowledgementUnavailable];
    let server = MockServer::start(move |_| {
        let refusal = refusals.pop().map(|code| ErrorReply::new(code, "no leader is known"));
        Action::Answer(refusal.map_or(Ok(Reply::Value("new".into())), Err))
    });
    let run = client(&["--port", &server.port(), "--disable-auth", "get", "k"], &[], "");
    assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.status), ("new\n", "", Some(0)));
}

#[test]
fn a_write_whose_outcome_the_server_does_not_know_has_a_status_of_its_own() {
    let port = MockServer::serving(|_| {
        let message = "no majority has confirmed the write";
        Action::Answer(Err(ErrorReply::new(Code::ReplicationAcknowledgementUnavailable, message)))
    });
    let port = port.to_string();
    let status =
        |words: &[&str]| client(&[&["--port", &port, "--disable-auth"], words].concat(), &[], "").status;
    assert_eq!(status(&["set", "k", "v"]), Some(4));
    assert_eq!(status(&["get", "k"]), Some(1));
    assert_eq!(status(&["--", "set", "k", "v"]), Some(1));
}
