//! The login to the server that is installed on this machine as a package.

use std::path::Path;

use crate::address::Address;
use crate::secret::Secret;
use crate::text::FileError;

/// Its settings, and those with which the tools reach it if their user has none.
pub const INSTALLED_DIR: &str = "/etc/vaylix";

/// The password of its administrator. The package generates it, for root and the server to read.
const PASSWORD_FILE: &str = "/etc/vaylix/password";

/// Its administrator.
const USER: &str = "vaylix";

/// The password that the administrator has on a server that was started without credentials.
pub const DEFAULT_PASSWORD: &str = "vaylix";

/// Whether `user` may have [`DEFAULT_PASSWORD`] at these servers. Servers accept it on loopback only, and the
/// installed one never: a try would count towards its lockout.
#[must_use]
pub fn may_have_default_password(user: &str, servers: &[Address], usual_port: u16) -> bool {
    // The folder may be closed to the caller.
    let has_own =
        || is_installed(user, servers, usual_port) && Path::new(PASSWORD_FILE).try_exists().unwrap_or(true);
    user == USER && servers.iter().all(Address::is_loopback) && !has_own()
}

/// The password of `user` at these servers, if they are the one that is installed here, and the caller may read it.
/// `usual_port` is the default of the program.
///
/// # Errors
/// [`FileError`], when the file has something else than a password.
pub fn installed_password(
    user: &str,
    servers: &[Address],
    usual_port: u16,
) -> Result<Option<Secret>, FileError> {
    if !is_installed(user, servers, usual_port) {
        return Ok(None);
    }
    match Secret::read_password(Path::new(PASSWORD_FILE)) {
        Err(error) if error.is_absent() => Ok(None),
        password => password.map(Some),
    }
}

/// The password goes to no other machine, and to no other server of this one.
fn is_installed(user: &str, servers: &[Address], usual_port: u16) -> bool {
    let is_usual = |server: &Address| server.is_loopback() && server.port.unwrap_or(usual_port) == usual_port;
    user == USER && servers.iter().all(is_usual)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_for_the_installed_server_alone() {
        let check = |user: &str, servers: &[&str]| {
            let servers: Vec<_> = servers.iter().map(|server| Address::parse(server).unwrap()).collect();
            is_installed(user, &servers, 9173)
        };
        assert!(check("vaylix", &["127.0.0.1"]));
        assert!(check("vaylix", &["localhost:9173", "[::1]:9173"]));
        assert!(!check("ops", &["127.0.0.1"]));
        assert!(!check("vaylix", &["127.0.0.1:9174"]));
        assert!(!check("vaylix", &["10.0.0.1"]));
        assert!(!check("vaylix", &["127.0.0.1", "db.example.com"]));
    }
}
