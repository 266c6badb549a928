//! The Vaylix server: reads its settings, connects the components, and serves until it is stopped.
//!
//! With a subcommand it runs an offline tool instead ([`offline`]).
//!
//! This is the composition root. It contains no logic of its own: each component interprets its settings itself.

mod aliases;
mod archive;
mod cluster;
mod console;
mod control_plane;
mod effective_settings;
mod error;
mod etcd;
mod kek;
mod listeners;
mod logging;
mod offline;
mod open_files;
mod openfeature;
mod options;
mod own_files;
mod package_secrets;
mod recover;
mod runtime;
mod settings_file;
mod shutdown_wait;
mod signals;
mod startup;
mod tls;
mod value_parser;

use std::collections::BTreeMap;
use std::process::ExitCode;

use vaylix_heap::CachingAllocator;
use vaylix_telemetry::Telemetry;

use crate::error::ServerError;
use crate::recover::needs;
use crate::recover::restart::Program;
use crate::startup::steps::{self, Ended};

/// Threads for the requests of the control plane. With two, one long request leaves a thread for others.
const HANDLER_THREADS: usize = 2;

/// The highest value of `--serving-threads`. It keeps a typing error from exhausting the system's threads.
const SERVING_THREADS_MAX: u64 = 1024;

/// The freed memory that all serving threads together keep for their next requests.
const SERVING_CACHE_BYTES: usize = 4 << 20;

#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;

fn main() -> ExitCode {
    let mut parsed = options::read(std::env::args_os()).unwrap_or_else(|error| error.exit());
    let serves = parsed.options.command.is_none();
    let result = match parsed.options.command.take() {
        Some(command) => offline::run(command, &parsed),
        None if parsed.options.print_config => match needs::expected_kek() {
            Some(kek) => needs::load_as_a_start(parsed, &kek),
            None => offline::print(&effective_settings::as_file(&parsed.effective_settings)),
        },
        None => run(parsed),
    };
    // First, so that the error is the last line if both streams go to one file.
    logging::flush();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logging::print_error(&error.line());
            logging::flush();
            if serves { ExitCode::from(error.exit_status()) } else { ExitCode::FAILURE }
        }
    }
}

/// Worker threads for connections and consensus. One core is left to the thread that writes the log: with as many
/// threads as cores, traces show them waking each other several times for one write.
fn default_serving_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1))
}

/// The exporter of spans, if the environment names a collector.
fn telemetry() -> Result<Option<Telemetry>, ServerError> {
    let unusable = |error: &dyn std::fmt::Display| ServerError::Arguments(error.to_string());
    let settings = vaylix_telemetry::Settings::read(|name| std::env::var(name).ok());
    let Some(settings) = settings.map_err(|error| unusable(&error))? else { return Ok(None) };
    let telemetry = Telemetry::start(settings, env!("CARGO_PKG_VERSION"));
    telemetry.map(Some).map_err(|error| unusable(&error))
}

fn run(parsed: options::ParsedSettings) -> Result<(), ServerError> {
    let program = Program::current();
    let config = startup::Config::check(parsed)?;
    let telemetry = telemetry()?;
    logging::start(config.options.log_format, telemetry.as_ref()).map_err(ServerError::Runtime)?;
    let serving_threads = config.options.serving_threads.unwrap_or_else(default_serving_threads);
    let start_runtime =
        |name, workers, cache_bytes| runtime::start(name, workers, cache_bytes).map_err(ServerError::Runtime);
    let runtime = start_runtime("serving", serving_threads, SERVING_CACHE_BYTES)?;
    // The control plane's connections have a thread of their own, so probes are answered while all others are busy.
    let control = start_runtime("control-plane", 1, 0)?;
    let handlers = start_runtime("handlers", HANDLER_THREADS, 0)?;
    let runtimes = steps::ControlRuntimes { connections: control.handle(), handlers: handlers.handle() };
    let ended = runtime.block_on(steps::serve(config, &program, runtimes, telemetry.as_ref()));
    if let Some(telemetry) = telemetry {
        telemetry.stop();
    }
    // Tasks that are still running are not needed.
    control.shutdown_background();
    handlers.shutdown_background();
    match ended? {
        Ended::Cleanly => {}
        // Recovery is abandoned as in a crash, which every step of it tolerates.
        Ended::BeforeReady => runtime.shutdown_background(),
        Ended::ForRestart => return Err(program.execute(BTreeMap::new())),
    }
    Ok(())
}
