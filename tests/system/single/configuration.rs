//! Configuration with `vaylixctl`: files, plans, comparisons, history and secrets.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use serde_json::{Map, Value, json};
use tempfile::TempDir;
use vaylix_proto::Command as DataCommand;
use vaylix_testkit::ctl::{admin_address, program};
use vaylix_testkit::outcome::{Outcome, outcome};
use vaylix_testkit::process::Process;
use vaylix_testkit::wait::until;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, control, skip, workspace};

use crate::support::at_terminal;

/// A server, and a directory in which `vaylixctl` runs.
pub(crate) struct Desk {
    server: Server,
    folder: TempDir,
}

impl Desk {
    pub(crate) fn new() -> Self {
        Self::with(&[])
    }

    pub(crate) fn with(server_flags: &[&str]) -> Self {
        Self { server: Server::start(server_flags).unwrap(), folder: TempDir::new().unwrap() }
    }

    /// The same with history for `shop/`, where passwords are secrets.
    pub(crate) fn managed() -> Self {
        let desk = Self::new();
        desk.run("prefix set shop/ --secret *password").ok();
        desk
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = program(&admin_address(&self.server), &line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.folder.path());
        command
    }

    pub(crate) fn run(&self, line: &str) -> Outcome {
        outcome(self.command(line))
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder.path().join(name), text).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.path().join(name)).unwrap()
    }

    /// Makes `shop/` equal to a YAML document, and returns the revision.
    pub(crate) fn apply(&self, yaml: &str) -> String {
        self.write("shop.yaml", yaml);
        let answer =
            self.run("key apply shop.yaml --prefix shop/ --prune --change-secrets --yes --json").json();
        answer["revision"].as_str().unwrap().to_owned()
    }

    /// The keys that `key list` shows with these options, and their values.
    fn listed(&self, options: &str) -> Value {
        let answer = self.run(&format!("key list --json {options}")).json();
        let value = |key: &Value| key.get("text").cloned().unwrap_or(json!({"base64": key["value"]}));
        let keys = answer["keys"].as_array().into_iter().flatten();
        keys.map(|key| (key["key"].as_str().unwrap().to_owned(), value(key))).collect::<Map<_, _>>().into()
    }

    pub(crate) fn keys(&self) -> Value {
        self.listed("--reveal")
    }

    /// Runs a command at a terminal, and gives one answer to each question. Returns all that it shows.
    pub(crate) fn at_terminal(&self, line: &str, answers: &[&str]) -> String {
        let mut terminal = at_terminal(&self.command(line));
        terminal.current_dir(self.folder.path()).env("TERM", "xterm");
        let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut input, mut output) = (terminal.stdin.take().unwrap(), terminal.stdout.take().unwrap());
        let (mut text, mut byte, mut answers) = (Vec::new(), [0], answers.iter());
        while output.read(&mut byte).unwrap() > 0 {
            text.push(byte[0]);
            if text.ends_with(b"[y/N] ") || text.ends_with(b"[Y/n] ") {
                input.write_all(answers.next().expect("one question too many").as_bytes()).unwrap();
            }
        }
        terminal.wait().unwrap();
        assert_eq!(answers.next(), None, "{}", String::from_utf8_lossy(&text));
        String::from_utf8(text).unwrap()
    }

    fn clear(&self) {
        Connection::login(self.server.address()).unwrap().call(&DataCommand::Clear).unwrap().unwrap();
    }
}

#[test]
fn the_sample_files_give_their_keys_or_a_refusal() {
    let (desk, samples) = (Desk::new(), format!("{}/ctl/tests/data/files", workspace::ROOT));
    let cases = std::fs::read(format!("{samples}/expected.json")).unwrap();
    for case in serde_json::from_slice::<Vec<Value>>(&cases).unwrap() {
        let mut command = desk.command("key apply --yes");
        let arguments = case["arguments"].as_array().unwrap().iter().map(|word| word.as_str().unwrap());
        command.current_dir(&samples).args(arguments);
        match case["refused"].as_str() {
            Some(message) => drop(outcome(command).failed(2, message)),
            None => drop(outcome(command).ok()),
        }
        assert_eq!(&desk.keys(), case.get("keys").unwrap_or(&json!({})), "{}", case["arguments"]);
        desk.clear();
    }
}

#[test]
fn a_terminal_gets_the_revision_of_a_write_and_the_progress_of_a_backup() {
    let desk = Desk::new();
    let written = desk.at_terminal("key put a 1", &[]);
    let revision = desk.run("key get a --json").json()["entry"]["modifiedRevision"].clone();
    assert!(written.contains(&format!("revision {}", revision.as_str().unwrap())), "{written}");
    let saved = desk.at_terminal("backup save all.json", &[]);
    assert!(saved.contains("receiving from ") && saved.contains("   0 %"), "{saved}");
}

#[test]
fn a_pipeline_executes_only_the_plan_that_was_reviewed() {
    let desk = Desk::managed();
    desk.apply("{host: db1, pool: 10, old: x}");
    desk.run("key put shopping/list milk").ok();
    desk.write("shop.yaml", "{host: db1, pool: 20, countries: [NO]}");
    let (apply, before) = ("key apply shop.yaml --prefix shop/ --prune", desk.keys());
    desk.run(apply).failed(2, "use --yes");
    let plan = desk.run(&format!("{apply} --plan")).ok();
    let (changes, id) = plan.trim_end().split_once("plan id: ").unwrap();
    assert_eq!(
        changes,
        "+ shop/countries: [\"NO\"]\n- shop/old: x\n~ shop/pool: 10 -> 20\n\
         1 to create, 1 to change, 1 to delete, 1 unchanged\n"
    );
    assert_eq!(desk.keys(), before);

    desk.run("key put shop/new 1").ok();
    let refusal = desk.run(&format!("{apply} --expect {id}")).failed(1, "SRV-108");
    assert!(refusal.contains("shop/new") && !refusal.contains("membership"), "{refusal}");
    let plan = desk.run(&format!("{apply} --plan --json")).json();
    let expect = format!("--expect {}", plan["planId"].as_str().unwrap());
    desk.write("other.yaml", "{host: db2}");
    desk.run(&format!("key apply other.yaml --prefix shop/ --prune {expect}")).failed(1, "SRV-108");
    assert!(
        desk.run(&format!("{apply} {expect}"))
            .ok()
            .ends_with("1 created, 1 changed, 2 deleted, 1 unchanged\n")
    );
    assert_eq!(
        desk.keys(),
        json!({"shop/countries": "[\"NO\"]", "shop/host": "db1", "shop/pool": "20", "shopping/list": "milk"})
    );
    assert_eq!(desk.run(&format!("{apply} --yes")).ok(), "nothing to change, 3 unchanged\n");
}

#[test]
fn ten_thousand_keys_take_one_revision_and_a_second_apply_wakes_no_watcher() {
    let desk = Desk::managed();
    let watcher = Process::spawn(desk.command("watch shop/* --keys-only --json")).unwrap();
    let next = || serde_json::from_str::<Value>(&watcher.next_line().unwrap().unwrap()).unwrap();
    while next()["kind"] != "synced" {}
    let yaml: String = (0..10_000).map(|number| format!("k{number}: {number}\n")).collect();
    let revision = desk.apply(&yaml);
    desk.apply(&yaml);
    desk.run("key put shop/last 1").ok();
    let mut changes = Vec::new();
    while changes.last().is_none_or(|change: &Value| change["key"] != "shop/last") {
        changes.extend(next()["changes"].as_array().into_iter().flatten().cloned());
    }
    assert_eq!(changes.len(), 10_001);
    assert!(changes[..10_000].iter().all(|change| change["revision"] == *revision));
    // The export of an earlier revision takes several pages.
    desk.run(&format!("key export --prefix shop/ --at {revision} --to old.env")).ok();
    let difference = desk.run("key diff old.env --prefix shop/ --prune").different();
    assert_eq!(difference, "- shop/last: 1\n0 to create, 0 to change, 1 to delete, 10000 unchanged\n");
}

#[test]
fn large_input_is_applied_up_to_the_limit_with_and_without_a_login() {
    let lines =
        |count| (0..count).map(|number| format!("K{number}={}\n", "v".repeat(100_000))).collect::<String>();
    for flags in [&[][..], &["--disable-auth"]] {
        let desk = Desk { server: Server::start(flags).unwrap(), folder: TempDir::new().unwrap() };
        desk.write("a.env", &lines(84));
        desk.run("key apply a.env --prefix shop/ --yes").failed(2, "a single apply is limited to 8.0 MiB");
        desk.write("a.env", &lines(83));
        assert!(desk.run("key apply a.env --prefix shop/ --yes").ok().contains("83 created"));
        desk.run("key diff a.env --prefix shop/").ok();
        desk.run("key apply a.env --prefix shop/ --expect wrong").failed(1, "invalid plan id");
        assert!(!desk.run("session list").ok().contains("token-"));
    }
}

#[test]
fn applying_an_export_changes_nothing() {
    let desk = Desk::new();
    desk.apply("{db: {host: db1, ports: [1, 2]}, country: NO, empty: , motd: \"a\\r\\n'b'\\n\"}");
    for target in ["a.yaml", "a.json", "a.toml", "a.env", "tree"] {
        desk.run(&format!("key export --prefix shop/ --to {target}")).ok();
        let answer = desk.run(&format!("key apply {target} --prefix shop/ --prune --yes")).ok();
        assert_eq!(answer, "nothing to change, 5 unchanged\n", "{target}");
    }
    desk.run("key export --prefix shpo/ --to a.yaml --replace").failed(1, "no keys");
    // In a prefix, * is a character like any other.
    desk.run("key put s*/a 1").ok();
    assert_eq!(desk.run("key export --prefix s*/").ok(), "a: \"1\"\n");
}

#[test]
fn prefixes_and_clusters_are_compared_without_showing_secrets() {
    let (staging, prod) = (Desk::managed(), Desk::new());
    staging.apply("{debug: on, host: db1, password: hunter2, pool: 10}");
    prod.apply("{host: db1, password: hunter3, pool: 20, replica: db2}");
    staging.write("ctl.toml", &format!("[contexts.prod]\nendpoints = ['{}']", admin_address(&prod.server)));
    let text = staging.run("key diff --prefix shop/ --config ctl.toml --with-context prod").different();
    let expected = "\n- debug: on\n~ password: (secret)\n~ pool: 10 -> 20\n+ replica: db2\n\
                    1 only in the first, 1 only in the second, 2 different, 1 equal\n";
    assert!(text.ends_with(expected) && text.contains("+++ shop/ at context prod"), "{text}");
    let json =
        staging.run("key diff --prefix shop/ --config ctl.toml --with-context prod --json").different();
    assert!(json.contains("password") && !json.contains("hunter"), "{json}");

    staging.run("key apply shop.yaml --prefix copy/ --yes").ok();
    assert!(staging.run("key diff --prefix shop/ --with copy/").ok().ends_with("0 different, 4 equal\n"));
    staging.run("key diff shop.yaml --prefix shop/ --prune").ok();
    staging.run("key diff --prefix shpo/ --with cpoy/").failed(2, "neither side has keys");
    // A failure must not look like a difference.
    staging.run("key diff missing.yaml --prefix shop/").failed(2, "missing.yaml");
    staging.run("key diff shop.yaml --prefix shop/ --disable-auth").failed(2, "log in");
    staging.run("key diff --prefix shop/ --with copy/ --strip a").failed(2, "--strip");
}

#[test]
fn secrets_are_masked_until_they_are_revealed() {
    let desk = Desk::managed();
    desk.apply("{host: db1, password: hunter1}");
    let revision = desk.apply("{host: db1, password: hunter2}");
    desk.write("next.yaml", "{password: hunter3}");
    for line in [
        "key list --values",
        &format!("key list --prefix shop/ --values --at {revision}"),
        "key history shop/password",
        "key apply next.yaml --prefix shop/ --change-secrets --plan",
        &format!("key undo {revision} --plan"),
    ] {
        let (text, json) = (desk.run(line).ok(), desk.run(&format!("{line} --json")).ok());
        assert!(text.contains("(secret)") && !text.contains("hunter"), "{line}: {text}");
        assert!(!json.contains("hunter") && !json.contains("aHVudGVy"), "{line}: {json}");
        assert!(desk.run(&format!("{line} --reveal")).ok().contains("hunter2"), "{line}");
    }
    for (line, expected) in [("watch shop/password", "(secret)"), ("watch shop/password --reveal", "hunter2")]
    {
        let watcher = Process::spawn(desk.command(line)).unwrap();
        watcher.next_line().unwrap();
        assert!(watcher.next_line().unwrap().unwrap().ends_with(expected), "{line}");
    }
    desk.run("key export --prefix shop/").failed(2, "--skip-secrets");
    assert_eq!(desk.run("key export --prefix shop/ --skip-secrets").ok(), "host: db1\n");
    desk.run("key export --prefix shop/ --skip-secrets --to git.yaml").ok();
    desk.run("key diff git.yaml --prefix shop/ --prune").different();
    desk.run("key apply git.yaml --prefix shop/ --prune --skip-secrets --yes").ok();
    assert_eq!(desk.run("key export --prefix shop/ --reveal").ok(), "host: db1\npassword: hunter2\n");

    assert!(desk.run("key forget shop/password --yes").ok().contains("warning: "));
    let history = desk.run("key history shop/password --reveal").ok();
    assert!(history.contains("+ shop/password: (erased)") && !history.contains("hunter1"), "{history}");
    let first = revision.parse::<u64>().unwrap() - 1;
    desk.run(&format!("key rollback --prefix shop/ --to {first} --plan")).failed(1, "--force skips");
    let forced = desk.run(&format!("key rollback --prefix shop/ --to {first} --plan --force")).ok();
    assert!(forced.starts_with("! shop/password: (skipped)\n"), "{forced}");
    desk.run(&format!("key list --prefix shop/ --at {first}")).failed(1, "--skip-gaps");
    assert_eq!(desk.run(&format!("key export --prefix shop/ --at {first} --skip-gaps")).ok(), "host: db1\n");
}

#[test]
fn a_change_is_found_and_taken_back() {
    let desk = Desk::managed();
    let (good, good_keys) = (desk.apply("{host: db1, pool: 10}"), desk.keys());
    let bad = desk.apply("{pool: 0}");
    desk.run("key put shop/pool 1 --message first-aid").ok();
    let history = desk.run("key history --prefix shop/ --limit 3").ok();
    let lines: Vec<_> = history.lines().collect();
    assert!(
        lines[0].ends_with("Z  vaylix  \"first-aid\"") && lines[2].starts_with(&format!("revision {bad} ")),
        "{history}"
    );
    assert_eq!(
        [lines[1], lines[3], lines[4]],
        ["  ~ shop/pool: 0 -> 1", "  - shop/host: db1", "  ~ shop/pool: 10 -> 0"]
    );
    assert!(desk.run("key history --of-user ann").ok().starts_with("no such changes"));
    assert_eq!(desk.listed(&format!("--prefix shop/ --values --at {good}")), good_keys);

    let refusal = desk.run(&format!("key undo {bad} --yes")).failed(1, "shop/pool");
    assert!(refusal.contains(" vaylix") && refusal.contains("--force"), "{refusal}");
    desk.run(&format!("key undo {bad} --key shop/host --yes")).ok();
    assert_eq!(desk.keys(), json!({"shop/host": "db1", "shop/pool": "1"}));
    desk.run(&format!("key undo {bad} --force --yes")).ok();
    assert_eq!(desk.keys(), good_keys);

    desk.run("key delete shop/host --yes --message moved").ok();
    desk.run("key delete --prefix shop/ --yes --message closed").ok();
    desk.run("key put shop/new 1 --expected-revision 0 --message opened").ok();
    desk.clear();
    desk.run(&format!("key rollback --prefix shop/ --to {good} --yes")).ok();
    assert_eq!(desk.keys(), good_keys);
    let history = desk.run("key history").ok();
    for part in
        ["\"moved\"", "\"closed\"", "\"opened\"", "(cleared)", "\"undo of revision", "\"rollback to revision"]
    {
        assert!(history.contains(part), "{part}: {history}");
    }
    desk.run("key rollback --prefix shop/ --to 2001-01-01T00:00Z --yes").failed(1, "SRV-109");
    desk.run("key rollback --prefix shop/ --to 2999-01-01T00:00Z --yes").failed(2, "in the future");
}

#[test]
fn a_time_without_a_zone_selects_no_state() {
    let desk = Desk::managed();
    desk.run("key put shop/pool 1").ok();
    for command in [
        "key rollback --prefix shop/ --yes --to",
        "key export --prefix shop/ --at",
        "key list --prefix shop/ --at",
    ] {
        for time in ["2020-01-31T08:00", "2020-01-31"] {
            desk.run(&format!("{command} {time}")).failed(2, "has no zone");
        }
    }
    for command in ["key history --since", "audit list --since"] {
        desk.run(&format!("{command} 2020-01-31T08:00")).failed(2, "has no zone");
        assert!(desk.run(&format!("{command} 2020-01-31")).ok().contains("shop/pool"), "{command}");
    }
}

#[test]
fn listings_are_complete_without_a_limit() {
    const KEY_COUNT: usize = 120;
    let desk = Desk::managed();
    for number in 0..KEY_COUNT {
        control::call(&desk.server, "PUT", &format!("/v1/keys/shop%2Fhost-{number}"), r#"{"text": "up"}"#);
    }

    for command in
        ["key list --prefix shop/", "key history --prefix shop/", "audit list", "audit list --local"]
    {
        let listing = desk.run(command).ok();
        assert_eq!(listing.matches("shop/host-").count(), KEY_COUNT, "{command}");
    }
}

#[test]
fn a_shorter_history_asks_before_it_erases_changes() {
    let desk = Desk::managed();
    desk.run("key put shop/pool 1").ok();
    desk.run("prefix set shop/ --history 90m").ok();

    let shorten = "prefix set shop/ --history 1s";
    let loss = "1 change will be permanently removed";
    until("the change is older than a second", || {
        desk.run(&format!("{shorten} --plan")).ok().contains(loss).then_some(())
    });
    desk.run(shorten).failed(2, loss);
    assert!(desk.run("key history shop/pool").ok().contains("+ shop/pool"));
}

#[test]
fn a_plan_changes_an_existing_secret_only_with_an_option() {
    let desk = Desk::managed();
    desk.run("key put shop/pool 1").ok();
    let first = desk.run("key put shop/password leaked --json").json()["revision"].clone();
    let first = first.as_str().unwrap();
    desk.write("dummy.yaml", "{pool: 2, password: changeme}");
    desk.write("empty.yaml", "{pool: 3, password: }");
    desk.write("omitted.yaml", "{pool: 4}");
    for (line, password) in [
        ("apply dummy.yaml --prefix shop/", json!("changeme")),
        ("apply empty.yaml --prefix shop/", json!("")),
        ("apply omitted.yaml --prefix shop/ --prune", Value::Null),
        (format!("rollback --prefix shop/ --to {first}").as_str(), json!("leaked")),
        (format!("undo {first} --force").as_str(), Value::Null),
    ] {
        desk.run("key put shop/password rotated").ok();
        let before = desk.keys();
        let advice = ["shop/password", "--ignore-secrets", "--change-secrets"];
        desk.run(&format!("key {line} --yes")).fails(1, &advice);
        let plan = desk.run(&format!("key {line} --plan"));
        plan.fails(1, &advice);
        assert!(
            plan.stdout.contains("shop/password: (secret)") && !plan.stdout.contains("plan id"),
            "{plan:?}"
        );
        assert_eq!(desk.keys(), before, "{line}");

        desk.run(&format!("key {line} --change-secrets --yes")).ok();
        let stored = desk.run("key get shop/password --raw");
        let stored = if stored.status == 0 { json!(stored.stdout.trim()) } else { Value::Null };
        assert_eq!(stored, password, "{line}");
    }
}

#[test]
fn a_plain_undo_takes_back_a_secret_and_an_equal_secret_needs_no_option() {
    let desk = Desk::managed();
    desk.run("key put shop/password first").ok();
    let slip = desk.run("key put shop/password slip --json").json()["revision"].clone();
    desk.run(&format!("key undo {} --yes", slip.as_str().unwrap())).ok();
    desk.write("shop.yaml", "{pool: 1, password: first, mail_password: new}");
    desk.run("key apply shop.yaml --prefix shop/ --prune --yes").ok();
    assert_eq!(desk.keys(), json!({"shop/pool": "1", "shop/password": "first", "shop/mail_password": "new"}));
}

#[test]
fn a_prefix_without_a_separator_is_refused() {
    let desk = Desk::managed();
    desk.write("shop.yaml", "db: {password: hunter2}");
    for verb in ["apply --yes", "apply --plan", "diff"] {
        desk.run(&format!("key {verb} shop.yaml --prefix shop")).failed(2, "use --prefix shop/");
    }
    assert_eq!(desk.keys(), json!({}));
    desk.run("key apply shop.yaml --strip db --prefix shop --yes").ok();
    desk.run("key apply shop.yaml --strip d --prefix d --yes").ok();
    assert_eq!(desk.keys(), json!({"shop/password": "hunter2", "db/password": "hunter2"}));
}

#[test]
fn the_time_and_the_revision_of_a_change_mean_the_same_state() {
    let desk = Desk::managed();
    desk.apply("a: good");
    let revision = desk.apply("a: better");
    // The time of the log has milliseconds, and the next change must have a later one.
    std::thread::sleep(std::time::Duration::from_millis(5));
    desk.apply("a: bad");
    let history = desk.run(&format!("key history shop/a --since {revision}")).ok();
    let [_, _, heading, _] = history.lines().collect::<Vec<_>>()[..] else { panic!("{history}") };
    let time = heading.split("  ").nth(1).unwrap();
    assert_eq!(desk.listed(&format!("--prefix shop/ --values --at {time}")), json!({"shop/a": "better"}));
    let list = desk.run("prefix list").ok();
    let since = list.split(' ').find(|word| word.ends_with('Z') && word.contains(':')).unwrap();
    desk.run(&format!("key rollback --prefix shop/ --to {since} --plan")).ok();
}

#[test]
fn a_slip_gets_advice_and_shows_no_secret() {
    let desk = Desk::managed();
    desk.apply("password: hunter2");
    desk.run("prefix set shop/ --secret password").failed(0, "password matches 1 key");
    desk.run("prefix set shop/ --secret pasword").failed(0, "pasword matches 0 keys");
    desk.run("backup create a.vdbk").ok();
    desk.run("backup download a.vdbk a.vdbk").ok();
    let source = "a.vdbk --strip shop/ --prefix restored/";
    let plan = desk.run(&format!("key apply {source} --plan")).ok();
    let text = plan + &desk.run(&format!("key diff {source}")).different();
    assert!(text.contains("password") && !text.contains("hunter"), "{text}");
    desk.write("a.env", "A=1\nB=2");
    desk.run("key apply a.env --plan").failed(0, "use --prefix to put these keys under a prefix");
    desk.run("key history shop/").failed(0, "--prefix");
    desk.run("prefix set shop --plan").failed(0, "lacks a separator");
    desk.write("flags.json", r#"{"flags": {"a": {}}}"#);
    desk.run("key apply flags.json --format flagd --prefix f/ --plan")
        .failed(0, "prefix set f/ --flags NAME");

    desk.write("empty.yaml", "");
    desk.run("key apply a.env empty.yaml --prefix shop/ --prune --yes").failed(2, "--allow-empty");
    desk.run("key apply a.vdbk --strip shop --prefix shop/ --prune --yes")
        .failed(2, "--strip lacks a separator");

    desk.write("new", "hunter3\n");
    desk.run(&format!("key put shop/password --file new --trim -m x{}", "é".repeat(600))).ok();
    assert_eq!(desk.keys(), json!({"shop/password": "hunter3"}));
    desk.run("key forget shop/pasword --yes").failed(1, "check the name");
}

#[test]
#[cfg(target_os = "linux")]
fn the_work_is_done_although_the_warnings_cannot_be_written() {
    let closed_pipe = || Stdio::from(std::io::pipe().unwrap().1);
    let full_disk = || Stdio::from(std::fs::File::options().write(true).open("/dev/full").unwrap());
    for stderr in [closed_pipe, full_disk] {
        let desk = Desk::new();
        desk.write("a.env", "A=1");
        desk.run("key put old 1").ok();
        for line in ["key apply a.env --prefix shop/ --yes", "key delete old --yes"] {
            assert!(desk.command(line).stderr(stderr()).output().unwrap().status.success(), "{line}");
        }
        assert_eq!(desk.keys(), json!({"shop/A": "1"}));
    }
}

#[test]
fn a_plan_warns_if_its_history_is_too_small() {
    let desk = Desk::new();
    desk.run("prefix set shop/ --history-bytes 64KiB").ok();
    desk.write("a.env", &(0..2000).map(|number| format!("K{number}=1\n")).collect::<String>());
    desk.run("key apply a.env --prefix shop/ --plan").failed(0, "--history-bytes");
}

#[test]
fn history_is_turned_on_changed_and_ended() {
    let desk = Desk::new();
    desk.write("a.env", "A=1");
    desk.run("key apply a.env --prefix shop/ --yes").failed(0, "`vaylixctl prefix set shop/`");
    for line in ["key history shop/A", "key history --prefix shop/", "key list --prefix shop/ --at 1h"] {
        desk.run(line).failed(1, "`vaylixctl prefix set shop/`");
    }
    desk.run("prefix set shop/*").failed(2, "literal text");
    desk.run("prefix set shop/ --history 90d --history-bytes 1MiB --secret a --secret b").ok();
    desk.run("key put shop/A 2").ok();
    desk.run("prefix set shop/ --remove-secret a").ok();
    let list = desk.run("prefix list").ok();
    assert!(
        list.contains("shop/   90d") && list.contains("of 1.0 MiB  1 ") && list.ends_with("-      b\n"),
        "{list}"
    );

    desk.run("prefix set shop/ --history off").failed(2, "1 change will be permanently removed");
    desk.run("prefix set shop/ --history off --yes").ok();
    desk.run("key history shop/A").failed(1, "`vaylixctl prefix set shop/`");
    desk.run("prefix set shop/").ok();
    desk.run("key history shop/A").ok();
    desk.run("prefix delete shop/ --yes").ok();
    assert_eq!((desk.run("prefix list").ok().lines().count(), desk.keys()), (1, json!({"shop/A": "2"})));
}

#[test]
fn at_a_terminal_the_plan_has_colours_and_history_is_offered_once() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let (desk, apply) = (Desk::new(), "key apply a.env --prefix shop/");
    desk.write("a.env", "A=1");
    let shown = desk.at_terminal(apply, &["n\n"]);
    assert!(
        shown.contains("\u{1b}[32m+ shop/A: 1\u{1b}[0m") && shown.contains("nothing was changed"),
        "{shown}"
    );
    desk.at_terminal(apply, &["y\n", "\x03"]);
    assert_eq!(desk.keys(), json!({}));
    desk.at_terminal(apply, &["y\n", "\n"]);
    desk.write("a.env", "A=2");
    desk.at_terminal(apply, &["y\n"]);
    let history = desk.run("key history shop/A").ok();
    assert!(history.contains("+ shop/A: 1") && history.contains("~ shop/A: 1 -> 2"), "{history}");
}

#[test]
fn a_signal_at_the_question_of_a_restore_leaves_no_upload_on_the_node() {
    let desk = Desk::new();
    desk.run("backup save all.json").ok();
    let mut terminal = at_terminal(&desk.command("backup restore --file all.json"));
    terminal.current_dir(desk.folder.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = terminal.spawn().unwrap();
    let _input = terminal.stdin.take();
    let mut output = terminal.stdout.take().unwrap();
    let mut text = Vec::new();
    let mut byte = [0];
    while !text.ends_with(b"[y/N] ") {
        output.read_exact(&mut byte).unwrap();
        text.push(byte[0]);
    }
    // The name of the upload ends with the id of the process.
    let listed = desk.run("backup list").ok();
    let process = listed.split_once(".vdbk").unwrap().0.rsplit('-').next().unwrap();
    assert!(Command::new("sh").args(["-c", &format!("kill {process}")]).status().unwrap().success());
    terminal.wait().unwrap();
    assert!(!desk.run("backup list").ok().contains("vaylixctl-"));
}

#[test]
fn the_history_says_that_a_revision_was_too_large_for_it() {
    let desk = Desk::new();
    let pairs =
        (0..2000).map(|number| (format!("shop/pages/{number}").into(), "1".into())).collect::<Vec<_>>();
    let mut connection = Connection::login(desk.server.address()).unwrap();
    for part in pairs.chunks(200) {
        connection.call(&DataCommand::MSet { pairs: part.to_vec() }).unwrap().unwrap();
    }
    desk.run("prefix set shop/ --history-bytes 64KiB").ok();
    desk.run("key put shop/pool 10").ok();
    desk.run("key put shop/pool 20").ok();
    assert!(!desk.run("key history shop/pool").ok().contains("missing"));
    desk.clear();
    for line in ["key history shop/pool", "key history --prefix shop/"] {
        let history = desk.run(line).ok();
        assert!(
            history.starts_with("(the history is incomplete") && history.contains("10 -> 20"),
            "{history}"
        );
    }
    let last = desk.run("key history shop/pool --json").json()["changes"][0]["revision"].take();
    desk.run(&format!("key undo {} --yes", last.as_str().unwrap())).failed(1, "the history lacks changes");
}

#[test]
fn a_restore_whose_node_stops_warns_of_its_upload() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let desk = Desk::new();
    desk.run("backup save all.json").ok();
    let mut terminal = at_terminal(&desk.command("backup restore --file all.json"));
    terminal.current_dir(desk.folder.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = terminal.spawn().unwrap();
    let mut input = terminal.stdin.take().unwrap();
    let mut text = Vec::new();
    let mut byte = [0];
    while !text.ends_with(b"[y/N] ") {
        terminal.stdout.as_mut().unwrap().read_exact(&mut byte).unwrap();
        text.push(byte[0]);
    }
    drop(desk.server);
    input.write_all(b"n\n").unwrap();
    let text = String::from_utf8(terminal.wait_with_output().unwrap().stdout).unwrap();
    assert!(text.contains("upload stays on the node; run `vaylixctl backup delete"), "{text}");
}

#[test]
fn a_search_of_the_audit_log_for_a_key_with_a_token_names_its_recorded_form() {
    let desk = Desk::new();
    desk.run("prefix set s/ --audit").ok();
    let key = "s/eyJhbGciOiJub25lIn0.eyJzdWIiOiJhIn0.c2ln";
    desk.run(&format!("key put {key} 1")).ok();
    desk.run(&format!("audit list --key {key}")).failed(0, "--key 's/eyJ…'");
    let found = desk.run("audit list --key s/eyJ…");
    assert!(found.stdout.contains("s/eyJ…") && !found.stderr.contains("warning"), "{found:?}");
}
