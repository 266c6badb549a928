//! Every command against many sets of grants, compared with a table that was written down apart from the code.
//!
//! Columns: a command; the permissions it needs (`-` for none beyond the login, `free` for not even that);
//! whether a grant on the pattern `k*` is enough for it (`k*`) or only one on `*`; how it is treated in an
//! open transaction: queued, refused, or done at once; and whether maintenance mode allows it.

use std::time::Duration;

use vaylix_proto::Code;
use vaylix_services::{Admission, Caller, SessionState, TokenRequest, Transaction};

use crate::support::{ID, Server, Session, parse, required, root, run};

const TABLE: &str = "
ping                                     | free       | -  | queued      | yes
auth root rootpw                         | free       | -  | done        | yes
get k1                                   | read       | k* | queued      | yes
get x1                                   | read       | *  | queued      | yes
mget k1 k2                               | read       | k* | queued      | yes
mget k1 x1                               | read       | *  | queued      | yes
exists k1                                | read       | k* | queued      | yes
exists x1                                | read       | *  | queued      | yes
ttl k1                                   | read       | k* | queued      | yes
ttl x1                                   | read       | *  | queued      | yes
scan 0 match k*                          | read       | k* | queued      | yes
scan 0 match k?1* count 5                | read       | k* | queued      | yes
scan 7 match k1                          | read       | k* | queued      | yes
scan 0 match *                           | read       | *  | queued      | yes
scan 0 match ?1                          | read       | *  | queued      | yes
scan 0                                   | read       | *  | queued      | yes
show key k1                              | read       | k* | refused     | yes
show key x1                              | read       | *  | refused     | yes
range k*                                 | read       | k* | refused     | yes
range *                                  | read       | *  | refused     | yes
lease 60                                 | -          | -  | refused     | no
renew 1                                  | -          | -  | refused     | yes
drop lease 1                             | -          | -  | refused     | yes
lock k1 lease 1                          | write      | k* | refused     | no
lock x1 lease 1                          | write      | *  | refused     | no
unlock k1 lease 1                        | write      | k* | refused     | yes
show leases                              | inspect    | *  | refused     | yes
show locks                               | inspect    | *  | refused     | yes
watch k*                                 | read       | k* | refused     | yes
watch *                                  | read       | *  | refused     | yes
delrange k*                              | write      | k* | queued      | no
delrange *                               | write      | *  | queued      | no
set k1 v if revision 1                   | write      | k* | queued      | no
set x1 v if revision 1                   | write      | *  | queued      | no
delif k1 revision 1                      | write      | k* | queued      | no
delif x1 revision 1                      | write      | *  | queued      | no
txn                                      | -          | -  | refused     | no
txn if k1                                | read       | k* | refused     | no
txn if x1                                | read       | *  | refused     | no
txn then set k1 v                        | write      | k* | refused     | no
txn else set k1 v                        | write      | k* | refused     | no
txn then get k1 else set k2 v            | read write | k* | refused     | no
txn if k1 then delrange k*               | read write | k* | refused     | no
txn if x1 then set x2 v                  | read write | *  | refused     | no
txn else flushdb                         | clear      | *  | refused     | no
dbsize                                   | read       | *  | queued      | yes
count                                    | read       | *  | queued      | yes
list                                     | read       | *  | queued      | yes
set k1 v                                 | write      | k* | queued      | no
set x1 v                                 | write      | *  | queued      | no
set k1 v nx                              | write      | k* | queued      | no
set k1 v get                             | read write | k* | queued      | no
set x1 v get                             | read write | *  | queued      | no
setnx k1 v                               | write      | k* | queued      | no
setnx x1 v                               | write      | *  | queued      | no
getdel k1                                | read write | k* | queued      | no
getdel x1                                | read write | *  | queued      | no
getex k1                                 | read write | k* | queued      | yes
getex x1                                 | read write | *  | queued      | yes
getex k1 ex 5                            | read write | k* | queued      | no
getex x1 persist                         | read write | *  | queued      | no
del k1                                   | write      | k* | queued      | no
del k1 x1                                | write      | *  | queued      | no
mset k1 1 k2 2                           | write      | k* | queued      | no
mset k1 1 x1 2                           | write      | *  | queued      | no
incr k1                                  | write      | k* | queued      | no
incr x1                                  | write      | *  | queued      | no
decr k1                                  | write      | k* | queued      | no
decr x1                                  | write      | *  | queued      | no
expire k1 5                              | write      | k* | queued      | no
expire x1 5                              | write      | *  | queued      | no
persist k1                               | write      | k* | queued      | no
persist x1                               | write      | *  | queued      | no
rename k1 k2                             | write      | k* | queued      | no
rename k1 x1                             | write      | *  | queued      | no
rename x1 k1                             | write      | *  | queued      | no
renamenx k1 k2                           | write      | k* | queued      | no
renamenx k1 x1                           | write      | *  | queued      | no
flushdb                                  | clear      | *  | queued      | no
info                                     | metrics    | *  | refused     | yes
metrics                                  | metrics    | *  | refused     | yes
metrics prom                             | metrics    | *  | refused     | yes
save                                     | snapshot   | *  | refused     | no
snapshot                                 | snapshot   | *  | refused     | no
backup                                   | backup     | *  | refused     | yes
backup to f                              | backup     | *  | refused     | no
backup verify {}                         | backup     | *  | refused     | yes
backup verify from f                     | backup     | *  | refused     | yes
restore {}                               | restore    | *  | refused     | no
restore from f                           | restore    | *  | refused     | no
restore check {}                         | restore    | *  | refused     | yes
restore check from f                     | restore    | *  | refused     | yes
create user u password abcdefghijk1      | user_admin | *  | refused     | no
alter user u password abcdefghijk1       | -          | -  | refused     | yes
alter user v password abcdefghijk1       | user_admin | *  | refused     | yes
drop user u                              | user_admin | *  | refused     | yes
show users                               | user_admin | *  | refused     | yes
show grants for user absent              | user_admin | *  | refused     | yes
create role r                            | role_admin | *  | refused     | no
drop role r                              | role_admin | *  | refused     | no
grant role r to u                        | role_admin | *  | refused     | no
revoke role r from u                     | role_admin | *  | refused     | no
grant permission read on k* to r         | role_admin | *  | refused     | no
revoke permission read on k* from r      | role_admin | *  | refused     | no
show roles                               | role_admin | *  | refused     | yes
show grants for role r                   | role_admin | *  | refused     | yes
show grants                              | -          | -  | refused     | yes
whoami                                   | -          | -  | refused     | yes
health                                   | -          | -  | refused     | yes
maintenance status                       | -          | -  | refused     | yes
maintenance on                           | admin      | *  | refused     | yes
maintenance off                          | admin      | *  | refused     | yes
show cluster                             | inspect    | *  | refused     | yes
show replication                         | inspect    | *  | refused     | yes
cluster join n h:1                       | admin      | *  | refused     | no
cluster remove n                         | admin      | *  | refused     | no
promote follower                         | admin      | *  | refused     | yes
pause replication                        | admin      | *  | refused     | no
resume replication                       | admin      | *  | refused     | no
";

const PERMISSIONS: [&str; 11] = [
    "read",
    "write",
    "admin",
    "backup",
    "restore",
    "metrics",
    "snapshot",
    "clear",
    "user_admin",
    "role_admin",
    "inspect",
];

struct Row {
    line: &'static str,
    needs: Vec<&'static str>,
    needs_no_login: bool,
    scoped: bool,
    in_transaction: &'static str,
    in_maintenance: bool,
}

/// The commands.
pub(crate) fn lines() -> impl Iterator<Item = &'static str> {
    rows().into_iter().map(|row| row.line)
}

fn rows() -> Vec<Row> {
    let lines = TABLE.lines().filter(|line| !line.is_empty());
    let row = |line: &'static str| {
        let [line, needs, scope, in_transaction, in_maintenance] =
            line.split('|').map(str::trim).collect::<Vec<_>>().try_into().unwrap();
        let needs_no_login = needs == "free";
        let needs = if needs_no_login || needs == "-" { vec![] } else { needs.split(' ').collect() };
        let in_maintenance = match in_maintenance {
            "yes" => true,
            "no" => false,
            other => panic!("{line}: {other}"),
        };
        Row { line, needs, needs_no_login, scoped: scope == "k*", in_transaction, in_maintenance }
    };
    lines.map(row).collect()
}

/// What the table says about a user with these grants.
fn is_expected(row: &Row, grants: &[(&str, &str)]) -> bool {
    let has = |permission: &str, pattern: &str| grants.contains(&(permission, pattern));
    let is_granted = |needed: &&str| has(needed, "*") || (row.scoped && has(needed, "k*"));
    // The user could read a value under its new name.
    let shows_value = row.line == "rename x1 k1" && has("read", "k*") && !has("read", "*");
    let is_inspection = ["show users", "show roles"].contains(&row.line) && has("inspect", "*");
    has("admin", "*") || is_inspection || row.needs.iter().all(is_granted) && !shows_value
}

fn decision(session: &mut Session, line: &str) -> Result<(), Code> {
    session.admit(parse(line)).map(drop).map_err(|refusal| refusal.known_code().unwrap())
}

/// Nothing; one permission, everywhere and in scope; all permissions but one; and mixtures.
fn grant_sets() -> Vec<Vec<(&'static str, &'static str)>> {
    let mut grant_sets: Vec<Vec<(&str, &str)>> = vec![vec![]];
    for permission in PERMISSIONS {
        grant_sets.push(vec![(permission, "*")]);
        grant_sets.push(vec![(permission, "k*")]);
        let others = PERMISSIONS.iter().filter(|other| **other != permission && **other != "admin");
        grant_sets.push(others.map(|other| (*other, "*")).collect());
    }
    grant_sets.push(vec![("read", "k*"), ("write", "k*")]);
    grant_sets.push(vec![("read", "*"), ("write", "k*")]);
    grant_sets.push(vec![("read", "k*"), ("write", "*")]);
    grant_sets
}

/// What the table says about a command of a user with these grants, who has a transaction open or not, while
/// maintenance mode is on or off, after a login by password or by token.
fn oracle(
    row: &Row,
    grants: &[(&str, &str)],
    is_open: bool,
    in_maintenance: bool,
    is_by_token: bool,
) -> Result<&'static str, Code> {
    if row.line.starts_with("auth ") {
        return Ok("done");
    }
    if in_maintenance && !row.in_maintenance {
        return Err(Code::MaintenanceModeEnabled);
    }
    if is_open && row.in_transaction == "refused" {
        return Err(Code::UnsupportedRemoteCommand);
    }
    if !row.needs_no_login && !is_expected(row, grants) || is_by_token && row.line.starts_with("alter user") {
        return Err(Code::PermissionDenied);
    }
    Ok(if is_open { "queued" } else { "run" })
}

/// Every command × every kind of grants × in and out of a transaction × in and out of maintenance mode × a
/// login by password or by token.
#[test]
fn every_command_with_every_kind_of_grants() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        let open = Transaction::Open { queued: 0, age: Duration::ZERO };
        // One user with one set of grants after the other: a login costs more than all the rest.
        let by_password = server.user_with(&mut main, "u", &[]).await;
        let mut caller = Caller::new(server.gateway.clone(), server.login("root", "rootpw").await.client, ID);
        let token = server
            .services
            .users
            .create_token(&mut caller, TokenRequest { user: "u".into(), name: String::new(), ttl_ms: None });
        let mut sessions = [by_password, server.login("u", token.await.unwrap().text.expose()).await];
        let mut checked = 0;
        for grants in grant_sets() {
            for (permission, pattern) in &grants {
                let grant = format!("grant permission {permission} on {pattern} to u-role");
                assert_eq!(main.line(&grant).await, "OK");
            }
            for in_maintenance in [false, true] {
                let mode = if in_maintenance { "maintenance on" } else { "maintenance off" };
                assert_eq!(main.line(mode).await, "OK");
                let kinds = [Transaction::Closed, open]
                    .map(|transaction| [(transaction, false), (transaction, true)]);
                for (row, (transaction, is_by_token)) in
                    rows().iter().flat_map(|row| kinds.concat().into_iter().map(move |kind| (row, kind)))
                {
                    let session = &mut sessions[usize::from(is_by_token)];
                    let is_open = matches!(transaction, Transaction::Open { .. });
                    let state = SessionState { transaction, writes_in_flight: false };
                    let decision = match session.admit_as(state, parse(row.line)) {
                        Ok(Admission::Run(_)) => Ok("run"),
                        Ok(Admission::Queue(_)) => Ok("queued"),
                        Ok(Admission::Login(_)) => Ok("done"),
                        Ok(other) => panic!("{}: {other:?}", row.line),
                        Err(refusal) => Err(refusal.known_code().unwrap()),
                    };
                    let expected = oracle(row, &grants, is_open, in_maintenance, is_by_token);
                    assert_eq!(
                        decision, expected,
                        "{} with {grants:?}, {state:?}, token: {is_by_token}",
                        row.line
                    );
                    checked += 1;
                }
            }
            assert_eq!(main.line("maintenance off").await, "OK");
            for (permission, pattern) in &grants {
                let revoke = format!("revoke permission {permission} on {pattern} from u-role");
                assert_eq!(main.line(&revoke).await, "OK");
            }
        }
        assert_eq!(checked, rows().len() * grant_sets().len() * 8);
    });
}

#[test]
fn every_command_without_a_login() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut anonymous = server.connect();
        for row in rows() {
            let expected = if row.needs_no_login { Ok(()) } else { Err(Code::AuthenticationRequired) };
            assert_eq!(decision(&mut anonymous, row.line), expected, "{}", row.line);
        }
        for line in ["multi", "exec", "discard"] {
            assert_eq!(decision(&mut anonymous, line), Err(Code::AuthenticationRequired), "{line}");
        }
    });
}

#[test]
fn every_command_in_a_transaction() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        assert_eq!(main.line("multi").await, "OK");
        for row in rows() {
            let outcome = match main.admit(parse(row.line)) {
                Ok(Admission::Queue(_)) => "queued",
                Ok(Admission::Login(_)) => "done",
                Err(refusal) if refusal.known_code() == Some(Code::UnsupportedRemoteCommand) => "refused",
                other => panic!("{}: {other:?}", row.line),
            };
            assert_eq!(outcome, row.in_transaction, "{}", row.line);
        }
    });
}

#[test]
fn a_list_command_that_names_no_key_needs_the_permission_everywhere() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        let mut scoped = server.user_with(&mut main, "scoped", &[("read", "k*"), ("write", "k*")]).await;
        for (session, expected) in [(&mut main, Ok(())), (&mut scoped, Err(Code::PermissionDenied))] {
            for command in [
                vaylix_proto::Command::MGet { keys: vec![] },
                vaylix_proto::Command::Del { keys: vec![] },
                vaylix_proto::Command::MSet { pairs: vec![] },
            ] {
                let decision = session.admit(command.clone()).map(drop);
                assert_eq!(
                    decision.map_err(|refusal| refusal.known_code().unwrap()),
                    expected,
                    "{command:?}"
                );
            }
        }
    });
}
