//! Renders a template in a process of its own.
//!
//! The library recurses over chains of operators and over nested values, and allocates some results before it
//! counts them. An overflow of the stack or a failed allocation ends a process, and cannot be caught. So it
//! ends this one, and the client reports an error and keeps its file current with later keys. Where that
//! process cannot be started, the client renders the template itself.

use std::io::{self, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ExitCode, Stdio};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::keys::Values;
use super::template::{Template, Texts};
use crate::tasks::program::own_process;

/// The only argument of that process.
pub(crate) const RENDERER_OPTION: &str = "--internal-renderer";

/// The first bytes that it writes. A client that was started through the loader starts the loader instead.
const GREETING: &[u8; 9] = b"renderer\n";

/// Its memory, besides some times the bytes of its job. The fuel of a template pays for less than a third.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
const MEMORY_PER_JOB_BYTE: u64 = 8;

/// A template without errors of syntax.
pub(super) struct Renderer {
    name: String,
    text: String,
}

/// Why there is no text.
#[derive(Debug)]
pub(super) enum Error {
    /// The template and the keys give none.
    Template(String),
    /// Something else has ended the process, so another attempt may succeed.
    Process(String),
}

/// What the process reads from its standard input. It answers with a `Result<String, String>`.
#[derive(Serialize, Deserialize)]
struct Job {
    name: String,
    text: String,
    /// Without them it only compiles the template.
    keys: Option<Texts>,
}

impl Job {
    fn answer(self) -> Result<String, String> {
        let template = Template::new(&self.name, &self.text)?;
        self.keys.map_or_else(|| Ok(String::new()), |keys| template.render(keys))
    }
}

impl Renderer {
    /// Reads and compiles a file.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let text = vaylix_settings::read_text(path).map_err(|error| error.to_string())?;
        let renderer = Self { name: path.display().to_string(), text };
        renderer
            .run(None)
            .map(|_| renderer)
            .map_err(|(Error::Template(reason) | Error::Process(reason))| reason)
    }

    /// The text for the keys of these prefixes.
    pub(super) fn render(&self, layers: &[(&str, &Values)]) -> Result<String, Error> {
        self.run(Some(super::template::texts(layers)))
    }

    fn run(&self, keys: Option<Texts>) -> Result<String, Error> {
        let job = Job { name: self.name.clone(), text: self.text.clone(), keys };
        match start() {
            Ok(process) => ask(process, &job),
            // The process only guards against extreme templates.
            Err(_) => job.answer().map_err(Error::Template),
        }
    }
}

fn start() -> io::Result<Child> {
    let mut command = own_process("vaylix-renderer")?;
    // In a group of its own, it leaves the signals of the terminal to the client. Its fuel ends it.
    command.arg(RENDERER_OPTION).process_group(0);
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut greeting = [0; GREETING.len()];
    let is_greeted = process.stdout.as_mut().is_some_and(|output| output.read_exact(&mut greeting).is_ok());
    if is_greeted && greeting == *GREETING {
        return Ok(process);
    }
    process.kill()?;
    Err(io::Error::other(format!("the rendering process did not start correctly: {}", process.wait()?)))
}

fn ask(mut process: Child, job: &Job) -> Result<String, Error> {
    let mut answer = Vec::new();
    let mut said = Vec::new();
    let mut exchange = || -> io::Result<()> {
        let bytes = serde_json::to_vec(job)?;
        let sent = process.stdin.take().map_or(Ok(()), |mut input| input.write_all(&bytes));
        // The process says little on its standard error, so that pipe does not fill meanwhile.
        process.stdout.take().map_or(Ok(0), |mut output| output.read_to_end(&mut answer))?;
        process.stderr.take().map_or(Ok(0), |mut output| output.read_to_end(&mut said))?;
        sent
    };
    let exchanged = exchange();
    // A client whose parent ignores SIGCHLD gets no status, so a whole answer decides.
    let status = process.wait();
    if let Ok(answer) = serde_json::from_slice::<Result<String, String>>(&answer) {
        return answer.map_err(Error::Template);
    }
    let name = &job.name;
    let said = String::from_utf8_lossy(&said);
    if said.contains("overflowed its stack") {
        return Err(Error::Template(format!(
            "{name}: the template is too deep: shorten long chains of operators, filters or elif, or reduce \
             the nesting of values"
        )));
    }
    if said.contains("memory allocation") {
        return Err(Error::Template(format!("{name}: the template needs too much memory")));
    }
    let end = exchanged.and(status).map_or_else(|error| error.to_string(), |status| status.to_string());
    Err(Error::Process(format!("{name}: the rendering process failed: {end}: {}", said.trim())))
}

/// The life of the process.
pub(crate) fn serve() -> io::Result<ExitCode> {
    // A core file would have the values of the keys.
    lower(Resource::Core, 0)?;
    let mut output = io::stdout();
    output.write_all(GREETING)?;
    output.flush()?;
    let input = io::read_to_string(io::stdin())?;
    // Other systems do not count mappings as data.
    if cfg!(target_os = "linux") {
        lower(Resource::Data, MEMORY_BYTES_MAX + MEMORY_PER_JOB_BYTE * input.len() as u64)?;
    }
    let answer = serde_json::from_str::<Job>(&input)?.answer();
    output.write_all(&serde_json::to_vec(&answer)?)?;
    output.flush().map(|()| ExitCode::SUCCESS)
}

fn lower(resource: Resource, most: u64) -> io::Result<()> {
    let limit = getrlimit(resource);
    let current = Some(limit.current.map_or(most, |current| current.min(most)));
    Ok(setrlimit(resource, Rlimit { current, ..limit })?)
}
