//! The session of the README gives what stands there.

use vaylix_testkit::process::isolated;
use vaylix_testkit::wire::set;
use vaylix_testkit::{Server, binary};

const README: &str = include_str!("../../../README.md");
/// The arguments of the shell are the command that starts the program under test.
const DEFINITION: &str = r#"ctl=("$@"); vaylixctl() { "${ctl[@]}" "$@"; };"#;

#[test]
fn a_file_is_applied_and_a_change_is_undone_as_shown() {
    let (server, folder) = (Server::start(&[]).unwrap(), tempfile::tempdir().unwrap());
    // The first session has taken a revision.
    set(server.address(), "city", b"rome").unwrap();
    let section = README.split_once("## Change something").unwrap().1;
    let session = section.split_once("```console").unwrap().1.split_once("\n```").unwrap().0;
    let ctl = binary::CTL.command().unwrap();
    let steps: Vec<_> = session.split("\n$ ").skip(1).collect();
    assert!(steps.len() > 4, "{steps:?}");
    for step in steps {
        let mut lines = step.lines();
        let script = format!("{DEFINITION} {}", lines.next().unwrap());
        let mut shell = isolated("bash");
        shell.args(["-c", &script, "bash"]).current_dir(folder.path());
        let mut shell = crate::support::run_under(shell, &ctl);
        let output =
            shell.env("VAYLIXCTL_ENDPOINTS", server.admin_address().unwrap().to_string()).output().unwrap();
        assert!(output.status.success(), "{step}: {output:?}");
        let (shown, printed) = (lines.collect::<Vec<_>>(), String::from_utf8(output.stdout).unwrap());
        let fits = |(shown, printed): (&&str, &str)| match shown.split_once('…') {
            Some((start, end)) => printed.starts_with(start) && printed.ends_with(end),
            None => *shown == printed,
        };
        let is_same = shown.len() == printed.lines().count() && shown.iter().zip(printed.lines()).all(fits);
        assert!(shown.is_empty() || is_same, "{step}\nbut it prints:\n{printed}");
    }
}
