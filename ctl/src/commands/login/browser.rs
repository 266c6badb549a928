//! Opens an address in the user's browser.

use std::path::Path;
use std::process::{Command, Stdio};

const OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

/// Starts a browser without waiting for it. Returns whether one has started.
pub(super) fn open(url: &str) -> bool {
    // The address comes from a server, and an opener also runs local files and other applications.
    if !url.starts_with("https://") && !url.starts_with("http://") {
        return false;
    }
    let browsers = std::env::var("BROWSER").unwrap_or_default();
    let browsers = if browsers.trim().is_empty() { OPENER } else { browsers.as_str() };
    browsers.split(':').filter_map(|browser| command(browser, url)).any(|mut command| {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().is_ok()
    })
}

/// The command for one entry of `BROWSER`. The address replaces `%s`, or else is the last argument.
fn command(browser: &str, url: &str) -> Option<Command> {
    let words =
        if Path::new(browser).is_file() { vec![browser] } else { browser.split_whitespace().collect() };
    let (program, arguments) = words.split_first()?;
    let mut command = Command::new(program);
    command.args(arguments.iter().map(|argument| argument.replace("%s", url)));
    if !arguments.iter().any(|argument| argument.contains("%s")) {
        command.arg(url);
    }
    Some(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_one_argument() {
        let url = "https://a/?b=c d&e";
        for (browser, expected) in [("firefox -P", ["-P", url]), ("firefox %s -P", [url, "-P"])] {
            let command = command(browser, url).unwrap();
            assert_eq!(command.get_args().collect::<Vec<_>>(), expected);
        }
        assert!(command(" ", url).is_none());
    }
}
