//! The commands of the README print what it shows.

use vaylix_testkit::{Server, skip};

use crate::page_shell::{Shell, section};

const README: &str = include_str!("../../../README.md");
const FLAGS: &str = include_str!("../../../docs/flags.md");

#[test]
fn the_tour_undoes_a_change_by_etcdctl_and_rolls_out_a_flag() {
    if !skip::can_run(&["etcdctl", "version"]) {
        return;
    }
    let (_, options) = section(README, "Run it").split_once("target/debug/vaylix ").unwrap();
    let options: Vec<_> = options
        .split_whitespace()
        .take_while(|word| *word != "#")
        .map(|word| if word.parse::<u16>().is_ok() { "0" } else { word })
        .collect();
    let server = Server::start(&options).unwrap();
    let mut shell = Shell::connected_to(&server);
    shell.run(&format!(
        "export VAYLIX_HOST={} VAYLIX_PORT={}",
        server.address().ip(),
        server.address().port()
    ));
    shell.run(&format!(
        "export ETCDCTL_ENDPOINTS={} ETCDCTL_{{DIAL,COMMAND}}_TIMEOUT=60s",
        server.etcd_address()
    ));
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples");
    std::os::unix::fs::symlink(examples, shell.file("examples")).unwrap();

    // tests/start and the Python client's tests run the commands that build or install something.
    let is_tested_elsewhere =
        |line: &str| ["$ cargo ", "$ python3 ", "$ docker "].iter().any(|start| line.starts_with(start));
    let tour: Vec<_> =
        section(README, "Take the tour").lines().filter(|line| !is_tested_elsewhere(line)).collect();
    shell.follow(&tour.join("\n"));
    assert!(shell.run("vaylixctl key history shop/db/pool").contains("10 -> 0"));

    // The tour links to this guide, so its commands must work on the tour's server, which is already running.
    let quick_start = section(FLAGS, "Quick start").lines();
    let quick_start: Vec<_> = quick_start.filter(|line| !line.trim().starts_with("vaylix ")).collect();
    shell.follow(&quick_start.join("\n"));
    shell.follow(section(FLAGS, "Rolling out within a group"));
}

#[test]
fn standard_tools_reach_the_control_plane() {
    let server = Server::start(&[]).unwrap();
    let address = server.admin_address().unwrap().to_string();
    Shell::start().follow(&section(README, "How it works").replace("127.0.0.1:9174", &address));
}
