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

/// Print keys and their changes, or run a program for each change
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client watch",
    bin_name = "vaylix-client watch",
    override_usage = "vaylix-client [OPTIONS] watch PATTERN [latest] [previous] [keys] [new] [only CAUSE[,CAUSE]...] [after TOKEN]\n       \
                      vaylix-client [OPTIONS] watch PATTERN --exec PROGRAM [ARGUMENT]...",
    after_help = "The watch runs until you stop it, and fails over to another server if the connection is lost.\n\n\
                  Modifiers after the pattern:\n  \
                  new           skip the initial listing of existing keys\n  \
                  only CAUSE,…  report only these causes: created, updated, expiry-changed, deleted, \
                  expired, lease-ended\n  \
                  keys          omit values\n  \
                  latest        if several changes to a key are pending, report only the newest\n  \
                  after TOKEN   resume an earlier watch of the same pattern from its token\n\n\
                  With --exec, the program runs for one change at a time, in order, and receives the change \
                  as JSON on standard input. The client also sets VAYLIX_WATCH_CAUSE, VAYLIX_WATCH_KEY, \
                  VAYLIX_WATCH_REVISION and VAYLIX_WATCH_TOKEN in the program's environment. If the program \
                  fails, the client logs the failure to standard error and continues. When the client \
                  receives a signal, it forwards the signal to the program and exits after the program \
                  does.\n\n\
                  Examples:\n  \
                  # Print the keys under app/, then every change to them\n  \
                  vaylix-client watch 'app/*'\n  \
                  # Print only deletions and expirations, as JSON\n  \
                  vaylix-client watch 'app/*' new only deleted,expired --json\n  \
                  # Reload a service after each change\n  \
                  vaylix-client watch 'app/*' --exec systemctl reload app"
)]
struct WatchWords {
    /// Key pattern, optionally followed by modifiers; * matches any string and ? matches one character
    #[arg(value_name = "PATTERN", required = true)]
    words: Vec<String>,
    /// Print each change as one line of JSON
    #[arg(long, visible_alias = "json")]
    json_replies: bool,
    /// Also run the program for each key that exists when the watch starts
    #[arg(long)]
    initial: bool,
    /// Run this program for each change; you can also specify the program after --
    #[arg(long, value_name = "PROGRAM", num_args = 1.., allow_hyphen_values = true)]
    exec: Vec<String>,
    #[arg(last = true, hide = true)]
    program: Vec<String>,
}

/// Run a program while holding a lock
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client lock",
    bin_name = "vaylix-client lock",
    override_usage = "vaylix-client [OPTIONS] lock NAME [--ttl SECONDS] [--wait SECONDS] [--value TEXT] -- PROGRAM [ARGUMENT]...",
    after_help = "The client acquires the lock, starts the program, and forwards signals to it. The lock is \
                  released when the program and all processes that it started have exited. Suspending the \
                  job does not release the lock.\n\n\
                  If the client cannot renew the lock, it terminates the program and its child processes \
                  before another client can acquire the lock, and exits with a non-zero status. The client \
                  sends SIGTERM when 10% of the TTL remains, and SIGKILL when 5% remains. If the client \
                  itself is killed, a watchdog process terminates the program in the same way.\n\n\
                  The client returns the program's exit status, or one of the following:\n  \
                  3      No server is reachable, or none granted the lock within --wait\n  \
                  75     Another client still holds the lock after --wait\n  \
                  126    The program cannot be executed\n  \
                  127    The program was not found\n  \
                  128+N  The program was terminated by signal N\n\n\
                  The program receives these environment variables:\n  \
                  VAYLIX_LOCK        The name of the lock\n  \
                  VAYLIX_LOCK_TOKEN  A fencing token, which increases with each new lock holder\n  \
                  VAYLIX_LEASE       The lock's lease, to which the program can attach other keys\n\n\
                  The program can use these variables to write only while it holds the lock, or to create a \
                  key that expires with the lock:\n  \
                  vaylix-client set KEY VALUE if lock \"$VAYLIX_LOCK\" \"$VAYLIX_LOCK_TOKEN\"\n  \
                  vaylix-client set KEY VALUE lease \"$VAYLIX_LEASE\"\n\n\
                  Examples:\n  \
                  # Run a migration on one host at a time\n  \
                  vaylix-client lock jobs/migrate -- ./migrate.sh\n  \
                  # Skip a cron job if another host is already running it\n  \
                  vaylix-client lock jobs/report --wait 0 -- ./report.sh"
)]
struct LockWords {
    /// Key to use as the lock
    name: String,
    /// Time until the lock expires if the client dies, in seconds or with a unit, such as 2m
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = |text: &str| duration(text, 1))]
    ttl: Duration,
    /// Maximum time to wait for the lock; 0 fails immediately if the lock is held [default: no limit]
    #[arg(long, value_name = "SECONDS", value_parser = |text: &str| duration(text, 0))]
    wait: Option<Duration>,
    /// Value to store in the lock key while the lock is held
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
        let tip = "put client options before the command; with run, put the program after --";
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
        return Err(refused(ErrorKind::MissingRequiredArgument, "--initial requires --exec"));
    }
    let command = [vec!["watch".to_owned()], words].concat();
    let line = parse_words(&command);
    let line = line.map_err(|error| refused(ErrorKind::InvalidValue, &error.to_string()))?;
    let subject = if let Line::Command(command) = line { Subject::of(&command) } else { None };
    let subject = subject.ok_or_else(|| refused(ErrorKind::InvalidValue, "invalid watch command"))?;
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
    fn the_examples_in_the_help_parse() {
        for command in [WatchWords::command(), LockWords::command(), Run::command()] {
            for words in crate::help::examples(&command) {
                assert!(command.get_name().ends_with(words[0].as_str()), "{words:?}");
                assert!(Task::read(&words).unwrap().is_some(), "{words:?}");
            }
        }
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
