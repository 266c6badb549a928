//! Keys as the variables of a program.

use vaylix_testkit::Server;
use vaylix_testkit::port::Port;
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::wire::Connection;

use super::{Folder, await_line, finish, server_with, set};

#[test]
fn the_program_replaces_the_client_and_has_the_keys_but_no_login() {
    let keys =
        [("app/db/host", "base"), ("app/motto", "a 'b' $c"), ("app/tz", "CET"), ("prod/db/host", "prod")];
    let (server, _) = server_with(&keys);
    let folder = Folder::new();
    let script = r#"echo "$$|$DB_HOST|$MOTTO|$TZ|$(env | grep -c ^VAYLIX_)"; exit 7"#;
    let warning = "[WARN] [client.run] existing environment variables take precedence over the keys for TZ; \
                   pass --override to replace them\n";
    for (options, zone, warning) in [(&[][..], "UTC", warning), (&["--override"], "CET", "")] {
        let words = [&["run", "--prefix", "app/", "--prefix", "prod/"], options, &["--", "sh", "-c", script]];
        let mut client = folder.client(&[server.address()], &words.concat());
        client.env("VAYLIX_PASSWORD", "vaylix").env("VAYLIX_HOST", "vaylix://a:b@127.0.0.1");
        client.env_remove("VAYLIX_TEST_HASHES");
        let client = Process::spawn(client).unwrap();
        let expected = format!("{warning}{}|prod|a 'b' $c|{zone}|0", client.id());
        assert_eq!(finish(client), (expected, Some(7)));
    }
}

#[test]
fn the_program_does_not_start_without_its_keys() {
    let (mut server, _) = server_with(&[("app/a", "1"), ("bad/path", "/tmp")]);
    let folder = Folder::new();
    let run = |server: &_, options: &[&str]| {
        folder.finish(server, &[&["run", "--prefix"], options, &["--", "touch", "started"]].concat())
    };
    for (options, reason) in [
        (&["app/", "--prefix", "ap/"][..], r#"no key begins with "ap/""#),
        (&["app"], "use --prefix app/"),
        (&["bad/", "--restart"], "the variable PATH"),
    ] {
        let (output, status) = run(&server, options);
        assert!(output.starts_with("[CLI-008]") && output.contains(reason), "{output}");
        assert_eq!((status, folder.read("started")), (Some(1), None));
    }
    for options in [&["--allow-empty"][..], &["--allow-empty", "--restart"]] {
        let words = [&["run", "--prefix", "ap/"], options, &["--", "./missing"]].concat();
        assert_eq!(folder.finish(&server, &words).1, Some(127));
    }
    server.kill().unwrap();
    assert_eq!((run(&server, &["app/"]).1, folder.read("started")), (Some(3), None));
}

#[test]
fn only_another_variable_restarts_the_program() {
    let port = Port::reserve();
    let mut server = Server::start(&["--port", &port.number.to_string()]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    set(&mut connection, &[("app/a", "1"), ("app/b", "1")]);
    let folder = Folder::new();
    let script = r#"trap 'echo stop >> log; exit 9' TERM; trap 'echo hup >> log' HUP
        echo "start $A $B" >> log; while :; do sleep 1 & wait; done"#;
    let client = folder.start(&server, &["run", "--prefix", "app/", "--restart", "--", "sh", "-c", script]);
    folder.await_text("log", "start 1 1\n");
    client.signal("HUP").unwrap();
    folder.await_text("log", "start 1 1\nhup\n");
    // The same value, a variable that the environment has, a lost server, and a key that is refused.
    set(&mut connection, &[("app/a", "1"), ("app/tz", "CET")]);
    server.kill().unwrap();
    server.restart().unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    set(&mut connection, &[("app/ld_preload", "x"), ("app/a", "2"), ("app/b", "2")]);
    await_line(&client, "the program keeps its current environment");
    assert_eq!(folder.read("log").unwrap(), "start 1 1\nhup\n");
    assert_eq!(folder.finish(&server, &["del", "app/ld_preload"]).1, Some(0));
    folder.await_text("log", "start 1 1\nhup\nstop\nstart 2 2\n");
    client.signal("TERM").unwrap();
    assert_eq!(finish(client).1, Some(9));
}

/// `nohup vaylix-client run …` must protect the program as `nohup PROGRAM` does.
#[test]
fn a_signal_that_was_ignored_at_the_start_stays_ignored() {
    let (server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let script = "echo started; until [ -e end ]; do sleep 0.1; done; kill -HUP $$; exit 7";
    let direct = folder
        .client(&[server.address()], &["run", "--prefix", "app/", "--restart", "--", "sh", "-c", script]);
    let mut command = isolated("nohup");
    command.arg(direct.get_program()).args(direct.get_args()).current_dir(&folder.0);
    command.envs(direct.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let client = Process::spawn(command).unwrap();
    await_line(&client, "started");
    client.signal("HUP").unwrap();
    folder.write("end", "");
    assert_eq!(finish(client).1, Some(7));
}

#[test]
fn a_restart_kills_all_processes_that_ignore_sigterm() {
    let (server, mut connection) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let script = r#"if [ $A = 2 ]; then kill -0 $(cat child) 2>/dev/null; exit $((4 + $?)); fi
        trap '' TERM; sleep 600 & echo $! > child; echo started; wait"#;
    let words = ["run", "--prefix", "app/", "--restart", "--grace", "1", "--", "sh", "-c", script];
    let client = folder.start(&server, &words);
    await_line(&client, "started");
    set(&mut connection, &[("app/a", "2")]);
    let (output, status) = finish(client);
    assert!(output.contains("killing it") && status == Some(5), "{status:?}: {output}");
}

#[test]
fn a_restart_takes_the_variables_of_the_time_when_the_program_has_ended() {
    let (server, mut connection) = server_with(&[("app/a", "good")]);
    let folder = Folder::new();
    let script = "trap '' TERM; echo start $A; until [ -e end ]; do sleep 0.1; done";
    let words = ["run", "--prefix", "app/", "--restart", "--grace", "600", "--", "sh", "-c", script];
    let client = folder.start(&server, &words);
    await_line(&client, "start good");
    set(&mut connection, &[("app/a", "typo")]);
    await_line(&client, "restarting");
    set(&mut connection, &[("app/a", "mended")]);
    await_line(&client, "changed again");
    folder.write("end", "");
    let (output, status) = finish(client);
    assert!(output.ends_with("start mended") && status == Some(0), "{output}");
}

#[test]
fn a_signal_that_the_program_survives_does_not_end_the_restarts() {
    let (server, mut connection) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let script = "trap 'echo threads' QUIT; echo start $A; [ $A = 2 ] || while :; do sleep 1 & wait; done";
    let words = ["run", "--prefix", "app/", "--restart", "--grace", "1", "--", "sh", "-c", script];
    let client = folder.start(&server, &words);
    await_line(&client, "start 1");
    client.signal("QUIT").unwrap();
    await_line(&client, "threads");
    set(&mut connection, &[("app/a", "2")]);
    await_line(&client, "start 2");
}
