//! Nothing that the programs print, log, answer or audit contains a password or a key.

use tempfile::TempDir;
use vaylix_testkit::certificates::{Authority, Validity};
use vaylix_testkit::{Server, Session, binary, http};

use crate::settings::{log_of_start, text, vaylix};
use crate::support;

const MARK: &str = "q7Zk-mark/9+X2";

/// The arguments and the variables of a program.
type Run<'a> = (Vec<&'a str>, Vec<(&'a str, &'a str)>);

/// Everything that can hold a secret gets a marked one, in the right place and in the wrong one.
#[test]
fn no_output_contains_a_secret() {
    let dir = TempDir::new().unwrap();
    let data_dir = dir.path().join("data");
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let put = |name: &str, content: &str| std::fs::write(dir.path().join(name), content).unwrap();
    let pair = Authority::new("a").unwrap().server("server", Validity::default()).unwrap();
    let key = pair.key.lines().nth(1).unwrap().to_owned();
    put("server.pem", &pair.cert);
    put("broken.key", &pair.key.replace('\n', "*"));
    put("cut.key", &pair.key[..pair.key.len() / 2]);
    put("secret", MARK);
    put("vaylix.toml", &format!("password = '{MARK}'\nreplication-password = '{MARK}'\nprot = 1\n"));
    put("quotes.toml", &format!("password = “{MARK}”\n"));
    put("bare.toml", &format!("password = {MARK}\n"));
    let url = format!("vaylix://ops:{MARK}@host:1");
    let refusing = support::refusing_address().port().to_string();
    let (cert, broken, cut) = (path("server.pem"), path("broken.key"), path("cut.key"));
    let (config, quotes, bare, secret) =
        (path("vaylix.toml"), path("quotes.toml"), path("bare.toml"), path("secret"));
    let mut runs: Vec<Run<'_>> = vec![
        (vec!["--password", MARK, "--user", "ops", "--print-config"], vec![]),
        (vec!["--password", "a", MARK], vec![]),
        (vec!["--config", &config], vec![]),
        (vec!["--config", &quotes], vec![]),
        (vec!["--config", &bare], vec![]),
        (vec!["--ssl", "--tls-cert", &cert, "--tls-key", &broken], vec![]),
        (vec!["--ssl", "--tls-cert", &cert, "--tls-key", &cut], vec![]),
        (vec!["--ssl", "--tls-cert", &broken, "--tls-key", &broken], vec![]),
        (vec!["--ssl", "--tls-cert", &cert, "--tls-key", &pair.key], vec![]),
        (vec!["--kek-file", &secret], vec![]),
        (vec![], vec![("OTEL_EXPORTER_OTLP_ENDPOINT", &url)]),
        (
            vec![],
            vec![("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1"), ("OTEL_EXPORTER_OTLP_HEADERS", MARK)],
        ),
        (vec!["--cluster-peers", "a@127.0.0.1:1"], vec![("VAYLIX_CLUSTER_SECRET", &MARK[..9])]),
        (vec!["--cluster-peers", "a@127.0.0.1:1", "--cluster-secret-file", MARK], vec![]),
        (
            vec![
                "healthcheck",
                "--kind",
                "readiness",
                "--port",
                &refusing,
                "--user",
                "x",
                "--password",
                MARK,
            ],
            vec![],
        ),
        (vec!["healthcheck", "--host", &url], vec![]),
    ];
    let offline = [
        &["storage", "verify"][..],
        &["storage", "migrate"],
        &["storage", "rotate-key"],
        &["storage", "rewrap-keys", "--remove-kek"],
        &["pitr", "inspect"],
    ];
    for command in offline {
        let command = [command, &["--data-dir", data_dir.to_str().unwrap()]].concat();
        runs.push((
            command.clone(),
            vec![("VAYLIX_KEK", MARK), ("VAYLIX_NEW_KEK", MARK), ("VAYLIX_PASSWORD", MARK)],
        ));
        runs.push((command, vec![("VAYLIX_KEK_FILE", MARK), ("VAYLIX_PASSWORD_FILE", MARK)]));
    }
    let options = [
        "BIND",
        "ADMIN_BIND",
        "METRICS_BIND",
        "ADMIN_ADVERTISE_ADDR",
        "REPLICATION_ADVERTISE_ADDR",
        "CLUSTER_PEERS",
    ];
    let variables: Vec<String> = options.iter().map(|name| format!("VAYLIX_{name}")).collect();
    runs.extend(variables.iter().map(|name| (vec![], vec![(name.as_str(), url.as_str())])));
    for name in ["VAYLIX_KEK", "VAYLIX_KEK_FILE", "VAYLIX_PASSWORD_FILE", "VAYLIX_PORT", "VAYLIX_TLS_KEY"] {
        runs.push((vec![], vec![(name, &pair.key)]));
    }
    for name in ["VAYLIX_KEK", "VAYLIX_KEK_FILE", "VAYLIX_PASSWORD_FILE"] {
        runs.push((vec![], vec![(name, MARK)]));
    }
    for (arguments, environment) in &runs {
        let is_server = arguments.first().is_none_or(|first| first.starts_with('-'));
        // If a mistake is overlooked, this prevents a server from starting.
        let nowhere = [("VAYLIX_DATA_DIR", "/dev/null/data"), ("RUST_LOG", "debug")];
        let environment = if is_server { [&nowhere, &environment[..]].concat() } else { environment.clone() };
        let output = vaylix(arguments, &environment);
        let said = text(&output.stdout) + &text(&output.stderr);
        let is_printed = arguments.contains(&"--print-config");
        assert_eq!(output.status.success(), is_printed, "{arguments:?} {environment:?}: {said}");
        // Whole or in part, as text or as the numbers of its bytes.
        for secret in [MARK, &key] {
            let bytes = format!("{:?}", &secret.as_bytes()[..6]);
            for part in [&secret[..6], &secret[secret.len() - 6..], bytes.trim_matches(['[', ']'])] {
                assert!(!said.contains(part), "{arguments:?}: {said}");
            }
        }
    }
    // The help shows the variables that are set.
    for (name, value) in [
        ("VAYLIX_PASSWORD", MARK),
        ("VAYLIX_KEK_FILE", MARK),
        ("VAYLIX_CLUSTER_SECRET_FILE", MARK),
        ("VAYLIX_TLS_KEY", &pair.key),
        ("VAYLIX_METRICS_BIND", &url),
    ] {
        let help = text(&vaylix(&["--help"], &[(name, value)]).stdout);
        assert!(
            help.contains(name) && !help.contains(&MARK[..6]) && !help.contains(&key[..6]),
            "{name}: {help}"
        );
    }
    // A server that starts, and its log and files.
    let environment = [("VAYLIX_USER", "ops"), ("VAYLIX_PASSWORD", MARK), ("RUST_LOG", "debug")];
    assert!(!log_of_start(&data_dir, &[], &environment).contains(&MARK[..6]));
    let audit = std::fs::read_to_string(data_dir.join("audit.log")).unwrap();
    assert!(!audit.contains(&MARK[..6]));
}

/// What clients get to see of a running server, and what is left of them on it.
#[test]
fn no_answer_metric_or_file_contains_a_password() {
    let server = Server::start(&["--user", "ops", "--password", MARK]).unwrap();
    let login = ["--user", "ops", "--password", MARK];
    let (mut session, greeting) = Session::open(server.address(), &login).unwrap();
    let mut said = format!("{greeting:?}");
    let secret = format!("A{MARK}");
    for line in [
        format!("create user app password {secret}"),
        format!("alter user app password {secret}"),
        format!("alter user app password '{secret}"),
        format!("alter user app passwort {secret}"),
        format!("alter user absent password {secret}"),
        format!("auth app {secret}x"),
        format!("auth app {secret} {secret}"),
        format!("auth ops {MARK}"),
        "info".to_owned(),
        "metrics".to_owned(),
        "metrics prom".to_owned(),
        "health".to_owned(),
        "show users".to_owned(),
        "whoami".to_owned(),
    ] {
        said = format!("{said}\n{line:.12}… {:?}", session.type_line(&line).unwrap());
    }
    assert!(said.contains("username=ops"), "{said}");
    drop(session);
    let admin = server.admin_address().unwrap();
    let (port, url) = (server.address().port(), format!("vaylix://ops:{MARK}@"));
    let (data, control) = (format!("{url}127.0.0.1:{port}"), format!("http://ops:{MARK}@{admin}"));
    for (program, arguments) in [
        (binary::CTL, vec!["--endpoint", &control, "settings"]),
        (binary::CTL, vec!["--endpoint", &control, "whoami"]),
        (binary::CTL, vec!["--endpoint", &url, "whoami"]),
        (binary::CTL, vec!["--password", MARK, "whoami", "--endpoint", "nonsense:x"]),
        (binary::CLIENT, vec!["--url", &data, "--", "whoami"]),
        (binary::CLIENT, vec!["--url", &url, "--", "whoami"]),
        (binary::CLIENT, vec!["--user", "app", "--password", MARK, "--port", "x", "--", "whoami"]),
    ] {
        let output = program.command().unwrap().args(&arguments).output().unwrap();
        said = format!("{said}\n{:?}: {}{}", arguments.last(), text(&output.stdout), text(&output.stderr));
    }
    for path in ["/metrics", "/v1/settings", "/v1/status", "/v1/audit/events", "/v1/users"] {
        let authorization = http::basic("ops", MARK);
        let answer = http::request(admin, "GET", path, &[("authorization", &authorization)], b"").unwrap();
        said = format!("{said}\n{path}: {answer:?}");
    }
    let audit = std::fs::read_to_string(server.data_dir().join("audit.log")).unwrap();
    assert!(audit.contains("app"), "{audit}");
    said += &(server.take_log().join("\n") + &server.startup_log().join("\n") + &audit);
    let found = said.lines().find(|line| line.contains(&MARK[..6]));
    assert_eq!(found, None, "a password is readable");
}
