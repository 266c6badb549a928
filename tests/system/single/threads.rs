//! The number of serving threads.

use vaylix_testkit::{Cluster, Server, wait};

use crate::settings::{text, vaylix};

fn assert_serving_threads(server: &Server, expected: usize) {
    // A new thread has its parent's name until it first runs.
    wait::until(&format!("the server has {expected} serving threads"), || {
        (server.thread_times("serving").unwrap().len() == expected).then_some(())
    });
}

#[test]
fn the_default_leaves_one_cpu_free_and_the_setting_overrides_it() {
    let cpus = std::thread::available_parallelism().unwrap().get();
    assert_serving_threads(&Server::start(&[]).unwrap(), (cpus - 1).max(1));
    let more = cpus + 2;
    assert_serving_threads(&Server::start(&["--serving-threads", &more.to_string()]).unwrap(), more);
}

#[test]
fn a_count_out_of_range_is_a_usage_error() {
    for (count, expected) in [("0", "at least 1"), ("1025", "at most 1024")] {
        let output = vaylix(&["--print-config", "--serving-threads", count], &[]);
        assert_eq!(output.status.code(), Some(2));
        assert!(text(&output.stderr).contains(expected), "{output:?}");
    }
}

#[test]
fn test_clusters_mix_several_threads_with_one() {
    let cluster = Cluster::start(3, &[]);
    for (node, expected) in [4, 4, 1].into_iter().enumerate() {
        assert_serving_threads(cluster.server(node).unwrap(), expected);
    }
}
