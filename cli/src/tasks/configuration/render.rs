//! `render TEMPLATE --prefix P --to FILE`: keeps a file current, and reloads its reader.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use clap::Parser;
use clap::error::ErrorKind;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};
use vaylix_client::Options;

use super::keys::{Keys, Selection, Snapshot, Voice};
use super::renderer::{self, Renderer};
use super::target::{Method, Target};
use super::{PAUSE_MAX, PAUSE_MIN, hook, tell, tell_problem};
use crate::error::TaskError;
use crate::output::print_document;
use crate::render::Escape;
use crate::tasks::program::{Signals, exited, status_after};
use crate::tasks::words::duration;

pub(super) const LOG: &str = "client.render";

/// How often the client looks whether its file was deleted.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How often the client asks for its turn in a folder.
const TURN_POLL: Duration = Duration::from_millis(20);

/// Render a template from the keys under a prefix, and keep the file up to date
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client render",
    bin_name = "vaylix-client render",
    override_usage = "vaylix-client [OPTIONS] render TEMPLATE --prefix PREFIX... [--to FILE [--check COMMAND] [--exec COMMAND] [--once]]",
    after_help = "Templates use Jinja syntax, and CRLF line endings are converted to LF. Send SIGHUP to \
                  reload the template. With --prefix shop/, a template can use:\n  \
                  {{ keys[\"db/host\"] }}                 the value of shop/db/host, unescaped; the key must exist\n  \
                  {{ keys.port | default(80) }}         the value of shop/port, or 80 if the key is missing\n  \
                  {% for name, value in under(\"hosts/\") | items %}\n                                        \
                  the keys under shop/hosts/, sorted by name; at least one must exist\n  \
                  under(\"hosts/\", allow_empty=true)     the keys under shop/hosts/, if there are any\n  \
                  {% if keys.debug %}                   true unless the value is false, 0 or empty\n  \
                  | int, | float, | bool, | fromjson    convert a string to a number, a boolean, a list or a map\n  \
                  | tojson, | toyaml, | b64encode       encode a value as a string\n  \
                  {{ env.HOME }}                        an environment variable, excluding the client's \
                  credentials\n  \
                  {{ fail(\"no host\") }}                 stop rendering with this error message\n\n\
                  The client renders the template at startup and whenever a key changes. If the result \
                  differs from the output file, the client writes a temporary file, runs --check, renames \
                  the file into place, and runs --exec. A --check command without {} runs after the rename, \
                  and the old file is restored if the check fails. If the output file is deleted, the \
                  client recreates it. Only one client can render a given file at a time.\n\n\
                  The output file is left unchanged if no server is reachable, a permission is missing, or \
                  the template or the check fails. At startup, these errors make the client exit with a \
                  non-zero status, unless --cache holds usable keys. After startup, the client logs errors \
                  and keeps running.\n\n\
                  A failed --check or --exec command is retried after a delay. Until --exec succeeds, a \
                  marker file named .NAME.reload remains next to the output file, so that a restarted \
                  client also retries the command. The --check and --exec commands do not inherit the \
                  environment variables that hold the client's credentials.\n\n\
                  Examples:\n  \
                  # Preview the rendered template\n  \
                  vaylix-client render app.conf.j2 --prefix shop/\n  \
                  # Write the file once, and exit\n  \
                  vaylix-client render app.conf.j2 --prefix shop/ --to app.conf --once\n  \
                  # Keep an HAProxy configuration up to date, validating each version before the reload\n  \
                  vaylix-client render haproxy.cfg.j2 --prefix lb/ --to /etc/haproxy/haproxy.cfg --check \
                  'haproxy -c -f {}' --exec 'systemctl reload haproxy'"
)]
struct Words {
    /// Template file
    template: PathBuf,
    #[command(flatten)]
    selection: Selection,
    /// Output file to keep up to date [default: print the result once]
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Shell command that validates the new file, such as 'nginx -t' or 'haproxy -c -f {}', where {} is the file's
    /// path
    #[arg(long, value_name = "COMMAND", requires = "to", value_parser = check)]
    check: Option<String>,
    /// Shell command to run after the file changes, such as 'systemctl reload haproxy'
    #[arg(long, value_name = "COMMAND", requires = "to")]
    exec: Option<String>,
    /// Timeout for the --check and --exec commands, in seconds or with a unit, such as 2m
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = |text: &str| duration(text, 1))]
    timeout: Duration,
    /// Mode of the output file, such as 644 [default: its current mode, or 600 for a new file]
    #[arg(long, value_name = "OCTAL", requires = "to", value_parser = mode)]
    mode: Option<u32>,
    /// Overwrite the file in place, as required for a mount point; readers may see a partly written file
    #[arg(long, requires = "to")]
    no_rename: bool,
    /// Exit as soon as the file is up to date
    #[arg(long)]
    once: bool,
}

fn check(command: &str) -> Result<String, &'static str> {
    // An unset variable of the shell would accept every file.
    if command.trim().is_empty() {
        return Err("the command must not be empty");
    }
    Ok(command.to_owned())
}

fn mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o400..=0o777).contains(mode));
    mode.ok_or("expected an octal number from 400 to 777, such as 644")
}

impl Words {
    /// The file as it is now.
    fn target(&self, path: &Path) -> io::Result<Target> {
        Target::find(path, self.mode, if self.no_rename { Method::Overwrite } else { Method::Rename })
    }
}

/// A template, and what to do with its result.
pub(crate) struct Render {
    words: Words,
    template: Renderer,
    /// The last good file, for the case that it is deleted.
    written: Option<(Target, String)>,
}

/// Why the file stays as it is.
enum Failure {
    /// The keys give no text. Only other keys mend that.
    Text(String),
    /// The check, the disk or the process that renders has failed, and may succeed later.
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
        let template = Renderer::read(&words.template).map_err(refused)?;
        if let Some(path) = &words.to {
            let target = words
                .target(path)
                .map_err(|error| refused(format!("{} cannot be written: {error}", path.display())))?;
            if path == Path::new("-") || target.is_output() {
                return Err(refused(format!(
                    "--to {} is the client's own output: omit --to to print the result",
                    path.display()
                )));
            }
            if target.is(&words.template) {
                return Err(refused(format!("--to {} would overwrite the template", path.display())));
            }
            if words.selection.cache.as_ref().is_some_and(|cache| cache == path) {
                return Err(refused(format!("--cache would overwrite {}", path.display())));
            }
        }
        Ok(Self { words, template, written: None })
    }

    pub(crate) fn starts_without_server(&self) -> bool {
        self.words.selection.starts_without_server()
    }

    /// Returns the exit status, when the work is done or a signal has ended it.
    pub(crate) async fn run(mut self, options: Options) -> Result<ExitStatus, TaskError> {
        let Some(path) = self.words.to.clone() else {
            let snapshot = self.open(options, "nothing has been rendered yet".to_owned()).await?.latest();
            let refused = |(Failure::Text(reason) | Failure::File(reason))| TaskError::Configuration(reason);
            print_document(&self.text(&snapshot).map_err(refused)?)?;
            self.save(&snapshot);
            return Ok(exited(0));
        };
        super::variables::hide_own_environment()?;
        let mut signals = Signals::catch()?;
        let rereads = !self.words.once;
        let ending = async {
            loop {
                let signal = signals.next_ending().await;
                if !(rereads && signal == Signal::HUP) {
                    return signal;
                }
            }
        };
        tokio::select! {
            end = Box::pin(self.keep_current(options, &path)) => end.map(|()| exited(0)),
            signal = ending => Ok(status_after(signal)),
        }
    }

    async fn open(&self, options: Options, consequence: String) -> Result<Keys, TaskError> {
        Keys::open(options, &self.words.selection, Voice { log: LOG, consequence }).await
    }

    async fn keep_current(&mut self, options: Options, path: &Path) -> Result<(), TaskError> {
        // Also under `nohup`, where `Signals` leaves it out.
        let mut hangups = unix::signal(SignalKind::hangup())?;
        let _claim = self
            .words
            .target(path)
            .and_then(|target| target.claim())
            .map_err(|error| TaskError::Configuration(Failure::from(error).message(path)))?;
        let mut keys = self.open(options, format!("{} is unchanged", path.display())).await?;
        let mut written = self.write(&keys.latest(), path).await;
        if let Err(failure) = &written {
            let refusal = || TaskError::Configuration(failure.message(path));
            // With --once, the caller has to learn that the file is not current.
            let copy = if self.words.once { None } else { keys.take_copy() };
            self.write(&*copy.ok_or_else(refusal)?, path).await.map_err(|_same_kind| refusal())?;
            tell_problem(LOG, "starting with the cached keys");
        }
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
            // A file that could not be written again waits for the pause.
            let awaits_deletion = !(is_repeated && self.is_deleted());
            pause = tokio::select! {
                biased;
                _ = hangups.recv() => {
                    self.read_template_again();
                    PAUSE_MIN
                }
                () = keys.changed() => PAUSE_MIN,
                () = self.await_deletion(), if awaits_deletion => PAUSE_MIN,
                () = sleep(pause), if is_repeated => PAUSE_MAX.min(2 * pause),
            };
            written = self.write(&keys.latest(), path).await;
        }
    }

    fn read_template_again(&mut self) {
        let path = &self.words.template;
        // A pipe would be empty now, or block.
        let read = match path.metadata() {
            Ok(found) if !found.is_file() => Err(format!("{} is not a regular file", path.display())),
            _ => Renderer::read(path),
        };
        match read {
            Ok(template) => {
                self.template = template;
                tell(LOG, &format!("reloaded {}", path.display()));
            }
            Err(reason) => tell_problem(LOG, &format!("keeping the previous template: {reason}")),
        }
    }

    fn is_deleted(&self) -> bool {
        self.written.as_ref().is_some_and(|(target, _)| target.is_gone())
    }

    async fn await_deletion(&self) {
        loop {
            sleep(LOOK_EVERY).await;
            if self.is_deleted() {
                return;
            }
        }
    }

    fn save(&self, snapshot: &Snapshot) {
        if let Some(cache) = self.words.selection.cache(LOG) {
            cache.save(snapshot);
        }
    }

    fn text(&self, snapshot: &Snapshot) -> Result<String, Failure> {
        let layers = snapshot.layers(&self.words.selection).map_err(Failure::Text)?;
        let text = self.template.render(&layers).map_err(|error| match error {
            renderer::Error::Template(reason) => Failure::Text(reason),
            renderer::Error::Process(reason) => Failure::File(reason),
        })?;
        if text.trim().is_empty() && !self.words.selection.allow_empty {
            return Err(Failure::Text(
                "the rendered template is empty; pass --allow-empty if this is expected".to_owned(),
            ));
        }
        Ok(text)
    }

    /// Replaces the file if the keys give another text.
    async fn write(&mut self, snapshot: &Snapshot, path: &Path) -> Result<(), Failure> {
        // First, because the present keys may give no good file.
        if let Some((target, text)) = self.written.as_ref().filter(|(target, _)| target.is_gone()) {
            target.replace(target.draft(text)?, self.words.exec.is_some())?;
            tell_problem(LOG, &format!("{} was deleted and has been recreated", path.display()));
        }
        let text = self.text(snapshot)?;
        let target = self.words.target(path)?;
        if !target.has(&text)? {
            self.replace(&target, &text).await?;
            tell(LOG, &format!("wrote {}", path.display()));
        }
        self.written = Some((self.words.target(path)?, text));
        self.save(snapshot);
        Ok(())
    }

    async fn replace(&self, target: &Target, text: &str) -> Result<(), Failure> {
        let needs_reload = self.words.exec.is_some();
        match &self.words.check {
            None => target.replace(target.draft(text)?, needs_reload)?,
            Some(check) if check.contains(hook::FILE) => {
                let draft = target.draft(text)?;
                self.check(&hook::with_file(check, draft.path())).await?;
                target.replace(draft, needs_reload)?;
            }
            Some(check) => {
                let _turn = self.take_turn(target).await;
                let trial = target.try_out(text)?;
                self.check(check).await?;
                trial.accept(needs_reload)?;
            }
        }
        Ok(())
    }

    /// Waits until no other client checks a file of this folder in its place: the reader would refuse that file
    /// together with this one. The wait is bounded, because every user who can read the folder can lock it.
    async fn take_turn(&self, target: &Target) -> Option<File> {
        let locked = async {
            loop {
                match target.lock_folder() {
                    Err(TryLockError::WouldBlock) => sleep(TURN_POLL).await,
                    // Some file systems have no locks for folders.
                    locked => return locked.ok(),
                }
            }
        };
        timeout(self.words.timeout, locked).await.ok().flatten()
    }

    async fn check(&self, command: &str) -> Result<(), Failure> {
        let checked = hook::run(command, self.words.timeout).await;
        checked.map_err(|reason| Failure::File(format!("the --check command {reason}")))
    }

    /// Runs the command of `--exec`, unless it has succeeded since the last change of the file.
    async fn reload(&self, path: &Path) -> Result<(), String> {
        let Some(exec) = &self.words.exec else { return Ok(()) };
        let failed =
            |error: io::Error| format!("cannot update the reload marker for {}: {error}", path.display());
        let target = self.words.target(path).map_err(failed)?;
        if target.is_reload_due().map_err(failed)? {
            let checks_in_place = self.words.check.as_ref().is_some_and(|check| !check.contains(hook::FILE));
            let _turn = if checks_in_place { self.take_turn(&target).await } else { None };
            let executed = hook::run(exec, self.words.timeout).await;
            executed.map_err(|reason| {
                format!("{} was written, but the --exec command {reason}", path.display())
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

    /// `Render::read` would also open the files that an example names.
    #[test]
    fn the_examples_in_the_help_parse() {
        for words in crate::help::examples(&Words::command()) {
            assert_eq!(words[0], "render");
            Words::try_parse_from(words).unwrap();
        }
    }
}
