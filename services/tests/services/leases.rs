//! Leases and locks: whose they are, and that they end.

use std::time::Duration;

use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Command, Reply};

use crate::support::{Server, Session, format_reply, required, root, run};

/// A TTL that no test outlasts.
const HOUR_SECONDS: u64 = 60 * 60;

/// Executes a line of the full grammar.
async fn line(session: &mut Session, line: &str) -> String {
    let Ok(Line::Command(command)) = parse_line(line) else { panic!("{line}") };
    match session.call(command).await {
        Ok(reply) => format_reply(&reply),
        Err(refusal) => refusal.code.to_string(),
    }
}

async fn grant(session: &mut Session, seconds: u64) -> u64 {
    match session.call(Command::GrantLease { ttl_ms: seconds * 1000 }).await {
        Ok(Reply::Count(id)) => id,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lease_belongs_to_the_user_who_granted_it() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let mut ann = server.user_with(&mut root, "ann", &[("write", "jobs/*"), ("read", "jobs/*")]).await;
        let mut bob = server.user_with(&mut root, "bob", &[("write", "jobs/*")]).await;
        let lease = grant(&mut ann, HOUR_SECONDS).await;
        for command in [
            format!("renew {lease}"),
            format!("drop lease {lease}"),
            format!("lock jobs/a lease {lease}"),
            format!("unlock jobs/a lease {lease}"),
            format!("set jobs/a 1 lease {lease}"),
        ] {
            assert_eq!(line(&mut bob, &command).await, "SRV-017", "{command}");
            assert_eq!(line(&mut root, &command).await, "SRV-017", "{command}");
        }
        assert_eq!(line(&mut ann, &format!("lock other lease {lease}")).await, "SRV-017", "another key");
        let token = line(&mut ann, &format!("lock jobs/a lease {lease} value node-1")).await;
        assert!(token.starts_with("token="));
        let other = grant(&mut bob, HOUR_SECONDS).await;
        assert_eq!(line(&mut bob, &format!("lock jobs/a lease {other}")).await, "place=1");
        assert_eq!(line(&mut ann, &format!("renew {lease}")).await, "OK");
        assert_eq!(line(&mut ann, "show locks").await, "SRV-017");
        let shown = line(&mut root, "show locks").await;
        assert!(
            shown.starts_with(&format!("jobs/a={token} lease={lease} owner=ann ttl_ms=3600000")),
            "{shown}"
        );
        assert!(shown.ends_with("waiting=1"), "{shown}");
        // Maintenance takes no lock away, and keeps none from being given back.
        assert_eq!(line(&mut root, "maintenance on").await, "OK");
        assert_eq!(line(&mut ann, &format!("renew {lease}")).await, "OK");
        assert_eq!(line(&mut ann, "lease 60").await, "SRV-033");
        assert_eq!(line(&mut ann, &format!("unlock jobs/a lease {lease}")).await, "true");
        assert_eq!(line(&mut root, "maintenance off").await, "OK");
        let next = line(&mut bob, &format!("lock jobs/a lease {other}")).await;
        assert!(next.starts_with("token=") && next != token);
        // The holder before is late.
        let (_, late) = token.split_once('=').unwrap();
        assert_eq!(line(&mut ann, &format!("set jobs/b 1 if lock jobs/a {late}")).await, "false");
        let (_, current) = next.split_once('=').unwrap();
        assert_eq!(line(&mut ann, &format!("set jobs/b 1 if lock jobs/a {current}")).await, "true | OK");
        assert_eq!(line(&mut bob, &format!("drop lease {other}")).await, "1");
        assert_eq!(line(&mut bob, &format!("renew {other}")).await, "SRV-105");
        assert_eq!(line(&mut ann, "get jobs/a").await, "NOT_FOUND");
        server.stop().await;
    });
}

#[test]
fn a_lease_and_its_lock_outlive_a_password_but_not_the_grant() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let mut ann = server.user_with(&mut root, "ann", &[("write", "jobs/*")]).await;
        let (lease, next) = (grant(&mut ann, HOUR_SECONDS).await, grant(&mut root, HOUR_SECONDS).await);
        assert!(line(&mut ann, &format!("lock jobs/a lease {lease} value ann")).await.starts_with("token="));
        assert_eq!(line(&mut root, &format!("lock jobs/a lease {next} value root")).await, "place=1");
        assert_eq!(line(&mut root, "alter user ann password abcdefghijk2").await, "OK");
        let mut ann = server.login("ann", "abcdefghijk2").await;
        assert_eq!(line(&mut ann, &format!("renew {lease}")).await, "OK");
        assert_eq!(line(&mut root, "get jobs/a").await, "ann");

        assert_eq!(line(&mut root, "revoke role ann-role from ann").await, "OK");
        assert_eq!(line(&mut ann, &format!("set jobs/b 1 lease {lease}")).await, "SRV-017");
        assert_eq!(line(&mut ann, &format!("renew {lease}")).await, "SRV-105");
        assert_eq!(line(&mut root, "get jobs/a").await, "root");
        server.stop().await;
    });
}

#[test]
fn a_lease_that_is_not_renewed_ends_with_its_keys() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        assert_eq!(line(&mut root, "lease 0").await, "SRV-030");
        let (kept, lost) = (grant(&mut root, HOUR_SECONDS).await, grant(&mut root, 1).await);
        line(&mut root, &format!("set kept 1 lease {kept}")).await;
        line(&mut root, &format!("set lost 1 lease {lost}")).await;
        while line(&mut root, "get lost").await != "NOT_FOUND" {
            assert_eq!(line(&mut root, &format!("renew {kept}")).await, "OK");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(line(&mut root, &format!("renew {lost}")).await, "SRV-105");
        assert_eq!(line(&mut root, "get kept").await, "1");
        // It lives on with its full time after a restart.
        drop(root);
        let server = server.restart(required(self::root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        assert_eq!(line(&mut root, &format!("renew {kept}")).await, "OK");
        server.stop().await;
    });
}

#[test]
fn a_lease_ends_when_its_user_may_no_longer_write_one_of_its_keys() {
    let revocations = [
        "revoke permission write on jobs/* from ann-role",
        "revoke role ann-role from ann",
        "drop role ann-role",
    ];
    for revocation in revocations {
        run(async |dir| {
            let server = Server::start(&dir, required(root(true))).await;
            let mut root = server.login("root", "rootpw").await;
            let mut ann = server.user_with(&mut root, "ann", &[("write", "jobs/*")]).await;
            for more in
                ["create role more", "grant permission write on own/* to more", "grant role more to ann"]
            {
                assert_eq!(line(&mut root, more).await, "OK");
            }
            let holder = grant(&mut root, HOUR_SECONDS).await;
            line(&mut root, &format!("lock jobs/lock lease {holder}")).await;
            let mut leases = Vec::new();
            for claim in ["set jobs/host old", "lock jobs/lock", "set own/host old"] {
                let lease = grant(&mut ann, HOUR_SECONDS).await;
                assert!(
                    !line(&mut ann, &format!("{claim} lease {lease}")).await.starts_with("SRV"),
                    "{claim}"
                );
                leases.push(lease);
            }

            assert_eq!(line(&mut root, revocation).await, "OK");
            for (lease, answer) in leases.iter().zip(["SRV-105", "SRV-105", "OK"]) {
                assert_eq!(line(&mut ann, &format!("renew {lease}")).await, answer, "{revocation}");
            }
            line(&mut root, "set jobs/host new").await;
            line(&mut ann, &format!("drop lease {}", leases[0])).await;
            line(&mut root, &format!("unlock jobs/lock lease {holder}")).await;
            assert_eq!(line(&mut root, "mget jobs/host jobs/lock own/host").await, "new, (nil), old");
            server.stop().await;
        });
    }
}
