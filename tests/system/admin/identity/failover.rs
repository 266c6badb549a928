//! The JWT of a program in a cluster.

use std::time::Duration;

use serde_json::json;
use vaylix_client::{Client, Event, Lock, Watch, key};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::{Cluster, Server, wait};

use super::provider::{Provider, now};
use super::{
    await_event, await_refusal, create_user, remove_rule, set_issuer, settled_user_of, trust, user_of,
};
use crate::support::{caught_up_leader, cluster_with_failover, run};
use crate::tokens::{by_token, change};

/// A program that holds a lock and watches a key.
struct Program {
    client: Client,
    lock: Lock,
    watch: Watch,
}

impl Program {
    async fn start(cluster: &Cluster, token: &str) -> Self {
        let addresses: Vec<_> = cluster.addresses().iter().map(ToString::to_string).collect();
        let url = format!("vaylix://shop:{token}@{}", addresses.join(","));
        let client = vaylix_client::connect(&url).await.unwrap();
        let lock = client.lock("lock").ttl(Duration::from_secs(30)).await.unwrap();
        let mut watch = client.watch("step");
        assert_eq!(watch.next().await.unwrap(), Event::Synced);
        Self { client, lock, watch }
    }

    /// Writes under the lock, and expects that change as the next event of the watch.
    async fn expect_progress(&mut self, step: &str) {
        let write = self.client.txn().when(self.lock.is_held()).then(key("step").set(step));
        assert!(write.await.expect(step).succeeded(), "{step}: the lock is lost");
        match tokio::time::timeout(TIMEOUT, self.watch.next()).await.expect(step).expect(step) {
            Event::Changed(change) => assert_eq!(change.entry.unwrap().value().as_str().unwrap(), step),
            other => panic!("{step}: {other:?}"),
        }
    }
}

fn servers(cluster: &Cluster) -> [&Server; 3] {
    [0, 1, 2].map(|node| cluster.server(node).unwrap())
}

#[test]
fn a_lock_and_a_watch_outlive_renewals_a_rotation_and_a_failover_and_a_restart_needs_no_provider() {
    let provider = Provider::start();
    let mut cluster = cluster_with_failover();
    let leader = caught_up_leader(&cluster);
    let follower = (leader + 1) % 3;
    create_user(servers(&cluster)[follower], "shop");
    set_issuer(servers(&cluster)[follower], &provider);
    let rule = trust(servers(&cluster)[follower], ("sub", "web"), "user", "shop");
    let first = provider.token(&json!({}));
    let (status, answer) =
        by_token(servers(&cluster)[follower], &first, "PUT", "/v1/keys/a", r#"{"text":"1"}"#);
    assert_eq!(status, 200, "a follower forwards the write: {answer}");

    run(async {
        let mut program = Program::start(&cluster, &first).await;
        program.expect_progress("start").await;
        program.client.set_login("shop", provider.token(&json!({})));
        program.expect_progress("renewal").await;

        // A follower sees the new key first, and the leader fetches it.
        provider.rotate();
        let rotated = provider.token(&json!({}));
        assert_eq!(settled_user_of(servers(&cluster)[follower], &rotated).unwrap(), "shop");
        await_event(servers(&cluster)[leader], "keys_rotated", &[]);
        assert_eq!(user_of(servers(&cluster)[leader], &first).unwrap(), "shop");
        program.client.set_login("shop", rotated);
        program.expect_progress("rotation").await;

        provider.withdraw_old_keys();
        set_issuer(servers(&cluster)[leader], &provider);
        await_refusal(&servers(&cluster), &first);
        program.expect_progress("withdrawal").await;

        cluster.kill(leader);
        cluster.await_other_leader(leader, TIMEOUT).unwrap();
        program.expect_progress("failover").await;
        program.client.set_login("shop", provider.token(&json!({})));
        program.expect_progress("renewal after the failover").await;
        program.lock.release().await.unwrap();
    });

    provider.freeze();
    for node in [follower, (leader + 2) % 3] {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.start_node(node).unwrap();
    }
    caught_up_leader(&cluster);
    let (token, other_audience) = (provider.token(&json!({})), provider.token(&json!({ "aud": "other" })));
    for (node, server) in cluster.nodes.iter().zip(servers(&cluster)) {
        assert_eq!(settled_user_of(server, &token).unwrap(), "shop");
        wait::until("a login to the data plane", || node.try_login_as("shop", &token));
        assert_eq!(user_of(server, &other_audience).unwrap_err(), "SRV-007");
    }
    remove_rule(servers(&cluster)[follower], &rule);
    await_refusal(&servers(&cluster), &token);
}

#[test]
fn a_reset_follows_an_issuer_whose_clock_is_ahead() {
    let provider = Provider::start();
    let cluster = Cluster::start(3, &[]);
    let leader = caught_up_leader(&cluster);
    let all = servers(&cluster);
    let follower = all[(leader + 1) % 3];
    create_user(follower, "shop");
    set_issuer(follower, &provider);
    let rule = trust(follower, ("sub", "web"), "user", "shop");

    // Only a follower sees that the clock is ahead.
    let issued_at = now() + 40;
    let stolen = provider.token(&json!({ "iat": issued_at }));
    let unused = provider.token(&json!({ "iat": issued_at, "jti": "unused" }));
    assert_eq!(settled_user_of(follower, &stolen).as_deref(), Ok("shop"));

    change(all[leader], "POST", &format!("/v1/trust/{rule}/reset"), json!({}));
    for token in [&stolen, &unused] {
        assert_eq!(settled_user_of(all[leader], token).unwrap_err(), "SRV-007");
    }
    let later = provider.token(&json!({ "iat": now() + 42 }));
    assert_eq!(settled_user_of(all[leader], &later).as_deref(), Ok("shop"));
}
