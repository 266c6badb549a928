//! `watch`, `lock`, `run` and `render` on the command line of the shell, where they have options and run programs.
//!
//! `lock` without `--` is the command of the server, as at the prompt.

use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};
use vaylix_proto::text::{Line, parse_words};
use vaylix_settings::Unit;

use crate::tasks::configuration::render::Render;
use crate::tasks::configuration::run::Run;
use crate::tasks::locking::Job;
use crate::tasks::watching::Subject;

/// Show keys, and each change as it happens; with a program, run it for each change
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client watch",
    bin_name = "vaylix-client watch",
    override_usage = "vaylix-client [OPTIONS] watch PATTERN [latest] [previous] [keys] [new] [only CAUSE[,CAUSE]...] [after TOKEN]\n       \
                      vaylix-client [OPTIONS] watch PATTERN --exec PROGRAM [ARGUMENT]...",
    after_help = "It runs until it is stopped, and goes on at another server when one is lost.\n\n\
                  Words behind the pattern:\n  \
                  new           without the keys that exist already\n  \
                  only CAUSE,…  only created, updated, expiry-changed, deleted, expired or lease-ended\n  \
                  keys          without values\n  \
                  latest        of several changes to a key that wait, only the newest\n  \
                  after TOKEN   resume where another watch of the pattern was\n\n\
                  The program runs for one change at a time, in their order, and gets the change as JSON on its standard input. Its environment has \
                  VAYLIX_WATCH_CAUSE, VAYLIX_WATCH_KEY, VAYLIX_WATCH_REVISION and VAYLIX_WATCH_TOKEN. If the program fails, the client reports it \
                  on standard error and goes on. A signal to the client reaches the program, and the client ends after it."
)]
struct WatchWords {
    /// The keys to watch, in which * is any text and ? one character; and how, as at the prompt
    #[arg(value_name = "PATTERN", required = true)]
    words: Vec<String>,
    /// Print each change as a JSON document on one line
    #[arg(long, visible_alias = "json")]
    json_replies: bool,
    /// Run the program for the keys that exist at the beginning, too
    #[arg(long)]
    initial: bool,
    /// Run this program for each change; it may also come after --
    #[arg(long, value_name = "PROGRAM", num_args = 1.., allow_hyphen_values = true)]
    exec: Vec<String>,
    #[arg(last = true, hide = true)]
    program: Vec<String>,
}

/// Run a program while the client has a lock
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client lock",
    bin_name = "vaylix-client lock",
    override_usage = "vaylix-client [OPTIONS] lock NAME [--ttl SECONDS] [--wait SECONDS] [--value TEXT] -- PROGRAM [ARGUMENT]...",
    after_help = "The client waits for the lock, starts the program, and returns its exit status. It gives the lock back when the program and all \
                  processes that it has started have ended, and keeps it while the job is suspended. It passes signals on. If the client cannot renew the \
                  lock, it stops all these processes before another client can have the lock: with SIGTERM when a tenth of the TTL is left, and with \
                  SIGKILL half of that time later. The exit status is then not 0. If the client is killed, its second process stops them in the same \
                  way.\n\n\
                  The exit status is 75 when the time of --wait is over, 127 for a program that does not exist, 126 for one that cannot be executed, and 128 plus the number of the signal \
                  that ended the program.\n\n\
                  The environment of the program has VAYLIX_LOCK, the name; VAYLIX_LOCK_TOKEN, a number that rises each time the lock passes on; and \
                  VAYLIX_LEASE, with which other keys can end:\n  \
                  vaylix-client set KEY VALUE if lock \"$VAYLIX_LOCK\" \"$VAYLIX_LOCK_TOKEN\"\n  \
                  vaylix-client set KEY VALUE lease \"$VAYLIX_LEASE\""
)]
struct LockWords {
    /// The key that stands for the lock
    name: String,
    /// How long the lock stays with a client that has died, in seconds or with a unit: 2m
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = |text: &str| duration(text, 1))]
    ttl: Duration,
    /// Give up after this time; 0: if another client has the lock [default: no limit]
    #[arg(long, value_name = "SECONDS", value_parser = |text: &str| duration(text, 0))]
    wait: Option<Duration>,
    /// The value of the key while the client has the lock
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    value: String,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    program: Vec<String>,
}

/// Seconds, or a time with its unit.
pub(crate) fn duration(text: &str, seconds_min: u32) -> Result<Duration, String> {
    let seconds = vaylix_settings::number(text, Unit::Seconds).map_err(|error| error.to_string())?;
    match u32::try_from(seconds) {
        Ok(seconds) if seconds >= seconds_min => Ok(Duration::from_secs(seconds.into())),
        _ => Err(format!("expected {seconds_min} to {} seconds", u32::MAX)),
    }
}

/// What the client does by itself.
pub(crate) enum Task {
    /// Prints changes, or runs a program for each.
    Watch {
        subject: Subject,
        json_replies: bool,
        /// The program runs for the keys that exist at the beginning, too.
        for_state: bool,
        program: Vec<String>,
    },
    /// Runs a program while the client has a lock.
    Lock(Job),
    /// Starts a program with keys as its variables.
    Run(Box<Run>),
    /// Keeps a file current.
    Render(Box<Render>),
}

/// Whether a word names a task that is no command of the server.
pub(crate) fn is_task_only(word: &str) -> bool {
    ["run", "render"].iter().any(|task| word.eq_ignore_ascii_case(task))
}

impl Task {
    /// Reads the words of a command line. None if they are an ordinary command.
    ///
    /// # Errors
    /// Also when the user asks for help.
    pub(crate) fn read(words: &[String]) -> Result<Option<Self>, clap::Error> {
        let [command, arguments @ ..] = words else { return Ok(None) };
        let asks_for_help = matches!(arguments, [word] if word == "--help" || word == "-h");
        if command.eq_ignore_ascii_case("watch") {
            return read_watch(words).map(Some);
        }
        if command.eq_ignore_ascii_case("run") {
            return Ok(Some(Self::Run(Box::new(Run::read(words).map_err(with_order)?))));
        }
        if command.eq_ignore_ascii_case("render") {
            return Ok(Some(Self::Render(Box::new(Render::read(words).map_err(with_order)?))));
        }
        let has_program = arguments.iter().any(|word| word == "--");
        if command.eq_ignore_ascii_case("lock") && (has_program || asks_for_help) {
            let LockWords { name, ttl, wait, value, program } = LockWords::try_parse_from(words)?;
            return Ok(Some(Self::Lock(Job { name, value, ttl, wait, program })));
        }
        Ok(None)
    }

    /// Whether the task may start while no server answers.
    pub(crate) fn starts_without_server(&self) -> bool {
        match self {
            Self::Watch { .. } | Self::Lock(_) => false,
            Self::Run(run) => run.starts_without_server(),
            Self::Render(render) => render.starts_without_server(),
        }
    }
}

/// Says where the words belong that `run` and `render` do not know.
fn with_order(mut error: clap::Error) -> clap::Error {
    if error.kind() == ErrorKind::UnknownArgument {
        let tip = "options of the client stand before the command, and the program of run behind --";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn read_watch(words: &[String]) -> Result<Task, clap::Error> {
    let WatchWords { words, json_replies, initial: for_state, exec, program } =
        WatchWords::try_parse_from(words)?;
    let refused = |kind, message: &str| WatchWords::command().error(kind, message);
    // `--` behind --exec belongs to the program, so only one of them has words.
    let program = [exec, program].concat();
    if program.is_empty() && for_state {
        return Err(refused(ErrorKind::MissingRequiredArgument, "--initial needs a program: --exec"));
    }
    let command = [vec!["watch".to_owned()], words].concat();
    let line = parse_words(&command);
    let line = line.map_err(|error| refused(ErrorKind::InvalidValue, &error.to_string()))?;
    let subject = if let Line::Command(command) = line { Subject::of(&command) } else { None };
    let subject = subject.ok_or_else(|| refused(ErrorKind::InvalidValue, "this is no watch"))?;
    Ok(Task::Watch { subject, json_replies, for_state, program })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Option<Task>, ErrorKind> {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        Task::read(&words).map_err(|error| error.kind())
    }

    #[track_caller]
    fn check_watch(line: &str, expected: (&str, bool, bool, &[&str])) {
        let Ok(Some(Task::Watch { subject, json_replies, for_state, program })) = read(line) else {
            panic!("{line}")
        };
        assert_eq!(
            (&*subject.pattern, json_replies, for_state),
            (expected.0, expected.1, expected.2),
            "{line}"
        );
        assert_eq!(program, expected.3, "{line}");
    }

    #[test]
    fn the_definitions_are_consistent() {
        WatchWords::command().debug_assert();
        LockWords::command().debug_assert();
        Run::command().debug_assert();
    }

    #[test]
    fn a_watch_has_options_and_a_program() {
        check_watch("watch app/* keys", ("app/*", false, false, &[]));
        check_watch("WATCH app/* --json", ("app/*", true, false, &[]));
        check_watch("watch --json-replies app/*", ("app/*", true, false, &[]));
        let program = &["sh", "-c", "x", "--json", "--", "--initial"][..];
        check_watch("watch app/* --exec sh -c x --json -- --initial", ("app/*", false, false, program));
        check_watch("watch app/* new --initial --exec a", ("app/*", false, true, &["a"]));
        check_watch("watch app/* -- sh -c x", ("app/*", false, false, &["sh", "-c", "x"]));
    }

    #[test]
    fn a_lock_with_a_program_is_no_command_of_the_server() {
        let Ok(Some(Task::Lock(Job { name, value, ttl, wait, program }))) =
            read("lock job --ttl 30 --wait 2m --value me -- a -- --ttl 1")
        else {
            panic!()
        };
        assert_eq!((&*name, &*value, ttl), ("job", "me", Duration::from_secs(30)));
        assert_eq!(wait, Some(Duration::from_secs(120)));
        assert_eq!(program, ["a", "--", "--ttl", "1"]);
        for line in [
            "lock job lease 5",
            "set lock --",
            "get watch",
            "unlock job lease 5",
            "set k v",
            "get run",
            "set render --prefix",
        ] {
            assert!(matches!(read(line), Ok(None)), "{line}");
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for (line, kind) in [
            ("watch", ErrorKind::MissingRequiredArgument),
            ("watch app/* --exec", ErrorKind::InvalidValue),
            ("watch app/* --initial", ErrorKind::MissingRequiredArgument),
            ("watch app/* sometimes", ErrorKind::InvalidValue),
            ("lock job --", ErrorKind::MissingRequiredArgument),
            ("lock job --ttl 0 -- a", ErrorKind::ValueValidation),
            ("lock job a -- b", ErrorKind::UnknownArgument),
            ("run -- a", ErrorKind::MissingRequiredArgument),
            ("run --prefix app/", ErrorKind::MissingRequiredArgument),
            ("run --prefix app/* -- a", ErrorKind::ValueValidation),
            ("run --prefix= -- a", ErrorKind::ValueValidation),
            ("run --prefix app/ --grace 1 -- a", ErrorKind::MissingRequiredArgument),
            ("run --prefix app/ --lock a -- a", ErrorKind::MissingRequiredArgument),
            ("run --prefix app/ --restart --lock app/lock -- a", ErrorKind::ArgumentConflict),
            ("run --prefix app/ --restart --lock app -- a", ErrorKind::ArgumentConflict),
            ("run --prefix app/ --restart --lock a* -- a", ErrorKind::ValueValidation),
            ("run --prefix app/ --exclude *a -- a", ErrorKind::ValueValidation),
            ("run --prefix app/ --name-prefix a= -- a", ErrorKind::ValueValidation),
            ("render t --prefix app/ --exec a", ErrorKind::MissingRequiredArgument),
            ("render t --prefix app/ --to f --mode 999", ErrorKind::ValueValidation),
            ("render --help", ErrorKind::DisplayHelp),
            ("run --help", ErrorKind::DisplayHelp),
            ("lock --help", ErrorKind::DisplayHelp),
            ("watch --help", ErrorKind::DisplayHelp),
        ] {
            assert_eq!(read(line).err(), Some(kind), "{line}");
        }
    }
}
