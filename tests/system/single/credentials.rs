//! An operator gives an application its credential, and brings it back after the loss of all nodes.

use std::fs;

use tempfile::TempDir;
use vaylix_testkit::ctl::{admin_address, ctl, program, run};
use vaylix_testkit::outcome::{Outcome, outcome};
use vaylix_testkit::process::Process;
use vaylix_testkit::session::{Answer, Session};
use vaylix_testkit::{Server, binary, wait};

use crate::support::refusing_address;

const PASSWORD: &str = "correct-horse-7";

/// Runs `vaylixctl` with an API token, and without a user name.
fn run_by(token: &str, server: &Server, line: &str) -> Outcome {
    let mut command = program(&admin_address(server), &line.split(' ').collect::<Vec<_>>());
    command.env("VAYLIX_PASSWORD", token);
    outcome(command)
}

fn client(url: &str, line: &str) -> Outcome {
    let mut command = binary::CLIENT.command().unwrap();
    command.env("VAYLIX_URL", url).args(line.split(' '));
    outcome(command)
}

fn create_token(server: &Server, user: &str) -> String {
    run(server, &format!("token create {user} --expires 90d --name ci")).ok().trim().to_owned()
}

#[test]
fn one_command_gives_an_application_its_url() {
    let server = Server::start(&[]).unwrap();
    run(&server, "key put config/city Rome").ok();
    let url = run(&server, "app create shop --read config/ --write shop/*").ok();
    let url = url.trim();
    assert!(client(url, "get config/city").ok().contains("Rome"));
    client(url, "set shop/stock 9").ok();
    assert!(client(url, "get shop/stock").ok().contains('9'));
    client(url, "set config/city Oslo").failed(1, "SRV-017");
    run(&server, "app create shop --read *").failed(1, "SRV-019");

    let second = run(&server, "token create shop --print-url --json").json();
    let token = second["token"].as_str().unwrap();
    assert!(run_by(token, &server, "whoami").ok().contains("write on shop/*"));
    let first = url.split([':', '@']).nth(2).unwrap();
    assert_eq!(run(&server, "token list shop").ok().lines().count(), 3);
    run(&server, &format!("token revoke {first}")).failed(2, "use --yes");
    run(&server, &format!("token revoke {first} --yes")).ok();
    run(&server, &format!("token revoke {first} --yes")).failed(1, "no such token");
    client(url, "get config/city").failed(1, "SRV-008");
    client(second["url"].as_str().unwrap(), "get config/city").ok();
    assert!(
        run(&server, "audit list --key config/city").ok().lines().nth(1).unwrap().ends_with("config/city")
    );

    // A server in the environment of the application must not make it an administrator.
    let refused = Server::start(&["--user", "shop", "--password", token]).map(drop).unwrap_err();
    assert!(format!("{refused:?}").contains("an API token cannot be set"), "{refused:?}");
}

fn await_line(process: &Process, text: &str) {
    let mut lines = Vec::new();
    while !lines.last().is_some_and(|line: &String| line.contains(text)) {
        lines.push(process.next_line().unwrap().unwrap_or_else(|| panic!("no {text:?} in {lines:?}")));
    }
}

#[test]
fn both_tools_continue_with_the_token_that_has_replaced_a_revoked_one() {
    let server = Server::start(&[]).unwrap();
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("token").display().to_string();
    let old = create_token(&server, "vaylix");
    fs::write(&file, &old).unwrap();
    run(&server, "key put city Rome").ok();
    let url = format!("vaylix://vaylix@{}?password_file={file}", server.address());
    let mut watch = binary::CLIENT.command().unwrap();
    watch.args(["--url", &url, "watch", "city"]);
    let tool = |line: &str| {
        let words: Vec<_> = ["--password-file", &file].into_iter().chain(line.split(' ')).collect();
        program(&admin_address(&server), &words)
    };
    let followers = [
        (watch, "Rome", "Oslo"),
        (tool("watch city"), "Rome", "Oslo"),
        (tool("watch city --user vaylix"), "Rome", "Oslo"),
        (tool("audit tail --follow"), "token_create", "rbac_create_role"),
    ];
    let followers = followers.map(|(command, first, later)| (Process::spawn(command).unwrap(), first, later));
    followers.iter().for_each(|(process, first, _)| await_line(process, first));
    let (mut script, _) = Session::open(server.address(), &["--password-file", &file]).unwrap();

    fs::write(&file, create_token(&server, "vaylix")).unwrap();
    run(&server, &format!("token revoke {old} --yes")).ok();
    // Each stream notices the end of its login by itself.
    let old_id = old.split('_').nth(1).unwrap();
    wait::until("all have logged in again", || {
        let sessions = run(&server, "session list").ok();
        let streams = sessions.lines().filter(|line| line.starts_with("admin-") && line.contains(" vaylix "));
        (streams.filter(|line| !line.contains(old_id)).count() == 3).then_some(())
    });
    for line in ["key put city Oslo", "role create later"] {
        run(&server, line).ok();
    }
    followers.iter().for_each(|(process, _, later)| await_line(process, later));
    assert!(
        matches!(script.type_line("get city"), Ok(Answer::Lines(lines)) if lines.concat().contains("Oslo"))
    );
}

#[test]
fn a_script_whose_token_ends_writes_no_part_of_a_transaction_and_continues() {
    let server = Server::start(&[]).unwrap();
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("token").display().to_string();
    let renew = || {
        let token = create_token(&server, "vaylix");
        fs::write(&file, &token).unwrap();
        token
    };
    let revoke = |token: &str| run(&server, &format!("token revoke {token} --yes")).ok();
    let first = renew();
    let (mut script, _) = Session::open(server.address(), &["--password-file", &file]).unwrap();
    let mut check = |line: &str, expected: &str| {
        let answer = script.type_line(line).unwrap();
        let is_expected = matches!(&answer, Answer::Lines(lines) if lines.concat().contains(expected));
        assert!(is_expected, "{line}: {answer:?}");
    };

    check("multi", "OK");
    check("set a 1", "QUEUED");
    let second = renew();
    revoke(&first);
    check("exec", "SRV-007");
    check("get a", "NOT_FOUND");

    revoke(&second);
    check("multi", "SRV-007");
    let third = renew();
    check("set a 1", "was not sent");
    check("exec", "ERROR");
    check("get a", "NOT_FOUND");

    check("multi", "OK");
    check("set a 1", "QUEUED");
    revoke(&third);
    check("exec", "SRV-007");
    check("get a", "SRV-007");
    renew();
    check("get a", "NOT_FOUND");
}

#[test]
fn a_token_above_the_limit_is_refused_with_the_option_that_helps() {
    let server = Server::start(&[]).unwrap();
    run(&server, "token limit 90d").ok();
    for line in ["token create vaylix", "token create vaylix --expires 91d", "app create shop --read shop/"] {
        run(&server, line).fails(1, &["must expire within 90d", "--expires 90d"]);
    }
    create_token(&server, "vaylix");
}

#[test]
fn securing_an_account_names_or_revokes_its_tokens_even_in_maintenance_mode() {
    let server = Server::start(&[]).unwrap();
    run(&server, &format!("user create ann --new-password {PASSWORD}")).ok();
    let token = create_token(&server, "ann");
    let id = token.split('_').nth(1).unwrap();
    let own = format!("vaylix://ann:{token}@{}", server.address());
    let refusal = client(&own, "alter user ann password another-horse-8").failed(1, "log in with a password");
    assert!(!refusal.contains("this command requires"), "{refusal}");
    let refusal = run_by(&token, &server, "user password ann --new-password another-horse-8");
    assert!(!refusal.failed(1, "log in with a password").contains("user_admin"));

    run(&server, "maintenance on --yes").ok();
    for line in ["user password ann --new-password another-horse-8", "session end --of-user ann --yes"] {
        run(&server, line).fails(0, &[id, "--revoke-tokens"]);
    }
    run_by(&token, &server, "whoami").ok();
    assert!(run(&server, "status").ok().contains(&format!("API token {id} of user ann")));
    let by_herself = format!("user password --user ann --new-password {PASSWORD} --revoke-tokens");
    run_by("another-horse-8", &server, &by_herself).fails(0, &[id, "revoked"]);
    run_by(&token, &server, "whoami").failed(1, "SRV-007");
    run(&server, "user drop ann --yes").ok();
    run(&server, "session end --of-user ann --revoke-tokens --yes").failed(1, "ann");
    run(&server, "key put city Rome").failed(1, "SRV-033");
}

#[test]
fn applications_log_in_as_before_on_new_nodes() {
    let dir = TempDir::new().unwrap();
    let [file, plain] = ["all.json", "plain.json"].map(|name| dir.path().join(name).display().to_string());
    let old = Server::start(&[]).unwrap();
    for line in [
        "key put shop/city Rome",
        "app create shop --read shop/",
        &format!("user password shop --new-password {PASSWORD}"),
        "user create nightly --no-password",
        "role create nightly",
        "grant add backup * nightly",
        "grant add restore * nightly",
        "role grant nightly nightly",
        "backup create plain.json --keys-only",
        &format!("backup download plain.json {plain}"),
    ] {
        run(&old, line).ok();
    }
    let [shop, nightly] = ["shop", "nightly"].map(|user| create_token(&old, user));
    assert!(run(&old, "backup create all.json").ok().contains("3 users, 3 roles, 3 tokens"));
    run(&old, &format!("backup download all.json {file}")).ok();
    let start = r#"{"version":2,"created_at_ms":"#;
    assert!(fs::read_to_string(&plain).is_ok_and(|text| text.starts_with(start) && !text.contains("access")));

    // Only administrators get the hashes, or bring some.
    for line in [
        "backup download all.json -",
        &format!("backup upload {file} forged.json"),
        &format!("backup upload {plain} all.json --replace"),
        "backup create all.json --replace",
        "backup delete all.json --yes",
    ] {
        run_by(&nightly, &old, line).failed(1, "requires the `admin` permission");
    }
    run_by(&nightly, &old, "backup download plain.json -").ok();
    drop(old);

    let new = Server::start(&["--user", "vaylix", "--password", "another-password-1"]).unwrap();
    let run = |line: &str| run_by("another-password-1", &new, line);
    let read =
        |password: &str| client(&format!("vaylix://shop:{password}@{}", new.address()), "get shop/city");
    run("app create interim --read *").ok();
    run(&format!("backup restore --file {plain} --with-users --yes")).failed(1, "made without users");
    let plan = run(&format!("backup restore --file {file} --with-credentials --plan")).ok();
    for part in
        ["2 users added: nightly, shop", "1 user removed: interim", "3 tokens added", "1 token removed"]
    {
        assert!(plan.contains(part), "{plan}");
    }
    run("key get shop/city").failed(1, "no such key");
    assert!(
        run(&format!("backup restore --file {file} --plan")).ok().contains("stay as they are; --with-users")
    );
    run(&format!("backup restore --file {file} --yes")).ok();
    read(&shop).failed(1, "SRV-008");
    run(&format!("backup restore --file {file} --with-users --yes")).failed(0, "--with-credentials restores");
    read(&shop).failed(1, "SRV-008");
    run(&format!("backup restore --file {file} --with-credentials --yes")).ok();
    for password in [&shop, PASSWORD] {
        assert!(read(password).ok().contains("Rome"));
    }
    assert!(!run("user list").ok().contains("interim"), "and the operator has kept the password");
    assert_eq!(run("backup list").ok().lines().count(), 1, "no upload is left");
}

#[test]
fn a_restore_of_users_revives_no_credential() {
    const NEW_PASSWORD: &str = "another-horse-8";
    let server = Server::start(&[]).unwrap();
    for user in ["ann", "bob"] {
        run(&server, &format!("user create {user} --new-password {PASSWORD}")).ok();
    }
    let [revoked, of_dropped, kept] = ["ann", "bob", "ann"].map(|user| create_token(&server, user));
    for line in [
        "backup create all.json",
        &format!("token revoke {revoked} --yes"),
        &format!("user password ann --new-password {NEW_PASSWORD}"),
        "user drop bob --yes",
        "user create carl --no-password",
    ] {
        run(&server, line).ok();
    }
    let [later, of_removed] = ["ann", "carl"].map(|user| create_token(&server, user));
    let works =
        |(user, secret): (&str, &str)| run_by(secret, &server, &format!("whoami --user {user}")).status == 0;
    let ended = [("ann", &*revoked), ("ann", PASSWORD), ("bob", &*of_dropped), ("bob", PASSWORD)];
    let present = [("ann", &*kept), ("ann", &*later), ("ann", NEW_PASSWORD)];

    let restored = run(&server, "backup restore all.json --with-users --yes").ok();
    assert!(restored.contains("3 users, 1 role restored"), "{restored}");
    assert!(run(&server, "user list").ok().contains("bob"));
    assert_eq!(present.map(works), [true; 3]);
    assert_eq!(ended.map(works), [false; 4]);
    assert!(!works(("carl", &*of_removed)));

    run(&server, "backup restore all.json --with-credentials --yes").ok();
    assert_eq!(ended.map(works), [true; 4]);
}

#[test]
fn a_restore_of_users_brings_credentials_only_to_a_cluster_whose_access_has_never_changed() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("all.json").display().to_string();
    let old = Server::start(&[]).unwrap();
    let token = create_token(&old, "vaylix");
    run(&old, &format!("backup save {file}")).ok();

    let mut new = Server::start(&["--etcd-port", "0"]).unwrap();
    for line in ["prefix set shop/", "maintenance on --yes", "maintenance off --yes"] {
        run(&new, line).ok();
    }
    new.stop("TERM").unwrap();
    new.restart().unwrap();
    let restore = format!("backup restore --file {file} --with-users --yes");
    run(&new, &restore).ok();
    run_by(&token, &new, "whoami").ok();

    // Users, roles and tokens are now the same as after the bootstrap.
    run(&new, &format!("token revoke {token} --yes")).ok();
    run(&new, &restore).ok();
    run_by(&token, &new, "whoami").failed(1, "SRV-007");
}

#[test]
fn a_restore_gives_no_ended_token_the_rights_of_its_operator() {
    let server = Server::start(&[]).unwrap();
    run(&server, &format!("user create ann --new-password {PASSWORD}")).ok();
    let token = create_token(&server, "ann");
    for line in [
        "backup create all.json --with-users",
        &format!("token revoke {token} --yes"),
        "role grant ann admin",
    ] {
        run(&server, line).ok();
    }
    run_by(PASSWORD, &server, "backup restore all.json --with-credentials --yes --user ann").ok();
    run_by(&token, &server, "whoami").failed(1, "SRV-007");
}

#[test]
fn the_changes_of_a_key_include_deletions_by_pattern() {
    let server = Server::start(&[]).unwrap();
    for line in ["key put shop/price 5", "key delete --prefix shop/pr --yes"] {
        run(&server, line).ok();
    }
    let changes = |key: &str| run(&server, &format!("audit list --key {key}")).ok();
    vaylix_testkit::wait::until("the event", || changes("shop/price").contains("shop/pr*").then_some(()));
    assert!(!changes("shop/other").contains("shop/pr*"));
}

#[test]
fn a_local_backup_is_verified_without_a_server() {
    let mut server = Server::start(&[]).unwrap();
    run(&server, "key put city Rome").ok();
    run(&server, "backup create b --with-users").ok();
    server.stop("TERM").unwrap();
    let file = server.data_dir().join("backups/b");
    let verify =
        || ctl(&refusing_address().to_string(), &["backup", "verify", "--file", file.to_str().unwrap()]);
    assert!(verify().ok().contains("1 user, 1 role, 0 tokens"));
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("Um9tZQ==", "Um9tYQ==")).unwrap();
    verify().failed(1, "manifest does not match");
    fs::remove_file(file.with_extension("manifest.json")).unwrap();
    verify().failed(0, "has no manifest");
    fs::write(&file, &text[..text.len() - 2]).unwrap();
    verify().failed(1, "SRV-029");
}
