//! The ACL of a file, and its label of SELinux. Without its ACL, a mode would open a file to its group.

use std::io;
use std::path::Path;

/// Extended attributes by their names; none for one that the file lacks. Only Linux has any.
#[derive(Default)]
pub(super) struct AccessRules(Vec<(&'static str, Option<Vec<u8>>)>);

#[cfg(target_os = "linux")]
impl AccessRules {
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        let names = ["system.posix_acl_access", "security.selinux"].into_iter();
        names.map(|name| Ok((name, read(path, name)?))).collect::<io::Result<_>>().map(Self)
    }

    pub(super) fn give_to(&self, path: &Path) -> io::Result<()> {
        use rustix::fs::{XattrFlags, removexattr, setxattr};

        for (name, value) in &self.0 {
            match value {
                same if *same == read(path, name)? => {}
                Some(value) => setxattr(path, *name, value, XattrFlags::empty())?,
                None => removexattr(path, *name)?,
            }
        }
        Ok(())
    }
}

#[cfg(not(target_os = "linux"))]
impl AccessRules {
    pub(super) fn of(_: &Path) -> io::Result<Self> {
        Ok(Self::default())
    }

    pub(super) fn give_to(&self, _: &Path) -> io::Result<()> {
        debug_assert!(self.0.is_empty());
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn read(path: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    use rustix::io::Errno;

    /// What Linux accepts for one attribute.
    const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    match rustix::fs::getxattr(path, name, &mut value[..]) {
        Ok(len) => Ok(Some(value[..len].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
