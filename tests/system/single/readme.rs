//! The commands of the README print what it shows.

use vaylix_testkit::Server;
use vaylix_testkit::wire::set;

use crate::page_shell::{Shell, section};

const README: &str = include_str!("../../../README.md");

#[test]
fn a_file_is_applied_and_a_change_is_undone_as_shown() {
    let server = Server::start(&[]).unwrap();
    // The first session has taken a revision.
    set(server.address(), "city", b"rome").unwrap();
    // The Python client's tests and tests/start/containers run the rest.
    let (session, _) = section(README, "Use it").split_once("```python").unwrap();
    let mut shell = Shell::connected_to(&server);
    shell.follow(&session.replace("127.0.0.1:9174", &server.admin_address().unwrap().to_string()));
    assert_eq!(shell.run("vaylixctl key get shop/db/pool --raw"), "10");
}
