//! Joins the lines of a JSON document, as editors and `jq` write it, to one command.

use super::{TextError, USAGES, json, lexer};

/// The longest command that is kept, in bytes: more than any server takes. A longer one stays incomplete, so
/// the parser refuses it.
const COMMAND_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Turns lines into commands. A document ends with its last bracket, whether it is valid or not: none of its
/// lines may run as a command.
#[derive(Debug, Default)]
pub struct Joiner {
    /// The lines so far of a command whose document is open.
    command: Option<String>,
    open_brackets: isize,
}

impl Joiner {
    /// Takes a line without its line feed. Returns the commands that it ends.
    pub fn push(&mut self, line: &str) -> Vec<String> {
        let line = line.strip_suffix('\r').unwrap_or(line);
        // A line of JSON begins with no command, so the closing bracket is missing.
        let mut commands: Vec<_> = self.command.take_if(|_| is_command(line)).into_iter().collect();
        if let Some(command) = &mut self.command {
            if command.len() < COMMAND_BYTES_MAX {
                command.extend(["\n", line]);
            }
            self.open_brackets = self.open_brackets.saturating_add(json::opened_brackets(line));
            commands.extend(self.command.take_if(|_| self.open_brackets <= 0));
        } else if let Err(TextError::OpenDocument { at }) = lexer::words(line) {
            self.open_brackets = json::opened_brackets(line.get(at..).unwrap_or_default());
            self.command = Some(line.to_owned());
        } else {
            commands.push(line.to_owned());
        }
        commands
    }

    /// Whether the next line continues a document.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.command.is_some()
    }

    /// The incomplete command at the end of the input, which the parser refuses.
    pub fn finish(&mut self) -> Option<String> {
        self.command.take()
    }
}

fn is_command(line: &str) -> bool {
    let Some(word) = line.split_whitespace().next() else { return false };
    USAGES
        .iter()
        .filter_map(|usage| usage.phrase.split(' ').next())
        .any(|name| name.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::{Line, parse_line};
    use crate::{Code, Command};

    /// The values that a script writes, and the codes of its errors.
    fn run(script: &str) -> Vec<Result<String, Code>> {
        let mut joiner = Joiner::default();
        let mut commands: Vec<_> = script.split('\n').flat_map(|line| joiner.push(line)).collect();
        commands.extend(joiner.finish());
        let value = |command: &String| match parse_line(command).map_err(|error| error.code())? {
            Line::Command(Command::Set { value, .. }) => Ok(String::from_utf8(value.to_vec()).unwrap()),
            other => panic!("{other:?}"),
        };
        commands.iter().map(value).collect()
    }

    #[test]
    fn a_document_over_several_lines_is_one_value() {
        for document in
            ["{\n  \"a}\\\"\": [1,\n\n 2]\n}", "{\"a\": 1,\n \"b\": 2}", "[\n\"clear\"\n]", "{\"a\"\n:\n1}"]
        {
            for script in [
                format!("set k {document}\nset b 1"),
                format!("  set k '{document}' nx\nset b 1"),
                format!("set k {document}\nset b 1").replace('\n', "\r\n"),
            ] {
                assert_eq!(run(&script), [Ok(document.to_owned()), Ok("1".to_owned())], "{script}");
            }
        }
    }

    #[test]
    fn no_part_of_a_broken_document_is_written_or_run() {
        let refused = Err(Code::UnterminatedQuotedString);
        for broken in
            ["set k {", "set k '{\n}", "set k [\n1,,\n\"clear\"\n]", "mset k [\n1,\n]", "set k {\n\"a\": 1"]
        {
            assert_eq!(run(broken), std::slice::from_ref(&refused), "{broken}");
            assert_eq!(run(&format!("{broken}\nset b 1")), [refused.clone(), Ok("1".to_owned())], "{broken}");
        }
        assert_eq!(run("set k \"{\nset b 1"), [refused, Ok("1".to_owned())]);
    }

    #[test]
    fn brackets_that_begin_no_document_are_text() {
        for value in ["[0,10)", "[draft", "{x", "'tis", "[2026-01-31"] {
            assert_eq!(run(&format!("set k {value}")), [Ok(value.to_owned())]);
        }
        assert_eq!(run("set k \"{\"\nset [ 1"), [Ok("{".to_owned()), Ok("1".to_owned())]);
    }
}
