//! Clusters from `vaylix init`, `invite` and `join`, with automatic TLS.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use vaylix_testkit::binary::{CLIENT, CTL, SERVER};
use vaylix_testkit::cluster::CLUSTERS;
use vaylix_testkit::outcome::outcome_with_input;

use crate::hosts::{Host, found_cluster, set_up_and_start, write_with};
use crate::support::until;

#[test]
fn emptied_hosts_found_no_second_cluster_until_the_operator_says_so() {
    let (_permit, mut hosts) = found_cluster();
    until("the founding file is used up", || (!hosts[0].file("data/new-cluster").exists()).then_some(()));
    for host in &mut hosts {
        host.server = None;
        fs::remove_dir_all(host.file("data")).unwrap();
    }
    fs::remove_file(hosts[0].file("client.toml")).unwrap();
    // A tool for configuration repeats its steps.
    let addresses = hosts.each_ref().map(|host| host.address.to_string());
    hosts[0].set_up(&["init", &addresses[0], &addresses[1], &addresses[2]], "").unwrap();
    hosts[1].join(&hosts[0], &[]);
    // The second file disables the first.
    fs::create_dir_all(hosts[2].file("data")).unwrap();
    for name in ["data/new-cluster", "data/new-cluster.done"] {
        fs::write(hosts[2].file(name), "").unwrap();
    }
    hosts.iter_mut().for_each(Host::start);
    hosts.iter_mut().for_each(|host| host.await_log("none has a bootstrap file"));

    fs::remove_file(hosts[2].file("data/new-cluster.done")).unwrap();
    hosts[0].await_voters(3);
}

#[test]
fn nodes_with_another_data_directory_bootstrap_and_the_contexts_reach_them() {
    let _permit = CLUSTERS.acquire();
    let mut hosts = [(); 2].map(|()| Host::new());
    hosts[0].set_up(&["init", &hosts[0].address.to_string(), &hosts[1].address.to_string()], "").unwrap();
    hosts[1].join(&hosts[0], &[]);
    for host in &mut hosts {
        let disk = host.file("disk");
        host.start_with(&["--data-dir", disk.to_str().unwrap()]);
    }
    hosts[0].await_voters(2);
    until("the founding file is used up", || (!hosts[0].file("data/new-cluster").exists()).then_some(()));
    let top = until("the context has a login", || {
        hosts[1].run(&CTL, &["--context", "cluster", "top", "--once"], "").ok()
    });
    assert!(hosts.iter().all(|host| top.contains(&host.endpoint())), "{top}");
    assert_eq!(hosts[1].text("ctl.toml").matches("password_file").count(), 2);
}

#[test]
fn clients_need_nothing_but_a_printed_url_or_an_exported_context() {
    let (_permit, hosts) = found_cluster();
    for host in &hosts {
        assert_eq!(host.text("data/ca.pem"), hosts[0].text("ca.pem"));
        let address = host.address.to_string();
        let password = host.file("password");
        let options = ["--host", &address, "--password-file", password.to_str().unwrap(), "set", "k", "v"];
        assert_eq!(host.run(&CLIENT, &options, "").unwrap(), "OK", "a follower passes writes on");
        let secret = host.text("cluster-secret");
        assert!(!host.log.iter().any(|line| line.contains(secret.trim())), "{:#?}", host.log);
    }
    let url = hosts[0].ctl(&["app", "create", "shop", "--write", "shop/"]).unwrap();
    write_with(&url).unwrap();
    let laptop = Host::new();
    assert_eq!(laptop.run(&CLIENT, &["--url", &url, "get", "shop/k"], "").unwrap(), "v");
    assert!(write_with(&url[..url.len() - 4]).unwrap_err().contains("truncated"));

    let export = hosts[1].ctl(&["context", "export"]).unwrap();
    assert!(
        hosts.iter().all(|host| export.contains(&host.endpoint())) && !export.contains("PRIVATE"),
        "{export}"
    );
    laptop.run(&CTL, &["context", "import", "prod"], &format!("Welcome\n{export}\n")).unwrap();
    let password = hosts[0].file("password");
    laptop.run(&CTL, &["context", "set", "prod", "--password-file", password.to_str().unwrap()], "").unwrap();
    assert_eq!(laptop.run(&CTL, &["key", "get", "shop/k", "--raw"], "").unwrap(), "v");
}

#[test]
fn a_new_node_joins_by_itself_and_a_removed_one_stays_out() {
    let (_permit, mut hosts) = found_cluster();
    let mut fourth = Host::new();
    assert!(fourth.join(&hosts[2], &[]).contains("joins at its first start"));
    fourth.start();
    fourth.await_voters(4);

    until("it is removed", || hosts[0].ctl(&["member", "remove", &fourth.name()]).ok());
    fourth.stop();
    fourth.start();
    fourth.await_log("was removed from its cluster");
    hosts[0].await_voters(3);
    for host in &hosts {
        until("every founder has audited the new member and its removal", || {
            let log = host.text("data/audit.log");
            let has = |state| log.contains(&format!(r#""node_id":"{}","state":"{state}""#, fourth.name()));
            (has("voter") && has("removed")).then_some(())
        });
    }
    assert!(fourth.ctl(&["status"]).unwrap().contains("removed"));
    let endpoints = format!("{},{}", fourth.endpoint(), hosts[0].endpoint());
    for line in ["key put k v", "key get k", "members", "user list", "session list"] {
        let words: Vec<_> = line.split(' ').collect();
        assert!(fourth.ctl(&words).unwrap_err().contains("SRV-005"), "{line}");
        let words = [&["--password-stdin", "--endpoint", &endpoints], &*words].concat();
        fourth.run(&CTL, &words, &fourth.text("password")).unwrap();
    }

    hosts[2].stop();
    let mut replacement = Host::new();
    replacement.join(&hosts[0], &["--replace", &hosts[2].name()]);
    let as_further_node =
        replacement.text("vaylix.toml").replace("cluster-join = false", "cluster-join = true");
    fs::write(replacement.file("vaylix.toml"), as_further_node).unwrap();
    replacement.start();
    replacement.await_log("choose another --node-id for this node");
    replacement.stop();
    fs::remove_dir_all(replacement.file("data")).unwrap();
    replacement.join(&hosts[0], &["--replace", &hosts[2].name()]);
    replacement.start();
    until("the member has moved", || {
        let members = hosts[0].ctl(&["members"]).ok()?;
        (!members.contains(&hosts[2].address.to_string())).then_some(())
    });
    replacement.await_voters(3);
}

#[test]
fn only_a_password_that_was_changed_on_a_node_replaces_that_of_the_cluster() {
    let (_permit, mut hosts) = found_cluster();
    let first = hosts[0].text("password");
    let mut fourth = Host::new();
    fourth.join(&hosts[0], &[]);
    fs::write(fourth.file("password"), "generated-on-the-new-host").unwrap();
    fourth.start();
    fourth.await_log("has no effect");
    hosts[0].await_voters(4);
    fourth.stop();
    fourth.start();
    fourth.take_leadership(&first);
    fourth.await_log("has no effect");
    fourth.ctl_with(&first, &["whoami"]).unwrap();

    hosts[1].stop();
    fs::write(hosts[1].file("password"), "the-second-password").unwrap();
    hosts[1].start();
    // The transfer may lose its login to the new password.
    until("the new password holds", || {
        drop(hosts[1].ctl_with(&first, &["leader", "transfer", &hosts[1].name()]));
        let lines = hosts[1].server.as_ref().unwrap().take_lines();
        hosts[1].log.extend(lines);
        hosts[1].log.iter().any(|line| line.contains("administrator created or updated")).then_some(())
    });
    hosts[0].stop();
    hosts[0].start();
    hosts[0].take_leadership("the-second-password");
    hosts[0].await_log("has no effect");
    hosts[0].ctl_with("the-second-password", &["whoami"]).unwrap();
}

#[test]
fn the_secret_changes_while_clients_of_both_authorities_write() {
    let (_permit, mut hosts) = found_cluster();
    let old_url = hosts[0].ctl(&["app", "create", "shop", "--write", "shop/"]).unwrap();
    let settings = hosts.each_ref().map(|host| host.text("vaylix.toml"));
    let mut roll = |names: &[&str], url: &str| {
        for (host, settings) in hosts.iter_mut().zip(&settings) {
            fs::write(host.file("new"), "the new secret, of at least 32 bytes").unwrap();
            let files: Vec<_> = names.iter().map(|name| host.file(name)).collect();
            let others = settings.lines().filter(|line| !line.starts_with("cluster-secret-file"));
            let text =
                format!("{}\ncluster-secret-file = {files:?}\n", others.collect::<Vec<_>>().join("\n"));
            fs::write(host.file("vaylix.toml"), text).unwrap();
            host.stop();
            host.start();
            fs::copy(host.file("data/ca.pem"), host.file("ca.pem")).unwrap();
            // The write needs this node to reach its leader, and the next stop needs its vote.
            until("it writes", || host.ctl(&["key", "put", "k", "v"]).ok());
            write_with(url).unwrap();
        }
        let shown = match names.len() {
            1 => "1 accepted on every member".to_owned(),
            count => format!("{count} on {}", hosts[2].name()),
        };
        until(&shown, || {
            hosts[0].ctl(&["status"]).ok().filter(|text| text.contains(&shown) && text.contains("Vaylix CA"))
        });
        hosts[0].ctl(&["token", "create", "shop", "--print-url"]).unwrap()
    };
    roll(&["cluster-secret", "new"], &old_url);
    let new_url = roll(&["new", "cluster-secret"], &old_url);
    roll(&["new"], &new_url);
    let refusal = write_with(&old_url).unwrap_err();
    assert!(refusal.contains("not issued by a trusted CA"), "{refusal}");

    let mut stranger = Host::new();
    stranger.join(&hosts[0], &[]);
    fs::copy(hosts[0].file("cluster-secret"), stranger.file("cluster-secret")).unwrap();
    stranger.start();
    stranger.await_log("do not have the same cluster secret");
}

#[test]
fn a_repetition_changes_nothing_and_data_is_not_touched() {
    let mut host = Host::new();
    let address = host.address.to_string();
    let kek = host.file("kek");
    let init = ["init", &address, "--kek-file", kek.to_str().unwrap()];
    fs::create_dir(host.file("")).unwrap();
    fs::write(host.file("vaylix.toml"), "max-connections = 300\n").unwrap();
    assert!(host.set_up(&init, "").unwrap().starts_with("wrote"));
    assert_eq!(host.text("vaylix.toml.before"), "max-connections = 300\n");
    let settings = host.text("vaylix.toml");
    assert!(settings.contains("max-connections = 300"), "{settings}");
    for secret in ["password", "cluster-secret", "kek"] {
        assert_eq!(fs::metadata(host.file(secret)).unwrap().mode() & 0o027, 0, "{secret}");
    }

    host.start();
    host.ctl(&["whoami"]).unwrap();
    assert!(host.set_up(&init, "").unwrap().starts_with("nothing to change"));
    let other_kek = ["init", &address, "--kek-file", &format!("{}.2", kek.display())];
    assert!(host.set_up(&other_kek, "").unwrap_err().contains("a different key-encryption key"));
    let stranger = Host::new();
    stranger.set_up(&["init", "127.0.0.1:1", &address], "").unwrap();
    let invitation = stranger.set_up(&["invite"], "").unwrap();
    assert!(host.set_up(&["join", &address], &invitation).unwrap_err().contains("only an empty node"));
    assert!(host.set_up(&["invite"], "").unwrap_err().contains("run `vaylix init` with the cluster's hosts"));
    assert!(host.set_up(&["join", &address], "").unwrap_err().contains("no invitation"));
    assert_eq!(host.text("vaylix.toml"), settings);
    for (line, reason) in
        [("archive = 'file:///a'", "set archive-key-file"), ("disable-auth = true", "with disable-auth")]
    {
        fs::write(host.file("vaylix.toml"), format!("kek-file = {kek:?}\n{line}")).unwrap();
        assert!(host.set_up(&init, "").unwrap_err().contains(reason), "{line}");
    }
}

#[test]
fn a_single_server_without_a_secret_keeps_its_authority() {
    let mut server = vaylix_testkit::Server::start(&["--tls-auto"]).unwrap();
    let file = server.data_dir().join("ca.pem");
    let copy = Host::new();
    let kept = copy.home.path().join("ca.pem");
    fs::copy(file, &kept).unwrap();
    server.kill().unwrap();
    server.restart().unwrap();
    let options =
        ["--host", &server.address().to_string(), "--ssl", "--tls-ca-cert", kept.to_str().unwrap(), "ping"];
    assert_eq!(copy.run(&CLIENT, &options, "").unwrap(), "PONG");
}

#[test]
fn an_invitation_has_only_what_suits_every_host() {
    let [first, second] = [(); 2].map(|()| Host::new());
    first.set_up(&["init", "db-1.example.com", "db-2.example.com"], "").unwrap();
    let settings = first.text("vaylix.toml").replace("admin-bind = \"::\"", "admin-bind = \"127.0.0.1\"");
    fs::write(first.file("vaylix.toml"), format!("{settings}etcd-bind = \"192.0.2.1\"\n")).unwrap();
    let invitation = first.set_up(&["invite"], "").unwrap();
    assert!(second.set_up(&["join", "db-2"], &invitation).unwrap_err().contains("at db-2.example.com:9173"));
    second.set_up(&["join", "db-2.example.com"], &invitation).unwrap();
    let joined = second.text("vaylix.toml");
    assert!(joined.contains("\nbind = \"::\""), "{joined}");
    assert!(joined.contains("admin-bind = \"127.0.0.1\"") && !joined.contains("192.0.2.1"), "{joined}");

    let alone = settings.replace(", \"db-2@db-2.example.com:9173\"", "");
    fs::write(first.file("vaylix.toml"), alone).unwrap();
    assert!(first.set_up(&["invite"], "").unwrap_err().contains("a second cluster"));
}

#[test]
fn init_and_join_say_which_host_they_assume_and_join_corrects_it() {
    let [first, second] = [(); 2].map(|()| Host::new());
    for host in [&first, &second] {
        let said = host.set_up(&["init", "db-1", "db-2"], "").unwrap();
        assert!(said.contains("this host must be db-1"), "{said}");
    }
    let invitation = first.set_up(&["invite"], "").unwrap();
    let said = second.set_up(&["join", "192.0.2.2"], &invitation).unwrap();
    assert!(said.contains("if this host should be one of db-1:9173, db-2:9173"), "{said}");
    assert!(!second.set_up(&["join", "db-2"], &invitation).unwrap().contains("additional node"));
    assert_eq!(second.name(), "db-2");
    assert_eq!(second.text("cluster-secret"), first.text("cluster-secret"));
}

#[test]
fn a_warning_of_init_has_no_time_and_no_module() {
    let host = Host::new();
    let archive = format!("file://{}", host.file("absent").display());
    let mut command = SERVER.command().unwrap();
    command.args(["init", "db-1", "--archive", &archive, "--dir"]).arg(host.file(""));
    let warning = outcome_with_input(command, b"").stderr;
    assert!(warning.trim_start().starts_with("WARN create "), "{warning}");
}

#[test]
fn a_host_keeps_its_private_addresses_and_its_tools_use_them() {
    let [first, second] = [(); 2].map(|()| Host::new());
    first.set_up(&["init", "db-1.example.com", "db-2.example.com"], "").unwrap();
    fs::create_dir(second.file("")).unwrap();
    let binds = "bind = \"192.0.2.2\"\nadmin-bind = \"2001:db8::2\"\netcd-bind = \"192.0.2.2\"\n";
    fs::write(second.file("vaylix.toml"), binds).unwrap();
    second.set_up(&["join", "db-2.example.com"], &first.set_up(&["invite"], "").unwrap()).unwrap();
    let joined = second.text("vaylix.toml");
    assert!(binds.lines().all(|bind| joined.lines().any(|line| line == bind)), "{joined}");
    assert!(second.text("client.toml").contains("host = \"192.0.2.2\""));
    assert!(second.text("ctl.toml").contains("endpoints = [\"[2001:db8::2]:9174\"]"));
}

#[test]
fn a_server_with_data_grows_to_three_nodes_and_keeps_its_name_and_secrets() {
    let _permit = CLUSTERS.acquire();
    let mut hosts = [(); 3].map(|()| Host::new());
    let [first, second, third] = hosts.each_ref().map(|host| host.address.to_string());
    hosts[0].set_up(&["init", &first], "").unwrap();
    hosts[0].start();
    let url = hosts[0].ctl(&["app", "create", "shop", "--write", "shop/"]).unwrap();
    write_with(&url).unwrap();
    hosts[0].stop();
    set_up_and_start(&mut hosts, &[]);
    assert_eq!(until("it reads", || hosts[2].ctl(&["key", "get", "shop/k", "--raw"]).ok()), "v");
    write_with(&url).unwrap();

    let refusal = |arguments: &[&str], input: &str| hosts[1].set_up(arguments, input).unwrap_err();
    assert!(refusal(&["init", &first, &second, &third], "").contains("the data belongs to node"));
    assert!(refusal(&["init", &second], "").contains("cannot become a single server"));
    fs::write(hosts[0].file("cluster-secret"), "another secret, of at least 32 bytes").unwrap();
    let invitation = hosts[0].set_up(&["invite"], "").unwrap();
    assert!(refusal(&["join", &second], &invitation).contains("lose the secret in its cluster-secret-file"));
}

#[test]
fn a_plain_node_says_that_its_peer_needs_tls() {
    let _permit = CLUSTERS.acquire();
    let [mut first, mut second] = [(); 2].map(|()| Host::new());
    first.set_up(&["init", &first.address.to_string(), &second.address.to_string()], "").unwrap();
    second.join(&first, &[]);
    fs::write(second.file("vaylix.toml"), second.text("vaylix.toml").replace("tls-auto = true", "")).unwrap();
    first.start();
    second.start();
    second.await_log("the peer accepts only TLS");
}

#[test]
fn a_plain_cluster_turns_tls_on() {
    let _permit = CLUSTERS.acquire();
    let mut hosts = [(); 3].map(|()| Host::new());
    let peers: Vec<_> =
        hosts.iter().zip(1..).map(|(host, number)| format!("n{number}@{}", host.address)).collect();
    for (host, number) in hosts.iter_mut().zip(1..) {
        fs::create_dir(host.file("")).unwrap();
        let [password, secret, data] = ["password", "secret", "data"].map(|name| host.file(name));
        fs::write(&password, "the-password-1").unwrap();
        fs::write(&secret, "the shared secret, of at least 32 bytes").unwrap();
        let port = host.address.port();
        let settings = format!(
            "node-id = 'n{number}'\ncluster-peers = {peers:?}\nport = {port}\nadmin-port = {}\n\
             password-file = {password:?}\ncluster-secret-file = {secret:?}\ndata-dir = {data:?}\n\
             admin-bind = '127.0.0.1'\nmax-connections = {number}00",
            port + 1
        );
        fs::write(host.file("vaylix.toml"), settings).unwrap();
        host.start();
    }
    hosts.iter().for_each(|host| host.await_voters(3));
    hosts[0].ctl(&["key", "put", "k", "plain"]).unwrap();
    hosts.iter_mut().for_each(Host::stop);
    set_up_and_start(&mut hosts, &[]);
    for (host, number) in hosts.iter().zip(1..) {
        let settings = host.text("vaylix.toml");
        let own = ["admin-bind = \"127.0.0.1\"".to_owned(), format!("max-connections = {number}00")];
        assert!(own.iter().all(|line| settings.contains(line)), "{settings}");
    }
    assert!(hosts[1].ctl(&["status"]).unwrap().contains("automatic, renewed daily"));
    assert_eq!(until("it reads", || hosts[1].ctl(&["key", "get", "k", "--raw"]).ok()), "plain");
}

#[test]
fn init_replaces_the_secrets_of_a_machine_image_and_no_other() {
    /// The SHA-256 of `abc`, and a machine.
    const ORIGIN: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\n0\nbuilder\n";
    let host = Host::new();
    fs::create_dir(host.file("")).unwrap();
    for (name, content) in [("cluster-secret", "abc"), ("password", "chosen-by-the-operator")] {
        fs::write(host.file(name), content).unwrap();
        fs::write(host.file(&format!("{name}.origin")), ORIGIN).unwrap();
    }
    let said = host.set_up(&["init", "db-1", "db-2"], "").unwrap();
    assert!(said.contains("cluster-secret: generated") && said.contains("password: kept"), "{said}");
    assert_eq!(
        (host.text("cluster-secret").trim().len(), &*host.text("password")),
        (64, "chosen-by-the-operator")
    );
    assert!(host.set_up(&["init", "db-1", "db-2"], "").unwrap().starts_with("nothing to change"));
}

#[test]
fn a_repetition_during_a_rotation_leaves_each_secret_in_its_file() {
    const NEW: &str = "the new secret, of at least 32 bytes";
    let hosts = [(); 2].map(|()| Host::new());
    let set_up = || {
        hosts[0].set_up(&["init", "db-1", "db-2"], "").unwrap();
        hosts[1].set_up(&["join", "db-2"], &hosts[0].set_up(&["invite"], "").unwrap()).unwrap();
    };
    set_up();
    for host in &hosts {
        let [old, new] = ["cluster-secret", "cluster-secret.2"].map(|name| host.file(name));
        fs::write(&new, NEW).unwrap();
        let settings = host.text("vaylix.toml").replace(&format!("{old:?}"), &format!("[{new:?}, {old:?}]"));
        fs::write(host.file("vaylix.toml"), settings).unwrap();
    }
    set_up();
    for host in &hosts {
        assert_eq!(host.text("cluster-secret.2"), NEW);
    }
    let mut invite = SERVER.command().unwrap();
    invite.args(["invite", "--dir"]).arg(hosts[0].file(""));
    outcome_with_input(invite, b"").failed(0, "finish the rotation");
}

#[test]
fn the_bootstrap_file_has_an_alias_and_generated_files_have_the_released_name() {
    let first = Host::new();
    let second = Host::new();
    let init = ["init", "db-1", "db-2", "db-3"];
    first.set_up(&init, "").unwrap();
    let aliased = first.text("vaylix.toml").replace("cluster-founding-file", "cluster-bootstrap-file");
    fs::write(first.file("vaylix.toml"), &aliased).unwrap();
    first.set_up(&init, "").unwrap();
    assert_eq!(first.text("vaylix.toml"), aliased);
    second.join(&first, &[]);
    assert!(second.text("vaylix.toml").contains("cluster-founding-file = \"new-cluster\""));

    let print_config = |variables: &[(&str, &str)]| {
        let mut server = SERVER.command().unwrap();
        server.arg("--config").arg(first.file("vaylix.toml")).arg("--print-config");
        let output = server.envs(variables.iter().copied()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert!(print_config(&[]).contains("cluster-founding-file = \"new-cluster\""));
    for (released, expected) in [("", "a"), ("b", "b")] {
        let variables = [("VAYLIX_CLUSTER_BOOTSTRAP_FILE", "a"), ("VAYLIX_CLUSTER_FOUNDING_FILE", released)];
        assert!(print_config(&variables).contains(&format!("cluster-founding-file = \"{expected}\"")));
    }

    fs::write(first.file("vaylix.toml"), aliased + "cluster-founding-file = 'b'\n").unwrap();
    assert!(print_config(&[]).contains("are the same setting"));
    assert!(first.set_up(&init, "").unwrap_err().contains("are the same setting"));
}

#[test]
fn an_emptied_host_keeps_the_names_and_gets_no_founding_file() {
    let host = Host::new();
    host.set_up(&["init", "typo", "db-2", "db-3"], "").unwrap();
    host.set_up(&["init", "db-1", "db-2", "db-3"], "").unwrap();
    assert_eq!(host.name(), "db-1");
    fs::remove_file(host.file("data/new-cluster")).expect("the file outlasts a correction");
    let renamed = host.text("vaylix.toml").replace("db-1@", "a@").replace("\"db-1\"", "\"a\"");
    fs::write(host.file("vaylix.toml"), renamed).unwrap();
    for [second, third] in [["db-2", "db-3"], ["db-3", "db-2"], ["db-2", "db-4"]] {
        host.set_up(&["init", "db-1", second, third], "").unwrap();
        assert!(!host.file("data/new-cluster").exists(), "{second} {third}");
        assert_eq!(host.name(), "a");
    }
}

#[test]
fn only_new_clusters_rejoin_after_damage_by_default() {
    const SETTING: &str = "cluster-rejoin-after-damage = true\n";
    let [first, second, third] = [(); 3].map(|()| Host::new());
    let addresses = [&first, &second, &third].map(|host| host.address.to_string());
    let init = ["init", &addresses[0], &addresses[1], &addresses[2]];
    first.set_up(&init, "").unwrap();
    second.join(&first, &[]);
    assert!(first.text("vaylix.toml").contains(SETTING) && second.text("vaylix.toml").contains(SETTING));
    let give_data = |host: &Host| {
        fs::create_dir_all(host.file("data")).unwrap();
        fs::write(host.file("data/keyring.bin"), "").unwrap();
    };
    let remove_setting = |host: &Host| {
        fs::write(host.file("vaylix.toml"), host.text("vaylix.toml").replace(SETTING, "")).unwrap()
    };

    // A member keeps its own choice, whatever the invitation says.
    third.join(&first, &[]);
    give_data(&third);
    give_data(&second);
    remove_setting(&second);
    assert!(second.join(&first, &[]).starts_with("nothing to change"));
    // As written by release 0.14.
    remove_setting(&first);
    assert!(first.set_up(&init, "").unwrap().starts_with("nothing to change"));
    assert!(third.join(&first, &[]).starts_with("nothing to change"));

    let single = Host::new();
    single.set_up(&["init", "db-1"], "").unwrap();
    give_data(&single);
    single.set_up(&["init", "db-1", "db-2", "db-3"], "").unwrap();
    assert!(!single.text("vaylix.toml").contains(SETTING));
}

#[test]
fn init_advises_another_directory_and_no_ssh_for_a_loopback_address() {
    let [first, second] = [(); 2].map(|()| Host::new());
    let said = first.set_up(&["init", &first.address.to_string(), &second.address.to_string()], "").unwrap();
    assert!(
        said.contains("| vaylix join --dir ") && said.contains(&format!("-2 {}", second.address)),
        "{said}"
    );
}
