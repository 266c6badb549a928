//! A server with all listeners and with the administrator of the recordings.

use std::path::Path;

use serde_json::{Value, json};
use vaylix_testkit::control::{admin_address, call_as};
use vaylix_testkit::server::address_after;
use vaylix_testkit::timeouts::LONG_ACK_TIMEOUT;
use vaylix_testkit::{Server, etcd, http, wait};

use crate::text;

pub(crate) const USER: &str = "operator";
pub(crate) const PASSWORD: &str = "kept-since-0.10";

pub(crate) struct Node {
    pub(crate) server: Server,
}

impl Node {
    /// Returns when the server has loaded or restored its data.
    pub(crate) fn start(data_dir: Option<&Path>, options: &[String]) -> Self {
        let mut flags = vec!["--user", USER, "--password", PASSWORD, "--etcd-port", "0", "--flags-port", "0"];
        flags.extend(LONG_ACK_TIMEOUT);
        flags.extend(options.iter().map(String::as_str));
        let server = match data_dir {
            Some(data_dir) => Server::start_in(data_dir, &flags).unwrap(),
            None => Server::start(&flags).unwrap(),
        };

        wait::until("the administrator can read", || {
            let (status, _) = call_as(&server, Some((USER, PASSWORD)), "GET", "/v1/keys?pageSize=1", "");
            (status == 200).then_some(())
        });
        Self { server }
    }

    /// Sends a request, and returns the status and the response.
    ///
    /// A request has a `call` such as `GET /v1/users`, whose path selects the listener. It may have a `body`,
    /// a flag `set`, and an API `token` that replaces the administrator's credentials.
    pub(crate) fn send(&self, request: &Value) -> (u16, Value) {
        let (method, path) = text(&request["call"]).split_once(' ').unwrap();
        let is_etcd = path.starts_with("/v3/");
        let address = if is_etcd {
            self.server.etcd_address()
        } else if path.starts_with("/ofrep/") {
            address_after(self.server.startup_log(), "feature flags listen on ").unwrap()
        } else {
            admin_address(&self.server)
        };

        let authorization = match request["token"].as_str() {
            Some(token) => format!("Bearer {token}"),
            None if is_etcd => self.etcd_token(),
            None => http::basic(USER, PASSWORD),
        };
        let selector = request["set"].as_str().map(|set| format!("flagSetId={set}"));
        let mut headers = vec![("authorization", &*authorization), ("content-type", "application/json")];
        headers.extend(selector.as_deref().map(|selector| ("flagd-selector", selector)));
        let body = if request["body"].is_null() { String::new() } else { request["body"].to_string() };

        let response = http::request(address, method, path, &headers, body.as_bytes()).unwrap();
        (response.status, serde_json::from_slice(&response.body).unwrap())
    }

    fn etcd_token(&self) -> String {
        let login = json!({ "name": USER, "password": PASSWORD });
        let response = etcd::call(self.server.etcd_address(), "auth/authenticate", &login);
        response["token"].as_str().unwrap().to_owned()
    }
}
