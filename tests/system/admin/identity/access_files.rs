//! Trust rules in access files.

use serde_json::json;
use vaylix_testkit::{Server, ctl};

use super::people::log_in;
use super::provider::Provider;
use super::{AUDIENCE, create_user, set_issuer, text, trust, user_of};
use crate::access_files::Repository;
use crate::tokens::{change, create_application};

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

#[test]
fn a_reset_outlasts_a_new_name_for_its_issuer() {
    let provider = Provider::start();
    let server = Server::start(&[]).unwrap();
    set_issuer(&server, &provider);
    create_user(&server, "web");
    let id = trust(&server, ("sub", "web-1"), "user", "web");
    change(&server, "POST", "/v1/backups", json!({ "name": "b", "withUsers": true }));
    let stolen = provider.token(&json!({ "sub": "web-1" }));
    assert_eq!(user_of(&server, &stolen).as_deref(), Ok("web"));
    ctl::run(&server, &format!("trust reset {id} --yes")).ok();

    let settings = json!({ "url": provider.url, "caPem": provider.ca_pem, "audience": AUDIENCE });
    change(&server, "PUT", "/v1/issuers/renamed", settings);
    ctl::run(&server, "trust add renamed sub=web-1 --user web").ok();
    assert_eq!(user_of(&server, &stolen).unwrap_err(), "SRV-007");

    create_user(&server, "db");
    let exposed = "the new rules for db may not inherit";
    let file = "users: {db: {trust: [{issuer: renamed, when: [sub=web-*]}]}}";
    Repository::with("all.yaml", file).run(&server, "apply --plan").failed(0, exposed);
    let added = ctl::run(&server, "trust add renamed sub=db-1 --user db").failed(0, "");
    assert!(added.contains(exposed) && added.contains("JWT of corp"), "{added}");

    ctl::run(&server, "issuer delete corp --yes").failed(0, "for user web is lost");
    change(&server, "POST", "/v1/backups/b/restore", json!({ "withUsers": true }));
    assert_eq!(user_of(&server, &stolen).unwrap_err(), "SRV-007", "under the earlier name");
}

#[test]
fn a_reviewer_sees_the_effects_of_a_reset_under_another_name() {
    let provider = Provider::start();
    let server = Server::start(&[]).unwrap();
    set_issuer(&server, &provider);
    let settings = json!({ "url": provider.url, "caPem": provider.ca_pem, "audience": AUDIENCE });
    change(&server, "PUT", "/v1/issuers/renamed", settings);
    let file = "users:
  web: {trust: [{issuer: corp, when: [sub=web-1]}, {issuer: renamed, when: [sub=web-2]}]}";
    let files = Repository::with("all.yaml", file);
    files.run(&server, "apply --yes").ok();
    let (_, reviewer) = create_application(&server, "reviewer", &[("inspect", "*")]);

    let healthy = provider.token(&json!({ "sub": "web-2" }));
    let listed = ctl::run(&server, "trust list --json").json();
    let rule = listed["rules"].as_array().unwrap().iter().find(|rule| rule["issuer"] == "corp").unwrap();
    ctl::run(&server, &format!("trust reset {} --yes", text(&rule["id"]))).ok();
    assert_eq!(user_of(&server, &healthy).as_deref(), Ok("web"));

    let edited = file.replace("web-2", "web-2*");
    files.write("all.yaml", &format!("{edited}\n  db: {{trust: [{{issuer: renamed, when: [sub=web-1]}}]}}"));
    let warnings = ["the new rules for db, web may not inherit", "sub=web-2: its replacement may inherit"];
    files.run_as(&reviewer, &server, "apply --plan").fails(0, &warnings);
    files.run(&server, "apply --yes").fails(0, &warnings);
    assert_eq!(user_of(&server, &healthy).unwrap_err(), "SRV-007");
}

#[test]
fn new_settings_of_an_issuer_warn_of_the_resets_that_they_can_bypass() {
    let provider = Provider::start();
    let server = Server::start(&[]).unwrap();
    let keys = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&keys, provider.key_set().to_string()).unwrap();
    let set = |name: &str, url: &str| {
        let keys = keys.path().display();
        ctl::run(&server, &format!("issuer set {name} {url} --audience {AUDIENCE} --keys-file {keys}"))
            .failed(0, "")
    };
    let warning = "for user web of corp may not cover its JWTs after this change";
    set("corp", &provider.url);
    set("mistyped", "https://one.test");
    create_user(&server, "web");
    let id = trust(&server, ("sub", "web-1"), "user", "web");
    let stolen = provider.token(&json!({ "sub": "web-1" }));
    ctl::run(&server, &format!("trust reset {id} --yes")).ok();
    ctl::run(&server, "trust add mistyped sub=web-1 --user web").ok();

    assert!(!set("corp", &provider.url).contains("reset"));
    assert!(!set("mistyped", "https://two.test").contains("reset"));
    assert_eq!(user_of(&server, &stolen).unwrap_err(), "SRV-007");

    assert!(set("mistyped", &provider.url).contains(warning));
    assert_eq!(user_of(&server, &stolen).as_deref(), Ok("web"));
    // Other keys or another audience could have had the same effect.
    assert!(set("mistyped", &provider.url).contains(warning));
    assert!(set("corp", "https://three.test").contains(warning));
}

#[test]
fn a_reset_names_the_other_rules_that_may_accept_its_jwts() {
    let provider = Provider::start();
    let stranger = Provider::start();
    let server = Server::start(&[]).unwrap();
    for (name, provider) in [("corp", &provider), ("renamed", &provider), ("stranger", &stranger)] {
        let settings = json!({ "url": provider.url, "caPem": provider.ca_pem, "audience": AUDIENCE });
        change(&server, "PUT", &format!("/v1/issuers/{name}"), settings);
    }
    create_user(&server, "web");
    let add = |rule: &str| {
        text(&ctl::run(&server, &format!("trust add {rule} --user web --json")).json()["rule"]["id"])
    };
    let reset = |id: &str| ctl::run(&server, &format!("trust reset {id} --yes")).failed(0, "");
    let stolen = provider.token(&json!({ "sub": "web-1" }));

    let first = add("corp sub=web-1");
    let unrelated = [add("corp sub=db-1"), add("stranger sub=web-1")];
    let overlapping = [add("corp sub=web-*"), add("renamed sub=web-1")];
    let warning = reset(&first);
    assert!(overlapping.iter().all(|id| warning.contains(id)), "{warning}");
    assert!(!unrelated.iter().any(|id| warning.contains(id)), "{warning}");
    for id in &overlapping {
        assert_eq!(user_of(&server, &stolen).as_deref(), Ok("web"));
        reset(id);
    }
    assert_eq!(user_of(&server, &stolen).unwrap_err(), "SRV-007");

    assert!(reset(&first).contains(&format!("{} (reset at ", overlapping[1])));
    assert!(!reset(&unrelated[0]).contains("other rules"));
    let of_one_list = [add("corp role=reader"), add("corp role=writer")];
    assert!(reset(&of_one_list[0]).contains(&of_one_list[1]));

    // A JWT without a key ID is valid under both names.
    let mut keys = provider.key_set();
    keys["keys"][0]["kid"] = json!("another-id");
    let settings = json!({ "url": provider.url, "audience": AUDIENCE, "keysJson": keys.to_string() });
    change(&server, "PUT", "/v1/issuers/uploaded", settings);
    let with_other_key_id = add("uploaded sub=web-1");
    assert!(reset(&first).contains(&with_other_key_id));
}

#[test]
fn a_reset_outlasts_an_edit_and_a_restore_and_its_loss_has_a_warning() {
    let provider = Provider::start();
    let server = Server::start(&[]).unwrap();
    set_issuer(&server, &provider);
    let files = Repository::with("all.yaml", &FILE.replace("web-1", "web-*"));
    files.run(&server, "apply --yes").ok();
    change(&server, "POST", "/v1/backups", json!({ "name": "b", "withUsers": true }));
    let rule_id = || {
        let listed = ctl::run(&server, "trust list --json").json();
        text(&listed["rules"].as_array().unwrap().iter().find(|rule| rule["user"] == "web").unwrap()["id"])
    };

    let stolen = provider.token(&json!({ "sub": "web-1" }));
    assert_eq!(user_of(&server, &stolen).as_deref(), Ok("web"));
    ctl::run(&server, &format!("trust reset {} --yes", rule_id())).ok();

    files.write("all.yaml", FILE);
    let applied = files.run(&server, "apply --yes");
    assert_eq!(user_of(&server, &stolen).unwrap_err(), "SRV-007");
    assert!(!applied.failed(0, "removing a trust rule").contains("reset"));

    let at_risk = "can lose the reset";
    ctl::run(&server, "backup restore b --with-users --plan").fails(0, &[at_risk, "for user web"]);
    assert!(!ctl::run(&server, "backup restore b --plan").failed(0, "").contains(at_risk));
    change(&server, "POST", "/v1/backups/b/restore", json!({ "withUsers": true }));
    assert_eq!(user_of(&server, &stolen).unwrap_err(), "SRV-007");

    files.write("all.yaml", &FILE.replace("  web:", "  site:"));
    files.run(&server, "apply --prune --plan").fails(0, &["for user web is lost", "the new rules for site"]);

    let added = ctl::run(&server, "trust add corp sub=web-1 --user web").failed(0, "");
    assert!(!added.contains("reset"), "{added}");
    assert_eq!(user_of(&server, &stolen).unwrap_err(), "SRV-007");
    create_user(&server, "other");
    ctl::run(&server, "trust add corp sub=web-1 --user other")
        .failed(0, "the new rules for other do not inherit");

    for (user, removal) in [("a", "trust remove ID"), ("b", "user drop b"), ("c", "issuer delete corp")] {
        create_user(&server, user);
        let id = trust(&server, ("sub", user), "user", user);
        ctl::run(&server, &format!("trust reset {id} --yes")).ok();
        let command = format!("{} --yes", removal.replace("ID", &id));
        ctl::run(&server, &command).failed(0, &format!("for user {user} is lost"));
    }
}
