//! The words of a command on the command line of the shell, where they may have been meant for the client.

use std::path::Path;

use clap::CommandFactory as _;
use vaylix_proto::Command;
use vaylix_proto::text::{Slip, check_words};

use crate::options::Options;

/// How to write a word that is data.
const AS_DATA: &str = "if it is a key or a value, put -- before the command";

/// Refuses comments, and options of the client. Returns the words without a `--` that stands before a word
/// with a dash: from there on, all words are data.
pub(crate) fn checked(words: &[String]) -> Result<Vec<String>, String> {
    let mut words = words.to_vec();
    let separator = words.windows(2).position(|pair| pair[0] == "--" && pair[1].starts_with('-'));
    let data = separator.inspect(|at| drop(words.remove(*at))).unwrap_or(words.len());
    let option = words.iter().take(data).skip(1).find(|word| is_option(word)).cloned().map(Slip::Option);
    match option.map_or_else(|| check_words(&words, |at| at >= data), Err) {
        Ok(()) => Ok(words),
        Err(Slip::Option(word)) => {
            // The value may be a password.
            let name = word.split('=').next().unwrap_or_default();
            Err(format!("{name} looks like an option: put client options before the command; {AS_DATA}"))
        }
        Err(slip) => Err(format!("{slip}; {AS_DATA}")),
    }
}

fn is_option(word: &str) -> bool {
    let Some(name) = word.strip_prefix("--") else { return matches!(word, "-h" | "-o") };
    let name = name.split('=').next().unwrap_or_default();
    let options = Options::command();
    let mut names = options
        .get_arguments()
        .flat_map(|option| option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default()));
    names.any(|known| known == name)
}

/// The value that a command writes, if it writes one.
pub(crate) fn value_of(command: &mut Command) -> Option<&mut bytes::Bytes> {
    match command {
        Command::Set { value, .. }
        | Command::SetNx { value, .. }
        | Command::SetIf { value, .. }
        | Command::SetLease { value, .. } => Some(value),
        Command::Txn { then, .. } => then.first_mut().and_then(value_of),
        _ => None,
    }
}

/// Refuses a value that is the first line of a pasted document, or that names input which exists.
pub(crate) fn check_value(value: &[u8]) -> Result<(), String> {
    let text = std::str::from_utf8(value).unwrap_or_default();
    if matches!(text, "{" | "[") {
        return Err(format!(
            "the shell split the value after {text}: enclose the whole value in single quotes; {AS_DATA}"
        ));
    }
    let file = match text.strip_prefix('@') {
        Some(path) if Path::new(path).is_file() => path,
        None if text == "-" && vaylix_settings::has_piped_input() => text,
        _ => return Ok(()),
    };
    Err(format!(
        "this would store the literal text {text}: to read the value from there, use --value-file {file} \
         set KEY; {AS_DATA}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str) -> Result<String, String> {
        checked(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).map(|words| words.join(" "))
    }

    #[test]
    fn options_and_comments_are_no_data() {
        for line in [
            "del k --port 9273",
            "del k --force",
            "del old # note",
            "set k -h",
            "set k --json",
            "rename k --endpoint=db",
            "mget a --password=mark",
            "del --yes -- -k",
        ] {
            let message = check(line).unwrap_err();
            assert!(message.ends_with(AS_DATA) && !message.contains("mark"), "{line}: {message}");
        }
    }

    #[test]
    fn other_words_and_those_behind_two_dashes_are() {
        for line in ["set k -5", "set k --verbose", "set k --", "mset a -- b #fff", "del #a #b"] {
            assert_eq!(check(line).as_deref(), Ok(line));
        }
        assert_eq!(check("set k -- --help").unwrap(), "set k --help");
        assert_eq!(check("del -- -f # k").unwrap(), "del -f # k");
    }
}
