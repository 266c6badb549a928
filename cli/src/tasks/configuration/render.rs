//! `render TEMPLATE --prefix P --to FILE`: keeps a file current, and reloads its reader.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use clap::Parser;
use clap::error::ErrorKind;
use tokio::time::sleep;
use vaylix_client::Options;

use super::keys::{Keys, Selection};
use super::target::Target;
use super::template::Template;
use super::{PAUSE_MAX, PAUSE_MIN, hook, tell, tell_problem};
use crate::error::TaskError;
use crate::output::print_document;
use crate::render::Escape;
use crate::tasks::program::{Signals, exited, status_after};
use crate::tasks::words::duration;

pub(super) const LOG: &str = "client.render";

/// Keep a file current from a template and the keys of a prefix
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client render",
    bin_name = "vaylix-client render",
    override_usage = "vaylix-client [OPTIONS] render TEMPLATE --prefix PREFIX... [--to FILE [--check COMMAND] [--exec COMMAND] [--once]]",
    after_help = "The template is in the language of Jinja, and is read once, with LF for CRLF. With --prefix shop/ it has:\n  \
                  {{ keys[\"db/host\"] }}                 the text of shop/db/host, unescaped; the key must exist\n  \
                  {{ keys.port | default(80) }}         the same with a default\n  \
                  {% for name, value in under(\"hosts/\") | items %}\n                                        \
                  the keys below shop/hosts/, by name; one must exist\n  \
                  under(\"hosts/\", allow_empty=true)     the same, also without keys\n  \
                  | int, | bool, | fromjson, | tojson   conversions\n  \
                  {% if keys.debug | bool %}            without bool, the text false is true\n\n\
                  At the start and after each change of keys, the client compares the result with the file. If they differ, the client writes a temporary file, runs --check, renames it, and runs --exec. \
                  The file stays as it is while no server can be reached, and when a right is missing or the template or the check fails. At the start such a \
                  failure ends the client with status 1; later the client reports it and goes on.\n\n\
                  The client repeats a failed --check or --exec after a pause. Until --exec has succeeded, the file .NAME.reload lies \
                  beside the file, and the next start repeats the command too. The commands do not inherit the variables with the \
                  client's login. A second client for the same file is refused."
)]
struct Words {
    /// The file with the template
    template: PathBuf,
    #[command(flatten)]
    selection: Selection,
    /// The file to keep current [default: print the result once]
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Command of the shell that must accept the new file first, which {} stands for: 'haproxy -c -f {}'
    #[arg(long, value_name = "COMMAND", requires = "to", value_parser = check)]
    check: Option<String>,
    /// Command of the shell to run after each change of the file: 'systemctl reload haproxy'
    #[arg(long, value_name = "COMMAND", requires = "to")]
    exec: Option<String>,
    /// The time after which such a command is killed, in seconds or with a unit: 2m
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = |text: &str| duration(text, 1))]
    timeout: Duration,
    /// The permissions of the file, such as 644 [default: those that it has, or 600]
    #[arg(long, value_name = "OCTAL", requires = "to", value_parser = mode)]
    mode: Option<u32>,
    /// End when the file is current
    #[arg(long)]
    once: bool,
}

fn check(command: &str) -> Result<String, &'static str> {
    let checks_new_file = command.contains(hook::FILE);
    checks_new_file.then(|| command.to_owned()).ok_or("it would not see the new file: write {} for its path")
}

fn mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o400..=0o777).contains(mode));
    mode.ok_or("expected an octal number from 400 to 777, such as 644")
}

/// A template, and what to do with its result.
pub(crate) struct Render {
    words: Words,
    template: Template,
}

/// Why the file stays as it is.
enum Failure {
    /// The keys give no text. Only other keys mend that.
    Text(String),
    /// The check or the disk has refused the text, and may accept it later.
    File(String),
}

impl Render {
    /// Reads the words of the command line, and the template.
    ///
    /// # Errors
    /// Also when the user asks for help.
    pub(crate) fn read(words: &[String]) -> Result<Self, clap::Error> {
        let words = Words::try_parse_from(words)?;
        let refused = |message: String| {
            clap::Error::raw(ErrorKind::InvalidValue, format!("{}\n", Escape::All.apply(&message)))
        };
        let template = Template::read(&words.template).map_err(refused)?;
        if let Some(path) = &words.to {
            let target = Target::find(path, words.mode)
                .map_err(|error| refused(format!("{} cannot be written: {error}", path.display())))?;
            if path == Path::new("-") || target.is_output() {
                return Err(refused(format!(
                    "--to {} is the output: leave out --to to print",
                    path.display()
                )));
            }
            if target.is(&words.template) {
                return Err(refused(format!("--to {} would overwrite the template", path.display())));
            }
        }
        Ok(Self { words, template })
    }

    /// Returns the exit status, when the work is done or a signal has ended it.
    pub(crate) async fn run(self, options: Options) -> Result<ExitStatus, TaskError> {
        let Some(path) = &self.words.to else {
            let keys = Keys::open(options, &self.words.selection).await?;
            print_document(&self.text(&keys).map_err(TaskError::Configuration)?)?;
            return Ok(exited(0));
        };
        let mut signals = Signals::catch()?;
        tokio::select! {
            end = self.keep_current(options, path) => end.map(|()| exited(0)),
            signal = signals.next_ending() => Ok(status_after(signal)),
        }
    }

    async fn keep_current(&self, options: Options, path: &Path) -> Result<(), TaskError> {
        let _claim = Target::find(path, None)
            .and_then(|target| target.claim())
            .map_err(|error| TaskError::Configuration(Failure::from(error).message(path)))?;
        let mut keys = Keys::open(options, &self.words.selection).await?;
        let mut written = self.write(&keys, path).await;
        written.as_ref().map_err(|failure| TaskError::Configuration(failure.message(path)))?;
        if self.words.once {
            return self.reload(path).await.map_err(TaskError::Configuration);
        }
        let mut pause = PAUSE_MIN;
        loop {
            if let Err(failure) = &written {
                tell_problem(LOG, &failure.message(path));
            }
            // Also after a failure: the reader may still lack an earlier file.
            let reloaded = self.reload(path).await.inspect_err(|problem| tell_problem(LOG, problem));
            let is_repeated = reloaded.is_err() || matches!(written, Err(Failure::File(_)));
            let changed = tokio::select! {
                biased;
                news = keys.await_news() => async { news?; keys.changed().await }.await.map(|()| PAUSE_MIN),
                () = sleep(pause), if is_repeated => Ok(PAUSE_MAX.min(2 * pause)),
            };
            (written, pause) = match changed {
                Ok(pause) => (self.write(&keys, path).await, pause),
                // An administrator may give the right back.
                Err(error) => {
                    tell_problem(LOG, &Failure::Text(error.to_string()).message(path));
                    sleep(pause).await;
                    (Ok(()), PAUSE_MAX.min(2 * pause))
                }
            };
        }
    }

    fn text(&self, keys: &Keys) -> Result<String, String> {
        let text = self.template.render(&keys.layers()?)?;
        if text.trim().is_empty() && !self.words.selection.allow_empty {
            return Err("the result of the template is empty; --allow-empty accepts that".to_owned());
        }
        Ok(text)
    }

    /// Replaces the file if the keys give another text.
    async fn write(&self, keys: &Keys, path: &Path) -> Result<(), Failure> {
        let Words { check, exec, timeout, mode, .. } = &self.words;
        let text = self.text(keys).map_err(Failure::Text)?;
        let target = Target::find(path, *mode)?;
        if target.has(&text)? {
            return Ok(());
        }
        let draft = target.draft(&text)?;
        if let Some(check) = check {
            let checked = hook::run(&hook::with_file(check, draft.path()), *timeout).await;
            checked.map_err(|reason| Failure::File(format!("the command of --check {reason}")))?;
        }
        target.replace(draft, exec.is_some())?;
        tell(LOG, &format!("wrote {}", path.display()));
        Ok(())
    }

    /// Runs the command of `--exec`, unless it has succeeded since the last change of the file.
    async fn reload(&self, path: &Path) -> Result<(), String> {
        let Some(exec) = &self.words.exec else { return Ok(()) };
        let failed =
            |error: io::Error| format!("the reload of {} cannot be recorded: {error}", path.display());
        let target = Target::find(path, None).map_err(failed)?;
        if target.is_reload_due().map_err(failed)? {
            let executed = hook::run(exec, self.words.timeout).await;
            executed.map_err(|reason| {
                format!("{} is written, but the command of --exec {reason}", path.display())
            })?;
            target.set_reload_due(false).map_err(failed)?;
        }
        Ok(())
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::File(format!("it cannot be written: {error}"))
    }
}

impl Failure {
    fn message(&self, path: &Path) -> String {
        let (Self::Text(reason) | Self::File(reason)) = self;
        format!("{} is unchanged: {reason}", path.display())
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        Words::command().debug_assert();
    }
}
