//! Structured log lines with timestamps: on standard output, or on standard error for subcommands, whose results go to
//! standard output.

use std::io::IsTerminal;

use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, fmt, registry};
use vaylix_telemetry::{TARGET, Telemetry};

use crate::options::{Command, LogFormat};

/// The target of messages that are logged once and available nowhere else: `RUST_LOG` cannot hide them.
pub(crate) const ALWAYS_LOGGED: &str = "vaylix::shown_always";

/// Starts logging for the whole process: from INFO up, unless `RUST_LOG` says otherwise. With a collector, spans are
/// exported too; without one, spans for collectors are disabled.
pub(crate) fn start(format: LogFormat, telemetry: Option<&Telemetry>) {
    // The node logs the events of openraft itself: once, not for every attempt to reach a node that is down.
    let filter = filter("info,openraft=off,object_store=warn", &rust_log())
        .add_directive(format!("{TARGET}=off").parse().expect("a target and a level"))
        .add_directive(format!("{ALWAYS_LOGGED}=warn").parse().expect("a target and a level"));
    match telemetry {
        None => registry().with(filter).with(lines(format)).init(),
        Some(telemetry) => {
            registry().with(lines(format).with_filter(filter)).with(telemetry.layer()).init();
        }
    }
}

/// The layer that writes the lines.
fn lines<S>(format: LogFormat) -> Box<dyn Layer<S> + Send + Sync>
where
    S: tracing::Subscriber + for<'span> LookupSpan<'span>,
{
    // The reader of the log may go away. That must only cost lines: by default the error is reported on standard error,
    // and a failure there would panic.
    let log = fmt::layer().log_internal_errors(false);
    match format {
        LogFormat::Text => log.with_ansi(std::io::stdout().is_terminal() && !is_plain()).boxed(),
        LogFormat::Json => {
            log.json().flatten_event(true).with_current_span(true).with_span_list(false).boxed()
        }
    }
}

/// Whether the user wants no colours anywhere: NO_COLOR has any text (no-color.org), or the terminal shows none.
fn is_plain() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
        || std::env::var_os("TERM").is_some_and(|terminal| terminal == "dumb")
}

fn rust_log() -> String {
    std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default()
}

/// The default filter, extended by `overrides`, which take precedence. A misspelled level is parsed as the name of a
/// module, and so hides nothing.
fn filter(default: &str, overrides: &str) -> EnvFilter {
    EnvFilter::builder().parse_lossy(format!("{default},{overrides}"))
}

/// Starts logging for a subcommand: progress and warnings, on standard error, unless `RUST_LOG` says otherwise.
pub(crate) fn start_offline(command: &Command) {
    let filter = filter("warn", &rust_log()).add_directive(
        format!("{}=info", vaylix_engine::progress::TARGET).parse().expect("a module's name and a level"),
    );
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal() && !is_plain())
        .log_internal_errors(false);
    // The other subcommands keep their targets: the server finds the progress of its child by one.
    if matches!(command, Command::Init(_) | Command::Invite(_) | Command::Join(_)) {
        log.without_time().with_target(false).init();
    } else {
        log.init();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rust_log_takes_precedence_and_hides_nothing_else() {
        for (overrides, expected) in [
            ("", "openraft=off,info"),
            ("off", "openraft=off,off"),
            ("server.peers=debug", "server.peers=debug,openraft=off,info"),
            ("openraft=info", "openraft=info,info"),
            ("dbug", "openraft=off,dbug=trace,info"),
        ] {
            assert_eq!(filter("info,openraft=off", overrides).to_string(), expected, "{overrides}");
        }
    }
}
