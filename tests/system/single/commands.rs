//! docs/reference/commands.md is made from the table of commands in `proto/src/table.rs` and the examples in
//! `tests/system/data/commands.txt`, which are replayed. `VAYLIX_WRITE_DOCS=1 cargo test -p vaylix-system --test
//! single commands` writes it.

use std::fmt::Write as _;

use vaylix_proto::Opcode;
use vaylix_proto::table::{InTransaction, Needs};
use vaylix_testkit::transcript::replay;

const EXAMPLES: &str = include_str!("../data/commands.txt");

const INTRODUCTION: &str = "\
# Commands

This page lists the data plane commands. [`vaylix-client`](../client.md) accepts them as shown, in upper or lower case. Applications call them through the
[client libraries](../programming.md).

| Column | Meaning |
|---|---|
| Requires | The [permission](../access.md) that the user needs on the command's keys, or on every key that its pattern can match. Permissions other than `read` and `write` must be granted on `*` |
| Rules | `leader`: the command runs only on the leader, which clients find automatically. `maintenance`: the command is allowed in maintenance mode. `multi`: the command can be queued between `multi` and `exec` |

The examples in each section run in a single session. `…` stands for output that varies.

";

/// What the file has about one command.
struct Example {
    name: &'static str,
    does: &'static str,
    lines: Vec<&'static str>,
}

/// The sections of the page, with their titles.
fn sections() -> Vec<(&'static str, Vec<Example>)> {
    let mut sections: Vec<(&str, Vec<Example>)> = Vec::new();
    for line in EXAMPLES.lines() {
        let comment = line.strip_prefix("# ");
        if let Some(title) = comment.and_then(|comment| comment.strip_prefix("-- ")) {
            sections.push((title, Vec::new()));
        } else if let Some((_, examples)) = sections.last_mut() {
            let heading = comment.and_then(|comment| comment.split_once(": "));
            match (heading, examples.last_mut()) {
                (Some((name, does)), _) if name.chars().all(|c| c.is_ascii_uppercase() || c == '_') => {
                    examples.push(Example { name, does, lines: Vec::new() });
                }
                (_, Some(example)) => example.lines.push(comment.unwrap_or(line)),
                (_, None) => panic!("an example without a command: {line}"),
            }
        }
    }
    sections
}

fn needs(needs: Needs) -> String {
    match needs {
        Needs::Nothing => "nothing".to_owned(),
        Needs::Login => "authentication".to_owned(),
        Needs::Keys(permissions) | Needs::Pattern(permissions) => {
            let names: Vec<_> = permissions.iter().map(|permission| format!("`{permission}`")).collect();
            names.join(", ")
        }
        Needs::Everywhere(permission) if permission.is_about_keys() => format!("`{permission}` on `*`"),
        Needs::Everywhere(permission) => format!("`{permission}`"),
    }
}

fn rules(opcode: Opcode) -> String {
    let rules = opcode.rules();
    let names = [
        (rules.leader_only, "leader"),
        (rules.in_maintenance, "maintenance"),
        (rules.in_transaction == InTransaction::Queued, "multi"),
    ];
    let names: Vec<_> = names.into_iter().filter_map(|(applies, name)| applies.then_some(name)).collect();
    names.join(", ")
}

/// An example without what differs from run to run.
fn shown(line: &str) -> String {
    let mut shown = line.to_owned();
    for mask in ["<index>", "<sha256>", "<detail>"] {
        shown = shown.replace(mask, "…");
    }
    shown
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (title, examples) in sections() {
        write!(page, "## {title}\n\n| Command | Description | Requires | Rules |\n|---|---|---|---|\n")
            .unwrap();
        let mut session = String::new();
        for example in examples {
            let opcode = Opcode::ALL.iter().find(|opcode| opcode.name() == example.name);
            let opcode = opcode.unwrap_or_else(|| panic!("{} is no command", example.name));
            let needs = match opcode {
                Opcode::Txn => "`read` for conditions, plus the permissions for each step".to_owned(),
                Opcode::Set => "`write`, plus `read` with `get`".to_owned(),
                _ => needs(opcode.rules().needs),
            };
            let usage = opcode.usage().replace('|', "\\|");
            writeln!(page, "| `{usage}` | {} | {needs} | {} |", example.does, rules(*opcode)).unwrap();
            // A command without arguments, whose answer varies or is `OK`, is its own example.
            let is_plain = matches!(example.lines[..], [_, "<detail>" | "OK"]) && !usage.contains(['<', '[']);
            for line in example.lines.into_iter().filter(|_| !is_plain || title == "Transactions") {
                session += &shown(line);
                session.push('\n');
            }
        }
        write!(page, "\n```\n{session}```\n").unwrap();
        page.push('\n');
    }
    page.truncate(page.trim_end().len());
    page.push('\n');
    page
}

#[test]
fn the_page_is_made_from_the_table_and_the_examples() {
    vaylix_testkit::reference::check("commands.md", &page());
}

#[test]
fn every_command_has_an_example() {
    let mut examples: Vec<_> =
        sections().into_iter().flat_map(|(_, examples)| examples).map(|example| example.name).collect();
    let typed = Opcode::ALL.iter().filter(|opcode| !opcode.usage().is_empty());
    let mut commands: Vec<_> = typed.map(|opcode| opcode.name()).collect();
    examples.sort_unstable();
    commands.sort_unstable();
    assert_eq!(examples, commands, "in tests/system/data/commands.txt");
}

#[test]
fn the_examples_answer_as_they_say() {
    if let Err(error) = replay("commands.txt", EXAMPLES, &[]) {
        panic!("{error:#}");
    }
}
