//! The subcommands, with the real binary: inspecting and verifying data directories, restoring to a point in time, health checks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use tempfile::TempDir;
use vaylix_proto::hello::{Capabilities, ClientHello};
use vaylix_proto::{Command, Compression, ErrorReply, Reply};
use vaylix_testkit::process::isolated;
use vaylix_testkit::timeouts::FAST_ELECTIONS;
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN, set, set_command};
use vaylix_testkit::{Cluster, Server, binary, server, skip, wait};

use crate::support::{self, get, info, refusing_address};

/// The output and exit status of a program.
struct Outcome {
    stdout: String,
    stderr: String,
    status: Option<i32>,
}

/// Runs `vaylix` with these arguments and these variables only.
fn vaylix_with(arguments: &[&str], environment: &[(&str, &str)]) -> Outcome {
    let output = support::vaylix(arguments).envs(environment.iter().copied()).output().unwrap();
    Outcome {
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
        status: output.status.code(),
    }
}

fn vaylix(arguments: &[&str]) -> Outcome {
    vaylix_with(arguments, &[])
}

impl Outcome {
    /// The pairs that it printed, in order. It must have succeeded.
    #[track_caller]
    fn pairs(&self) -> Vec<(String, String)> {
        assert_eq!((self.status, &*self.stderr), (Some(0), ""), "{}", self.stdout);
        let pair = |line: &str| line.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        self.stdout.lines().map(|line| pair(line).expect("key=value")).collect()
    }

    #[track_caller]
    fn get(&self, key: &str) -> String {
        let found = self.pairs().into_iter().find(|(found, _)| found == key);
        found.unwrap_or_else(|| panic!("no {key} in\n{}", self.stdout)).1
    }

    #[track_caller]
    fn refused(&self, start: &str, part: &str) {
        assert_eq!((self.status, &*self.stdout), (Some(1), ""), "{}", self.stderr);
        assert!(self.stderr.starts_with(start) && self.stderr.contains(part), "{}", self.stderr);
        assert_eq!(self.stderr.lines().count(), 1, "{}", self.stderr);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Every file below a directory with its content, but for the lock.
fn files(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else {
                found.insert(path.clone(), std::fs::read(&path).unwrap());
            }
        }
    }
    found
}

const INSPECTION: [&str; 12] = [
    "snapshot_present",
    "storage_format_version",
    "snapshot_size_bytes",
    "last_snapshot_sequence",
    "last_snapshot_at_ms",
    "wal_segment_count",
    "sealed_wal_segment_count",
    "active_wal_segment_count",
    "active_wal_start_sequence",
    "oldest_retained_sequence",
    "newest_sequence",
    "wal_size_bytes",
];

fn login(server: &Server, user: &str, password: &str) -> Result<Connection, ErrorReply> {
    let mut connection = Connection::open(server.address()).unwrap();
    let command = Command::Auth { user: user.into(), password: password.into() };
    connection.call(&command).unwrap().map(|_| connection)
}

/// The last log entry, according to `INFO`.
fn sequence(server: &Server) -> u64 {
    info(server)["storage.last_applied_sequence"].parse().unwrap()
}

fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

fn run(server: &Server, command: &Command) {
    Connection::login(server.address()).unwrap().call(command).unwrap().unwrap();
}

fn create_user(name: &str) -> Command {
    Command::CreateUser { user: name.into(), password: "correct-horse-7".into() }
}

/// A server that was written to in three phases with a snapshot after each of the first two, then stopped. Where each
/// phase ended: log entry and time.
fn data_with_history() -> (TempDir, PathBuf, Vec<(u64, u64)>) {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    let mut server = Server::start_in(&data_dir, &[]).unwrap();
    let mut phases = Vec::new();
    for phase in 1..=3 {
        set(server.address(), "phase", format!("{phase}").as_bytes()).unwrap();
        set(server.address(), &format!("key{phase}"), b"value").unwrap();
        run(&server, &create_user(&format!("user{phase}")));
        phases.push((sequence(&server), now_ms()));
        // The next phase is stamped later.
        while now_ms() <= phases.last().unwrap().1 {
            std::hint::spin_loop();
        }
        if phase < 3 {
            run(&server, &Command::Save);
        }
    }
    assert!(server.stop("TERM").unwrap().success());
    (parent, data_dir, phases)
}

/// Has OpenSSL verify that the provisioned certificate of `host` in `dir` is valid for `name`.
fn verify_certificate(dir: &str, host: &str, name: &str) {
    if skip::can_run(skip::OPENSSL) {
        let arguments = ["verify", "-verify_hostname", name, "-CAfile", "ca.pem", &format!("{host}.pem")];
        let verified = isolated("openssl").args(arguments).current_dir(dir).output().unwrap();
        assert!(verified.status.success(), "{}", String::from_utf8_lossy(&verified.stderr));
    }
}

#[test]
fn a_provisioned_password_is_kept_until_another_one_is_given() {
    let dir = TempDir::new().unwrap();
    let arguments = ["provision", "--dir", dir.path().to_str().unwrap(), "--save-password"];
    for (given, saved) in [("", "vaylix"), ("first-1", "first-1"), ("", "first-1"), ("second-2", "second-2")]
    {
        vaylix_with(&arguments, &[("VAYLIX_PASSWORD", given)]).pairs();
        assert_eq!(std::fs::read_to_string(dir.path().join("password")).unwrap(), saved);
    }
}

#[test]
fn a_provisioned_bootstrap_file_does_not_return() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("new-cluster");
    let arguments =
        ["provision", "--dir", dir.path().to_str().unwrap(), "--bootstrap-file", file.to_str().unwrap()];
    vaylix(&arguments).pairs();
    std::fs::remove_file(&file).expect("the first run creates the file");

    vaylix(&arguments).pairs();
    assert!(!file.exists());
}

#[test]
fn provisioned_files_are_created_once_and_kept() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("new/shared");
    let named = dir.to_str().unwrap();
    let arguments = ["provision", "--dir", named, "--tls-host", "n1", "--tls-host", "n2"];
    let made = vaylix(&arguments);
    assert_eq!(made.get("cluster_secret"), format!("{named}/cluster-secret"));
    assert_eq!(made.get("certificate.n2"), format!("{named}/n2.pem"));
    let secret = std::fs::read_to_string(dir.join("cluster-secret")).unwrap();
    assert_eq!(secret.trim_end().len(), 64, "{secret}");
    let contents = || {
        let files = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
        files.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect::<BTreeMap<_, _>>()
    };
    let before = contents();
    // The secret, the authority, two certificates, two keys, and a file to hold while they are made.
    assert_eq!(before.len(), 7, "{:?}", before.keys());
    for path in before.keys() {
        use std::os::unix::fs::MetadataExt as _;
        // A copy of a certificate must be readable for the service.
        let mode = if path.extension().is_some_and(|extension| extension == "pem") { 0o644 } else { 0o600 };
        assert_eq!(std::fs::metadata(path).unwrap().mode() & 0o777, mode, "{}", path.display());
    }
    assert_eq!(vaylix(&arguments).pairs(), made.pairs());
    assert_eq!(contents(), before, "kept");

    // The certificates are valid for their hosts.
    for host in ["n1", "n2"] {
        verify_certificate(named, host, host);
    }

    // Another host later would need the key of the authority.
    let more = ["provision", "--dir", named, "--tls-host", "n3"];
    vaylix(&more).refused("[SRV-030]", "n3.pem is missing, and the CA key was not kept");
    vaylix(&[&arguments[..], &["--tls-name", "lb"]].concat())
        .refused("[SRV-030]", "n1.pem is not valid for lb");
    vaylix(&[&arguments[..], &["--renew"]].concat()).refused("[SRV-030]", "was not kept");
    assert_eq!(contents(), before);
    for bad in ["../n3", "ca", "", ".n3"] {
        assert_eq!(vaylix(&["provision", "--dir", named, "--tls-host", bad]).status, Some(2), "{bad}");
    }
    let file = dir.join("ca.pem");
    vaylix(&["provision", "--dir", file.to_str().unwrap()]).refused("[SRV-004]", "ca.pem");
}

#[test]
fn a_kept_authority_adds_hosts_and_names_and_renews() {
    let folder = TempDir::new().unwrap();
    let named = folder.path().to_str().unwrap();
    let provision = |options: &str| {
        let arguments: Vec<_> = ["provision", "--dir", named].into_iter().chain(options.split(' ')).collect();
        let outcome = vaylix(&arguments);
        assert_eq!(outcome.status, Some(0), "{}", outcome.stderr);
        ["ca.pem", "n1.pem"].map(|name| std::fs::read(folder.path().join(name)).unwrap())
    };
    let first = provision("--keep-ca-key --tls-host n1");
    assert_eq!(provision("--tls-host n1 --tls-host n2"), first);
    verify_certificate(named, "n2", "n2");
    let with_name = provision("--tls-host n1 --tls-name lb");
    let renewed = provision("--tls-host n1 --renew");
    assert!(renewed[0] == first[0] && renewed[1] != with_name[1]);
    verify_certificate(named, "n1", "lb");

    vaylix(&["provision", "--dir", named, "--tls-host", "n9", "--renew"])
        .refused("[SRV-030]", "nothing was renewed");
    std::fs::copy(folder.path().join("n2.key"), folder.path().join("ca.key")).unwrap();
    vaylix(&["provision", "--dir", named, "--tls-host", "n1", "--renew"])
        .refused("[SRV-030]", "is not the private key for");
    verify_certificate(named, "n1", "n1");
}

#[test]
fn readiness_takes_the_default_user_with_the_password_of_the_server() {
    let server = Server::start(&["--password", "a-password-1"]).unwrap();
    let port = server.address().port().to_string();
    let arguments = ["healthcheck", "--kind", "readiness", "--port", &port, "--timeout-ms", "60000"];
    let outcome = vaylix_with(&arguments, &[("VAYLIX_PASSWORD", "a-password-1")]);
    assert_eq!(outcome.status, Some(0), "{}", outcome.stderr);
}

/// The files that `provision --settings` writes, and their texts.
fn settings_in(dir: &Path) -> BTreeMap<&'static str, String> {
    let read = |name| (name, std::fs::read_to_string(dir.join(name)).unwrap());
    ["n1.toml", "n2.toml", "vaylix/client.toml", "vaylix/ctl.toml"].map(read).into()
}

#[test]
fn provisioned_settings_turn_tls_on_for_all_nodes_and_never_off() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("shared");
    let named = dir.to_str().unwrap();
    let hosts = ["--tls-host", "n1", "--tls-host", "n2", "--tls-name", "balancer"];
    let provision =
        |kind| vaylix(&[&["provision", "--dir", named][..], &hosts, &["--settings", kind]].concat());
    let with_tls = |text: &String| text.lines().any(|line| line == "ssl = true");

    let made = provision("plain");
    assert_eq!(made.get("tls"), "off");
    assert_eq!(made.get("settings.n2"), format!("{named}/n2.toml"));
    assert!(!settings_in(&dir).values().any(with_tls), "{:?}", settings_in(&dir));
    // What the operator adds is kept.
    std::fs::write(dir.join("n2.toml"), "port = 0\n").unwrap();
    provision("plain");
    assert_eq!(settings_in(&dir)["n2.toml"], "port = 0\n");

    assert_eq!(provision("tls").get("tls"), "on");
    let on = settings_in(&dir);
    assert!(on.values().all(with_tls), "{on:?}");
    assert_eq!(provision("plain").get("tls"), "on");
    assert_eq!(settings_in(&dir), on);
    // Also where some of them went missing.
    std::fs::remove_file(dir.join("n1.toml")).unwrap();
    std::fs::remove_file(dir.join("vaylix/client.toml")).unwrap();
    provision("plain");
    assert_eq!(settings_in(&dir), on);

    let server = Server::start(&["--config", &format!("{named}/n1.toml")]).unwrap();
    let (port, control) = (server.address().port(), server.admin_address().unwrap().port());
    for (program, arguments, expected) in [
        (
            binary::CLIENT,
            vec![
                "--url".to_owned(),
                format!("vaylix://localhost:{port}"),
                "--".into(),
                "ping".into(),
                "here".into(),
            ],
            "here",
        ),
        (
            binary::CTL,
            vec!["--endpoint".to_owned(), format!("localhost:{control}"), "health".into()],
            "SERVING",
        ),
    ] {
        let mut command = program.command().unwrap();
        let answer = command.args(&arguments).env("XDG_CONFIG_HOME", named).output().unwrap();
        let text = String::from_utf8_lossy(&answer.stdout).into_owned();
        assert!(
            answer.status.success() && text.contains(expected),
            "{text}{}",
            String::from_utf8_lossy(&answer.stderr)
        );
    }
    verify_certificate(named, "n2", "balancer");

    for alone in [["--settings", "tls"], ["--tls-name", "balancer"]] {
        let refused = vaylix(&[&["provision", "--dir", named][..], &alone].concat());
        assert_eq!(refused.status, Some(2), "{}", refused.stderr);
    }
}

#[test]
fn concurrent_runs_of_provision_create_the_files_once() {
    let folder = TempDir::new().unwrap();
    let named = folder.path().to_str().unwrap();
    let kinds = ["plain", "tls", "plain", "tls"];
    let runs = kinds.map(|kind| {
        let arguments =
            ["provision", "--dir", named, "--tls-host", "n1", "--tls-host", "n2", "--settings", kind];
        support::vaylix(&arguments).stdout(std::process::Stdio::null()).spawn().unwrap()
    });
    for mut run in runs {
        assert!(run.wait().unwrap().success());
    }
    for host in ["n1", "n2"] {
        verify_certificate(named, host, host);
    }
    let settings = settings_in(folder.path());
    assert!(settings.values().all(|text| text.contains("ssl = true")), "{settings:?}");
}

/// The revision at which a key was last modified.
fn modified(server: &Server, key: &str) -> u64 {
    let offer = ClientHello {
        desired_compression: Compression::None,
        supported_capabilities: Capabilities::ALL.union(Capabilities::REVISIONS),
        ..ClientHello::new("vaylix-test", "0")
    };
    let mut connection = Connection::open_as(server.address(), &offer).unwrap();
    let (user, password) = DEFAULT_LOGIN;
    connection.call(&Command::Auth { user: user.into(), password: password.into() }).unwrap().unwrap();
    let Reply::Entries(entries) = connection.call(&Command::ShowKey { key: key.into() }).unwrap().unwrap()
    else {
        panic!("{key} is missing")
    };
    let modified = entries.iter().find(|entry| entry.name == "modified").unwrap();
    String::from_utf8(modified.value.to_vec()).unwrap().parse().unwrap()
}

#[test]
fn any_point_in_time_is_restored_and_served() {
    // A restore lifts the revision to 100 for each millisecond since this time.
    const YEAR_2020_MS: u64 = 1_577_836_800_000;
    let begun_ms = now_ms();
    let (parent, data_dir, phases) = data_with_history();
    let before = files(&data_dir);
    let last = phases[2].0;

    let inspected = vaylix(&["pitr", "inspect", "--data-dir", text(&data_dir)]);
    let keys: Vec<_> = inspected.pairs().into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys[..12], INSPECTION);
    assert_eq!(inspected.get("oldest_restorable_sequence"), "1");
    assert!(inspected.get("newest_restorable_sequence").parse::<u64>().unwrap() >= last);
    assert_eq!(inspected.get("last_snapshot_sequence"), inspected.get("newest_restorable_sequence"));
    assert_ne!(inspected.get("newest_restorable_term").parse::<u64>().unwrap(), 0);
    assert_ne!(inspected.get("older_snapshot_count"), "0");

    let verified = vaylix(&["storage", "verify", "--data-dir", text(&data_dir)]);
    let keys: Vec<_> = verified.pairs().into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys[..12], INSPECTION);
    // The lock holds nothing, and the audit log has a command of its own. A start checks the uses of tokens.
    let others = ["LOCK", "audit.log", "audit.log.head", "audit.log.tokens"].map(|name| data_dir.join(name));
    let bytes: usize =
        before.iter().filter(|(path, _)| !others.contains(path)).map(|(_, content)| content.len()).sum();
    assert_eq!(verified.get("verified_bytes"), bytes.to_string());
    let under_keys = verified.pairs().into_iter().filter(|(key, _)| key.starts_with("storage_key."));
    let under_keys: u64 = under_keys.map(|(_, bytes)| bytes.parse::<u64>().unwrap()).sum();
    let keyring = before[&data_dir.join("keyring.bin")].len();
    assert_eq!(under_keys, (bytes - keyring) as u64);

    for (nth, (entry, time_ms)) in (1..).zip(&phases) {
        for (how, value) in [("--to-sequence", *entry), ("--to-timestamp-ms", *time_ms)] {
            let target = parent.path().join(format!("restored-{nth}{how}"));
            let value = value.to_string();
            let (source, into) = (text(&data_dir), text(&target));
            let mut arguments =
                vec!["pitr", "restore", "--source-dir", source, "--target-dir", into, how, &value];
            let with_users = how == "--to-sequence";
            arguments.extend(with_users.then_some("--with-users"));
            let restored = vaylix(&arguments);
            assert_eq!(restored.get("restored_sequence"), entry.to_string(), "{how} {nth}");
            let found = vaylix(&["storage", "verify", "--data-dir", into]);
            assert_eq!(found.get("last_snapshot_sequence"), entry.to_string());
            assert_eq!(found.get("active_wal_start_sequence"), (entry + 1).to_string());
            assert_eq!(found.get("wal_segment_count"), "1");

            let mut server = Server::start_in(&target, &[]).unwrap();
            assert!(sequence(&server) > *entry, "the sequence continues");
            assert_eq!(get(&server, "phase"), Some(format!("{nth}").into_bytes()));
            for phase in 1..=3 {
                let there = phase <= nth;
                assert_eq!(get(&server, &format!("key{phase}")).is_some(), there, "key{phase} as of {nth}");
                let user = login(&server, &format!("user{phase}"), "correct-horse-7");
                assert_eq!(user.is_ok(), there || !with_users, "user{phase} as of {nth}");
            }
            // It is a server like any other: its writes survive a crash.
            set(server.address(), "after", b"kept").unwrap();
            assert!(
                modified(&server, "after") > (begun_ms - YEAR_2020_MS) * 100,
                "no revision of the other timeline comes again"
            );
            server.kill().unwrap();
            server.restart().unwrap();
            assert_eq!(get(&server, "after"), Some(b"kept".to_vec()));
            assert_ne!(
                std::fs::read(target.join("vote.bin")).unwrap(),
                std::fs::read(data_dir.join("vote.bin")).unwrap()
            );
        }
    }
    assert_eq!(files(&data_dir), before, "the source was changed");
}

#[test]
fn the_restorable_times_are_reported_and_earlier_ones_refused() {
    let begun_ms = now_ms();
    let (parent, data_dir, phases) = data_with_history();
    let inspected = vaylix(&["pitr", "inspect", "--data-dir", text(&data_dir)]);
    let at = |key: &str| inspected.get(key).parse::<u64>().unwrap();
    let (oldest, newest) = (at("oldest_restorable_at_ms"), at("newest_restorable_at_ms"));
    // The first change is the administrator.
    assert!((begun_ms..=phases[0].1).contains(&oldest), "{}", inspected.stdout);
    assert!((phases[1].1..=phases[2].1).contains(&newest), "{}", inspected.stdout);
    let dates = ["oldest_restorable_at", "newest_restorable_at"].map(|key| inspected.get(key));
    assert!(dates.iter().all(|date| date.len() == 24 && date.starts_with("20") && date.ends_with('Z')));

    let target = parent.path().join("restored");
    let restore = |timestamp_ms: u64| {
        let (source, into) = (text(&data_dir), text(&target));
        let wanted = timestamp_ms.to_string();
        let how = "--to-timestamp-ms";
        vaylix(&["pitr", "restore", "--source-dir", source, "--target-dir", into, how, &wanted])
    };
    let refused = "[ENG-012] restore point is unavailable: ";
    let window =
        format!("the oldest restorable time is {oldest} ({}), the newest {newest} ({})", dates[0], dates[1]);
    for early in [0, 1, oldest - 1, phases[0].1 / 1000] {
        restore(early).refused(refused, &window);
    }
    restore(phases[0].1 / 1000).refused(refused, "timestamps are in milliseconds");
    assert!(!target.exists());
    restore(oldest).pairs();
    assert!(target.exists());

    let source = text(&data_dir);
    let other = parent.path().join("other");
    let restore_to = |time| {
        vaylix(&["pitr", "restore", "--source-dir", source, "--target-dir", text(&other), "--to-time", time])
    };
    let refused = restore_to(dates[1].trim_end_matches('Z'));
    assert!(refused.status == Some(2) && refused.stderr.contains("has no zone"), "{}", refused.stderr);
    assert!(!other.exists());

    let restored = restore_to(&dates[1]);
    assert_eq!(restored.status, Some(0), "{}", restored.stderr);
}

#[test]
fn damage_after_the_restore_point_is_ignored() {
    let (parent, data_dir, phases) = data_with_history();
    let newest =
        files(&data_dir.join("wal")).into_keys().filter(|path| path.extension().is_some_and(|e| e == "wal"));
    let start = |path: &PathBuf| {
        let name =
            path.file_name().unwrap().to_str().unwrap().split(['-', '.']).find_map(|part| part.parse().ok());
        name.unwrap_or(0_u64)
    };
    let newest = newest.max_by_key(start).unwrap();
    // The snapshots would do without it.
    for name in ["snapshot.bin", "manifest.bin"] {
        std::fs::remove_file(data_dir.join(name)).unwrap();
    }
    std::fs::remove_dir_all(data_dir.join("snapshots")).unwrap();
    let mut bytes = std::fs::read(&newest).unwrap();
    let at = bytes.iter().rposition(|byte| *byte != 0).unwrap() - 200;
    bytes[at] ^= 1;
    std::fs::write(&newest, bytes).unwrap();
    let before = files(&data_dir);

    let verified = vaylix(&["storage", "verify", "--data-dir", text(&data_dir)]);
    verified.refused("[ENG-007] ", text(&newest));
    let inspected = vaylix(&["pitr", "inspect", "--data-dir", text(&data_dir)]);
    assert_eq!(inspected.status, Some(0));
    assert!(inspected.stderr.contains(text(&newest)), "{}", inspected.stderr);
    let restore = |target: &Path, sequence: u64| {
        let (source, into, wanted) = (text(&data_dir), text(target), sequence.to_string());
        vaylix(&["pitr", "restore", "--source-dir", source, "--target-dir", into, "--to-sequence", &wanted])
    };
    let target = parent.path().join("restored");
    let restored = restore(&target, phases[1].0);
    assert_eq!(restored.status, Some(0), "{}", restored.stderr);
    assert!(restored.stdout.contains(&format!("restored_sequence={}\n", phases[1].0)), "{}", restored.stdout);
    assert!(restored.stderr.contains("is damaged after the restore point"), "{}", restored.stderr);
    assert!(restored.stderr.contains("Later revocations are lost"), "{}", restored.stderr);
    let server = Server::start_in(&target, &[]).unwrap();
    assert_eq!(get(&server, "phase"), Some(b"2".to_vec()));
    restore(&parent.path().join("more"), 1_000).refused("[ENG-007] ", text(&newest));
    assert_eq!(files(&data_dir), before);
}

/// A server is killed, and the test truncates the segment that it was writing.
#[test]
fn the_rest_of_a_truncated_segment_is_restored() {
    let mut server = Server::start(&[]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    for n in 0..40 {
        connection.call(&set_command(&format!("k{n}"), vec![b'x'; 700])).unwrap().unwrap();
    }
    let whole = sequence(&server);
    let data_dir = server.data_dir().to_owned();
    server.kill().unwrap();
    let active = files(&data_dir)
        .into_keys()
        .find(|path| path.file_name().is_some_and(|name| name.to_str().unwrap().starts_with("active-")))
        .unwrap();
    let segment = std::fs::OpenOptions::new().write(true).open(&active).unwrap();
    segment.set_len(512 * 30).unwrap();
    let before = files(&data_dir);

    let path = text(&data_dir);
    vaylix(&["storage", "verify", "--data-dir", path])
        .refused("[ENG-014]", "the segment was truncated: it has 15360 bytes");
    let inspected = vaylix(&["pitr", "inspect", "--data-dir", path]);
    assert_eq!(inspected.status, Some(0), "{}", inspected.stderr);
    assert!(inspected.stderr.contains("the segment was truncated"), "{}", inspected.stderr);
    let newest =
        inspected.stdout.lines().find_map(|line| line.strip_prefix("newest_restorable_sequence=")).unwrap();
    let newest: u64 = newest.parse().unwrap();
    assert!((5..whole).contains(&newest), "{newest} of {whole}");

    let target = TempDir::new().unwrap();
    let restored = target.path().join("restored");
    let arguments = |sequence: u64| -> Vec<String> {
        let flags =
            ["pitr", "restore", "--source-dir", path, "--target-dir", text(&restored), "--to-sequence"];
        flags.iter().map(|flag| (*flag).to_owned()).chain([sequence.to_string()]).collect()
    };
    let restore = |sequence| {
        let arguments = arguments(sequence);
        vaylix(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
    };
    assert_eq!(restore(newest + 1).status, Some(1));
    let done = restore(newest);
    assert_eq!(done.status, Some(0), "{}", done.stderr);
    assert_eq!(files(&data_dir), before, "nothing of the source was touched");
}

#[test]
fn mistakes_in_the_environment_name_the_variable() {
    let port = refusing_address().port().to_string();
    // If a mistake is overlooked, these prevent a server from starting and a health check from reaching one.
    let harmless = [("VAYLIX_DATA_DIR", "/dev/null/data"), ("VAYLIX_HEALTHCHECK_PORT", &port)];
    let refused = |environment: &[(&str, &str)], arguments: &[&str]| {
        let outcome = vaylix_with(arguments, &[&harmless, environment].concat());
        assert_eq!(outcome.status, Some(2), "{}", outcome.stderr);
        outcome.stderr
    };
    let error = refused(&[("VAYLIX_PORT", "x")], &[]);
    assert!(error.contains("for 'VAYLIX_PORT, the same as --port <PORT>'"), "{error}");
    let error = refused(&[("VAYLIX_LOG_REQUESTS", "maybe")], &[]);
    assert!(error.contains("VAYLIX_LOG_REQUESTS"), "{error}");
    let error = refused(&[("VAYLIX_HEALTHCHECK_TIMEOUT_MS", "0")], &["healthcheck"]);
    assert!(error.contains("VAYLIX_HEALTHCHECK_TIMEOUT_MS"), "{error}");
    let error = refused(&[("VAYLIX_PORT", &port)], &["--port", "x"]);
    assert!(error.contains("for '--port <PORT>'") && !error.contains("VAYLIX_PORT"), "{error}");
}

/// Each `save` seals a segment, and there are more of them than `--wal-retain-segments`.
#[test]
fn frequent_saves_keep_the_history_before_the_recovery_window() {
    let (parent, data_dir, phases) = data_with_history();
    // The recovery window is on but keeps nothing, as when the history is older than the window.
    let mut server = Server::start_in(&data_dir, &["--pitr-retain-bytes", "1"]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    for _ in 0..200 {
        connection.call(&set_command("phase", "4")).unwrap().unwrap();
        connection.call(&Command::Save).unwrap().unwrap();
    }
    assert!(server.stop("TERM").unwrap().success());
    let target = parent.path().join("restored");
    let time_ms = phases[0].1.to_string();
    let restore = ["pitr", "restore", "--source-dir", text(&data_dir), "--target-dir", text(&target)];
    let restored = vaylix(&[&restore[..], &["--to-timestamp-ms", &time_ms]].concat());
    assert_eq!(restored.status, Some(0), "{}", restored.stderr);
    assert_eq!(crate::support::get(&Server::start_in(&target, &[]).unwrap(), "phase").unwrap(), b"1");
}

#[test]
fn an_explicit_snapshot_seals_the_active_segment_unless_it_is_empty() {
    let server = Server::start(&["--pitr-retain-seconds", "0", "--wal-retain-segments", "2"]).unwrap();
    let segments = || {
        let entries = std::fs::read_dir(server.data_dir().join("wal")).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.ends_with(".wal")).collect::<BTreeSet<_>>()
    };

    for command in [Command::Save, Command::Snapshot, Command::Save, Command::Snapshot] {
        set(server.address(), "key", b"value").unwrap();
        run(&server, &command);
        let last = sequence(&server);
        let names = segments();
        assert!(names.iter().any(|name| name.ends_with(&format!("-{last}.wal"))), "{names:?}");
        assert!(names.contains(&format!("active-{}.wal", last + 1)), "{names:?}");
    }

    // Without a recovery window, the number of retained segments is exact.
    let before = wait::until("two sealed segments", || Some(segments()).filter(|names| names.len() == 3));
    run(&server, &Command::Save);
    assert_eq!(segments(), before);
}

#[test]
fn retention_decides_what_can_be_restored() {
    let (parent, data_dir, phases) = data_with_history();
    let target = parent.path().join("restored");
    // A server without retention deletes the history with its next snapshot.
    let flags = ["--pitr-retain-seconds", "0", "--wal-retain-segments", "0"];
    let mut server = Server::start_in(&data_dir, &flags).unwrap();
    set(server.address(), "phase", b"4").unwrap();
    run(&server, &Command::Save);
    let baseline = sequence(&server);
    assert!(server.stop("TERM").unwrap().success());
    let inspected = vaylix(&["pitr", "inspect", "--data-dir", text(&data_dir)]);
    assert_eq!(inspected.get("older_snapshot_count"), "0");
    assert_eq!(inspected.get("oldest_restorable_sequence"), baseline.to_string());

    let restore = |how: &str, value: u64| {
        let (source, into) = (text(&data_dir), text(&target));
        vaylix(&["pitr", "restore", "--source-dir", source, "--target-dir", into, how, &value.to_string()])
    };
    let (entry, time_ms) = phases[2];
    let unavailable = "[ENG-012] restore point is unavailable: ";
    restore("--to-sequence", entry)
        .refused(unavailable, &format!("sequence {entry} is older than snapshot baseline {baseline}"));
    restore("--to-timestamp-ms", time_ms).refused(unavailable, "is older than snapshot baseline");
    restore("--to-sequence", 1_000_000)
        .refused(unavailable, "sequence 1000000 is outside retained WAL history");
    assert!(!target.exists() && std::fs::read_dir(parent.path()).unwrap().count() == 1, "nothing is left");
    assert_eq!(restore("--to-timestamp-ms", u64::MAX).status, Some(0), "everything");
}

#[test]
fn invalid_operations_are_refused_with_a_code_and_change_nothing() {
    let parent = TempDir::new().unwrap();
    let missing = parent.path().join("missing");
    for command in [["storage", "verify"], ["storage", "migrate"], ["pitr", "inspect"]] {
        let outcome = vaylix(&[command[0], command[1], "--data-dir", text(&missing)]);
        outcome.refused("[ENG-002] ", "missing");
        let empty = parent.path().join("empty");
        std::fs::create_dir_all(&empty).unwrap();
        let outcome = vaylix(&[command[0], command[1], "--data-dir", text(&empty)]);
        outcome.refused("[ENG-011] ", "empty");
        assert_eq!(std::fs::read_dir(&empty).unwrap().count(), 0);
    }
    assert!(!missing.exists());

    let data_dir = parent.path().join("data");
    let mut server = Server::start_in(&data_dir, &[]).unwrap();
    set(server.address(), "k", b"v").unwrap();
    for command in [["storage", "verify"], ["storage", "migrate"], ["pitr", "inspect"]] {
        let outcome = vaylix(&[command[0], command[1], "--data-dir", text(&data_dir)]);
        outcome.refused("[ENG-011] ", "in use by another running server");
    }
    assert!(server.stop("TERM").unwrap().success());

    let source = text(&data_dir);
    let restore = |target: &Path, more: &[&str]| {
        let arguments = ["pitr", "restore", "--source-dir", source, "--target-dir", text(target)];
        vaylix(&[&arguments[..], more].concat())
    };
    let before = files(&data_dir);
    let target = parent.path().join("target");
    restore(&target, &[]).refused("[SRV-030] ", "pitr restore requires --to-sequence or --to-timestamp-ms");
    assert_eq!(restore(&target, &["--to-sequence", "1", "--to-timestamp-ms", "1"]).status, Some(2));
    restore(&data_dir, &["--to-sequence", "1"])
        .refused("[ENG-011] ", "source and target data directories must differ");
    restore(&data_dir.join("wal/inner"), &["--to-sequence", "1"]).refused("[ENG-011] ", "inside");
    std::fs::create_dir(&target).unwrap();
    std::fs::write(target.join("mine"), b"mine").unwrap();
    restore(&target, &["--to-sequence", "1"]).refused("[ENG-011] ", "not empty");
    assert_eq!(std::fs::read(target.join("mine")).unwrap(), b"mine");
    restore(&parent.path().join("other"), &["--to-sequence", "0"]).refused("[ENG-012] ", "sequence 0");

    let migrated = vaylix(&["storage", "migrate", "--data-dir", source]);
    assert_eq!(migrated.status, Some(0));
    assert!(migrated.stderr.contains("nothing to migrate"), "{}", migrated.stderr);
    assert_eq!(migrated.stdout.lines().count(), INSPECTION.len());
    assert_eq!(files(&data_dir), before);

    // The log of the public release, beside ours or alone.
    std::fs::write(data_dir.join("wal.log"), b"").unwrap();
    let alone = parent.path().join("theirs");
    std::fs::create_dir(&alone).unwrap();
    std::fs::write(alone.join("wal.log"), b"theirs").unwrap();
    for directory in [&data_dir, &alone] {
        let untouched = files(directory);
        for arguments in [["storage", "verify"], ["storage", "migrate"], ["pitr", "inspect"]] {
            let outcome = vaylix(&[arguments[0], arguments[1], "--data-dir", text(directory)]);
            outcome.refused("[ENG-010] ", "wal.log");
        }
        let started = server::command(directory, &[]).unwrap().output().unwrap();
        assert_eq!(started.status.code(), Some(1));
        assert!(String::from_utf8(started.stderr).unwrap().starts_with("[ENG-010] "));
        assert_eq!(files(directory), untouched);
    }
}

#[test]
fn verify_names_the_damaged_file_and_does_not_change_it() {
    let (_parent, data_dir, _) = data_with_history();
    for (path, good) in files(&data_dir) {
        // The lock, and the mark of the newest segment, which is a name. No data depends on the other two.
        let is_unchecked =
            ["LOCK", "audit.log.head", "audit.log.tokens"].iter().any(|name| path.ends_with(name));
        if is_unchecked || good.is_empty() {
            continue;
        }
        let mut bad = good.clone();
        let at = bad.len() / 2;
        bad[at] ^= 4;
        std::fs::write(&path, &bad).unwrap();
        if path.ends_with("audit.log") {
            let outcome = vaylix(&["audit", "verify", "--data-dir", text(&data_dir)]);
            outcome.refused("[SRV-028] ", "line ");
        } else {
            let outcome = vaylix(&["storage", "verify", "--data-dir", text(&data_dir)]);
            outcome.refused("[ENG-", text(&path));
        }
        assert_eq!(std::fs::read(&path).unwrap(), bad);
        std::fs::write(&path, &good).unwrap();
    }
    assert_eq!(vaylix(&["storage", "verify", "--data-dir", text(&data_dir)]).status, Some(0));
}

/// Runs a health check of the server at `address`.
fn healthcheck(address: SocketAddr, arguments: &[&str], environment: &[(&str, &str)]) -> Outcome {
    let port = address.port().to_string();
    vaylix_with(&[&["healthcheck", "--port", &port], arguments].concat(), environment)
}

#[test]
#[cfg(target_os = "linux")]
fn a_health_check_asks_the_address_on_which_the_server_listens() {
    let server = Server::start(&["--bind", "127.0.0.2"]).unwrap();
    let bind = [("VAYLIX_BIND", "127.0.0.2")];
    assert_eq!(healthcheck(server.address(), &[], &bind).pairs(), []);
    let absent = refusing_address();
    let failed = "[SRV-039] ";
    healthcheck(absent, &["--host", "127.0.0.1"], &bind).refused(failed, "connect to 127.0.0.1:");
    healthcheck(absent, &[], &[("VAYLIX_BIND", "0.0.0.0")]).refused(failed, "connect to 127.0.0.1:");
}

#[test]
fn health_checks_need_credentials_for_readiness() {
    let server = Server::start(&[]).unwrap();
    let at = server.address();
    let expect_healthy = |outcome: Outcome| assert_eq!(outcome.pairs(), []);
    expect_healthy(healthcheck(at, &[], &[]));
    expect_healthy(healthcheck(
        at,
        &["--kind", "readiness", "--user", "vaylix", "--password", "vaylix"],
        &[],
    ));
    let readiness = [("VAYLIX_HEALTHCHECK_KIND", "readiness")];
    let known = [readiness[0], ("VAYLIX_USER", "vaylix"), ("VAYLIX_PASSWORD", "vaylix")];
    expect_healthy(healthcheck(at, &[], &known));
    let port = at.port().to_string();
    expect_healthy(vaylix_with(&["healthcheck"], &[("VAYLIX_PORT", &port)]));
    // Variables of the health check override those of the server.
    let refused_port = refusing_address().port().to_string();
    let own_variables = [
        readiness[0],
        ("VAYLIX_HEALTHCHECK_PORT", &port),
        ("VAYLIX_HEALTHCHECK_USER", "vaylix"),
        ("VAYLIX_HEALTHCHECK_PASSWORD", "vaylix"),
        ("VAYLIX_HEALTHCHECK_SSL", "false"),
        ("VAYLIX_PORT", &refused_port),
        ("VAYLIX_USER", "absent"),
        ("VAYLIX_PASSWORD", "wrong"),
        ("VAYLIX_SSL", "true"),
    ];
    expect_healthy(vaylix_with(&["healthcheck"], &own_variables));

    let failed = "[SRV-039] ";
    healthcheck(at, &[], &readiness).refused(failed, "readiness probe returned status Error");
    healthcheck(at, &[], &readiness).refused(failed, "set --user and --password");
    let wrong = ["--kind", "readiness", "--user", "vaylix", "--password", "wrong"];
    healthcheck(at, &wrong, &[]).refused(failed, "authentication probe returned status Error");
    healthcheck(at, &["--kind", "readiness", "--user", "vaylix"], &[])
        .refused("[SRV-030] ", "healthcheck authentication requires both username and password");
    let wrong = [("VAYLIX_PORT", "x"), ("VAYLIX_HEALTHCHECK_PORT", &port)];
    assert_eq!(vaylix_with(&["healthcheck"], &wrong).status, Some(2));

    // No server listens; then one listens and never answers.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap();
    healthcheck(silent, &["--timeout-ms", "300"], &[]).refused(failed, "300 ms");
    let absent = refusing_address();
    healthcheck(absent, &[], &[])
        .refused(failed, &format!("failed to connect to {absent}: Connection refused"));
    // No part of a name is that long, so no name server is asked.
    healthcheck(absent, &["--host", &"x".repeat(64)], &[]).refused(failed, "failed to resolve");

    let open = Server::start(&["--disable-auth"]).unwrap();
    expect_healthy(healthcheck(open.address(), &["--kind", "readiness"], &[]));
}

#[test]
fn a_node_without_its_cluster_is_alive_and_not_ready() {
    let mut cluster = Cluster::start_with_proxies(2, &FAST_ELECTIONS);
    let left = cluster.leader();
    let at = cluster.addresses()[left];
    let ready = ["--kind", "readiness", "--user", "vaylix", "--password", "vaylix"];
    wait::until("both are there", || {
        Some(healthcheck(at, &ready, &[])).filter(|outcome| outcome.status == Some(0))
    });
    cluster.kill(1 - left);
    let refused = wait::until("the health check reports the missing node", || {
        Some(healthcheck(at, &ready, &[])).filter(|outcome| outcome.stderr.contains("ready=false"))
    });
    refused.refused("[SRV-039] ", "readiness probe returned ready=false");
    assert_eq!(healthcheck(at, &[], &[]).pairs(), []);
}
