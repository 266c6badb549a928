//! Wall clocks that are wrong, one for each node of a cluster.
//!
//! A library between the process and the C library (`libfaketime`, in Debian's package `faketime`) reads how far the clock
//! is off from a file, each time. The monotonic clocks stay as they are, as they do on a machine whose clock is set.

use std::path::PathBuf;

use tempfile::TempDir;

/// The wall clocks of some servers.
#[derive(Debug)]
pub struct Clocks {
    library: PathBuf,
    dir: TempDir,
}

impl Clocks {
    /// Clocks that are right. `None` without the library, which is printed.
    ///
    /// # Panics
    /// When no temporary directory can be created.
    #[must_use]
    pub fn new(nodes: usize) -> Option<Self> {
        let folders = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let library = folders
            .map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"))
            .find(|library| library.exists());
        let Some(library) = library else {
            crate::skip::report("clocks cannot be set without Debian's package faketime");
            return None;
        };
        let clocks = Self { library, dir: TempDir::new().expect("a directory can be created") };
        for node in 0..nodes {
            clocks.set(node, "+0");
        }
        Some(clocks)
    }

    /// What the server with this clock is started with: variables, as [`server::command`](crate::server::command) takes them.
    #[must_use]
    pub fn variables(&self, node: usize) -> Vec<String> {
        vec![
            format!("LD_PRELOAD={}", self.library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", self.file(node).display()),
            "FAKETIME_NO_CACHE=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        ]
    }

    /// Sets how far a clock is off, such as `+8h` or `-8h`, while its server runs.
    ///
    /// # Panics
    /// When the file cannot be replaced.
    pub fn set(&self, node: usize, offset: &str) {
        let (file, next) = (self.file(node), self.dir.path().join("next"));
        std::fs::write(&next, offset).expect("a small file can be written");
        std::fs::rename(next, file).expect("it can be renamed in its directory");
    }

    fn file(&self, node: usize) -> PathBuf {
        self.dir.path().join(node.to_string())
    }
}
