//! A pause belongs to the operator: other writes keep it, and exports leave it out.
//! A rule from a file belongs to the file.

use crate::configuration::Desk;

const FILE: &str = "\
# The flags of the shop
$schema: https://flagd.dev/schema/v0/flags.json
flags:
  search:
    variants: {'on': true, 'off': false} # two
    state: ENABLED
    defaultVariant: 'off'
  wallet:
    variants: {'on': true, 'off': false}
    state: ENABLED
    defaultVariant: 'on'
    targeting: {}
";
const SOURCE: &str = "flags.yaml --format flagd --prefix f/ --prune";

/// The flags of [`FILE`] with `wallet` paused, and the revision before that pause.
fn paused() -> (Desk, String) {
    let desk = Desk::new();
    desk.run("prefix set f/ --flags shop").ok();
    desk.write("flags.yaml", FILE);
    let applied = desk.run(&format!("key apply {SOURCE} --yes --json")).json();
    desk.run("flag pause wallet").ok();
    (desk, applied["revision"].as_str().unwrap().to_owned())
}

fn value(desk: &Desk, flag: &str) -> String {
    desk.run(&format!("flag eval {flag} --json")).json()["valueJson"].as_str().unwrap_or("default").to_owned()
}

#[test]
fn no_plan_ends_a_pause() {
    let (desk, revision) = paused();
    for (file, is_skipped) in [
        (FILE.replace("Variant: 'off'", "Variant: 'on'"), false),
        (FILE.replace("{}", "{if: [true, 'on', 'off']}"), false),
        (FILE.replace("ENABLED", "DISABLED"), false),
        (FILE.replace("false", "true"), true),
        (FILE.replace(", 'off': false}\n", "}\n"), true),
        (FILE.replace("wallet", "other"), true),
    ] {
        desk.write("flags.yaml", &file);
        let plan = desk.run(&format!("key apply {SOURCE} --yes")).ok();
        assert_eq!((plan.contains("! f/wallet"), &*value(&desk, "wallet")), (is_skipped, "false"), "{file}");
        assert_eq!(desk.run(&format!("key diff {SOURCE}")).status, i32::from(is_skipped), "{file}");
    }
    for line in [format!("key undo {revision} --force"), format!("key rollback --to {revision} --prefix f/")]
    {
        desk.run(&format!("{line} --yes")).failed(0, "paused");
        assert_eq!(value(&desk, "wallet"), "false", "{line}");
    }
    assert!(desk.run("flag off wallet --yes").ok().contains("paused at off"));
}

#[test]
fn a_resume_gives_what_the_file_says() {
    let (desk, _) = paused();
    for (file, resumed) in [(FILE.replace("ENABLED", "DISABLED"), "default"), (FILE.to_owned(), "true")] {
        desk.write("flags.yaml", &file);
        desk.run(&format!("key apply {SOURCE} --yes")).ok();
        desk.run("flag resume wallet").ok();
        assert_eq!(value(&desk, "wallet"), resumed);
        desk.run(&format!("key diff {SOURCE}")).ok();
        desk.run("flag pause wallet").ok();
        assert_eq!(value(&desk, "wallet"), "false");
    }
}

#[test]
fn an_export_keeps_a_file_of_flagd_and_leaves_the_pause_out() {
    let (desk, _) = paused();
    desk.run("flag on search").ok();
    for format in ["", " --format flagd"] {
        desk.write("flags.yaml", FILE);
        desk.run(&format!("key export --prefix f/ --to flags.yaml --replace{format}")).failed(0, "is paused");
        assert_eq!(desk.read("flags.yaml"), FILE.replace("Variant: 'off'", "Variant: 'on'"));
        assert!(!desk.run(&format!("key export --prefix f/{format}")).ok().contains("if"));
    }
    desk.run("key put shop/host db1").ok();
    desk.run("key export --prefix shop/ --to flags.yaml --replace").failed(2, "cannot represent");
    let other = "  other: {state: ENABLED, variants: {a: 1}, metadata: {flagSetId: blog}}\n";
    desk.write("flags.yaml", &format!("{FILE}{other}"));
    desk.run("key export --prefix f/ --to flags.yaml --replace").failed(2, "several flag sets");
}

#[test]
fn a_masked_flag_is_neither_copied_nor_replaced_by_a_placeholder() {
    let (desk, _) = paused();
    desk.run("prefix set f/ --secret *token").ok();
    let file = format!("{FILE}  token: {{state: ENABLED, variants: {{a: real}}, defaultVariant: a}}\n");
    desk.write("flags.yaml", &file);
    desk.run(&format!("key apply {SOURCE} --yes")).ok();
    assert!(!desk.run("key export --prefix f/ --skip-secrets --like flags.yaml").ok().contains("real"));
    desk.write("flags.yaml", &file.replace("real", "'${TOKEN}'"));
    desk.run(&format!("key apply {SOURCE} --yes --skip-secrets")).ok();
    assert_eq!(value(&desk, "token"), "\"real\"");
}

#[test]
fn a_placeholder_fits_a_flag_during_and_after_a_pause() {
    let (desk, _) = paused();
    desk.run("prefix set f/ --secret *token").ok();
    let apply = |file: &str, options: &str| {
        desk.write("flags.yaml", file);
        desk.run(&format!("key apply {SOURCE} --yes{options}"))
    };
    let start = "state: ENABLED, variants: {a: real, b: other}, defaultVariant: a";
    let mut file = FILE.to_owned();
    for (name, rest) in
        [("token", ""), ("empty_token", ", targeting: {}"), ("own_token", ", targeting: {if: [true, a, b]}")]
    {
        file += &format!("  {name}: {{{start}{rest}}}\n");
    }
    apply(&file, "").ok();
    let file = file.replace("real", "'${TOKEN}'");
    for (command, served) in [("pause --variant b", "\"other\""), ("resume", "\"real\"")] {
        desk.run(&format!("flag {command} token")).ok();
        desk.run(&format!("flag {command} empty_token")).ok();
        apply(&file, " --skip-secrets").ok();
        apply(&file, "").failed(1, "a placeholder would replace the secret");
        apply(&file.replace("other", "changed"), " --skip-secrets").failed(1, "no matching value");
        assert_eq!([value(&desk, "token"), value(&desk, "own_token")], [served, "\"real\""]);
    }
}

#[test]
fn an_export_keeps_a_masked_flag_only_if_it_fits() {
    let (desk, _) = paused();
    desk.run("prefix set f/ --secret wallet").ok();
    let export = || desk.run("key export --prefix f/ --to flags.yaml --replace --skip-secrets");
    export().ok();
    assert_eq!(desk.read("flags.yaml"), FILE);
    desk.run("flag resume wallet").ok();
    desk.run("flag off wallet --yes").ok();
    export().failed(0, "wallet is a secret");
    desk.run(&format!("key apply {SOURCE} --yes --skip-secrets")).ok();
    assert_eq!(value(&desk, "wallet"), "false");
}

#[test]
fn a_plan_warns_when_it_replaces_a_masked_flag() {
    let (desk, _) = paused();
    desk.run("prefix set f/ --secret *").ok();
    desk.run("flag on search").ok();
    desk.run(&format!("key apply {SOURCE} --plan --skip-secrets"))
        .failed(0, r#"the secrets "f/search" will be overwritten"#);
}

#[test]
fn a_file_owns_its_constant_rule_until_an_operator_pauses_the_flag() {
    let (desk, _) = paused();
    desk.run("flag resume wallet").ok();
    let apply = |targeting: &str| {
        desk.write("flags.yaml", &FILE.replace("{}", targeting));
        desk.run(&format!("key apply {SOURCE} --yes"))
    };
    apply("{if: [true, 'on', 'off']}").ok();
    desk.run(&format!("key diff {SOURCE}")).ok();
    let exported = desk.run("key export --prefix f/ --format flagd").ok();
    assert!(exported.contains("if") && !exported.contains("metadata"), "{exported}");
    apply("{if: [false, 'on', 'off']}").failed(0, "ends the pause of");
    assert_eq!(value(&desk, "wallet"), "false");

    apply("{if: [true, 'on', 'off']}").ok();
    desk.run("flag pause wallet --variant on").ok();
    let warning = apply("{if: [true, 'off', 'off']}").failed(0, r#""f/wallet" are skipped"#);
    assert!(!warning.contains("resume"), "{warning}");
    desk.run(&format!("key diff {SOURCE}")).different();
    assert_eq!(value(&desk, "wallet"), "true");
}

#[test]
fn the_advice_for_a_removed_flag_keeps_it_off() {
    let (desk, _) = paused();
    let apply = || desk.run(&format!("key apply {SOURCE} --yes"));
    let flags = FILE.replace("{}", "{if: [{$ref: staff}, 'on', 'off']}");
    desk.write("flags.yaml", &(flags + "$evaluators: {staff: {'==': [{var: team}, 1]}}\n"));
    apply().ok();
    desk.write("flags.yaml", &FILE.replace("wallet", "other"));
    let refusal = apply().failed(1, "flag delete");
    assert!(refusal.contains("SRV-110") && !refusal.contains("resume"), "{refusal}");
    desk.run("flag delete wallet --yes").ok();
    apply().ok();
}

#[test]
fn commands_for_keys_cannot_end_a_pause() {
    let (desk, _) = paused();
    desk.write("running.json", r#"{"state":"ENABLED","variants":{"on":true},"defaultVariant":"on"}"#);
    desk.write("steps", "del f/wallet");
    let promote = "key put f/wallet --file running.json";
    for line in
        [promote, "key delete f/wallet", "key delete --prefix f/", "key expire f/wallet 600", "key txn steps"]
    {
        desk.run(&format!("{line} --yes")).fails(1, &["SRV-110", "flag resume"]);
    }
    assert_eq!([value(&desk, "search"), value(&desk, "wallet")], ["false", "false"]);

    desk.run("flag resume wallet").ok();
    desk.run(promote).ok();
}

#[test]
fn an_undo_ends_only_the_pause_that_its_revision_has_made() {
    let (desk, _) = paused();
    let revision =
        |line: &str| desk.run(line).json()["flag"]["modifiedRevision"].as_str().unwrap().to_owned();
    desk.run("flag resume wallet").ok();
    let earlier = revision("flag pause wallet --json");
    desk.run("flag resume wallet").ok();
    let present = revision("flag pause wallet --json");

    desk.run(&format!("key undo {earlier} --yes")).failed(0, "will stay paused");
    assert_eq!(value(&desk, "wallet"), "false");
    desk.run(&format!("key undo {present} --yes")).failed(0, "ends the pause of");
    assert_eq!(value(&desk, "wallet"), "true");

    desk.run("flag pause wallet").ok();
    let changed = revision("flag pause wallet --variant on --json");
    desk.run(&format!("key undo {changed} --yes")).failed(0, "changes the paused value of");
    assert_eq!(value(&desk, "wallet"), "false");
}

#[test]
fn a_rollback_gives_a_paused_flag_no_expiry() {
    let (desk, _) = paused();
    desk.run("key expire f/search 600").ok();
    let expiring = desk.run("flag get search --json").json()["flag"]["modifiedRevision"].clone();
    desk.run("key persist f/search").ok();
    desk.run("flag pause search").ok();

    desk.run(&format!("key rollback --to {} --prefix f/ --yes", expiring.as_str().unwrap())).ok();
    assert!(desk.run("key persist f/search").ok().contains("nothing to do"));
}

#[test]
fn a_restore_keeps_paused_flags_and_their_shared_rules() {
    let (desk, _) = paused();
    desk.run("flag resume wallet").ok();
    desk.run(r#"key put f/$evaluators {"old":{"==":[1,1]}}"#).ok();
    desk.run("backup create running.json").ok();
    desk.run(r#"key put f/$evaluators {"old":{"==":[1,2]},"new":{"==":[2,2]}}"#).ok();
    let variants = r#""state":"ENABLED","variants":{"on":true,"off":false}"#;
    desk.run(&format!(r#"key put f/later {{{variants},"targeting":{{"if":[{{"$ref":"new"}},"on"]}}}}"#)).ok();
    for line in ["flag on search", "flag pause wallet", "flag pause later"] {
        desk.run(line).ok();
    }

    desk.run("backup restore running.json --yes").ok();
    for flag in ["search", "wallet", "later"] {
        assert_eq!(value(&desk, flag), "false", "{flag}");
    }
    assert_eq!(desk.keys()["f/$evaluators"], r#"{"new":{"==":[2,2]},"old":{"==":[1,1]}}"#);
    desk.run("flag resume later").ok();
    assert_eq!(value(&desk, "later"), "true");
}
