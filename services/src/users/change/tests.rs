use std::collections::BTreeMap;

use vaylix_gateway::for_services::Edit;
use vaylix_policy::{Clocks, Identity, Policy, Rights, Validity, record, validate};
use vaylix_proto::permission::Permissions;
use vaylix_proto::{Code, Command};

use super::{bootstrap, plan};

/// The system records, as the state would hold them.
#[derive(Default)]
struct Records {
    revision: u64,
    records: BTreeMap<String, Vec<u8>>,
}

impl Records {
    /// A server with the administrator root.
    fn new() -> Self {
        let mut records = Self::default();
        records.write(bootstrap(&records.policy(), &"root".into(), "hash of root").unwrap());
        records
    }

    fn policy(&self) -> Policy {
        Policy::decode(self.revision, self.records.iter().map(|(key, record)| (&**key, &**record))).unwrap()
    }

    fn write(&mut self, edits: Vec<Edit>) {
        for Edit { key, record } in edits {
            match record {
                Some(record) => self.records.insert(key, record),
                None => self.records.remove(&key),
            };
        }
        self.revision += 1;
    }

    /// Executes a command as an administrator, and returns the keys of the records that it wrote.
    fn change(&mut self, command: &Command) -> Vec<String> {
        let edits = plan(command, "a hash", &self.policy(), &Rights::all()).unwrap();
        let keys = edits.iter().map(|edit| edit.key.clone()).collect();
        self.write(edits);
        keys
    }
}

struct Epoch;

impl Clocks for Epoch {
    fn log_time_ms(&self) -> u64 {
        0
    }

    fn wall_time_ms(&self) -> u64 {
        0
    }
}

/// The login under changed rules; `None` if they revoke it.
fn renew(policy: &Policy, login: &Identity) -> Option<Identity> {
    match validate(policy, login, &Epoch) {
        Validity::Renewed(renewed) => Some(renewed),
        Validity::Revoked => None,
        other => panic!("unexpected {other:?}"),
    }
}

fn create_user(user: &str) -> Command {
    Command::CreateUser { user: user.into(), password: "secret".into() }
}

fn create_role(role: &str) -> Command {
    Command::CreateRole { role: role.into() }
}

fn grant_role(role: &str, user: &str) -> Command {
    Command::GrantRole { role: role.into(), user: user.into() }
}

fn grant(permission: &str, pattern: &str, role: &str) -> Command {
    Command::GrantPermission { permission: permission.into(), pattern: pattern.into(), role: role.into() }
}

fn revoke(permission: &str, pattern: &str, role: &str) -> Command {
    Command::RevokePermission { permission: permission.into(), pattern: pattern.into(), role: role.into() }
}

#[test]
fn the_first_start_writes_the_administrator_and_its_role() {
    let records = Records::new();
    let keys: Vec<&String> = records.records.keys().collect();
    assert_eq!(
        keys,
        ["access/bootstrap", "access/role/admin", "access/untouched", "access/user/root", "since/root"]
    );
    let root = records.policy().identify("root").unwrap();
    assert_eq!(root.rights().held(), Permissions::OF_ADMIN);
    assert!(records.policy().has_administrator());
}

#[test]
fn a_change_writes_only_what_it_changes_and_nothing_twice() {
    let mut records = Records::new();
    for (change, keys) in [
        (create_user("bob"), vec!["access/user/bob", "since/bob", "access/untouched"]),
        (create_user("eve"), vec!["access/user/eve", "since/eve"]),
        (create_role("app"), vec!["access/role/app"]),
        (grant("read", "app:*", "app"), vec!["access/role/app"]),
        (grant("READ", "app:*", "app"), vec![]),
        (grant_role("app", "bob"), vec!["access/user/bob", "since/bob"]),
        (grant_role("app", "bob"), vec![]),
        (revoke("read", "*", "app"), vec![]),
        (Command::RevokeRole { role: "app".into(), user: "eve".into() }, vec![]),
        (Command::RevokeRole { role: "no such role".into(), user: "eve".into() }, vec![]),
        (Command::DropRole { role: "app".into() }, vec!["access/user/bob", "access/role/app"]),
        (Command::DropUser { user: "bob".into() }, vec!["access/user/bob", "since/bob"]),
    ] {
        assert_eq!(records.change(&change), keys);
    }
    assert_eq!(
        records.records.len(),
        6,
        "eve and root with their stamps, the role admin and the bootstrap record"
    );
}

#[test]
fn an_identity_follows_its_user_and_not_its_name() {
    let mut records = Records::new();
    records.change(&create_user("bob"));
    let bob = records.policy().identify("bob").unwrap();
    records.change(&create_role("app"));
    records.change(&grant("read", "*", "app"));
    records.change(&grant_role("app", "bob"));
    assert!(bob.rights().held().is_empty());
    let renewed = renew(&records.policy(), &bob).unwrap();
    assert_eq!(renewed.rights().held().to_string(), "read");
    assert_eq!(renewed.revision(), records.revision);
    records.change(&Command::DropUser { user: "bob".into() });
    assert!(renew(&records.policy(), &bob).is_none());
    records.change(&create_user("bob"));
    assert!(renew(&records.policy(), &bob).is_none());
    assert!(records.policy().identify("bob").is_some());
}

#[test]
fn an_unconfirmed_login_ends_when_the_password_changes() {
    let mut records = Records::new();
    records.change(&create_user("bob"));
    let unconfirmed = records.policy().identify_by_password("bob").unwrap();
    records.change(&create_role("app"));
    let unconfirmed = renew(&records.policy(), &unconfirmed).unwrap();
    let confirmed = records.policy().identify("bob").unwrap();
    let mut user = records.policy().users["bob"].clone();
    user.password_hash = "another hash".to_owned();
    records.write(vec![Edit { key: "access/user/bob".into(), record: Some(record::encode(&user).unwrap()) }]);
    let policy = records.policy();
    assert!(renew(&policy, &unconfirmed).is_none() && renew(&policy, &confirmed).is_some());
}

#[test]
fn a_disabled_user_cannot_log_in_and_is_no_administrator() {
    let mut records = Records::new();
    records.change(&create_user("second"));
    records.change(&grant_role("admin", "second"));
    let second = records.policy().identify("second").unwrap();
    let mut user = records.policy().users["second"].clone();
    user.disabled = true;
    records
        .write(vec![Edit { key: "access/user/second".into(), record: Some(record::encode(&user).unwrap()) }]);
    let policy = records.policy();
    assert!(policy.identify("second").is_none() && renew(&policy, &second).is_none());
    assert_eq!(policy.password_hash("second"), None);
    let drop_root = Command::DropUser { user: "root".into() };
    let refusal = plan(&drop_root, "", &policy, &Rights::all()).err().unwrap();
    assert_eq!(refusal.known_code(), Some(Code::LastAdminUser));
}

#[test]
fn applied_credentials_change_one_user() {
    let mut records = Records::new();
    records.change(&create_user("bob"));
    records.change(&create_role("app"));
    records.change(&grant_role("app", "bob"));
    let refusal = bootstrap(&records.policy(), &"bob".into(), "another hash").err().unwrap();
    assert_eq!(refusal.known_code(), Some(Code::PermissionDenied));

    records.change(&grant_role("admin", "bob"));
    let created = records.policy().users["bob"].created_revision;
    let before = records.records.clone();
    records.write(bootstrap(&records.policy(), &"bob".into(), "another hash").unwrap());
    let changed: Vec<&String> =
        records.records.keys().filter(|key| records.records.get(*key) != before.get(*key)).collect();
    assert_eq!(changed, ["access/bootstrap", "access/user/bob"]);
    let policy = records.policy();
    let bob = &policy.users["bob"];
    assert_eq!(bob.created_revision, created, "the same user as before");
    assert_eq!(bob.password_hash, "another hash");
    assert!(bob.roles.contains("app") && bob.roles.contains("admin"));
}

#[test]
fn an_unreadable_record_makes_the_policy_unreadable() {
    let mut records = Records::new();
    records.change(&create_role("app"));
    let role = record::Role { grants: vec![("fly".into(), "*".into())] };
    records.records.insert("access/role/app".into(), record::encode(&role).unwrap());
    let decoded = Policy::decode(1, records.records.iter().map(|(key, record)| (&**key, &**record)));
    assert_eq!(decoded.err().unwrap().known_code(), Some(Code::AuthStoreDeserializationFailure));
}
