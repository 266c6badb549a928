//! `help` with the name of a command, or with a word that is none.

use vaylix_proto::text::{TextError, USAGES, parse_words, suggested_command};

use crate::render::Renderer;

/// The rows of the command table about what follows `help`, or the error if there are none. `None` for any other line, and
/// for `help` alone.
pub(crate) fn about(words: &[&str], renderer: Renderer) -> Option<Result<String, String>> {
    let [help, topic @ ..] = words else { return None };
    let (true, [first, ..]) = (help.eq_ignore_ascii_case("help"), topic) else { return None };
    let is_about = |phrase: &str| {
        let mut words = phrase.split(' ');
        topic.iter().all(|word| words.next().is_some_and(|ours| ours.eq_ignore_ascii_case(word)))
    };
    let rows: Vec<_> = USAGES.iter().filter(|usage| is_about(usage.phrase)).copied().collect();
    if !rows.is_empty() {
        return Some(Ok(renderer.help(&rows)));
    }
    // A word without a command that may be meant gets the answer that it always got.
    let error = match parse_words(&[(*first).to_owned()]) {
        Err(TextError::UnknownCommand(word)) if suggested_command(&word).is_some() => {
            TextError::UnknownCommand(word)
        }
        _ => TextError::Arity("help"),
    };
    Some(Err(renderer.failure(error.code(), &error.to_string())))
}

/// Parses the client options of each example in the help of `command`, and returns the words that follow them.
#[cfg(test)]
pub(crate) fn examples(command: &clap::Command) -> Vec<Vec<String>> {
    let help = command.get_after_help().unwrap().to_string();
    let (_, section) = help.split_once("\nExamples:\n").unwrap();
    let mut examples = Vec::new();
    for line in section.lines().filter(|line| !line.starts_with("  # ")) {
        assert!(line.starts_with("  vaylix-client "), "{line}");
        let mut arguments: Vec<std::ffi::OsString> = Vec::new();
        for (part, is_quoted) in line.split('\'').zip([false, true].into_iter().cycle()) {
            if is_quoted {
                arguments.push(part.into());
            } else {
                assert!(!part.contains(['*', '?', '&', '"', '$']), "needs single quotes: {line}");
                arguments.extend(part.split_whitespace().map(std::ffi::OsString::from));
            }
        }
        examples.push(crate::options::Options::read(arguments).unwrap().command);
    }
    assert!(!examples.is_empty(), "{help}");
    examples
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Output;

    fn check(line: &str, expected: &[&str]) {
        let renderer =
            Renderer { output: Output::Plain, json_replies: false, terminal: false, gives_advice: false };
        let words: Vec<_> = line.split(' ').collect();
        let text = match about(&words, renderer) {
            Some(Ok(text) | Err(text)) => text,
            None => String::new(),
        };
        for part in expected {
            assert!(text.contains(part), "{line}: {text}");
        }
        assert!(!text.contains("whoami"), "{line}: {text}");
        assert_eq!(text.is_empty(), expected.is_empty(), "{line}: {text}");
    }

    #[test]
    fn help_is_about_a_command() {
        check("help set", &["set <key> <value>", "[keepttl]"]);
        check("HELP Scan", &["scan <cursor> [match <pattern>] [count <n>]"]);
        check("help show grants", &["show grants for user <username>", "show grants for role <role>"]);
        check("help keys", &["[CMD-002]", "range <pattern> keys"]);
        check("help show nothing", &["[CMD-003]", "usage: help"]);
        check("help x", &["[CMD-003]", "usage: help"]);
        check("help", &[]);
        check("get help", &[]);
    }
}
