//! The files that teams have: exports that keep their meaning, and plans that keep their passwords.

use vaylix_testkit::process::Process;

use crate::configuration::Desk;

#[test]
fn an_export_is_like_the_file_that_it_names_or_replaces() {
    let desk = Desk::managed();
    let file = |pool| format!("# The shop\npool: {pool} # connections\ntls: false\nresources: {{}}\n");
    desk.apply(&(file(10) + "password: hunter2\n"));
    desk.run("key put shop/pool 20").ok();
    let export = |options| desk.run(&format!("key export --prefix shop/ --skip-secrets {options}"));

    assert_eq!(export("--like shop.yaml").ok(), file(20));
    export("--to shop.yaml --replace").ok();
    assert_eq!(desk.read("shop.yaml"), file(20));
    desk.run("key diff shop.yaml --prefix shop/ --prune --skip-secrets").ok();

    export("--to plain.yaml").failed(0, "all values are written as strings");
    export("--like shop.yaml --to shop.json").failed(2, "in the format of the export");
    export("--like missing.yaml").failed(2, "missing.yaml");
    desk.write("broken.yaml", "a: [");
    export("--to broken.yaml --replace").failed(0, "nothing of the old file is kept");
    desk.write("profiles.yaml", "pool: 1\n---\npool: 2\n");
    export("--to profiles.yaml --replace").failed(2, "--document");
    export("--to profiles.yaml --replace --document 1").ok();
    assert!(desk.read("profiles.yaml").starts_with("pool: 20\n"));
    assert!(desk.read("profiles.yaml").ends_with("\n---\npool: 2\n"));

    desk.run("key put shop/tls maybe").ok();
    export("--like shop.yaml").failed(0, "tls is no longer a boolean");
}

#[test]
fn a_pattern_masks_every_case_and_a_list_with_such_a_name() {
    let desk = Desk::managed();
    // The long name puts the password behind the part of a value that every list searches.
    let list = format!("[{{host: {}, Password: hunter1}}]", "x".repeat(200));
    desk.apply(&format!("{{DB_PASSWORD: hunter1, pools: {list}, host: db1}}"));
    desk.run("prefix set shop/ --secret *PASSWORD --plan").failed(0, "*PASSWORD matches 2 keys");
    desk.write("next.yaml", "{DB_PASSWORD: hunter2, pools: []}");
    for line in
        ["key list --values", "key history --prefix shop/", "key apply next.yaml --prefix shop/ --plan"]
    {
        let text = desk.run(line).ok();
        assert!(text.matches("(secret)").count() == 2 && !text.contains("hunter"), "{line}: {text}");
        assert!(desk.run(&format!("{line} --reveal")).ok().contains("hunter1"), "{line}");
    }
    let watcher = Process::spawn(desk.command("watch shop/pools")).unwrap();
    watcher.next_line().unwrap();
    assert!(watcher.next_line().unwrap().unwrap().ends_with("(secret)"));

    desk.run("key export --prefix shop/ --skip-secrets --to git.yaml").ok();
    assert_eq!(desk.read("git.yaml"), "host: db1\n");
    desk.run("key diff git.yaml --prefix shop/ --prune --skip-secrets").ok();
}

#[test]
fn a_plan_names_a_password_without_a_pattern_and_does_not_print_it() {
    let desk = Desk::new();
    desk.run("prefix set shop/").failed(0, "--usual-secrets");
    desk.write("a.env", "API_TOKEN=hunter2\nHOST=db1\n");
    for line in
        ["key apply a.env --plan", "key apply a.env --plan --json", "key diff a.env", "key apply a.env --yes"]
    {
        let said = format!("{:?}", desk.run(&format!("{line} --prefix shop/")));
        assert!(said.contains("shop/API_TOKEN seems to hold a password"), "{said}");
        assert!(said.contains("db1") && !said.contains("hunter2"), "{said}");
    }
    assert!(!desk.run("key diff --prefix shop/ --with other/").different().contains("hunter2"));
    assert!(desk.run("key diff --prefix shop/ --with other/ --reveal").different().contains("hunter2"));

    desk.run("prefix set shop/ --usual-secrets").failed(0, "*token matches 1 key");
    assert!(!desk.run("key list --values").ok().contains("hunter2"));
}

#[test]
fn an_export_without_secrets_and_its_apply_change_no_secret() {
    let desk = Desk::managed();
    desk.apply("password: hunter2\n");
    for placeholder in ["${DB_PASSWORD}", "${PW:?required}", "''", "null"] {
        desk.write("git.yaml", &format!("pool: 1\npassword: {placeholder}\n"));
        desk.run("key apply git.yaml --prefix shop/ --prune --skip-secrets --yes")
            .failed(0, "stay as they are");
        assert_eq!(desk.run("key get shop/password --raw").ok().trim(), "hunter2", "{placeholder}");
    }
    desk.write("base.yaml", "pool: 1\npassword: dev\n");
    desk.write("prod.yaml", "password: hunter2\n");
    let export = "key export --prefix shop/ --skip-secrets --like base.yaml --like prod.yaml";
    desk.run(export).failed(2, "the value of the shared base");
    desk.run("key apply base.yaml --prefix shop/ --prune --skip-secrets --plan")
        .failed(0, "and replaces them");
}

#[test]
fn a_wrong_file_or_profile_changes_nothing() {
    let desk = Desk::new();
    for (file, text, reason) in [
        ("a.properties", "<!DOCTYPE html>\n<html>404</html>\n", "web page"),
        (
            "a.yaml",
            "password: ENC[AES256_GCM,data:a]\nsops:\n  mac: ENC[AES256_GCM,data:b]\n",
            "sops --decrypt",
        ),
        ("a.env", "PASSWORD=ENC[AES256_GCM,data:a]\nsops_mac=ENC[AES256_GCM,data:b]\n", "sops --decrypt"),
        ("b.yaml", "a: 1\n---\nspring.config.activate.on-profile: prod\na: 2\n", "check --profile"),
    ] {
        desk.write(file, text);
        desk.run(&format!("key apply {file} --profile prdo --prefix shop/ --prune --yes")).failed(2, reason);
    }
}

#[test]
fn a_plan_names_a_key_that_will_expire_and_keeps_one_that_was_renewed() {
    let desk = Desk::new();
    desk.run("key put shop/a 1 --ttl 1h").ok();
    desk.write("a.yaml", "a: 1\n");
    for line in ["key apply a.yaml --prefix shop/ --yes", "key diff a.yaml --prefix shop/"] {
        desk.run(line).failed(0, r#""shop/a" will still expire"#);
    }
    let entries = r#"[{"key":"shop/a","value_base64":"","expires_at_ms":1,"version":1},
                      {"key":"shop/b","value_base64":"","expires_at_ms":null,"version":1}]"#;
    let head = r#""version":2,"created_at_ms":1,"source_engine_version":3,"source_sequence":1"#;
    desk.write("old.json", &format!(r#"{{{head},"entries":{entries}}}"#));
    desk.run("key apply old.json --format backup --strip shop/ --prefix shop/ --prune --yes").ok();
    assert_eq!(desk.run("key get shop/a --raw").ok().trim(), "1");
}

#[test]
fn the_flags_of_several_files_keep_their_shared_rules() {
    let desk = Desk::new();
    desk.run("prefix set f/ --flags shop").ok();
    for (name, rule) in [("a", "staff"), ("b", "beta"), ("c", "staff")] {
        let flag = serde_json::json!({
            "state": "ENABLED", "variants": { "on": true, "off": false }, "defaultVariant": "off",
            "targeting": { "if": [{ "$ref": rule }, "on", "off"] },
        });
        let file = serde_json::json!({ "flags": { name: flag }, "$evaluators": { rule: { "var": name } } });
        desk.write(&format!("{name}.json"), &file.to_string());
    }
    desk.run("key apply a.json b.json --format flagd --prefix f/ --yes").ok();
    assert_eq!(desk.run("flag eval a --json a=true").json()["variant"], "on");
    desk.run("key apply a.json b.json c.json --format flagd --prefix f/ --plan")
        .failed(0, "shared rule staff");
    desk.run("prefix set f/ --no-flags").failed(0, "no longer get the flag set shop");
}
