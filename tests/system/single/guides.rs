//! The guides work as written: their commands and files are taken from the pages.

use std::fs;

use vaylix_testkit::Server;
use vaylix_testkit::port::free_port;
use vaylix_testkit::wait::until;

use crate::page_shell::{Shell, section};

const CONFIGURATION: &str = include_str!("../../../docs/configuration.md");
const FLAGS: &str = include_str!("../../../docs/flags.md");
const LOCAL_CLUSTER: &str = include_str!("../../../docs/local-cluster.md");
const PIPELINE: &str = include_str!("../../../docs/ci-pipeline.md");
const TEAMS: &str = include_str!("../../../docs/teams.md");
const TROUBLESHOOTING: &str = include_str!("../../../docs/troubleshooting.md");
const ACCESS_FILES: &str = include_str!("../../../docs/reference/access-files.md");

/// The first YAML block of a page.
fn yaml(page: &str) -> &str {
    page.split_once("```yaml\n").unwrap().1.split_once("```").unwrap().0
}

/// One job of the GitHub workflow as a subshell: the workflow's variables, then the job's variables and steps.
fn job(name: &str, server: &Server) -> String {
    let workflow = yaml(PIPELINE)
        .replace("db.example.com:9174", &server.admin_address().unwrap().to_string())
        .replace("${{ secrets.READ_TOKEN }}", "$READ_TOKEN")
        .replace("${{ secrets.WRITE_TOKEN }}", "$WRITE_TOKEN")
        .replace("${{ needs.plan.outputs.id }}", "$(sed -n s/^id=//p $GITHUB_OUTPUT | tail -1)");
    let (common, jobs) = workflow.split_once("\njobs:").unwrap();
    let (_, job) = jobs.split_once(&format!("\n  {name}:\n")).unwrap();
    let lines = common.lines().chain(job.lines().take_while(|line| line.starts_with("    ")));
    let command = |line: &str| match line.trim_start_matches([' ', '-']).split_once(": ")? {
        ("run", command) => Some(command.to_owned()),
        (name, value) => name.starts_with(char::is_uppercase).then(|| format!("export {name}=\"{value}\"")),
    };
    let commands = lines.filter_map(command).collect::<Vec<_>>().join(" && ");
    format!("(unset ${{!VAYLIX@}}; {commands})")
}

#[test]
fn the_local_cluster_bootstraps_and_survives_a_stopped_node() {
    let mut shell = Shell::start();
    // A busy machine must cause neither an election nor a timeout.
    shell.run("export VAYLIX_REPLICATION_{ELECTION_TIMEOUT_{MIN_MS=2000,MAX_MS=3000},ACK_TIMEOUT_MS=30000}");
    // No other process has this loopback address, so the page's ports are free.
    shell.follow(&LOCAL_CLUSTER.replace("127.0.0.1", &free_port().ip().to_string()));
    assert_eq!(shell.run("jobs -pr; ls"), "");
}

#[test]
fn the_pipeline_applies_only_the_reviewed_plan_and_detects_drift() {
    let server = Server::start(&["--tls-auto"]).unwrap();
    let [plan, apply, drift] = ["plan", "apply", "drift"].map(|name| job(name, &server));
    let mut shell = Shell::connected_to(&server);
    fs::copy(server.data_dir().join("ca.pem"), shell.file("ca.pem")).unwrap();
    fs::write(shell.file("shop.yaml"), yaml(CONFIGURATION)).unwrap();
    shell.run("export VAYLIX_SSL=true VAYLIX_TLS_CA_CERT=ca.pem");
    shell.run("GITHUB_STEP_SUMMARY=summary GITHUB_OUTPUT=outputs GITHUB_SHA=c0ffee");
    shell.follow(section(PIPELINE, "Create the API tokens"));
    shell.follow(section(CONFIGURATION, "Secrets in files"));

    shell.run(&plan);
    let summary = shell.run("cat summary");
    assert!(summary.contains("+ shop/db/pool: 20") && !summary.contains("s3cret"), "{summary}");
    shell.run("vaylixctl key put shop/db/pool 5");
    shell.run_expecting(1, &apply);
    // The second plan is empty, as after a commit that changes other files.
    for job in [&plan, &apply, &drift, &plan, &apply] {
        shell.run(job);
    }
    assert!(shell.run("vaylixctl key history shop/db/pool").contains("c0ffee"));
    shell.run("vaylixctl key put shop/added 1");
    assert!(shell.run_expecting(1, &drift).contains("- shop/added"));

    shell.follow(section(PIPELINE, "Staging and production"));
    assert_eq!(shell.run("vaylixctl key get shop/db/password --raw"), "s3cret");
}

#[test]
fn teams_are_added_checked_and_removed() {
    let server = Server::start(&[]).unwrap();
    let mut shell = Shell::connected_to(&server);
    shell.run(&format!("cp -R '{}/examples/teams' teams", vaylix_testkit::workspace::ROOT));
    let (first_team, rest) = TEAMS.split_once("## Review").unwrap();
    shell.follow(first_team);
    shell.run("sed s/shop/billing/g teams/shop.yaml > teams/billing.yaml");
    shell.follow(rest);

    shell.run("vaylixctl access diff teams/*.yaml");
    assert!(!shell.run("vaylixctl access export").contains("billing"));
    assert!(shell.run("vaylixctl flag get new-checkout --set shop-prod").contains("25"));
    shell.run_expecting(1, "vaylixctl user rights shop.oncall read prod/shop/secrets/db");

    fs::write(shell.file("reference.yaml"), yaml(ACCESS_FILES)).unwrap();
    let differences = shell.run_expecting(1, "vaylixctl access diff reference.yaml");
    assert!(differences.contains("+ role shop.devs: trust corp groups=shop-devs"), "{differences}");
}

#[test]
fn the_flag_file_rolls_out_by_company_and_within_a_country() {
    let server = Server::start(&[]).unwrap();
    let mut shell = Shell::connected_to(&server);
    fs::write(shell.file("flags.yaml"), yaml(FLAGS)).unwrap();
    shell.run("vaylixctl prefix set flags/shop/ --flags shop");
    shell.follow(section(FLAGS, "Flag files"));
    for (arguments, expected) in [
        ("new-search company=acme email=ann@example.com", [true, true]),
        ("new-search company=acme", [false, false]),
        ("new-search company=company-7", [true, true]),
        ("instant-pay country=SE", [false, true]),
        ("instant-pay country=DE", [false, false]),
    ] {
        let is_on = |user| {
            shell.run(&format!("vaylixctl flag eval {arguments} --targeting-key {user}")).contains("true")
        };
        assert_eq!(["user-1", "user-2"].map(is_on), expected, "{arguments}");
    }
    shell.run("vaylixctl flag rollout new-search 99");
    assert!(shell.run("vaylixctl flag eval new-search").contains("false"), "a user without a company");
    assert!(shell.run_expecting(1, "vaylixctl flag rollout instant-pay 70 2>&1").contains("--rule 1"));
    shell.follow(section(FLAGS, "Rolling out within a group"));
    shell.follow(section(FLAGS, "Retiring a flag"));
    assert!(!shell.run("vaylixctl flag list").contains("instant-pay"));
}

#[test]
fn the_steps_for_slow_requests_lead_to_the_user_and_the_key() {
    let server = Server::start(&[]).unwrap();
    let mut shell = Shell::connected_to(&server);
    let steps = section(TROUBLESHOOTING, "Requests are slow");
    let commands: Vec<_> = steps.lines().filter(|line| line.starts_with("vaylixctl ")).collect();
    let [overview, of_user, limit, lift, slow_requests] = commands[..] else { panic!("{commands:?}") };
    shell.run("url=$(vaylixctl app create shop --read shop/)");
    shell.run("yes 'get shop/price' | VAYLIX_URL=$url vaylix-client >/dev/null &");
    let output =
        until("the client floods", || Some(shell.run(overview)).filter(|text| text.contains("\nshop ")));

    let (_, users) = output.split_once("\nUSER ").unwrap();
    assert!(users.lines().nth(1).unwrap().starts_with("shop "), "{output}");
    let keys = shell.run(of_user);
    assert!(keys.lines().nth(1).unwrap().contains(" shop/price "), "{keys}");
    for head in
        ["NOTE", "LINK", "READS/s", "WRITES/s", "OTHER/s", "REFUSED/s", "CHANGES/s", "IN/s", "OUT/s", "SIZE"]
    {
        assert!(steps.contains(head) && (output.contains(head) || keys.contains(head)), "{head}");
    }

    shell.run(limit);
    assert!(shell.run(overview).contains("200/s for "));
    shell.run(lift);
    assert!(!shell.run(overview).contains("200/s for "));
    shell.run(slow_requests);
}
