//! Many clients at once beside one ordinary session: idle connections, new connections, logins. Every request is answered, and an idle
//! connection costs little memory.
//!
//! `VAYLIX_CROWD_CONNECTIONS` sets how many connections are idle (default 200).

#![allow(clippy::print_stdout, reason = "the developer who runs the long version reads the results")]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use rustix::process::{Resource, getrlimit};
use vaylix_proto::{Command, ErrorReply, Reply};
use vaylix_testkit::server::REAL_HASHES;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Server, skip, wait};

/// Memory that an idle session may take of the server.
const IDLE_BYTES_MAX: u64 = 32 * 1024;
/// What else the server may take meanwhile.
const REST_BYTES_MAX: u64 = 32 << 20;
/// Threads that connect and log in.
const THREADS: u64 = 16;
/// New connections of each of them.
const CONNECTIONS_PER_THREAD: u64 = 10;
/// Logins that are refused while the ordinary session goes on.
const LOGINS: u64 = 32;
/// File descriptors that are needed for anything but idle connections, by the server or here.
const FILES_RESERVED: u64 = 400;

/// How many connections are idle: as many as wanted, if the system allows so many files.
fn connections() -> u64 {
    let wanted = std::env::var("VAYLIX_CROWD_CONNECTIONS").map_or(200, |text| text.parse().unwrap());
    let files = getrlimit(Resource::Nofile);
    vaylix_testkit::process::raise_file_limit().unwrap();
    let possible = files.maximum.map_or(u64::MAX, |files| files.saturating_sub(FILES_RESERVED));
    if possible < wanted {
        skip::report(format_args!("the system allows files for {possible} connections, not {wanted}"));
    }
    wanted.min(possible)
}

fn ping() -> Command {
    Command::Ping { message: None }
}

fn pong() -> Result<Reply, ErrorReply> {
    Ok(Reply::Value("PONG".into()))
}

/// Connects, sends a request and disconnects, again and again.
fn connect_repeatedly(server: SocketAddr) {
    for _ in 0..CONNECTIONS_PER_THREAD {
        assert_eq!(Connection::open(server).unwrap().call(&ping()).unwrap(), pong());
    }
}

#[test]
fn idle_connections_are_cheap_and_new_ones_delay_no_client() {
    let connections = connections();
    // The slot of a closed session is released a little later.
    let connections_max = (connections + 1000).to_string();
    let server = Server::start(&["--max-connections", &connections_max, "--disable-auth"]).unwrap();
    let mut ordinary = Connection::open(server.address()).unwrap();

    let before = server.resident_bytes().unwrap();
    let mut idle_connections: Vec<Connection> =
        (0..connections).map(|_| Connection::open(server.address()).unwrap()).collect();
    let after = server.resident_bytes().unwrap();
    let each = after.saturating_sub(before) / connections.max(1);
    println!("{connections} idle connections: {} MiB, {each} bytes each", after >> 20);
    assert!(after < before + connections * IDLE_BYTES_MAX + REST_BYTES_MAX, "{before} before, {after} after");

    thread::scope(|scope| {
        let arrivals: Vec<_> =
            (0..THREADS).map(|_| scope.spawn(|| connect_repeatedly(server.address()))).collect();
        wait::until("the others have disconnected", || {
            assert_eq!(ordinary.call(&ping()).unwrap(), pong());
            arrivals.iter().all(|thread| thread.is_finished()).then_some(())
        });
    });
    // The idle connections still work.
    for idle in idle_connections.iter_mut().step_by(97) {
        assert_eq!(idle.call(&ping()).unwrap(), pong());
    }
}

#[test]
fn logins_delay_no_client_that_is_logged_in() {
    let server = Server::start(&[REAL_HASHES]).unwrap();
    let mut ordinary = Connection::login(server.address()).unwrap();
    assert_eq!(ordinary.call(&set_command("k", "v")).unwrap(), Ok(Reply::Ok));
    let (names, refused) = (AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let mut guesser = Connection::open(server.address()).unwrap();
                while refused.load(Ordering::Relaxed) < LOGINS {
                    // A name of its own each time, so that no lockout spares the work.
                    let user = format!("absent-{}", names.fetch_add(1, Ordering::Relaxed)).into();
                    let login = Command::Auth { user, password: "a guess 1234".into() };
                    assert_eq!(guesser.call(&login).unwrap().unwrap_err().code, "SRV-008");
                    refused.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for count in 1..=LOGINS {
            wait::until("one more login is refused", || {
                let answer = ordinary.call(&Command::Get { key: "k".into() }).unwrap();
                assert_eq!(answer, Ok(Reply::Value("v".into())));
                (refused.load(Ordering::Relaxed) >= count).then_some(())
            });
        }
    });
}
