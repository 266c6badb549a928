//! The login to the server that is installed on this machine as a package.

use std::path::Path;

use crate::address::Address;
use crate::secret::Secret;
use crate::text::FileError;

/// The password of its administrator. The package generates it, for root and the server to read.
const PASSWORD_FILE: &str = "/etc/vaylix/password";

/// Its administrator.
const USER: &str = "vaylix";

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
    match Secret::read(Path::new(PASSWORD_FILE)) {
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
