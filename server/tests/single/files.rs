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
