//! The network applies the faults that are set to the bytes that it carries.

// The network finds the process behind a connection through /proc.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::{Link, Network, Party};

/// Long enough that what has not arrived will not.
const QUIET_TIME: Duration = Duration::from_millis(150);

/// Node 0 is this process and listens nowhere, node 1 a server that sends everything back; no process of ours, so it cannot be told from
/// clients by what it opens.
struct Setup {
    network: Network,
}

impl Setup {
    fn start() -> Self {
        let network = Network::start(2).unwrap();
        network.set_process(0, std::process::id());
        network.set_process(1, 0);
        network.attach(1, echo());
        Self { network }
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.network.address(1)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    fn set_link(&self, there: Link, back: Link) {
        self.network.set(Party::Node(0), Party::Node(1), there);
        self.network.set(Party::Node(1), Party::Node(0), back);
    }
}

fn echo() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            std::thread::spawn(move || {
                let mut out = stream.try_clone().unwrap();
                // It ends when either side breaks off, which is what some of the tests are about.
                let _ = std::io::copy(&mut stream, &mut out);
            });
        }
    });
    address
}

fn expect_bytes(stream: &mut TcpStream, text: &str) {
    let mut read = vec![0; text.len()];
    stream.read_exact(&mut read).unwrap();
    assert_eq!(String::from_utf8(read).unwrap(), text);
}

fn expect_nothing(stream: &mut TcpStream) {
    stream.set_read_timeout(Some(QUIET_TIME)).unwrap();
    let error = stream.read(&mut [0]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{error}");
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
}

fn expect_reset(stream: &mut TcpStream) {
    let error = stream.read(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[test]
fn bytes_pass_in_both_directions() {
    let setup = Setup::start();
    let mut stream = setup.connect();
    stream.write_all(b"hello").unwrap();
    expect_bytes(&mut stream, "hello");
    let (here, there) = (Party::Node(0), Party::Node(1));
    assert_eq!(
        [(here, there), (there, here)].map(|(from, to)| setup.network.carried_bytes(from, to)),
        [5, 5]
    );
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0, "the end is passed on as well");
}

#[test]
fn a_dropped_direction_is_silent_until_it_heals() {
    for (there, back) in [(Link::Drop, Link::Pass), (Link::Pass, Link::Drop)] {
        let setup = Setup::start();
        let mut old = setup.connect();
        old.write_all(b"1").unwrap();
        expect_bytes(&mut old, "1");
        setup.set_link(there, back);
        old.write_all(b"2").unwrap();
        let mut new = setup.connect();
        new.write_all(b"3").unwrap();
        expect_nothing(&mut old);
        expect_nothing(&mut new);
        setup.network.heal();
        expect_bytes(&mut old, "2");
        expect_bytes(&mut new, "3");
    }
}

#[test]
fn a_reset_link_breaks_old_connections_and_new_ones() {
    let setup = Setup::start();
    let mut old = setup.connect();
    old.write_all(b"1").unwrap();
    expect_bytes(&mut old, "1");
    setup.set_link(Link::Pass, Link::Reset);
    expect_reset(&mut old);
    setup.set_link(Link::Reset, Link::Pass);
    expect_reset(&mut setup.connect());
    setup.network.heal();
    setup.network.detach(1);
    expect_reset(&mut setup.connect());
}

#[test]
fn a_short_reset_is_not_missed() {
    let setup = Setup::start();
    let mut stream = setup.connect();
    stream.write_all(b"1").unwrap();
    expect_bytes(&mut stream, "1");
    setup.set_link(Link::Reset, Link::Pass);
    setup.network.heal();
    expect_reset(&mut stream);
    setup.connect().write_all(b"2").unwrap();
}

#[test]
fn only_the_given_link_is_cut() {
    let setup = Setup::start();
    setup.network.set_both(Party::Clients, Party::Node(1), Link::Drop);
    let mut stream = setup.connect();
    stream.write_all(b"from node 0").unwrap();
    expect_bytes(&mut stream, "from node 0");

    // The same process, but no longer a node.
    setup.network.detach(0);
    let mut stream = setup.connect();
    stream.write_all(b"from outside").unwrap();
    expect_nothing(&mut stream);
    setup.network.heal();
    expect_bytes(&mut stream, "from outside");
}

#[test]
fn links_delay_bytes_as_set() {
    let setup = Setup::start();
    let took = |there, bytes: usize| {
        setup.set_link(there, Link::Pass);
        let mut stream = setup.connect();
        let start = Instant::now();
        stream.write_all(&vec![b'x'; bytes]).unwrap();
        stream.read_exact(&mut vec![0; bytes]).unwrap();
        start.elapsed()
    };
    let delay = Duration::from_millis(80);
    assert!(took(Link::Delay(delay), 5) >= delay);
    assert!(took(Link::Bandwidth(100_000), 20_000) >= Duration::from_millis(190));
    assert!(took(Link::Lossy { delay: Duration::ZERO, one_in: 1, stall: delay }, 5) >= delay);
    // A delay is no limit: what is on its way at the same time arrives at the same time. One after the other, the parts of a megabyte
    // would take longer than any test may.
    assert!(took(Link::Delay(Duration::from_secs(1)), 1 << 20) < TIMEOUT);
}
