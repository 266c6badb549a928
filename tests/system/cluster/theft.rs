//! What a thief can still do after the procedures of docs/security.md and docs/access.md.

use std::fs;

use serde_json::Value;
use vaylix_testkit::binary::{CLIENT, SERVER};
use vaylix_testkit::cluster::CLUSTERS;
use vaylix_testkit::session::{Answer, Session};

use crate::hosts::{Host, found_cluster, set_up_and_start};
use crate::support::until;

/// A connection of the data plane to each node, which has read `shop/k`.
fn connect(hosts: &[Host; 3], user: &str, password: &str) -> [Session; 3] {
    hosts.each_ref().map(|host| {
        let ca = host.file("ca.pem");
        let flags = ["--ssl", "--tls-ca-cert", ca.to_str().unwrap(), "--user", user, "--password", password];
        until("the thief reads", || {
            let (mut session, _) = Session::open(host.address, &flags).ok()?;
            reads(&mut session).then_some(session)
        })
    })
}

fn reads(session: &mut Session) -> bool {
    matches!(session.type_line("get shop/k"), Ok(Answer::Lines(lines)) if lines.concat().contains("confidential"))
}

/// The `id` of each item that this command lists.
fn ids(host: &Host, command: &str) -> Vec<String> {
    let listed: Value = serde_json::from_str(&host.ctl(&[command, "list", "--json"]).unwrap()).unwrap();
    let items = listed[format!("{command}s")].as_array().unwrap();
    items.iter().map(|item| item["id"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn after_a_leak_no_stolen_invitation_password_token_or_connection_works() {
    let _permit = CLUSTERS.acquire();
    let [old_store, new_store] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [old_archive, new_archive] =
        [&old_store, &new_store].map(|dir| format!("file://{}", dir.path().display()));
    let mut hosts = [(); 3].map(|()| Host::new());
    set_up_and_start(&mut hosts, &["--archive", &old_archive]);
    let token = hosts[0].ctl(&["app", "create", "shop", "--write", "shop/", "--print-token"]).unwrap();
    hosts[0].ctl(&["key", "put", "shop/k", "confidential"]).unwrap();
    until("the archive has the key", || hosts[0].ctl(&["archive", "flush"]).ok());

    let mut thief = Host::new();
    thief.join(&hosts[0], &[]);
    let password = thief.text("password").trim().to_owned();
    let logins = [("vaylix", &*password), ("shop", &*token)];
    let mut connections = Vec::from(logins.map(|(user, password)| connect(&hosts, user, password)));
    let exports = |host: &Host, archive: &str| {
        let folder = tempfile::tempdir().unwrap();
        let [key, file] = [host.file("archive-key"), folder.path().join("keys.json")]
            .map(|path| path.display().to_string());
        let words = ["archive", "export", "--archive", archive, "--archive-key-file", &key, "--to", &file];
        host.run(&SERVER, &words, "").map(|_| fs::read_to_string(&file).unwrap().contains("shop/k"))
    };
    assert_eq!(exports(&thief, &old_archive), Ok(true));

    for host in &mut hosts {
        host.stop();
        for name in ["cluster-secret", "password", "archive-key"] {
            fs::rename(host.file(name), host.home.path().join(name)).unwrap();
        }
    }
    set_up_and_start(&mut hosts, &["--archive", &new_archive]);
    // The new CA is public, so a thief who gets past the firewall is back until its token is revoked.
    connections.push(connect(&hosts, "shop", &token));
    for id in ids(&hosts[0], "token") {
        hosts[0].ctl(&["token", "revoke", &id]).unwrap();
    }
    hosts[0].ctl(&["session", "end", "--of-user", "vaylix"]).unwrap();
    until("the new archive has the key", || hosts[0].ctl(&["archive", "flush"]).ok());
    fs::remove_dir_all(&old_store).and_then(|()| fs::create_dir(&old_store)).unwrap();

    hosts[0].ctl(&["key", "put", "revoked", "yes"]).unwrap();
    for host in &hosts {
        until("the node has applied the revocation", || host.ctl(&["key", "get", "revoked"]).ok());
        assert_eq!(host.ctl(&["key", "get", "shop/k", "--raw"]).unwrap(), "confidential");
        for (user, password) in logins {
            for command in [&["get", "shop/k"][..], &["set", "shop/k", "forged"]] {
                let login = ["--host", &host.address.to_string(), "--user", user, "--password", password];
                let refusal = host.run(&CLIENT, &[&login, command].concat(), "").unwrap_err();
                assert!(refusal.contains("SRV-008"), "{refusal}");
            }
        }
        assert!(host.ctl_with(&password, &["key", "get", "shop/k"]).unwrap_err().contains("SRV-008"));
    }
    assert!(!connections.iter_mut().flatten().any(reads));
    assert_eq!(exports(&hosts[0], &new_archive), Ok(true));
    exports(&thief, &new_archive).unwrap_err();
    thief.start();
    thief.await_log("do not have the same cluster secret");
    hosts[0].await_voters(3);
}

#[test]
fn sessions_and_exports_work_as_far_as_members_respond() {
    let (_permit, mut hosts) = found_cluster();
    let token = hosts[0].ctl(&["app", "create", "shop", "--write", "shop/", "--print-token"]).unwrap();
    hosts[0].ctl(&["key", "put", "shop/k", "confidential"]).unwrap();
    let _connections = connect(&hosts, "shop", &token);
    let count = |host: &Host, words: &[&str]| host.ctl(words).unwrap().matches(" shop ").count();
    assert_eq!(count(&hosts[0], &["session", "list"]), 3);

    let suffix = format!("@{}", hosts[1].name());
    let id = ids(&hosts[0], "session").into_iter().find(|id| id.ends_with(&suffix)).unwrap();
    assert_eq!(hosts[0].ctl(&["session", "end", &id]).unwrap(), "1 ended");
    assert_eq!(hosts.each_ref().map(|host| count(host, &["session", "list", "--local"])), [1, 0, 1]);
    let end = ["session", "end", "--of-user", "shop"];
    assert_eq!(hosts[1].ctl(&end).unwrap(), "2 ended");

    let _connections = connect(&hosts, "shop", &token);
    hosts[0].take_leadership(&hosts[0].text("password"));
    hosts[2].server.as_ref().unwrap().signal("STOP").unwrap();
    let failure = hosts[0].ctl(&end).unwrap_err();
    assert!(failure.contains("2 terminated") && failure.contains(&hosts[2].name()), "{failure}");

    // A stopped node has no sessions.
    hosts[2].server = None;
    let listed: Value = serde_json::from_str(&hosts[0].ctl(&["session", "list", "--json"]).unwrap()).unwrap();
    assert_eq!(listed["missing"][0]["nodeName"], hosts[2].name());
    assert_eq!(until("the connection is refused", || hosts[0].ctl(&end).ok()), "0 ended");

    // Without a leader, an export cannot check its placeholders, and keeps them.
    hosts[0].ctl(&["prefix", "set", "shop/", "--secret", "k"]).unwrap();
    let put = hosts[0].ctl(&["key", "put", "shop/pool", "20", "--json"]).unwrap();
    let revision = serde_json::from_str::<Value>(&put).unwrap()["revision"].as_str().unwrap().to_owned();
    until("the follower has the key", || hosts[1].ctl(&["key", "get", "shop/pool"]).ok());
    hosts[0].server = None;
    let file = hosts[1].file("shop.yaml");
    fs::write(&file, "pool: 10\nk: ${K}\n").unwrap();
    let export =
        ["key", "export", "--prefix", "shop/", "--replace", "--skip-secrets", "--to", file.to_str().unwrap()];
    // The present keys come from a watch, which a node without a leader soon refuses.
    hosts[1].ctl(&[&export[..], &["--stale", "--at", &revision]].concat()).unwrap();
    assert_eq!(hosts[1].text("shop.yaml"), "pool: 20\nk: ${K}\n");
}
