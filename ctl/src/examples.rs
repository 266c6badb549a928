//! The examples in `--help` and in the man pages.

use std::collections::BTreeMap;

use clap::{Command, CommandFactory as _};

use crate::options::Options;

/// One paragraph per command: its name in brackets, followed by command lines and `#` comments.
const EXAMPLES: &str = include_str!("examples.txt");

/// The command line definition, with examples at the end of each command's help.
pub(crate) fn command() -> Command {
    let examples = sections().collect();
    Options::command().mut_subcommands(|inner| attach(inner, "", &examples))
}

fn attach(mut command: Command, parent: &str, examples: &BTreeMap<&str, &str>) -> Command {
    let path = format!("{parent} {}", command.get_name());
    if let Some(lines) = examples.get(path.trim_start()) {
        let own = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
        command = command.after_help(format!("{own}Examples:\n  {}", lines.replace('\n', "\n  ")));
    }
    command.mut_subcommands(|inner| attach(inner, &path, examples))
}

/// Each command name with the text of its examples.
fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    EXAMPLES.trim_end().split("\n\n").filter_map(|section| section.strip_prefix('[')?.split_once("]\n"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    /// Splits a line as a shell does. Examples use only single quotes.
    fn words(line: &str) -> Vec<&str> {
        let mut words = Vec::new();
        for (index, part) in line.split('\'').enumerate() {
            if index % 2 == 1 {
                words.push(part);
            } else {
                assert!(!part.contains(['*', '?', '<', '>', '$', '"']), "quotes are missing: {line}");
                words.extend(part.split_whitespace());
            }
        }
        words
    }

    #[test]
    fn every_example_parses_and_appears_in_the_help_of_its_command() {
        assert_eq!(sections().count(), EXAMPLES.split("\n\n").count(), "a section is malformed");
        assert!(sections().count() >= 30);
        for (name, lines) in sections() {
            let help = command().try_get_matches_from(format!("vaylixctl {name} --help").split(' '));
            let help = help.unwrap_err().to_string();
            for line in lines.lines().filter(|line| !line.starts_with('#')) {
                assert!(line.starts_with(&format!("vaylixctl {name}")), "{line}");
                assert!(line.len() <= 78, "it would wrap in a terminal with 80 columns: {line}");
                assert!(help.contains(line), "{line}: {help}");
                let parsed = Options::try_parse_from(words(line));
                assert!(parsed.is_ok(), "{line}: {parsed:?}");
            }
        }
    }
}
