//! Feature levels: no node gets an entry that it cannot apply.

use std::time::Duration;

use vaylix_engine::FeatureLevel;

use super::trio::{CALM, Trio, set, until};
use crate::config::Timing;
use crate::fault_injection::Fault;

#[tokio::test]
async fn a_new_cluster_begins_at_the_latest_level_and_refuses_earlier_releases() {
    // The leader waits for a silent member as long as for a quorum, which follows from its election timeout.
    let leading =
        Timing { election_min: Duration::from_secs(10), election_max: Duration::from_secs(12), ..CALM };
    let trio = Trio::start([leading, CALM, CALM]).await;
    let leader = trio.leader().await;
    trio.propose(leader, set("k", "v")).await.unwrap();
    for node in 0..3 {
        let has_latest = || (trio.node(node).status().feature_level == FeatureLevel::LATEST).then_some(());
        until("the latest feature level", has_latest).await;
    }
    assert_eq!(trio.node(leader).finalize_upgrade().await.unwrap(), FeatureLevel::LATEST, "nothing to do");

    let other = (leader + 1) % 3;
    trio.node(other).inject(Fault::EarlierRelease);
    let refusal = trio.node(leader).finalize_upgrade().await.unwrap_err().to_string();
    assert!(refusal.contains(&format!("n{other} runs release")), "{refusal}");
    let members = trio.node(leader).status().cluster.unwrap().members;
    let address = &members.iter().find(|member| member.name == format!("n{other}")).unwrap().address;
    let refusal = trio.node(leader).join(&format!("n{other}"), address).await.unwrap_err().to_string();
    assert!(refusal.contains("supports only feature level 0"), "{refusal}");

    // A member that does not answer may be one of an earlier release.
    trio.cut_off(other);
    let refusal = trio.node(leader).finalize_upgrade().await.unwrap_err().to_string();
    assert!(refusal.contains(&format!("n{other} is not responding")), "{refusal}");
}
