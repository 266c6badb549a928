//! Contexts of `vaylixctl`: named clusters. This program reads them and never changes them.

use vaylix_client::protocol::{DEFAULT_PORT, Endpoint, Error};
use vaylix_settings::{Context, Contexts};

/// The port of a control plane whose data plane has [`DEFAULT_PORT`].
const CONTROL_PORT: u16 = 9174;

/// Reads the context of this name. The file may have settings that this release does not know.
///
/// # Errors
/// When there is none, or its file cannot be read.
pub(crate) fn read(name: &str, get: impl Fn(&str) -> Option<String>) -> Result<Context, Error> {
    let path = vaylix_settings::user_file(get, Contexts::FILE)
        .ok_or_else(|| Error::Configuration("cannot read contexts: no home directory is set".to_owned()))?;
    let file = Contexts::read(&path).map_err(|error| Error::Configuration(error.to_string()))?;
    file.named(name).cloned().map_err(Error::Configuration)
}

/// The name of the current context of `vaylixctl`, if that leads to another server than this one. A
/// file that cannot be read is the matter of `vaylixctl`.
pub(crate) fn current_elsewhere(server: &Endpoint, get: impl Fn(&str) -> Option<String>) -> Option<String> {
    let file = Contexts::read(&vaylix_settings::user_file(get, Contexts::FILE)?).ok()?;
    let name = file.current.as_ref()?;
    let is_here = |endpoint: &String| {
        vaylix_settings::Address::parse(endpoint).is_ok_and(|at| {
            (at.is_loopback() || at.host == server.host)
                && server.port.checked_add(1) == Some(at.port.unwrap_or(CONTROL_PORT))
        })
    };
    let endpoints = &file.named(name).ok()?.endpoints;
    (!endpoints.is_empty() && !endpoints.iter().any(is_here)).then(|| name.clone())
}

/// The data planes of the cluster, at `port` if that is given.
///
/// # Errors
/// When the context does not tell the port.
pub(crate) fn servers(context: &Context, port: Option<u16>) -> Result<Vec<Endpoint>, Error> {
    let server = |endpoint: &String| {
        let address = vaylix_settings::Address::parse(endpoint)
            .map_err(|error| Error::Configuration(format!("invalid endpoint in the context: {error}")))?;
        let port = match (port, address.port) {
            (Some(port), _) => port,
            (None, None | Some(CONTROL_PORT)) => DEFAULT_PORT,
            (None, Some(_)) => {
                let message = format!(
                    "the context has the control plane address {address}, but no data plane port: add --port"
                );
                return Err(Error::Configuration(message));
            }
        };
        Ok(Endpoint::new(address.host, port))
    };
    context.endpoints.iter().map(server).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "current = 'west'\nnewer = 1\n[contexts.west]\nendpoints = ['w1:9174', '[::1]:9174', 'w3']\n\
                        user = 'ops'\npassword_file = '/p'\nssl = true\n[contexts.east]\nendpoints = ['e1:7']\n";

    fn servers(name: &str, port: Option<u16>) -> Result<Vec<String>, String> {
        let file: Contexts = vaylix_settings::parse_toml(FILE).unwrap();
        let servers = super::servers(&file.contexts[name], port).map_err(|error| error.to_string())?;
        Ok(servers.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_context_leads_to_the_data_planes() {
        assert_eq!(servers("west", None).unwrap(), ["w1:9173", "[::1]:9173", "w3:9173"]);
        assert_eq!(servers("east", Some(6)).unwrap(), ["e1:6"]);
        assert!(servers("east", None).unwrap_err().contains("--port"));
    }

    #[test]
    fn a_missing_context_is_named_with_those_there_are() {
        let folder = tempfile::tempdir().unwrap();
        let get =
            |asked: &str| (asked == "XDG_CONFIG_HOME").then(|| folder.path().to_str().unwrap().to_owned());
        let message = |name| read(name, get).unwrap_err().to_string();
        assert!(message("west").contains("vaylixctl context set"));
        std::fs::create_dir(folder.path().join("vaylix")).unwrap();
        std::fs::write(folder.path().join("vaylix/ctl.toml"), FILE).unwrap();
        assert_eq!(read("west", get).unwrap().user.as_deref(), Some("ops"));
        assert_eq!(
            current_elsewhere(&Endpoint::new("127.0.0.1", DEFAULT_PORT), get).as_deref(),
            None,
            "[::1]:9174 is this server"
        );
        assert_eq!(current_elsewhere(&Endpoint::new("127.0.0.1", 9273), get).as_deref(), Some("west"));
        assert!(message("north").ends_with("there is no context north; available contexts: east, west"));
    }
}
