//! No restore gives a held lock to a second client.

use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN};
use vaylix_testkit::{Server, ctl};

use crate::support::{Cluster, until};

/// The TTL of a lease that does not end during a test.
const LONG_TTL_MS: u64 = 600_000;

fn log_in(server: &Server, (user, password): (&str, &str)) -> Connection {
    let mut connection = Connection::open_to_watch(server.address(), TIMEOUT).unwrap();
    let login = Command::Auth { user: user.into(), password: password.to_owned().into() };
    until("a login", || connection.call(&login).unwrap().ok());
    connection
}

fn grant(connection: &mut Connection) -> u64 {
    let granted =
        until("a lease", || connection.call(&Command::GrantLease { ttl_ms: LONG_TTL_MS }).unwrap().ok());
    let Reply::Count(lease) = granted else { panic!("{granted:?}") };
    lease
}

/// Asks for the lock `jobs/import`. Returns `token` or `place`, with its number.
fn ask(connection: &mut Connection, lease: u64) -> String {
    let lock = Command::Lock { key: "jobs/import".into(), lease, value: "".into() };
    let (kind, number) = connection.entries(&lock).unwrap().pop_first().unwrap();
    format!("{kind} {number}")
}

fn ask_as_newcomer(server: &Server) -> String {
    let mut connection = log_in(server, DEFAULT_LOGIN);
    let lease = grant(&mut connection);
    ask(&mut connection, lease)
}

#[test]
fn a_holder_and_its_waiter_outlast_a_restore_and_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let server = cluster.server(leader).unwrap();
    ctl::run(server, "backup create b").ok();
    let mut connection = log_in(server, DEFAULT_LOGIN);
    let [holder, waiter] = [(); 2].map(|()| grant(&mut connection));
    let token = ask(&mut connection, holder);
    ask(&mut connection, waiter);
    cluster.set("mistake", b"1");

    let plan = ctl::run(server, "backup restore b --plan").ok();
    assert!(plan.contains("deletes 1 key not present") && !plan.contains("lease"), "{plan}");
    ctl::run(server, "backup restore b --yes").ok();
    cluster.kill(leader);

    let mut connection = cluster.nodes[cluster.leader()].login_with(Capabilities::REVISIONS);
    assert_eq!(connection.call(&Command::Get { key: "mistake".into() }).unwrap(), Ok(Reply::NotFound));
    let newcomer = grant(&mut connection);
    assert_eq!(ask(&mut connection, newcomer), "place 2");
    assert_eq!(connection.call(&Command::RenewLease { lease: holder }).unwrap(), Ok(Reply::Ok));
    assert_eq!(ask(&mut connection, holder), token);
    connection.call(&Command::DropLease { lease: holder }).unwrap().unwrap();
    assert!(ask(&mut connection, waiter).starts_with("token"));
}

#[test]
fn a_lock_stays_taken_when_a_restore_removes_its_user_or_the_permission() {
    for exists_in_backup in [false, true] {
        let server = Server::start(&[]).unwrap();
        let run = |line: &str| ctl::run(&server, line).ok();
        let create_user = || run("user create ann --new-password first-password-1");
        if exists_in_backup {
            create_user();
        }
        run("backup create b --with-users");
        if !exists_in_backup {
            create_user();
        }
        run("role grant ann admin --yes");
        let mut ann = log_in(&server, ("ann", "first-password-1"));
        let holder = grant(&mut ann);
        ask(&mut ann, holder);

        run("backup restore b --with-users --yes");
        assert_eq!(ask_as_newcomer(&server), "place 1");
        let renewal = ann.call(&Command::RenewLease { lease: holder });
        assert!(!matches!(renewal, Ok(Ok(_))), "{renewal:?}");
        assert!(run("lock list").contains("anonymous"));
    }
}
