//! A client for etcd's API in JSON. Paths are relative to `/v3/`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::SocketAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::wire::DEFAULT_LOGIN;
use crate::{Server, http, wait};

/// A call without a login.
pub fn call(address: SocketAddr, path: &str, body: &Value) -> Value {
    call_with(address, path, &[], body)
}

/// A call with these headers.
pub fn call_with(address: SocketAddr, path: &str, headers: &[(&str, &str)], body: &Value) -> Value {
    serde_json::from_slice(&post(address, path, headers, body).body).unwrap()
}

/// The whole response to a call.
pub fn post(address: SocketAddr, path: &str, headers: &[(&str, &str)], body: &Value) -> http::Response {
    http::request(address, "POST", &format!("/v3/{path}"), headers, body.to_string().as_bytes()).unwrap()
}

/// A client with a token.
pub struct Etcd {
    /// The address of the listener.
    pub address: SocketAddr,
    /// Empty for a client without a login.
    pub token: String,
}

impl Etcd {
    /// The token may end with a line break, as `vaylixctl` prints it.
    pub fn new(server: &Server, token: &str) -> Self {
        Self { address: server.etcd_address(), token: token.trim().to_owned() }
    }

    /// Logs in as the default administrator, as soon as the server allows it.
    pub fn of_admin(server: &Server) -> Self {
        wait::until("a login", || Self::try_admin(server))
    }

    /// Makes one attempt to log in as the default administrator.
    pub fn try_admin(server: &Server) -> Option<Self> {
        let login = json!({ "name": DEFAULT_LOGIN.0, "password": DEFAULT_LOGIN.1 });
        let answer = call(server.etcd_address(), "auth/authenticate", &login);
        Some(Self::new(server, answer["token"].as_str()?))
    }

    /// The whole response to a call.
    pub fn post(&self, path: &str, body: &Value) -> http::Response {
        let header = (!self.token.is_empty()).then_some(("authorization", &*self.token));
        post(self.address, path, header.as_slice(), body)
    }

    /// The answer to a call, or the first message of a stream.
    pub fn call(&self, path: &str, body: &Value) -> Value {
        let text = self.post(path, body).text();
        let mut messages: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        messages.remove(0)
    }

    /// Returns the revision, or the message of the refusal.
    pub fn put(&self, key: &[u8], value: &str) -> Result<String, String> {
        let put = json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value) });
        let answer = self.call("kv/put", &put);
        answer["header"]["revision"].as_str().map(str::to_owned).ok_or_else(|| answer["message"].to_string())
    }
}
