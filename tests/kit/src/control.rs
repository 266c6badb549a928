//! A client for the control plane in JSON.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;

use serde_json::{Value, json};

use crate::wire::DEFAULT_LOGIN;
use crate::{Server, http, wait};

/// Logs in and returns the authorization header for further requests. With a password, each of them would cost a hash.
pub fn log_in(server: &Server, (user, password): (&str, &str)) -> String {
    let login = json!({ "user": user, "password": password }).to_string();
    wait::until("a token", || {
        let (status, answer) = call_with(server, None, "POST", "/v1/login", &login);
        // Refused while users or permissions change.
        assert!(status == 200 || answer["code"] == "SRV-012", "{answer}");
        Some(format!("Bearer {}", answer["token"].as_str()?))
    })
}

/// A JSON operation by the administrator: its status and its answer.
pub fn call(server: &Server, method: &str, path: &str, body: &str) -> (u16, Value) {
    static AUTHORIZATIONS: Mutex<BTreeMap<SocketAddr, String>> = Mutex::new(BTreeMap::new());
    let known = AUTHORIZATIONS.lock().unwrap().get(&admin_address(server)).cloned();
    let answer = known.map(|authorization| call_with(server, Some(&authorization), method, path, body));
    // Another server had that port before, or the sessions were ended.
    answer.filter(|(status, _)| *status != 401).unwrap_or_else(|| {
        let authorization = log_in(server, DEFAULT_LOGIN);
        AUTHORIZATIONS.lock().unwrap().insert(admin_address(server), authorization.clone());
        call_with(server, Some(&authorization), method, path, body)
    })
}

/// A JSON operation by this user with the password, or without a login.
pub fn call_as(
    server: &Server,
    user: Option<(&str, &str)>,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, Value) {
    let authorization = user.map(|(user, password)| http::basic(user, password));
    call_with(server, authorization.as_deref(), method, path, body)
}

/// A JSON operation with this authorization header.
pub fn call_with(
    server: &Server,
    authorization: Option<&str>,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, Value) {
    http::exchange_json(admin_address(server), method, path, authorization, body).unwrap()
}

/// The address of the control plane of a server.
pub fn admin_address(server: &Server) -> SocketAddr {
    server.admin_address().unwrap()
}
