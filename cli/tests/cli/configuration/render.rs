//! Keys as a file.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use vaylix_testkit::wait;

use super::{Folder, await_line, finish, server_with, set};

/// The words of a client that keeps `out` current from `template`.
fn render<'a>(options: &[&'a str]) -> Vec<&'a str> {
    [&["render", "template", "--prefix", "app/", "--to", "out"], options].concat()
}

#[test]
fn the_file_keeps_its_link_and_mode_and_an_equal_one_reloads_nothing() {
    let (server, mut connection) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let path = |name: &str| folder.0.path().join(name);
    let mode = || fs::metadata(path("out")).unwrap().permissions().mode() & 0o777;
    let once = |options: &[&str]| {
        let (output, status) =
            folder.finish(&server, &render(&[&["--once", "--exec", "cat out >> log"], options].concat()));
        assert_eq!(status, Some(0), "{output}");
    };
    folder.write("template", "\u{feff}a={{ keys.a }}\r\n");
    assert_eq!(folder.finish(&server, &render(&[])[..4]), ("a=1".to_owned(), Some(0)));
    once(&[]);
    once(&[]);
    assert_eq!((folder.read("log").unwrap(), mode()), ("a=1\n".to_owned(), 0o600));
    fs::rename(path("out"), path("real")).unwrap();
    symlink("real", path("out")).unwrap();
    fs::set_permissions(path("real"), Permissions::from_mode(0o640)).unwrap();
    set(&mut connection, &[("app/a", "2")]);
    once(&[]);
    assert_eq!((folder.read("real").unwrap(), mode()), ("a=2\n".to_owned(), 0o640));
    once(&["--mode", "644"]);
    assert_eq!(mode(), 0o644);
    assert_eq!(folder.names(), ["log", "out", "real", "template"]);
}

#[test]
fn after_any_error_the_old_file_stays() {
    let (mut server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    folder.write("out", "old");
    let check = |server: &_, template: &str, words: &[&str], reason: &str, expected: i32| {
        folder.write("template", template);
        let (output, status) = folder.finish(server, &[words, &["--exec", "touch reloaded"]].concat());
        assert!(output.contains(reason) && status == Some(expected), "{status:?}: {output}");
        assert_eq!(
            (folder.read("out").unwrap(), folder.read("template").unwrap()),
            ("old".into(), template.into())
        );
        assert_eq!(folder.names(), ["out", "template"]);
    };
    check(&server, "half\n{{ keys.b }}", &render(&[]), "template:2: undefined", 1);
    check(&server, "half\n{{ keys.a ", &render(&[]), "template:2: syntax error", 2);
    check(
        &server,
        "{% for _ in under('b/', allow_empty=true) %}x{% endfor %}\n",
        &render(&[]),
        "is empty",
        1,
    );
    check(&server, "new", &render(&["--prefix", "none/"]), "no key begins", 1);
    check(&server, "new", &render(&["--check", "grep -q old {}"]), "--check command exited with status 1", 1);
    check(
        &server,
        "new",
        &render(&["--check", "exec sleep 600 < {}", "--timeout", "1"]),
        "timed out after",
        1,
    );
    for (to, reason) in [
        ("./template", "overwrite"),
        (".", "not a regular file"),
        ("-", "omit --to"),
        ("none/out", "directory"),
        ("none/", "directory"),
    ] {
        check(&server, "new", &["render", "template", "--prefix", "app/", "--to", to], reason, 2);
    }
    server.kill().unwrap();
    check(&server, "new", &render(&[]), "No Connection", 3);
}

#[test]
fn a_failed_reload_is_repeated_also_by_the_next_start() {
    let (server, mut connection) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    let exec = ["--exec", "rm ready && cat out >> log"];
    let once = render(&[&exec[..], &["--once"]].concat());
    for _ in 0..2 {
        let (output, status) = folder.finish(&server, &once);
        assert!(output.contains("out was written, but") && status == Some(1), "{output}");
    }
    let client = folder.start(&server, &render(&exec));
    await_line(&client, "--exec command exited with status 1");
    // An emptied prefix is reported, and the reader still gets the last good file.
    assert_eq!(folder.finish(&server, &["del", "app/a"]).1, Some(0));
    await_line(&client, "out is unchanged: no key begins");
    folder.write("ready", "");
    folder.await_text("log", "1");
    folder.write("ready", "");
    set(&mut connection, &[("app/a", "2")]);
    folder.await_text("log", "12");
    wait::until("the mark is gone", || {
        (folder.names() == [".out.lock", "log", "out", "template"]).then_some(())
    });
}

#[test]
fn a_signal_leaves_neither_the_check_nor_its_file() {
    let (server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    let client =
        folder.start(&server, &render(&["--check", "echo checking {}; sleep 600; true", "--timeout", "600"]));
    await_line(&client, "checking");
    client.signal("TERM").unwrap();
    // The output ends when the check has ended too.
    assert_eq!(finish(client).1, None);
    assert_eq!(folder.names(), ["template"]);
}

#[test]
fn changes_without_a_pause_arrive_as_whole_revisions_of_all_prefixes() {
    let (server, mut connection) = server_with(&[("app/a", "0"), ("app/b", "0"), ("other/c", "0")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }} {{ keys.b }} {{ keys.c }}\n");
    let _client = folder.start(&server, &render(&["--prefix", "other/", "--exec", "cat out >> log"]));
    let mut number = 0;
    wait::until("the file has changed three times", || {
        for _ in 0..10 {
            number += 1;
            let value = &*number.to_string();
            set(&mut connection, &[("app/a", value), ("app/b", value), ("other/c", value)]);
        }
        folder.read("log").filter(|log| log.lines().count() >= 3)
    });
    folder.await_text("out", &format!("{number} {number} {number}\n"));
    for line in folder.read("log").unwrap().lines() {
        let values: Vec<_> = line.split(' ').collect();
        assert_eq!(values, [values[0]; 3]);
    }
}

#[test]
fn one_client_at_a_time_writes_a_file_and_clears_up_after_a_killed_one() {
    let (server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    let check = "echo checking {}; while kill -0 $PPID; do sleep 0.1; done";
    let mut first = folder.start(&server, &render(&["--check", check, "--timeout", "600"]));
    await_line(&first, "checking");
    let once = render(&["--once", "--exec", "! env | grep VAYLIX_URL"]);
    let (output, status) = folder.finish(&server, &once);
    assert!(output.contains("another client is already rendering it") && status == Some(1), "{output}");
    first.kill().unwrap();
    assert_eq!(folder.names(), [".out.lock", ".out.tmp", "template"]);
    assert_eq!(folder.finish(&server, &once).1, Some(0));
    assert_eq!(folder.names(), ["out", "template"]);
}

#[test]
fn the_file_of_the_output_is_not_replaced() {
    let (server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    folder.write("template", "{{ keys.a }}");
    folder.write("log", "old");
    let log = fs::File::options().append(true).open(folder.0.path().join("log")).unwrap();
    let words = ["render", "template", "--prefix", "app/", "--to", "/dev/stdout", "--once"];
    let output = folder.client(&[server.address()], &words).stdout(log).output().unwrap();
    assert_eq!((output.status.code(), folder.read("log").unwrap()), (Some(2), "old".to_owned()));
}

#[test]
fn a_template_that_exhausts_the_stack_or_the_memory_gets_an_error() {
    let (server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let chain = |link: &str| format!("{{{{ keys{} }}}}", link.repeat(100_000));
    let branches = format!("{{% if false %}}{}{{% endif %}}", "{% elif false %}".repeat(40_000));
    let nested = "{% set n = namespace(list=[]) %}{% for _ in range(99999) %}{% set n.list = [[[n.list]]] %}\
                  {% endfor %}x";
    let wide = "{{ ('a\n' * 2000000) | indent(1000) }}";
    for (template, reason, expected) in [
        (&*chain(" ~ keys"), "template: the template is too deep", 2),
        (&chain(" | first"), "template: the template is too deep", 2),
        (&chain(".a"), "template: the template is too deep", 2),
        (&branches, "template: the template is too deep", 2),
        (nested, "template: the template is too deep", 1),
        (wide, "the template needs too much", 1),
    ] {
        folder.write("template", template);
        let (output, status) = folder.finish(&server, &render(&[]));
        assert!(output.contains(reason) && status == Some(expected), "{template:.40}: {status:?}: {output}");
        assert_eq!(folder.names(), ["template"]);
    }
}

#[test]
fn a_client_whose_parent_ignores_sigchld_renders() {
    let (server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    folder.write("template", "a={{ keys.a }}");
    let client = folder.client(&[server.address()], &render(&[])[..4]);
    let mut shell = std::process::Command::new("bash");
    shell.args(["-c", "trap '' CHLD; exec \"$0\" \"$@\""]).arg(client.get_program()).args(client.get_args());
    shell.envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = shell.current_dir(folder.0.path()).output().unwrap();
    assert_eq!((String::from_utf8_lossy(&output.stdout).trim(), output.status.code()), ("a=1", Some(0)));
}
