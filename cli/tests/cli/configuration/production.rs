//! `run` and `render` through outages, refused values and signals.

use std::fs::{self, Permissions};
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use vaylix_testkit::port::Port;
use vaylix_testkit::process::Process;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, wait};

use super::{Folder, await_line, finish, server_with, set};

fn render<'a>(options: &[&'a str]) -> Vec<&'a str> {
    [&["render", "template", "--prefix", "app/", "--to", "out"], options].concat()
}

fn run<'a>(options: &[&'a str], script: &'a str) -> Vec<&'a str> {
    [&["run", "--prefix", "app/"], options, &["--", "sh", "-c", script]].concat()
}

/// A proxy that passes as many bytes of answers as `allowance` has, and then closes each connection.
fn proxy(server: SocketAddr, allowance: Arc<AtomicUsize>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let copy = |mut from: TcpStream, mut to: TcpStream, allowance: Arc<AtomicUsize>| {
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(len @ 1..) = from.read(&mut bytes) {
                let spend = |left: usize| Some(left.saturating_sub(len));
                let left = allowance.try_update(Ordering::SeqCst, Ordering::SeqCst, spend).unwrap();
                if left < len || to.write_all(&bytes[..len]).is_err() {
                    break;
                }
            }
            // The other direction may have closed it.
            drop(to.shutdown(Shutdown::Both));
        });
    };
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(server) else { return };
            copy(near.try_clone().unwrap(), far.try_clone().unwrap(), Arc::new(usize::MAX.into()));
            copy(far, near, Arc::clone(&allowance));
        }
    });
    address
}

#[test]
fn a_revision_that_an_outage_cuts_counts_only_when_it_is_whole() {
    let (server, mut connection) = server_with(&[("app/certificate", "1"), ("other/key", "1")]);
    let allowance = Arc::new(AtomicUsize::new(usize::MAX));
    let address = proxy(server.address(), Arc::clone(&allowance));
    let folder = Folder::new();
    folder.write("template", "{{ keys.certificate[:1] }}{{ keys.key[:1] }} ");
    let mut client = folder.client(&[], &render(&["--prefix", "other/", "--exec", "cat out >> log"]));
    client.env("VAYLIX_URL", format!("vaylix://vaylix:vaylix@{address}?compression=none"));
    let client = Process::spawn(client).unwrap();
    folder.await_text("log", "11 ");
    let large = "2".repeat(40_000);
    allowance.store(60_000, Ordering::SeqCst);
    set(&mut connection, &[("app/certificate", &large), ("other/key", &large)]);
    await_line(&client, "out is unchanged: the servers are unreachable");
    assert_eq!(folder.read("log").unwrap(), "11 ");
    allowance.store(usize::MAX, Ordering::SeqCst);
    await_line(&client, "a server is reachable again");
    folder.await_text("log", "11 22 ");
    // The watch of the other prefix brings no change that proves it complete.
    set(&mut connection, &[("app/certificate", "3")]);
    folder.await_text("log", "11 22 32 ");
}

#[test]
fn the_workers_of_a_server_get_sigterm_only_when_it_has_ended() {
    const SERVER: &str = r#"
        sub note { open my $log, ">>", "log"; print $log @_ }
        my $name = fork ? "server " : "worker ";
        $SIG{TERM} = sub { sleep 1 if $name eq "server "; note $name; exit };
        note "up ";
        sleep 1 while 1"#;
    let (server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let client = folder.start(&server, &["run", "--prefix", "app/", "--restart", "--", "perl", "-e", SERVER]);
    folder.await_text("log", "up up ");
    client.signal("TERM").unwrap();
    folder.await_text("log", "up up server worker ");

    // This wrapper waits for a process to which it passes nothing on.
    let wrapper =
        r#"$SIG{TERM} = sub {}; system "echo up > log; exec sleep 1000"; system "echo ended > log""#;
    let words = ["run", "--prefix", "app/", "--restart", "--grace", "2", "--", "perl", "-e", wrapper];
    let client = folder.start(&server, &words);
    folder.await_text("log", "up\n");
    client.signal("TERM").unwrap();
    folder.await_text("log", "ended\n");
}

#[test]
fn the_local_copy_has_no_excluded_key() {
    let mut server = Server::start(&[]).unwrap();
    set(&mut Connection::login(server.address()).unwrap(), &[("app/a", "1"), ("app/tls/key", "2")]);
    let folder = Folder::new();
    let cached = run(&["--cache", "copy", "--exclude", "tls/*"], "echo $A");
    assert_eq!(folder.finish(&server, &cached), ("1".to_owned(), Some(0)));
    assert_eq!(folder.read("copy").unwrap(), r#"{"vaylix_cache":1,"layers":[["app/",{"a":"MQ=="}]]}"#);
    let without_any =
        run(&["--cache", "all", "--prefix", "app/tls/", "--exclude", "key", "--exclude", "tls/*"], "echo $A");
    assert_eq!(folder.finish(&server, &without_any).1, Some(0));
    server.kill().unwrap();
    let (said, status) = folder.finish(&server, &without_any);
    assert!(status == Some(0) && said.ends_with("\n1"), "{said}");
}

#[test]
fn without_a_server_they_wait_or_start_from_the_last_good_keys() {
    let port = Port::reserve();
    let mut server = Server::start(&["--port", &port.number.to_string()]).unwrap();
    set(&mut Connection::login(server.address()).unwrap(), &[("app/a", "1")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    let cached = run(&["--cache", "copy"], "echo $A");
    assert_eq!(folder.finish(&server, &cached), ("1".to_owned(), Some(0)));
    assert_eq!(fs::metadata(folder.0.path().join("copy")).unwrap().mode() & 0o777, 0o600);
    set(&mut Connection::login(server.address()).unwrap(), &[("app/a", "2")]);
    let refused = render(&["--cache", "copy", "--check", "false"]);
    assert_eq!(folder.finish(&server, &refused).1, Some(1));
    // Neither a refused login nor another kind of file leads to the copy.
    assert_eq!(folder.finish(&server, &[&["--password", "wrong"], &cached[..]].concat()).1, Some(1));
    assert_eq!(folder.finish(&server, &run(&["--cache", "template"], "true")).1, Some(1));
    assert_eq!(folder.read("template").unwrap(), "{{ keys.a }}");

    server.kill().unwrap();
    assert_eq!(folder.finish(&server, &run(&["--cache", "none"], "true")).1, Some(3));
    assert_eq!(folder.finish(&server, &run(&["--cache", "copy", "--prefix", "b/"], "true")).1, Some(3));
    let waiting = folder.start(&server, &run(&["--wait"], "echo got $A"));
    let rendering = folder.start(&server, &render(&["--cache", "copy"]));
    let supervising = folder.start(&server, &run(&["--wait", "--restart"], "echo got $A"));
    await_line(&supervising, "waiting for a server");
    supervising.signal("HUP").unwrap();
    await_line(&waiting, "waiting for a server");
    await_line(&rendering, "starting with the cached keys: [CLI-003] No Connection");
    folder.await_text("out", "1");
    server.restart().unwrap();
    await_line(&waiting, "got 2");
    await_line(&supervising, "got 2");
    await_line(&rendering, "a server is reachable again");
    folder.await_text("out", "2");
}

#[test]
fn a_file_that_is_refused_in_its_place_is_taken_back_also_after_a_kill() {
    let (server, mut connection) = server_with(&[("app/a", "bad")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    let once = |options: &[&str]| {
        let checked = ["--once", "--check", "grep -q good out", "--exec", "cat out >> log"];
        folder.finish(&server, &render(&[&checked, options].concat())).1
    };
    assert_eq!(once(&[]), Some(1));
    assert_eq!(folder.names(), ["template"]);
    set(&mut connection, &[("app/a", "good")]);
    assert_eq!(once(&["--mode", "640"]), Some(0));
    set(&mut connection, &[("app/a", "bad")]);
    for is_killed in [false, true] {
        let check = "echo checking; while kill -0 $PPID; do sleep 0.1; done";
        let mut client =
            folder.start(&server, &render(&["--check", check, "--timeout", "600", "--mode", "644"]));
        await_line(&client, "checking");
        assert_eq!(folder.read("out").unwrap(), "bad");
        if is_killed {
            client.kill().unwrap();
            assert_eq!(once(&[]), Some(1));
        } else {
            client.signal("TERM").unwrap();
            client.wait().unwrap();
        }
        assert_eq!(folder.read("out").unwrap(), "good");
        assert_eq!(fs::metadata(folder.0.path().join("out")).unwrap().mode() & 0o777, 0o640);
        assert_eq!(folder.names(), ["log", "out", "template"]);
    }
    assert_eq!(folder.read("log").unwrap(), "good");
}

#[test]
fn without_renames_the_file_stays_the_same_file() {
    let (server, mut connection) = server_with(&[("app/a", "good")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    folder.write("out", "a longer text");
    fs::hard_link(folder.0.path().join("out"), folder.0.path().join("mounted")).unwrap();
    let words = render(&["--once", "--no-rename", "--check", "grep -q good mounted"]);
    assert_eq!(folder.finish(&server, &words).1, Some(0));
    set(&mut connection, &[("app/a", "a bad value")]);
    assert_eq!(folder.finish(&server, &words).1, Some(1));
    assert_eq!(folder.read("mounted").unwrap(), "good");
    assert_eq!(folder.names(), ["mounted", "out", "template"]);
}

#[test]
fn sighup_reads_the_template_again_and_a_deleted_file_comes_back() {
    let (server, mut connection) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let out = folder.0.path().join("out");
    folder.write("template", "old {{ keys.a }}");
    folder.write("out", "");
    fs::set_permissions(&out, Permissions::from_mode(0o644)).unwrap();
    let client = folder.start(&server, &render(&[]));
    folder.await_text("out", "old 1");
    folder.write("template", "{{ env.TZ }} {{ env.VAYLIX_URL is defined }} {{ keys.a | int }}");
    client.signal("HUP").unwrap();
    folder.await_text("out", "UTC false 1");
    folder.write("template", "{{ broken");
    client.signal("HUP").unwrap();
    await_line(&client, "keeping the previous template");
    set(&mut connection, &[("app/a", "2")]);
    folder.await_text("out", "UTC false 2");
    set(&mut connection, &[("app/a", "bad")]);
    await_line(&client, "out is unchanged");
    fs::remove_file(&out).unwrap();
    folder.await_text("out", "UTC false 2");
    assert_eq!(fs::metadata(&out).unwrap().mode() & 0o777, 0o644);
}

#[test]
fn a_program_gets_further_signals_and_ends_with_its_killed_client() {
    let (server, _) = server_with(&[("app/http_proxy", "p"), ("app/PATH", "x")]);
    let folder = Folder::new();
    let script = "trap 'echo winch' WINCH; trap 'echo alarm' ALRM; trap '' TERM
        sleep 600 & echo started $http_proxy; while :; do wait; done";
    let client = folder.start(&server, &run(&["--restart", "--keep-case", "--exclude", "PATH"], script));
    await_line(&client, "started p");
    for (signal, line) in [("WINCH", "winch"), ("ALRM", "alarm")] {
        client.signal(signal).unwrap();
        await_line(&client, line);
    }
    client.signal("KILL").unwrap();
    // The output ends when the program and its child have ended.
    await_line(&client, "killing its program");
    assert_eq!(client.next_line().unwrap(), None);
    assert_eq!(finish(client).1, None);
}

#[test]
fn of_five_instances_four_keep_serving_while_one_refuses_a_value() {
    const INSTANCES: usize = 5;
    let (server, mut connection) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let script = r#"if [ $A = bad ] && [ ! -e mended ]; then echo refused >> log; exit 3; fi
        trap 'echo down >> log; exit' TERM; echo "up $A" >> log; while :; do sleep 1 & wait; done"#;
    let words = run(&["--restart", "--lock", "locks/app", "--min-uptime", "1"], script);
    let clients: Vec<_> = (0..INSTANCES).map(|_| folder.start(&server, &words)).collect();
    let mut log = "up 1\n".repeat(INSTANCES);
    folder.await_text("log", &log);

    set(&mut connection, &[("app/a", "bad")]);
    clients
        .iter()
        .for_each(|client| await_line(client, "an instance has failed or was stopped while trying"));
    log += "down\nrefused\nup 1\n";
    folder.await_text("log", &log);

    // One instance tries the next change.
    set(&mut connection, &[("app/b", "1")]);
    clients
        .iter()
        .for_each(|client| await_line(client, "an instance has failed or was stopped while trying"));
    log += "down\nrefused\nup 1\n";
    folder.await_text("log", &log);

    // A new instance starts with the current keys.
    let late = folder.start(&server, &words);
    await_line(&late, "locks/app/trial shows a halted");
    assert_eq!(finish(late).1, Some(3));
    log += "refused\n";

    folder.write("mended", "");
    assert_eq!(folder.finish(&server, &["del", "locks/app/trial"]).1, Some(0));
    log += &"down\nup bad\n".repeat(INSTANCES);
    folder.await_text("log", &log);
    wait::until("the last trial has ended", || {
        (folder.finish(&server, &["get", "locks/app/trial"]).1 == Some(1)).then_some(())
    });
}

#[test]
fn a_change_that_is_taken_back_during_the_wait_for_the_lock_restarts_nothing() {
    let (server, mut connection) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let holder = folder.start(&server, &["lock", "turn", "--", "sh", "-c", "echo held; exec sleep 600"]);
    await_line(&holder, "held");
    let words =
        run(&["--restart", "--lock", "turn", "--min-uptime", "600"], "echo up $A >> log; exec sleep 600");
    let client = folder.start(&server, &words);
    folder.await_text("log", "up 1\n");
    set(&mut connection, &[("app/a", "2")]);
    await_line(&client, "waiting for the lock");
    set(&mut connection, &[("app/a", "1")]);
    holder.signal("TERM").unwrap();
    finish(holder);
    // This client is behind the other one in the queue.
    assert_eq!(folder.finish(&server, &["lock", "turn", "--", "true"]).1, Some(0));
    assert_eq!(folder.read("log").unwrap(), "up 1\n");

    // An instance that is stopped during its trial does not halt the others.
    set(&mut connection, &[("app/a", "3")]);
    folder.await_text("log", "up 1\nup 3\n");
    assert_eq!(folder.finish(&server, &["get", "turn/trial"]).1, Some(0));
    client.signal("TERM").unwrap();
    finish(client);
    assert_eq!(folder.finish(&server, &["get", "turn/trial"]).1, Some(1));
}

#[test]
fn a_start_during_a_refused_value_takes_the_last_good_keys() {
    let (server, mut connection) = server_with(&[("app/a", "good")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    folder.write("copy", r#"{"vaylix_cache":1,"layers":[["app/",{"a":"#);
    let echo = run(&["--cache", "copy"], "echo $A");
    assert!(folder.finish(&server, &echo).0.ends_with("good"), "a damaged copy is written again");

    set(&mut connection, &[("app/a", "no\0variable")]);
    assert!(folder.finish(&server, &echo).0.ends_with("good"));

    set(&mut connection, &[("app/a", "bad")]);
    let checked = ["--cache", "copy", "--check", "grep -q good {}"];
    assert_eq!(folder.finish(&server, &render(&[&checked[..], &["--once"]].concat())).1, Some(1));
    let _rendering = folder.start(&server, &render(&checked));
    folder.await_text("out", "good");
    let script = "[ $A != bad ] || exit 3; echo $A > up; exec sleep 600";
    let words = run(&["--cache", "copy", "--restart", "--lock", "locks/app", "--min-uptime", "2"], script);
    let running = folder.start(&server, &words);
    await_line(&running, "an instance has failed or was stopped while trying the new values");
    folder.await_text("up", "good\n");

    set(&mut connection, &[("app/a", "good-again")]);
    folder.await_text("out", "good-again");
    folder.await_text("up", "good-again\n");
}

#[test]
fn a_file_is_not_checked_while_another_client_tries_one_in_its_folder() {
    let (server, _connection) = server_with(&[("app/a", "good"), ("other/a", "bad")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    let slow = "echo checking; sleep 1; false";
    let other = ["render", "template", "--prefix", "other/", "--to", "other.out", "--once", "--check", slow];
    let other = folder.start(&server, &other);
    await_line(&other, "checking");
    let words = render(&["--once", "--timeout", "600", "--check", "! grep -q bad *out"]);
    assert_eq!(folder.finish(&server, &words).1, Some(0));
}
