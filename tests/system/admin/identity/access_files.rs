//! Trust rules in access files.

use serde_json::json;
use vaylix_testkit::{Server, ctl};

use super::people::log_in;
use super::provider::Provider;
use super::{set_issuer, text, trust, user_of};
use crate::access_files::Repository;

const FILE: &str = "
roles:
  ops: {admin: ['*'], trust: [{issuer: corp, when: [groups=ops]}]}
apps:
  web: {read: [shop/*], trust: [{issuer: corp, when: [sub=web-1]}]}
owns: {names: ['*']}
users:
  vaylix: {roles: [admin]}
";

#[test]
fn trust_rules_are_replaced_and_people_are_no_drift() {
    let provider = Provider::start();
    let server = Server::start(&[]).unwrap();
    set_issuer(&server, &provider);
    let files = Repository::with("all.yaml", FILE);
    files.run(&server, "apply --yes").ok();

    let person = json!({ "sub": "ann-1", "email": "ann@example.com", "groups": ["ops"] });
    let ann = text(&log_in(&server, &provider, &person)["token"]);
    assert_eq!(files.run_as(&ann, &server, "diff --prune").ok(), "nothing to change\n");
    let exported = ctl::run(&server, "access export").ok();
    Repository::with("all.yaml", &exported).run(&server, "diff").ok();

    let program = |subject: &str| user_of(&server, &provider.token(&json!({ "sub": subject })));
    assert_eq!(program("web-1").as_deref(), Ok("web"));
    files.write("all.yaml", &FILE.replace("web-1", "web-2"));
    files.run_as(&ann, &server, "apply --prune --yes").ok();
    assert!(program("web-1").is_err());
    assert_eq!(program("web-2").as_deref(), Ok("web"));

    trust(&server, ("groups", "everyone"), "role", "admin");
    assert!(files.run(&server, "diff").different().contains("! role admin: trust corp groups=everyone"));

    files.write("all.yaml", &FILE.replace("groups=ops", "groups=others"));
    files.run_as(&ann, &server, "apply --yes").failed(1, "from your own login");
}
