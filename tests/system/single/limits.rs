//! Every limit of a real server: what it is set to is in INFO, what is exactly at it passes, and what is one beyond it
//! has its code and harms no other client.

use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use vaylix_proto::request::{Metadata, Request};
use vaylix_proto::{Command, ErrorReply, Reply, Text};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::session::Answer;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Server, Session, wait};

use crate::support::{entries, info};

const MIB: u64 = 1 << 20;

fn ping() -> Command {
    Command::Ping { message: None }
}

fn get(key: impl Into<Text>) -> Command {
    Command::Get { key: key.into() }
}

fn pong() -> Result<Reply, ErrorReply> {
    Ok(Reply::Value("PONG".into()))
}

fn code(answer: Result<Reply, ErrorReply>) -> String {
    answer.expect_err("a refusal").code.to_string()
}

/// Waits until the server closes the connection. Returns the time.
fn wait_until_closed(stream: &mut TcpStream) -> Instant {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
    Instant::now()
}

#[test]
fn size_limits_hold_at_their_boundaries_and_are_in_info() {
    const KEY: usize = 64;
    const VALUE: usize = 512;
    const BATCH: usize = 4;
    const PAYLOAD: usize = 4096;
    const QUEUE: usize = 4;
    let numbers = [KEY, VALUE, BATCH, PAYLOAD, QUEUE].map(|number| number.to_string());
    let server = Server::start(&[
        "--max-key-bytes",
        &numbers[0],
        "--max-value-bytes",
        &numbers[1],
        "--max-keys-per-batch",
        &numbers[2],
        "--max-request-payload-bytes",
        &numbers[3],
        "--max-transaction-queue-len",
        &numbers[4],
        "--handshake-timeout-ms",
        "61000",
        "--idle-timeout-seconds",
        "62",
    ])
    .unwrap();
    let reported = info(&server);
    for (name, number) in [
        ("runtime.max_key_bytes", KEY),
        ("runtime.max_value_bytes", VALUE),
        ("runtime.max_keys_per_batch", BATCH),
        ("runtime.max_request_payload_bytes", PAYLOAD),
        ("runtime.max_transaction_queue_len", QUEUE),
        ("runtime.handshake_timeout_ms", 61_000),
        ("runtime.idle_timeout_seconds", 62),
    ] {
        assert_eq!(reported[name], number.to_string(), "{name}");
    }

    let mut client = Connection::login(server.address()).unwrap();
    let mut call = |command: &Command| client.call(command).unwrap();
    let text = |len: usize| "x".repeat(len);
    let keys = |count: usize| (0..count).map(|n| Text::from(n.to_string())).collect::<Vec<_>>();
    assert_eq!(call(&set_command(&text(KEY), "v")), Ok(Reply::Ok));
    assert_eq!(code(call(&set_command(&text(KEY + 1), "v"))), "SRV-013");
    assert_eq!(call(&set_command("k", text(VALUE))), Ok(Reply::Ok));
    assert_eq!(code(call(&set_command("k", text(VALUE + 1)))), "SRV-013");
    assert!(call(&Command::MGet { keys: keys(BATCH) }).is_ok());
    assert_eq!(code(call(&Command::MGet { keys: keys(BATCH + 1) })), "SRV-013");
    assert!(call(&Command::Del { keys: keys(BATCH) }).is_ok());
    assert_eq!(code(call(&Command::Del { keys: keys(BATCH + 1) })), "SRV-013");
    let pairs = |count: usize| keys(count).into_iter().map(|key| (key, "v".into())).collect();
    assert_eq!(call(&Command::MSet { pairs: pairs(BATCH) }), Ok(Reply::Ok));
    assert_eq!(code(call(&Command::MSet { pairs: pairs(BATCH + 1) })), "SRV-013");

    // PING takes a text of any length, so that only the payload is limited.
    let say = |len: usize| Command::Ping { message: Some(text(len).into()) };
    let payload = |command: &Command| {
        let mut body = BytesMut::new();
        Request::encode([0; 16], &Metadata::default(), command, &mut body).unwrap();
        Request::decode(body.freeze()).unwrap().payload.len()
    };
    let most = PAYLOAD - payload(&say(0));
    assert_eq!((payload(&say(most)), payload(&say(most + 1))), (PAYLOAD, PAYLOAD + 1));
    assert_eq!(call(&say(most)), Ok(Reply::Value(text(most).into())));
    assert_eq!(code(call(&say(most + 1))), "SRV-013");
    assert_eq!(call(&ping()), pong(), "the session stays");

    // Inside a transaction the answer to anything that is queued is a text.
    assert_eq!(call(&Command::Multi), Ok(Reply::Ok));
    for n in 1..QUEUE {
        assert!(call(&get(format!("k{n}"))).is_ok(), "MULTI counts as one");
    }
    assert_eq!(code(call(&get("k"))), "SRV-013");
    assert_eq!(code(call(&Command::Exec)), "SRV-100", "a refused command refuses the transaction");
    assert_eq!(call(&ping()), pong(), "the transaction is over");
}

#[test]
fn transactions_are_bounded_in_time() {
    let server = Server::start(&["--transaction-max-seconds", "1"]).unwrap();
    assert_eq!(info(&server)["runtime.transaction_max_seconds"], "1");
    let mut client = Connection::login(server.address()).unwrap();
    let begun = Instant::now();
    assert_eq!(client.call(&Command::Multi).unwrap(), Ok(Reply::Ok));
    // These requests do not prolong the transaction.
    let refusal = wait::until("the end of the transaction", || {
        Some(code(client.call(&Command::Multi).unwrap())).filter(|code| code != "SRV-014")
    });
    assert_eq!(refusal, "SRV-034");
    let age = begun.elapsed();
    assert!(age >= Duration::from_secs(1), "cut short: {age:?}");
    assert_eq!(client.call(&ping()).unwrap(), pong());
    assert_eq!(code(client.call(&Command::Exec).unwrap()), "SRV-015");
    assert_eq!(info(&server)["metrics.vaylix.server.transaction.timeout.count"], "1");
}

/// A request comes back to a connection each second, so what passes depends on how long it all takes.
#[test]
fn the_request_rate_is_limited_per_connection() {
    const BURST: u64 = 5;
    let server = Server::start(&["--request-burst", "5", "--requests-per-second", "1"]).unwrap();
    let reported = info(&server);
    assert_eq!(reported["runtime.request_burst"], "5");
    assert_eq!(reported["runtime.requests_per_second"], "1");
    let begun = Instant::now();
    let mut client = Connection::open(server.address()).unwrap();
    for _ in 0..100 {
        client.send(&ping()).unwrap();
    }
    client.flush().unwrap();
    let answers: Vec<_> = (0..100).map(|_| client.receive(&ping()).unwrap()).collect();
    let most = BURST + begun.elapsed().as_secs();
    let passed = answers.iter().filter(|answer| answer.is_ok()).count() as u64;
    assert!((BURST..=most).contains(&passed), "{passed}, and not {most} at most");
    assert!(answers[..5].iter().all(Result::is_ok));
    assert!(answers.into_iter().filter_map(Result::err).all(|refusal| refusal.code == "SRV-012"));
    // Others have buckets of their own, and this one fills up again.
    assert_eq!(Connection::open(server.address()).unwrap().call(&ping()).unwrap(), pong());
    wait::until("a token", || client.call(&ping()).unwrap().ok());

    // The same with the interactive client, whose login counts.
    let lines = |line: &str| Answer::Lines(vec![line.to_owned()]);
    let begun = Instant::now();
    let (mut session, answer) = Session::open(server.address(), &[]).unwrap();
    assert_eq!(answer, lines("OK"));
    let mut passed = 0;
    let refusal = wait::until("a refusal", || {
        let answer = session.type_line("ping").unwrap();
        passed += u64::from(answer == lines("PONG"));
        Some(answer).filter(|answer| *answer != lines("PONG"))
    });
    assert_eq!(refusal, lines("ERROR [SRV-012] Rate Limit Exceeded: request rate limit exceeded"));
    let most = BURST - 1 + begun.elapsed().as_secs();
    assert!((BURST - 1..=most).contains(&passed), "{passed}, and not {most} at most");
    wait::until("a token", || Some(()).filter(|()| session.type_line("set a 1").unwrap() == lines("OK")));
}

#[test]
fn connections_are_limited_and_released() {
    let server = Server::start(&["--max-connections", "3"]).unwrap();
    assert_eq!(info(&server)["runtime.max_connections"], "3");
    // The session of INFO has ended, or will.
    let mut users: Vec<_> = (0..3)
        .map(|_| wait::until("a free connection", || Connection::login(server.address()).ok()))
        .collect();
    let refused = Connection::login(server.address()).expect_err("the limit is reached");
    assert!(format!("{refused:#}").contains("SRV-012"), "{refused:?}");
    for user in &mut users {
        assert_eq!(user.call(&ping()).unwrap(), pong());
    }
    drop(users.pop());
    let mut next = wait::until("the released connection", || Connection::login(server.address()).ok());
    assert_eq!(next.call(&ping()).unwrap(), pong());
}

/// Keeps a session for longer than the idle timeout, with a request now and then. `None` if the server closed it, because this machine
/// was too busy to send requests in time.
fn keep_active(server: SocketAddr, idle_timeout: Duration) -> Option<()> {
    let begun = Instant::now();
    let mut session = Connection::open(server).ok()?;
    let mut last_request = begun;
    while begun.elapsed() <= 2 * idle_timeout {
        let sent = Instant::now();
        let answer = session.call(&ping());
        assert!(
            answer.is_ok() || last_request.elapsed() >= idle_timeout,
            "the session was closed: {answer:?}"
        );
        assert_eq!(answer.ok()?, pong());
        last_request = sent;
        thread::sleep(idle_timeout / 20);
    }
    Some(())
}

#[test]
fn silent_connections_are_closed_before_and_after_the_hello() {
    const HELLO: Duration = Duration::from_millis(700);
    const IDLE: Duration = Duration::from_secs(1);
    let flags = ["--handshake-timeout-ms", "700", "--idle-timeout-seconds", "1", "--disable-auth"];
    let server = Server::start(&flags).unwrap();

    let begun = Instant::now();
    let mut silent = TcpStream::connect(server.address()).unwrap();
    let took = wait_until_closed(&mut silent) - begun;
    assert!(took >= HELLO, "{took:?}");

    // Each attempt may end with a closed session, because this machine was too busy to send requests in time.
    let mut attempts = 0;
    let (begun, idle) = wait::until("a session", || {
        attempts += 1;
        let begun = Instant::now();
        let mut idle = Connection::open(server.address()).ok()?;
        idle.call(&ping()).ok()?.ok()?;
        Some((begun, idle))
    });
    let watcher = thread::spawn({
        let mut socket = idle.socket().unwrap();
        move || wait_until_closed(&mut socket)
    });
    wait::until("a session that asks stays", || {
        attempts += 1;
        keep_active(server.address(), IDLE)
    });
    let took = watcher.join().unwrap() - begun;
    assert!(took >= IDLE, "{took:?}");
    let count = wait::until("the count", || {
        attempts += 1;
        let mut session = Connection::open(server.address()).ok()?;
        let reported = entries(session.call(&Command::Info).ok()?.ok()?);
        reported["metrics.vaylix.server.connection.idle.disconnect.count"].parse::<u32>().ok()
    });
    // The silent session, and at most the failed attempts.
    assert!((1..=attempts - 2).contains(&count), "{count} in {attempts} attempts");
}

/// Sockets that are shut down however a test ends, so that no thread waits for them for ever.
struct Sockets(Vec<TcpStream>);

impl Drop for Sockets {
    fn drop(&mut self) {
        for socket in &self.0 {
            // One that the server has closed is shut down already.
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
    }
}

/// Requests of clients that do not read the answers.
struct UnreadRequests<R> {
    connections: u64,
    /// Memory that one of them may cost the server.
    held_bytes_max: u64,
    /// Requests of all of them together that are sent before it ends.
    requests: u64,
    request: R,
}

/// Clients that send as many requests as they can and read no answer: each costs a bounded amount of memory, and the requests of another
/// client are answered meanwhile.
fn check_memory_bound(unread: &UnreadRequests<impl Fn(u64) -> Command + Sync>) {
    /// Steps in which the test waits for the requests.
    const STEPS: u64 = 10;
    let server = Server::start(&["--disable-auth"]).unwrap();
    let mut ordinary = Connection::open(server.address()).unwrap();
    let value = vec![7; 200_000];
    assert_eq!(ordinary.call(&set_command("large", value)).unwrap(), Ok(Reply::Ok));
    let before = server.resident_bytes().unwrap();
    // Everything twice, because blocks of the allocator are not full; and some for what else the server does meanwhile.
    let bound = before + 2 * unread.connections * unread.held_bytes_max + 16 * MIB;
    let sent = AtomicU64::new(0);
    thread::scope(|scope| {
        let mut sockets = Sockets(Vec::new());
        for _ in 0..unread.connections {
            let mut client = Connection::open(server.address()).unwrap();
            sockets.0.push(client.socket().unwrap());
            let sent = &sent;
            scope.spawn(move || {
                // Ends with an error when the socket is shut down.
                while client.flush().is_ok() {
                    for _ in 0..50 {
                        client.send(&(unread.request)(sent.fetch_add(1, Ordering::Relaxed))).unwrap();
                    }
                }
            });
        }
        for step in 1..=STEPS {
            wait::until("more requests are sent", || {
                assert_eq!(ordinary.call(&ping()).unwrap(), pong());
                assert_eq!(ordinary.call(&set_command("own", "v")).unwrap(), Ok(Reply::Ok));
                let resident = server.resident_bytes().unwrap();
                assert!(resident < bound, "{} MiB resident, {} before", resident / MIB, before / MIB);
                (sent.load(Ordering::Relaxed) >= unread.requests * step / STEPS).then_some(())
            });
        }
    });
    assert_eq!(ordinary.call(&ping()).unwrap(), pong());
}

/// Each request, of some forty bytes, asks for 200,000: the answers up to the mark of 256 KiB, one more, and the
/// buffers for reading.
#[test]
fn slow_readers_are_bounded() {
    check_memory_bound(&UnreadRequests {
        connections: 24,
        held_bytes_max: MIB,
        requests: 24_000,
        request: |_| get("large"),
    });
}

/// Writes up to 4 MiB of each connection are under way, and 32 MiB of the newest entries stay in the memory of the log.
#[test]
fn floods_of_large_writes_are_bounded() {
    check_memory_bound(&UnreadRequests {
        connections: 8,
        held_bytes_max: 4 * MIB + 32 * MIB / 8,
        // More than would be allowed if all of it were held.
        requests: 10_000,
        request: |n| set_command(&format!("k{}", n % 64), vec![1; 20_000]),
    });
}

/// Small writes are many to a batch, and what each costs is more than its bytes.
#[test]
fn floods_of_small_writes_are_bounded() {
    check_memory_bound(&UnreadRequests {
        connections: 8,
        held_bytes_max: 4 * MIB + 32 * MIB / 8,
        requests: 100_000,
        request: |n| set_command(&format!("k{}", n % 64), "v"),
    });
}

#[test]
fn a_full_memory_refuses_what_adds_data_until_keys_are_deleted() {
    const LIMIT: u64 = 128 * MIB;
    const VALUE: u64 = 128 << 10;
    let server = Server::start(&["--memory-limit-bytes", &LIMIT.to_string()]).unwrap();
    let mut client = Connection::login(server.address()).unwrap();
    let mut call = |command: &Command| client.call(command).unwrap();
    let key = |number: u64| format!("k{number}");
    let value = "x".repeat(usize::try_from(VALUE).unwrap());
    let mut refused_at = None;
    for number in 0..2 * LIMIT / VALUE {
        if let Err(refusal) = call(&set_command(&key(number), value.clone())) {
            assert_eq!(&*refusal.code, "SRV-101");
            refused_at = Some(number);
            break;
        }
    }
    let count = refused_at.expect("no more than the limit fits");
    assert_eq!(entries(call(&Command::Health).unwrap())["memory"], "full");
    assert_eq!(call(&get(key(0))), Ok(Reply::Value(value.clone().into())), "reads go on");
    for number in 0..count / 2 {
        assert_eq!(call(&Command::Del { keys: vec![key(number).into()] }), Ok(Reply::Count(1)));
    }
    wait::until("writes go on", || call(&set_command("again", value.clone())).ok());
    assert_eq!(call(&get(key(count - 1))), Ok(Reply::Value(value.into())), "nothing is lost");
}
