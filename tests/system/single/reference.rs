//! The references of the programs are their pages of `--help`.

use std::fmt::Write as _;

use vaylix_testkit::binary::{self, Program};
use vaylix_testkit::reference;

/// What a program prints for these arguments, and whether it has succeeded.
fn output(program: &Program, arguments: &[&str]) -> (String, bool) {
    let output = program.command().unwrap().args(arguments).output().unwrap();
    (String::from_utf8([output.stdout, output.stderr].concat()).unwrap(), output.status.success())
}

/// Appends the help of a command, and then that of each command below it.
fn append(page: &mut String, program: &Program, name: &str, words: &[&str]) {
    let (help, has_succeeded) = output(program, &[words, &["--help"]].concat());
    assert!(has_succeeded, "{words:?}: {help}");
    let mut lines: Vec<_> = help.lines().map(str::trim_end).collect();
    if name == "vaylixctl" && !words.is_empty() {
        lines = without_common_lines(&lines);
    }
    let level = if words.len() < 2 { "##" } else { "###" };
    let title = [&[name], words].concat().join(" ");
    let (text, tables) =
        if title == "vaylix" { split_settings(&lines) } else { (lines.join("\n"), String::new()) };
    write!(page, "{tables}\n{level} {title}\n\n```text\n{text}\n```\n").unwrap();
    let listed = lines.iter().skip_while(|line| **line != "Commands:").take_while(|line| !line.is_empty());
    for command in listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()) {
        if !["", "help"].contains(&command) {
            append(page, program, name, &[words, &[command]].concat());
        }
    }
}

/// The help of a subcommand of `vaylixctl`, without the lines that every subcommand has.
fn without_common_lines<'a>(lines: &[&'a str]) -> Vec<&'a str> {
    let is_common = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        matches!(
            words[..],
            ["-h,", "--help", "Print", "help"]
                | ["-V,", "--version", "Print", "version"]
                | ["help", "Print", "this", "message", ..]
                | ["`vaylixctl", "--help`", "lists", ..]
        )
    };
    let mut kept = Vec::new();
    for paragraph in lines.split(|line| line.is_empty()) {
        let own: Vec<_> = paragraph.iter().copied().filter(|line| !is_common(line)).collect();
        if !matches!(own[..], [] | ["Options:"]) {
            kept.extend(own);
            kept.push("");
        }
    }
    kept.pop();
    kept
}

/// The help of the server without its groups of settings, and a table for each group.
fn split_settings(lines: &[&str]) -> (String, String) {
    let mut others = Vec::new();
    let mut tables = String::new();
    for part in lines.chunk_by(|_, next| next.is_empty() || next.starts_with(' ')) {
        match part[0].strip_suffix(':') {
            None | Some("Commands" | "Options" | "Examples") => others.extend_from_slice(part),
            Some(group) => {
                write!(tables, "\n## {group}\n\n| Name | Default | Meaning |\n|---|---|---|\n").unwrap();
                tables.extend(part[1..].chunk_by(|_, next| !next.starts_with("      --")).map(row));
            }
        }
    }
    (others.join("\n"), tables)
}

/// The row for the lines of one option. It omits the variable, which follows from the name.
fn row(lines: &[&str]) -> String {
    let name = lines[0].trim_start_matches([' ', '-']).split(' ').next().unwrap();
    let mut meaning = String::new();
    for line in lines[1..].iter().map(|line| line.trim()) {
        if line.is_empty() || line.starts_with("[env: ") {
            continue;
        }
        meaning.push_str(if line.starts_with("- ") || line == "Possible values:" { "<br>" } else { " " });
        meaning.push_str(&line.replace('*', "\\*"));
    }
    let Some((before, rest)) = meaning.split_once(" [default: ") else {
        return format!("| `{name}` | |{meaning} |\n");
    };
    let (default, after) = rest.split_once(']').unwrap();
    format!("| `{name}` | {default} |{before}{after} |\n")
}

#[test]
fn the_references_are_the_help_of_the_programs() {
    for (file, program, name, introduction) in [
        (
            "settings.md",
            &binary::SERVER,
            "vaylix",
            "# Server settings and commands\n\n[Running the server](../server.md) explains how the server reads its settings. \
             The tables use the settings file names. For example, `data-dir` corresponds to the `--data-dir` option and the \
             `VAYLIX_DATA_DIR` environment variable.",
        ),
        (
            "vaylixctl.md",
            &binary::CTL,
            "vaylixctl",
            "# vaylixctl commands\n\nThe [vaylixctl guide](../vaylixctl.md) explains authentication, contexts and scripting. \
             Every command also accepts `--help` and the global options.",
        ),
        (
            "vaylix-client.md",
            &binary::CLIENT,
            "vaylix-client",
            "# vaylix-client options\n\nSee the [vaylix-client guide](../client.md) for an introduction. The client also accepts all [data plane commands](commands.md).",
        ),
    ] {
        let mut page = format!("{introduction}\n");
        append(&mut page, program, name, &[]);
        reference::check(file, &page);
    }
}

#[test]
fn the_short_help_of_the_server_fits_one_screen_and_is_true() {
    let (short, has_succeeded) = output(&binary::SERVER, &["-h"]);
    assert!(
        has_succeeded && short.lines().count() < 24 && short.lines().all(|line| line.len() <= 80),
        "{short}"
    );
    let (long, _) = output(&binary::SERVER, &["--help"]);
    let words =
        |text: &str| -> Vec<String> { text.split([' ', ',', '\n', '`']).map(str::to_owned).collect() };
    for option in words(&short).iter().filter(|word| word.starts_with("--")) {
        assert!(words(&long).contains(option), "{option}");
    }
    let listed = long.lines().skip_while(|line| *line != "Commands:").take_while(|line| !line.is_empty());
    for command in listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()) {
        assert!(["", "help"].contains(&command) || words(&short).contains(&command.to_owned()), "{command}");
    }
    assert!(output(&binary::SERVER, &["archive", "restore"]).0.contains("recover --from-archive"));
    assert!(output(&binary::SERVER, &["init", "-h"]).0.contains("Usage: vaylix init"));
}

#[test]
fn vaylixctl_lists_global_options_once_and_points_from_other_programs() {
    let global = "--tls-ca-cert <FILE>";
    assert!(output(&binary::CTL, &["--help"]).0.contains(global));
    let (help, _) = output(&binary::CTL, &["whoami", "--help"]);
    assert!(!help.contains(global) && help.contains("lists the global options"), "{help}");
    for (theirs, ours) in [
        ("member list", "vaylixctl members"),
        ("endpoint health", "vaylixctl health"),
        ("snapshot save x.db", "vaylixctl backup save"),
        ("kv get a", "vaylixctl key get"),
        ("--cacert ca.pem status", "--tls-ca-cert"),
        ("archive restore", "vaylix recover --from-archive"),
    ] {
        let (said, has_succeeded) = output(&binary::CTL, &theirs.split(' ').collect::<Vec<_>>());
        assert!(!has_succeeded && said.contains(ours), "{said}");
    }
}
