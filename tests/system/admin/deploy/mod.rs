//! The configurations in `deploy/`, with the programs that they are for. Those that need HAProxy or Prometheus (Debian: haproxy,
//! prometheus) are run by `tests/slow`.

mod balancer;
mod monitoring;

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

/// A file of `deploy/`.
fn deployed(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy").join(name)
}

/// A program that is killed, by its process id, when dropped.
struct Program(Child);

impl Program {
    fn start(command: &mut Command) -> Self {
        let name = command.get_program().to_string_lossy().into_owned();
        Self(command.spawn().unwrap_or_else(|error| panic!("{name} does not start: {error}")))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // It may have ended by itself.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
