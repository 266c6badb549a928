//! Clients behind a reverse proxy.

use serde_json::{Value, json};
use vaylix_testkit::server::address_after;
use vaylix_testkit::{Server, etcd, http};

/// The headers of a proxy whose client has added an address of its own choice.
fn from(forwarded_for: &str) -> [(&str, &str); 3] {
    [("x-forwarded-for", "198.51.100.9"), ("x-forwarded-for", forwarded_for), ("x-forwarded-proto", "https")]
}

fn log_in(server: &Server, client: &str, password: &str) -> http::Response {
    let body = json!({ "user": "vaylix", "password": password, "cookie": true }).to_string();
    http::request(server.admin_address().unwrap(), "POST", "/v1/login", &from(client), body.as_bytes())
        .unwrap()
}

/// Stops the server, and returns the addresses in its audit log.
fn audited_addresses(mut server: Server) -> Vec<String> {
    assert!(server.stop("TERM").unwrap().success());
    let log = std::fs::read_to_string(server.data_dir().join("audit.log")).unwrap();
    let events = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let address = |event: Value| Some(event["peer"].as_str()?.rsplit_once(':')?.0.to_owned());
    let mut addresses: Vec<String> = events.filter_map(address).collect();
    addresses.sort();
    addresses.dedup();
    addresses
}

#[test]
fn a_trusted_proxy_names_the_client_on_every_http_listener() {
    let flags = "--trusted-proxy 127.0.0.0/8 --etcd-port 0 --flags-port 0 --auth-failure-limit 1";
    let server = Server::start(&Vec::from_iter(flags.split(' '))).unwrap();
    assert_eq!(log_in(&server, "192.0.2.1", "wrong").status, 401);
    let locked = log_in(&server, "192.0.2.1", "vaylix").text();
    assert!(locked.contains("SRV-031"), "{locked}");
    let other = log_in(&server, "192.0.2.2, 127.0.0.2", "vaylix");
    assert!(other.header("set-cookie").ends_with("; Secure"), "{other:?}");

    let login = json!({ "name": "vaylix", "password": "vaylix" });
    let answer = etcd::call_with(server.etcd_address(), "auth/authenticate", &from("192.0.2.3"), &login);
    assert!(answer["token"].is_string(), "{answer}");
    let flags = address_after(server.startup_log(), "feature flags listen on ").unwrap();
    let headers = [("x-forwarded-for", "192.0.2.4"), ("x-api-key", "wrong")];
    let refusal = http::request(flags, "POST", "/ofrep/v1/evaluate/flags", &headers, br#"{"context":{}}"#);
    assert_eq!(refusal.unwrap().status, 401);
    assert_eq!(audited_addresses(server), ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"]);
}

#[test]
fn the_headers_of_other_clients_are_ignored() {
    for flags in [&[][..], &["--trusted-proxy", "10.0.0.0/8"]] {
        let server = Server::start(flags).unwrap();
        let response = log_in(&server, "192.0.2.1", "vaylix");
        assert!(response.header("set-cookie").ends_with("SameSite=Strict"), "{response:?}");
        assert_eq!(audited_addresses(server), ["127.0.0.1"]);
    }
}
