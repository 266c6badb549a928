//! Gives the command the settings that systemd gives the server: its settings file, and `credentials.env`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::str::Chars;

use vaylix_settings::INSTALLED_DIR;

use super::Recover;
use super::restart::Program;
use crate::error::{ServerError, refuse};
use crate::options::ParsedSettings;

const SETTINGS_FILE: &str = "vaylix.toml";
const CREDENTIALS_FILE: &str = "credentials.env";
const CONFIG_VARIABLE: &str = "VAYLIX_CONFIG";

/// Returns if the process has all of the server's variables. Otherwise it executes itself again with them, so
/// that every reader of a variable finds it.
pub(super) fn adopt(arguments: &Recover, parsed: &ParsedSettings) -> Result<(), ServerError> {
    let Some(settings) = settings_file(arguments, parsed) else { return Ok(()) };

    let mut missing = BTreeMap::new();
    match vaylix_settings::read_text(&settings.with_file_name(CREDENTIALS_FILE)) {
        Ok(text) => missing.extend(variables(&text).into_iter().map(|(name, value)| (name, value.into()))),
        Err(error) if error.is_absent() => {}
        Err(error) => return refuse(format!("{error}: correct the file, or run this command as root")),
    }
    missing.retain(|name, _| name != CONFIG_VARIABLE && std::env::var_os(name).is_none());

    if parsed.options.config.as_ref() != Some(&settings) {
        let settings = OsString::from(settings);
        if std::env::var_os(CONFIG_VARIABLE).as_ref() == Some(&settings) {
            return refuse("--config is given twice: remove one");
        }
        missing.insert(CONFIG_VARIABLE.to_owned(), settings);
    }

    if missing.is_empty() { Ok(()) } else { Err(Program::current().execute(missing)) }
}

fn settings_file(arguments: &Recover, parsed: &ParsedSettings) -> Option<PathBuf> {
    if let Some(given) = arguments.config.as_ref().or(parsed.options.config.as_ref()) {
        return Some(given.clone());
    }

    let installed = Path::new(INSTALLED_DIR).join(SETTINGS_FILE);
    let names_directory = arguments.data_dir.is_some() || parsed.data_dir_configured;
    // If the user may not look there, the attempt to read the file says so.
    let is_installed = installed.try_exists().unwrap_or(true);
    (is_installed && !names_directory).then_some(installed)
}

/// The assignments of a file, by the rules of `EnvironmentFile=` in systemd.exec(5).
fn variables(text: &str) -> BTreeMap<String, String> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut rest = text.chars().peekable();
    let mut found = BTreeMap::new();

    while rest.peek().is_some() {
        while rest.next_if(char::is_ascii_whitespace).is_some() {}
        let is_comment = matches!(rest.peek(), Some('#' | ';'));
        let mut name = String::new();
        while let Some(next) = rest.next_if(|next| *next != '\n' && (is_comment || *next != '=')) {
            name.push(next);
        }
        if rest.next() != Some('=') {
            continue;
        }

        let value = value(&mut rest);
        let name = name.trim_end();
        if !name.is_empty() && name.chars().all(|next| next.is_ascii_alphanumeric() || next == '_') {
            found.insert(name.to_owned(), value);
        }
    }
    found
}

/// Reads quoted parts, and then the rest of the line.
fn value(rest: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    loop {
        while rest.next_if(|next| matches!(next, ' ' | '\t')).is_some() {}
        let Some(quote) = rest.next_if(|next| matches!(next, '"' | '\'')) else { break };
        while let Some(next) = rest.next().filter(|next| *next != quote) {
            let escapes = quote == '"' && next == '\\';
            match rest.next_if(|escaped| escapes && "\"\\`$\n".contains(*escaped)) {
                Some('\n') => {}
                escaped => value.push(escaped.unwrap_or(next)),
            }
        }
    }

    let mut len_without_blanks = value.len();
    while let Some(next) = rest.next().filter(|next| *next != '\n') {
        if next == '\\' {
            value.extend(rest.next().filter(|escaped| *escaped != '\n'));
        } else {
            value.push(next);
        }
        if !matches!(next, ' ' | '\t') {
            len_without_blanks = value.len();
        }
    }
    value.truncate(len_without_blanks);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("A=x==\r\n", "x=="),
            ("# B='1\n; C=2\n\nno assignment\nexport D=3\n  A = a b  \n", "a b"),
            ("A=1\nA=$B # c", "$B # c"),
            ("A='a\\\nb ' ", "a\\\nb "),
            (r#"A="\"\$\n""#, r#""$\n"#),
            ("A=a\\\nb\\ ", "ab "),
            ("A=it's", "it's"),
            ("A=\n", ""),
        ] {
            assert_eq!(variables(text), [("A".into(), expected.into())].into(), "{text:?}");
        }
    }
}
