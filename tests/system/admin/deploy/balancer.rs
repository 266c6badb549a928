//! HAProxy in front of a cluster.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::certificates::{Authority, Directory, Validity};
use vaylix_testkit::port::Port;
use vaylix_testkit::process::{TIMEOUT, isolated};
use vaylix_testkit::timeouts::FAST_ELECTIONS;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Server, binary, wait};

use super::{Program, deployed};

/// How long an attempt may take before the client begins again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

const WRITES: usize = 50;
const SESSIONS: usize = 10;

/// HAProxy, and the ports of its two listeners.
struct Balancer {
    writes: Port,
    reads: Port,
    _program: Program,
}

impl Balancer {
    /// Starts HAProxy with this file for these nodes, each an address for clients and the port of its probes. Relative paths
    /// in the file are those of its directory.
    fn start(config: &Path, nodes: &[(String, u16); 3]) -> Self {
        let (writes, reads) = (Port::reserve(), Port::reserve());
        let haproxy = |option: &str| {
            let mut haproxy = isolated("haproxy");
            haproxy.arg(option).arg("-f").arg(config).current_dir(config.parent().unwrap());
            haproxy.env("VAYLIX_WRITES", writes.address().to_string());
            haproxy.env("VAYLIX_READS", reads.address().to_string());
            for (number, (address, probes)) in (1..).zip(nodes) {
                haproxy.env(format!("VAYLIX_N{number}"), address);
                haproxy.env(format!("VAYLIX_N{number}_ADMIN_PORT"), probes.to_string());
            }
            haproxy
        };
        let checked = haproxy("-c").output().unwrap();
        assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
        let program = Program::start(haproxy("-db").stdout(Stdio::null()).stderr(Stdio::null()));
        Self { writes, reads, _program: program }
    }
}

/// A cluster, and HAProxy in front of it.
fn start_balanced_cluster() -> (Cluster, Balancer) {
    let cluster = Cluster::start_with_proxies(3, &FAST_ELECTIONS);
    let nodes = [0, 1, 2]
        .map(|node| (cluster.addresses()[node].to_string(), cluster.admin_address(node).unwrap().port()));
    let balancer = Balancer::start(&deployed("haproxy/haproxy.cfg"), &nodes);
    (cluster, balancer)
}

/// Writes until it is acknowledged; a failed write is repeated over a new connection.
fn write(connection: &mut Option<Connection>, address: SocketAddr, key: &str) {
    let written = wait::within(&format!("{key} is written"), TIMEOUT, || {
        let mut usable = match connection.take() {
            Some(usable) => usable,
            None => Connection::login_within(address, ATTEMPT_TIMEOUT).ok()?,
        };
        match usable.call(&set_command(key, "x")) {
            Ok(Ok(Reply::Ok)) => {
                *connection = Some(usable);
                Some(())
            }
            // The node is not the leader: the balancer will choose another one.
            Ok(_) | Err(_) => None,
        }
    });
    written.unwrap();
}

/// Waits until [`SESSIONS`] new sessions in a row reach the leader.
fn await_only_the_leader(address: SocketAddr) {
    let reaches_the_leader = || {
        matches!(
            Connection::login_within(address, ATTEMPT_TIMEOUT).ok()?.call(&set_command("led", "x")),
            Ok(Ok(Reply::Ok))
        )
        .then_some(())
    };
    wait::within("every session reaches the leader", TIMEOUT, || {
        (0..SESSIONS).try_for_each(|_| reaches_the_leader())
    })
    .unwrap();
}

#[test]
#[ignore = "needs haproxy: tests/slow runs it"]
fn writes_reach_the_next_leader_when_the_leader_is_killed() {
    let (mut cluster, balancer) = start_balanced_cluster();
    let writes = balancer.writes.address();
    await_only_the_leader(writes);
    let mut connection = None;
    for number in 0..WRITES {
        write(&mut connection, writes, &format!("before:{number}"));
    }
    let leader = cluster.leader();
    cluster.kill(leader);
    write(&mut connection, writes, "again");
    await_only_the_leader(writes);
    for number in 0..WRITES {
        write(&mut connection, writes, &format!("after:{number}"));
    }
    cluster.start_node(leader).unwrap();
    cluster.await_caught_up(TIMEOUT).unwrap();
    // Everything that was acknowledged is read through the other listener.
    let keys: Vec<_> = ["before", "after"]
        .iter()
        .flat_map(|part| (0..WRITES).map(move |number| format!("{part}:{number}").into()))
        .collect();
    let found = wait::within("reads are balanced", TIMEOUT, || {
        let mut reader = Connection::login_within(balancer.reads.address(), ATTEMPT_TIMEOUT).ok()?;
        match reader.call(&Command::MGet { keys: keys.clone() }).ok()? {
            Ok(Reply::Strings(values)) => Some(values),
            _ => None,
        }
    });
    assert!(found.unwrap().iter().all(Option::is_some));
}

#[test]
#[ignore = "needs haproxy: tests/slow runs it"]
fn writes_reach_the_next_leader_when_the_leader_is_stopped() {
    let (mut cluster, balancer) = start_balanced_cluster();
    let writes = balancer.writes.address();
    let mut connection = None;
    write(&mut connection, writes, "before");
    let leader = cluster.leader();
    assert!(cluster.stop(leader).unwrap().success());
    write(&mut connection, writes, "again");
    assert_ne!(cluster.leader(), leader);
}

/// A name server that knows no name until it is told an address, which every name then has.
struct NameServer {
    address: SocketAddr,
    /// 0 for none.
    known: Arc<AtomicU32>,
    queries: Arc<AtomicUsize>,
}

impl NameServer {
    fn start() -> Self {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let (known, queries) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicUsize::new(0)));
        let this =
            Self { address: socket.local_addr().unwrap(), known: known.clone(), queries: queries.clone() };
        // Ends with the test process.
        thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((len, client)) = socket.recv_from(&mut query) {
                let answer = answer(&query[..len], known.load(Ordering::Relaxed));
                // HAProxy may be gone.
                _ = socket.send_to(&answer, client);
                queries.fetch_add(1, Ordering::Relaxed);
            }
        });
        this
    }
}

/// The answer of a name server where every name has this address, or where no name is known.
fn answer(query: &[u8], known: u32) -> Vec<u8> {
    const HEADER: usize = 12;
    const IPV4: u8 = 1;
    let name = query[HEADER..].iter().position(|&byte| byte == 0).unwrap() + 1;
    let question = &query[HEADER..HEADER + name + 4];
    let has_address = known != 0 && question[name + 1] == IPV4;
    // A name without an address of the kind that was asked for is known all the same.
    let code = if known == 0 { 3 } else { 0 };
    let mut answer = query[..2].to_vec();
    answer.extend([0x81, 0x80 | code, 0, 1, 0, u8::from(has_address), 0, 0, 0, 0]);
    answer.extend(question);
    if has_address {
        // The name of the question, IPv4, Internet, for a second, four bytes.
        answer.extend([0xc0, 12, 0, IPV4, 0, 1, 0, 0, 0, 1, 0, 4]);
        answer.extend(known.to_be_bytes());
    }
    answer
}

#[test]
#[ignore = "needs haproxy: tests/slow runs it"]
fn a_node_stays_when_its_name_is_unknown_and_is_followed_to_another_address() {
    let first = Server::start(&[]).unwrap();
    let (port, probes) = (first.address().port(), first.admin_address().unwrap().port());
    let names = NameServer::start();
    let dir = TempDir::new().unwrap();
    let config = dir.path().join("haproxy.cfg");
    let own = fs::read_to_string(deployed("haproxy/haproxy.cfg")).unwrap();
    // With these times a node would be taken out at the first name that is given up.
    let hold =
        ["nx", "other", "refused", "timeout"].map(|status| format!("    hold {status} 1ms\n")).concat();
    let changed = own
        .replace("    parse-resolv-conf\n", &format!("    nameserver test {}\n{hold}", names.address))
        .replace("timeout resolve 1s", "timeout resolve 10ms")
        .replace("timeout retry 1s", "timeout retry 10ms");
    assert!(changed.contains("nameserver test") && changed.matches(" 10ms").count() == 2, "{changed}");
    fs::write(&config, changed).unwrap();
    let node = || (format!("localhost:{port}"), probes);
    let balancer = Balancer::start(&config, &[node(), node(), node()]);
    let writes = balancer.writes.address();
    write(&mut None, writes, "before");
    let answered = names.queries.load(Ordering::Relaxed);
    wait::until("HAProxy has asked in vain a hundred times", || {
        (names.queries.load(Ordering::Relaxed) > answered + 100).then_some(())
    });
    // A node that was taken out would not come back before its name is known.
    write(&mut None, writes, "after");

    let moved = Ipv4Addr::new(127, 0, 0, 2);
    let (bind, port, probes) = (moved.to_string(), port.to_string(), probes.to_string());
    let flags = ["--bind", &bind, "--port", &port, "--admin-bind", &bind, "--admin-port", &probes];
    let second = Server::start(&flags).unwrap();
    names.known.store(moved.into(), Ordering::Relaxed);
    wait::until("HAProxy uses the other address", || {
        write(&mut None, writes, "moved");
        let get = Command::Get { key: "moved".into() };
        let found = Connection::login_within(second.address(), ATTEMPT_TIMEOUT).ok()?.call(&get).ok()?;
        (found == Ok(Reply::Value("x".into()))).then_some(())
    });
}

#[test]
#[ignore = "needs haproxy: tests/slow runs it"]
fn documented_checks_work_with_tls() {
    let dir = TempDir::new().unwrap();
    let files = Directory::at(dir.path());
    let authority = Authority::new("site").unwrap();
    files.write("ca.pem", &authority.pem()).unwrap();
    files.put(&authority.server("node", Validity::default()).unwrap()).unwrap();
    let client = authority.client("haproxy", Validity::default()).unwrap();
    files.write("haproxy.pem", &format!("{}{}", client.cert, client.key)).unwrap();
    files.write("client.pem", &client.cert).unwrap();
    files.write("client.key", &client.key).unwrap();
    let (ca, cert, key) = (files.path("ca.pem"), files.path("server.pem"), files.path("server.key"));
    let tls = ["--ssl", "--tls-cert", &cert, "--tls-key", &key, "--metrics-bind", "127.0.0.1:0"];
    let own = fs::read_to_string(deployed("haproxy/haproxy.cfg")).unwrap();
    let documented: Vec<_> = own.split('`').filter(|text| text.starts_with("check-ssl ")).collect();
    let [verified, with_certificate] = documented[..] else { panic!("{documented:?}") };
    for (flags, check) in [
        (&[][..], verified),
        (&["--tls-client-ca", &ca], with_certificate),
        (&["--tls-client-ca", &ca, "--metrics-without-tls"], ""),
    ] {
        let server = Server::start(&[&tls, flags].concat()).unwrap();
        let probes = if check.is_empty() { server.metrics_address() } else { server.admin_address() };
        let config = dir.path().join("haproxy.cfg");
        fs::write(&config, own.replace(" check inter ", &format!(" check {check} inter "))).unwrap();
        let node = || (server.address().to_string(), probes.unwrap().port());
        let balancer = Balancer::start(&config, &[node(), node(), node()]);
        let written = wait::within(check, TIMEOUT, || {
            let mut client = binary::CLIENT.command().unwrap();
            client.args(["--ssl", "--tls-ca-cert", &ca, "--port", &balancer.writes.number.to_string()]);
            client.args(["--tls-client-cert", &files.path("client.pem")]);
            client.args(["--tls-client-key", &files.path("client.key"), "--", "set", "k", "v"]);
            client.output().unwrap().status.success().then_some(())
        });
        written.unwrap();
    }
}
