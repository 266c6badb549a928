//! A disk that does not store a block: the sync fails, but the kernel keeps showing what was written until its cache is gone.
//!
//! It is an ext4 file system on a loop device whose image has no room for that block, as on a thin-provisioned device.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::mount::Mount;

/// The size of a block of the file system, in bytes.
pub const BLOCK_BYTES: u64 = 4096;

/// Space for a small server, in MiB.
const SIZE_MIB: u32 = 192;
/// What the image may take beside that, for its own bookkeeping.
const SPARE_MIB: u32 = 4;

/// A file system on a failing disk; unmounted when dropped.
#[derive(Debug)]
pub struct FailingDisk {
    device: String,
    image: Mount,
    mounted_at: Option<PathBuf>,
}

impl FailingDisk {
    /// An empty disk. `None` where loop devices are not permitted, which is printed.
    #[must_use]
    pub fn new() -> Option<Self> {
        let image = Mount::new(SIZE_MIB + SPARE_MIB)?;
        match format(&image.data_dir()) {
            Ok(device) => Some(Self { device, image, mounted_at: None }),
            Err(error) => {
                crate::skip::report(format_args!("no disk of its own could be made: {error:#}"));
                None
            }
        }
    }

    /// Moves the content of a directory to this disk, and mounts it there.
    ///
    /// # Errors
    /// When a command fails.
    pub fn replace(&mut self, dir: &Path) -> Result<()> {
        let content = dir.with_extension("before");
        std::fs::rename(dir, &content)?;
        std::fs::create_dir(dir)?;
        self.mounted_at = Some(dir.to_owned());
        self.mount()?;
        run("cp", &["-a", &format!("{}/.", content.display()), &path(dir)])?;
        std::fs::remove_dir_all(content).context("cannot remove what was copied")
    }

    /// From now on the disk stores nothing in this block of a file, until [`FailingDisk::mend`]. The next write to the file has to
    /// begin with it: the kernel takes a write that the device cuts short for a whole one.
    ///
    /// # Errors
    /// When a command fails.
    pub fn refuse(&self, file: &Path, block: u64) -> Result<()> {
        let dir = self.mounted_at.as_deref().context("it is not mounted")?;
        run("sync", &["-f", &path(dir)])?;
        let extents = run("filefrag", &["-v", "-b4096", &path(file)])?;
        let physical = extents.lines().find_map(|line| physical_block(line, block));
        let offset = physical.with_context(|| format!("block {block} is not in:\n{extents}"))? * BLOCK_BYTES;
        let (offset, length) = (offset.to_string(), BLOCK_BYTES.to_string());
        let image = path(&self.image.data_dir());
        run("fallocate", &["--punch-hole", "--offset", &offset, "--length", &length, &image])?;
        self.image.fill();
        Ok(())
    }

    /// The disk stores everything again.
    pub fn mend(&self) {
        self.image.free();
    }

    /// What a loss of power does: only what the disk has stored is left. No process may use it.
    ///
    /// # Errors
    /// When a command fails.
    pub fn lose_cache(&self) -> Result<()> {
        run("umount", &[&path(self.mounted_at.as_deref().context("it is not mounted")?)])?;
        self.mount()
    }

    fn mount(&self) -> Result<()> {
        let dir = self.mounted_at.as_deref().context("it has no directory")?;
        run("mount", &[&self.device, &path(dir)]).map(drop)
    }
}

impl Drop for FailingDisk {
    fn drop(&mut self) {
        let unmounted =
            self.mounted_at.as_deref().map_or(Ok(String::new()), |dir| run("umount", &["-l", &path(dir)]));
        let detached = run("losetup", &["-d", &self.device]);
        // A test may have removed the directory already, but for what was mounted there.
        for dir in self.mounted_at.iter().flat_map(|dir| dir.ancestors().take(2)) {
            drop(std::fs::remove_dir(dir));
        }
        assert!(
            unmounted.is_ok() && detached.is_ok() || std::thread::panicking(),
            "{unmounted:?} {detached:?}"
        );
    }
}

/// Makes a file system in `image` and returns its loop device.
fn format(image: &Path) -> Result<String> {
    // Every block of the image has its space from the beginning.
    run("fallocate", &["--length", &format!("{SIZE_MIB}MiB"), &path(image)])?;
    let device = run("losetup", &["-f", "--show", &path(image)])?.trim().to_owned();
    let options = "nodiscard,lazy_itable_init=0,lazy_journal_init=0";
    let made =
        run("mkfs.ext4", &["-q", "-b", "4096", "-E", options, &device]).and_then(|_| can_mount(&device));
    match made {
        Ok(()) => Ok(device),
        Err(error) => {
            run("losetup", &["-d", &device])?;
            Err(error)
        }
    }
}

/// Whether the file system can be mounted: containers may have loop devices without that.
fn can_mount(device: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    run("mount", &[device, &path(dir.path())])?;
    run("umount", &[&path(dir.path())]).map(drop)
}

/// Where a block of a file is on the device, if this line of `filefrag` has it: `0: 0.. 15: 4096.. 4111: 16: …`.
fn physical_block(line: &str, block: u64) -> Option<u64> {
    let mut numbers = line.split(|letter: char| !letter.is_ascii_digit()).filter(|text| !text.is_empty());
    let mut next = || numbers.next()?.parse::<u64>().ok();
    let (_extent, first, last, physical) = (next()?, next()?, next()?, next()?);
    (line.contains("..") && (first..=last).contains(&block)).then(|| physical + block - first)
}

fn path(path: &Path) -> String {
    path.display().to_string()
}

/// Runs a program of the system and returns what it printed.
fn run(program: &str, arguments: &[&str]) -> Result<String> {
    // They are the administrator's, and not everyone has their folder in the path.
    let found = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    let output = std::process::Command::new(program).args(arguments).env("PATH", found).output();
    let output = output.with_context(|| program.to_owned())?;
    let problem = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    ensure!(output.status.success(), "{program} {}: {problem}", arguments.join(" "));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::physical_block;

    #[test]
    fn blocks_are_found_in_the_list_of_extents() {
        let line = "   1:       16..      31:      34816..     34831:     16:      34832: last,eof";
        assert_eq!(physical_block(line, 20), Some(34_820));
        assert_eq!(physical_block(line, 32), None);
        assert_eq!(physical_block(" ext:     logical_offset:        physical_offset: length:", 1), None);
        assert_eq!(physical_block("File size of a is 131072 (32 blocks of 4096 bytes)", 3), None);
    }
}
