//! A small disk with a file system of its own.

use std::io::Write;
use std::path::PathBuf;

use tempfile::TempDir;

const XFS_BYTES_MIN: u64 = 300 << 20;

/// A file system of limited size; unmounted when dropped.
#[derive(Debug)]
pub struct Mount {
    parent: TempDir,
}

impl Mount {
    /// A file system of `mebibytes` MiB. `None` where mounting is not permitted, which is printed.
    ///
    /// # Panics
    /// When no temporary directory can be created.
    #[must_use]
    pub fn new(mebibytes: u32) -> Option<Self> {
        Self::with(&["-t", "tmpfs", "-o", &format!("size={mebibytes}m,mode=0700"), "vaylix-test"])
    }

    /// The smallest XFS, which needs free blocks even for an empty file. `None` as for [`Mount::new`].
    ///
    /// # Panics
    /// When no temporary file can be created.
    #[must_use]
    pub fn of_xfs() -> Option<Self> {
        let free_device = std::process::Command::new("losetup").arg("--find").output();
        if !free_device.is_ok_and(|found| found.status.success()) {
            crate::skip::report("there is no loop device");
            return None;
        }

        let image = tempfile::NamedTempFile::new().expect("a file can be created");
        image.as_file().set_len(XFS_BYTES_MIN).expect("a sparse file takes no space");
        let path = image.path().to_str().expect("the path is text");
        // The loop device keeps the deleted image.
        crate::skip::can_run(&["mkfs.xfs", "-q", path]).then(|| Self::with(&["-o", "loop", path]))?
    }

    fn with(arguments: &[&str]) -> Option<Self> {
        let parent = TempDir::new().expect("a directory can be created");
        let mounted = std::process::Command::new("mount").args(arguments).arg(parent.path()).output();
        let problem = match mounted {
            Ok(output) if output.status.success() => return Some(Self { parent }),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        crate::skip::report(format_args!("no small file system could be mounted: {problem}"));
        None
    }

    /// The path of a data directory on it, which may not exist yet.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.parent.path().join("data")
    }

    /// The file that [`Mount::fill`] writes.
    #[must_use]
    pub fn ballast(&self) -> PathBuf {
        self.parent.path().join("ballast")
    }

    /// Fills the file system.
    ///
    /// # Panics
    /// When not even an empty file can be created.
    pub fn fill(&self) {
        let mut file = std::fs::OpenOptions::new()
            .append(true)
            .create(true)
            .open(self.ballast())
            .expect("an empty file takes no space");
        let mut piece = 1 << 20;
        while piece > 0 {
            if file.write(&vec![1; piece]).is_err() {
                piece /= 2;
            }
        }
    }

    /// Frees the space again.
    ///
    /// # Panics
    /// When the file system was not filled.
    pub fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("it was filled");
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let unmounted = std::process::Command::new("umount").arg("-l").arg(self.parent.path()).status();
        assert!(unmounted.is_ok_and(|status| status.success()) || std::thread::panicking());
    }
}
