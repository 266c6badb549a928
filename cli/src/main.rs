//! `vaylix-client`: interactive prompt, scripts from standard input, or a single command.

mod arguments;
mod condition;
mod context;
mod environment;
mod error;
mod help;
mod input;
mod oneshot;
mod options;
mod output;
mod pages;
mod pipeline;
mod reads;
mod render;
mod repl;
mod session;
mod settings;
mod settings_file;
mod tasks;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use clap::CommandFactory;
use vaylix_client::protocol as client;
use vaylix_proto::text::{Joiner, Line, parse_line};
use vaylix_settings::Context;

use environment::Environment;
use error::Error;
use input::Event;
use oneshot::Invocation;
use options::{Options, Output};
use output::{Log, print_error, warn};
use render::Renderer;
use repl::Prompt;
use session::{Outcome, Session};
use settings::Settings;
use settings_file::SettingsFile;
use tasks::words::Task;
use tasks::{guard, renderer, tether};

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        if !error.is_broken_pipe() {
            // If standard error is gone too, the error cannot be reported.
            drop(print_error(&error.line()));
        }
        ExitCode::FAILURE
    })
}

/// Ends the client like an invalid option.
fn exit_with_usage_error(error: impl std::fmt::Display) -> ! {
    Options::command().error(clap::error::ErrorKind::InvalidValue, error).exit()
}

fn run() -> Result<ExitCode, Error> {
    let arguments = guard::arguments();
    if matches!(&*arguments, [_, only] if only == renderer::RENDERER_OPTION) {
        return Ok(renderer::serve()?);
    }
    if matches!(&*arguments, [_, only] if only == tether::TETHER_OPTION) {
        return Ok(tether::serve()?);
    }
    let options = &Options::read(arguments.clone()).unwrap_or_else(|error| error.exit());
    let has_separator = options.has_separator(&arguments);
    if options.internal_guard.is_none()
        && !has_separator
        // Reading another task would read its template, which may be a pipe.
        && options.command.first().is_some_and(|word| word.eq_ignore_ascii_case("lock"))
        && let Ok(Some(Task::Lock(job))) = Task::read(&options.command)
    {
        return Ok(guard::run(&arguments, job.grace())?);
    }
    let variable = |name: &str| std::env::var(name).ok();
    let environment = Environment::read(variable).unwrap_or_else(|error| exit_with_usage_error(error));
    let file = SettingsFile::read(options.config.as_deref(), variable)
        .unwrap_or_else(|error| exit_with_usage_error(error));
    let context = context(options, &environment)?;
    let names_server = context.is_some() || names_server(options, &environment, &file);
    let mut settings = Settings::resolve(options, &environment, context, &file, password(options)?)?;
    settings.use_installed_password()?;
    if !names_server
        && let [server] = &settings.cluster.seeds[..]
        && let Some(name) = context::current_elsewhere(server, variable)
    {
        let problem = format!(
            "the current vaylixctl context is {name}, but vaylix-client defaults to {server}: select a \
             server with --context {name} or --host"
        );
        // Scripts have always reached the local server this way. They may run at a terminal, but use no prompt.
        if options.command.is_empty() && io::stdin().is_terminal() && io::stdout().is_terminal() {
            return Err(client::Error::Configuration(problem).into());
        }
        settings.warnings.push(problem);
    }
    for warning in &settings.warnings {
        warn("client.config", warning)?;
    }
    let terminal = io::stdout().is_terminal();
    let renderer = Renderer {
        output: settings.output,
        json_replies: options.json_replies,
        terminal,
        gives_advice: terminal || !options.command.is_empty(),
    };
    if !options.command.is_empty() {
        return Invocation { options, has_separator, renderer }.run(settings);
    }

    let is_json = options.json_replies || matches!(settings.output, Output::Json | Output::Jsonl);
    let log = if is_json { Log::Stderr } else { Log::Stdout };
    let (mut session, login) = Session::open(settings, renderer, log)?;
    if login == Outcome::Refused && options.exit_on_error {
        return Ok(ExitCode::FAILURE);
    }
    if terminal && io::stdin().is_terminal() {
        run_prompt(&mut session, options)
    } else {
        let status = read_script(&mut session, options.exit_on_error)?;
        // A script may log in with `auth` after the default login was refused.
        let lacks_login = login == Outcome::Refused && !session.has_logged_in();
        Ok(if lacks_login { ExitCode::FAILURE } else { status })
    }
}

fn names_server(options: &Options, environment: &Environment, file: &SettingsFile) -> bool {
    // The installed file names the server of this machine, which is the default anyway.
    let in_force = vaylix_settings::file_in_force(|name| std::env::var(name).ok(), "client.toml");
    let is_installed = options.config.is_none()
        && in_force.is_some_and(|path| path.starts_with(vaylix_settings::INSTALLED_DIR));
    let hosts = [&options.url, &options.host, &environment.url, &environment.host];
    hosts.iter().any(|host| host.is_some())
        || file.host.is_some() && !is_installed
        || options.port.or(environment.port).is_some()
}

/// The context that the options or the environment name. A URL or a host among the options is nearer.
fn context(options: &Options, environment: &Environment) -> Result<Option<Context>, Error> {
    let is_elsewhere = options.url.is_some() || options.host.is_some();
    let name = options.context.as_ref().or(environment.context.as_ref().filter(|_| !is_elsewhere));
    Ok(name.map(|name| context::read(name, |variable| std::env::var(variable).ok())).transpose()?)
}

/// The password from standard input or the terminal, if the options ask for that.
fn password(options: &Options) -> Result<Option<String>, Error> {
    if options.password_stdin {
        return match input::next_line(&mut io::stdin().lock())? {
            Event::Line(line) => Ok(Some(vaylix_settings::Secret::new(&line).expose().to_owned())),
            Event::Unreadable(error) => Err(error),
            Event::Interrupted | Event::End => {
                Err(client::Error::Configuration("no password on standard input".to_owned()).into())
            }
        };
    }
    if options.ask_password {
        if !io::stdin().is_terminal() {
            let message = "--ask-password requires a terminal; use --password-stdin";
            return Err(client::Error::Configuration(message.to_owned()).into());
        }
        return repl::ask_password("Password: ").map(Some);
    }
    Ok(None)
}

/// Runs the interactive prompt.
fn run_prompt(session: &mut Session, options: &Options) -> Result<ExitCode, Error> {
    let mut prompt = Prompt::open()?;
    loop {
        let line = match prompt.next()? {
            Event::Line(line) => line,
            other => match handle_other_event(other, session)? {
                Some(status) => return Ok(status),
                None => continue,
            },
        };
        if !options.yes
            && let Ok(Line::Command(command)) = parse_line(&line)
            && let Some(question) = repl::question_before(&command, &session.address())
            && !prompt.confirm(&question, false)
        {
            continue;
        }
        let in_transaction = session.in_transaction();
        match session.run(&line) {
            Ok(Outcome::Exit) => return leave(session.log),
            Ok(Outcome::Refused) if options.exit_on_error => return Ok(ExitCode::FAILURE),
            Ok(_) => {}
            Err(Error::Client(error)) if !session.is_usable() && !in_transaction => {
                print_error(&Error::Client(error).line())?;
                if !session.can_fail_over() && !reconnect(session, &mut prompt)? {
                    return Ok(ExitCode::FAILURE);
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Offers to reconnect, until that succeeds or the user declines.
fn reconnect(session: &mut Session, prompt: &mut Prompt) -> Result<bool, Error> {
    while prompt.confirm("reconnect?", true) {
        match session.reopen() {
            Ok(()) => return Ok(true),
            Err(error) => print_error(&error.line())?,
        }
    }
    Ok(false)
}

/// Executes lines from a pipe or a file. The status is 0 only if all of them succeed.
fn read_script(session: &mut Session, exit_on_error: bool) -> Result<ExitCode, Error> {
    // This buffer shows the lines that can be read without waiting.
    let mut input = io::BufReader::new(io::stdin().lock());
    let mut joiner = Joiner::default();
    let mut status = ExitCode::SUCCESS;
    loop {
        // The server would execute and audit reads that come after the line at which the script stops.
        if !joiner.is_open() && !exit_on_error {
            session.send_reads_ahead(input.buffer());
        }
        let event = input::next_line(&mut input)?;
        let commands = match &event {
            Event::Line(line) if joiner.is_open() => joiner.push(line),
            Event::Line(line) => match line.trim_start_matches('\u{feff}') {
                comment if comment.trim_start().starts_with('#') => Vec::new(),
                line => joiner.push(line),
            },
            // A document that lacks a line must not be written.
            _ => Vec::from_iter(joiner.finish()),
        };
        for command in commands {
            match session.run_in_script(&command)? {
                Outcome::Done => {}
                Outcome::Refused | Outcome::ConditionFailed if exit_on_error => return Ok(ExitCode::FAILURE),
                Outcome::Refused | Outcome::ConditionFailed => status = ExitCode::FAILURE,
                Outcome::Exit => {
                    let is_cut_short = session.report_unfinished_transaction()?;
                    // The status of a script is that of its lines.
                    _ = leave(session.log)?;
                    return Ok(if is_cut_short { ExitCode::FAILURE } else { status });
                }
            }
        }
        if matches!(event, Event::Line(_)) {
            continue;
        }
        if matches!(event, Event::Unreadable(_)) {
            session.abort_multi();
        }
        if matches!(event, Event::End) && session.report_unfinished_transaction()? {
            status = ExitCode::FAILURE;
        }
        match handle_other_event(event, session)? {
            Some(_) => return Ok(status),
            None if exit_on_error => return Ok(ExitCode::FAILURE),
            None => status = ExitCode::FAILURE,
        }
    }
}

/// Handles an input event that is not a line: returns the exit status, or `None` to continue.
fn handle_other_event(event: Event, session: &Session) -> Result<Option<ExitCode>, Error> {
    let reason = match event {
        Event::Unreadable(error) => {
            session.refuse(error.code(), &error.to_string())?;
            return Ok(None);
        }
        Event::Interrupted => "readline interrupted",
        Event::End | Event::Line(_) => "reached end of input",
    };
    session.log.info("client.session", reason)?;
    session.log.line("Exiting...")?;
    Ok(Some(ExitCode::SUCCESS))
}

fn leave(log: Log) -> Result<ExitCode, Error> {
    log.info("client.session", "received local exit command")?;
    Ok(ExitCode::SUCCESS)
}
