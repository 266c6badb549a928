//! Only a debug build for tests can hash passwords at a lower cost, and only on request.

use vaylix_testkit::ctl::run;
use vaylix_testkit::server::REAL_HASHES;
use vaylix_testkit::{Server, binary};

const REAL: &str = "m=19456,t=2,p=1";

/// The Argon2 parameters with which a new server stores the administrator's password.
fn stored_parameters(flag: &str) -> String {
    let server = Server::start(&[flag]).unwrap();
    run(&server, "backup create users.json --with-users").ok();
    let backup = run(&server, "backup download users.json -").ok();
    let (_, hash) = backup.split_once("$argon2id$v=19$").unwrap();
    hash.split_once('$').unwrap().0.to_owned()
}

/// The release tier runs this test on a release build.
#[test]
fn the_variable_has_an_effect_only_in_a_debug_build() {
    let is_debug_build = binary::SERVER.path().unwrap().ends_with("debug/vaylix");
    let expected = if is_debug_build { "m=8,t=1,p=1" } else { REAL };
    assert_eq!(stored_parameters("VAYLIX_TEST_HASHES=cheap"), expected);
    assert_eq!(stored_parameters(REAL_HASHES), REAL);
}
