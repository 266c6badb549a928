//! The user and group that the command runs as.

use std::ffi::OsString;
use std::io;

use crate::Error;

/// The user and group ids of the image, which no host uses.
const ID_DEFAULT: u32 = 65_532;

/// The home directory of that user.
const HOME_DEFAULT: &str = "/home/nonroot";

/// In the system calls that change owners this value means "unchanged", so it is not a valid id.
const ID_RESERVED: u32 = u32::MAX;

/// A user and a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl Identity {
    /// The user and group in the environment variables.
    ///
    /// # Errors
    /// [`Error::BadId`] for values that are not valid ids.
    pub(crate) fn read(variable: impl Fn(&str) -> Option<OsString>) -> Result<Self, Error> {
        let id = |name: &'static str| match variable(name).filter(|value| vaylix_settings::is_set(value)) {
            None => Ok(ID_DEFAULT),
            Some(value) => value
                .to_str()
                .and_then(|text| vaylix_settings::clean(text).parse().ok())
                .filter(|id| *id != ID_RESERVED)
                .ok_or(Error::BadId { variable: name, value }),
        };
        Ok(Self { uid: id("VAYLIX_RUNTIME_UID")?, gid: id("VAYLIX_RUNTIME_GID")? })
    }

    /// The home directory of the image's user; none for other users.
    pub(crate) fn home(self) -> Option<&'static str> {
        (self.uid == ID_DEFAULT).then_some(HOME_DEFAULT)
    }

    /// Switches to this user and group permanently, and drops all supplementary groups. The process must have only one
    /// thread, because the kernel changes each thread separately; this program starts no other.
    ///
    /// # Errors
    /// [`Error::Identity`] when the kernel refuses, for example without the capabilities `SETUID` and `SETGID`.
    pub(crate) fn drop_privileges(self) -> Result<(), Error> {
        self.switch()?;
        self.check()
    }

    #[cfg(target_os = "linux")]
    fn switch(self) -> Result<(), Error> {
        use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
        let refused = |what| move |source: rustix::io::Errno| Error::Identity { what, source: source.into() };
        // In this order: only root may change groups.
        set_thread_groups(&[]).map_err(refused("drop the supplementary groups"))?;
        set_thread_gid(rustix::process::Gid::from_raw(self.gid)).map_err(refused("set the group id"))?;
        set_thread_uid(rustix::process::Uid::from_raw(self.uid)).map_err(refused("set the user id"))
    }

    /// Containers run on Linux. On other systems this program only has to compile with the others.
    #[cfg(not(target_os = "linux"))]
    fn switch(self) -> Result<(), Error> {
        Err(Error::Identity { what: "set the user and group ids", source: io::ErrorKind::Unsupported.into() })
    }

    /// Verifies the result: a server must not start as root.
    fn check(self) -> Result<(), Error> {
        use rustix::process::{getegid, geteuid, getgid, getuid};
        let is_switched = [getuid().as_raw(), geteuid().as_raw()] == [self.uid; 2]
            && [getgid().as_raw(), getegid().as_raw()] == [self.gid; 2];
        let source = io::Error::other("the kernel reported success, but the ids are unchanged");
        if is_switched { Ok(()) } else { Err(Error::Identity { what: "set the user and group ids", source }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(uid: Option<&str>, gid: Option<&str>) -> Result<Identity, String> {
        let value = |name: &str| if name == "VAYLIX_RUNTIME_UID" { uid } else { gid };
        Identity::read(|name| value(name).map(OsString::from)).map_err(|error| error.to_string())
    }

    #[test]
    fn the_environment_sets_user_and_group() {
        assert_eq!(read(None, None), Ok(Identity { uid: 65_532, gid: 65_532 }));
        assert_eq!(read(Some(""), Some("0")), Ok(Identity { uid: 65_532, gid: 0 }));
        assert_eq!(read(Some("1000"), None), Ok(Identity { uid: 1000, gid: 65_532 }));
        assert_eq!(read(Some("\"1000\""), Some("7\r")), Ok(Identity { uid: 1000, gid: 7 }));
    }

    #[test]
    fn ids_that_are_not_numbers_are_rejected() {
        for bad in ["nobody", "-1", "1.0", "1 1", "4294967295", "4294967296"] {
            let error = read(None, Some(bad)).unwrap_err();
            assert_eq!(error, format!("VAYLIX_RUNTIME_GID is not a numeric user or group id: {bad:?}"));
        }
    }
}
