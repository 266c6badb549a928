//! The first election of a cluster.

use std::time::Duration;

use super::trio::{ENDLESS, Trio};

/// The votes take longer than openraft waits for them, and no election timeout leads to a second attempt.
#[tokio::test]
async fn distant_nodes_elect_their_first_leader_in_the_first_term() {
    let round_trip = ENDLESS.raft_lease() + Duration::from_millis(60);
    let trio = Trio::start_distant([ENDLESS; 3], round_trip).await;

    assert_eq!(trio.set_through(&[0, 1, 2], "v").await, 0);
    assert_eq!([0, 1, 2].map(|node| trio.node(node).status().term), [1; 3]);
}
