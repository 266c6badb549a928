//! The JSON API.

use serde_json::json;
use vaylix_testkit::server::REAL_HASHES;
use vaylix_testkit::{Server, http, wait};

use crate::support::{ADMIN, admin_address, call, call_as, shared_server, unused_address};

#[test]
fn the_json_api_returns_the_same_as_grpc() {
    let server = Server::start(&["--node-id", "here"]).unwrap();
    let (status, answer) = call(&server, "GET", "/v1/cluster/status", "");
    assert_eq!(status, 200, "{answer}");
    assert_eq!(answer["header"]["nodeName"], "here");
    assert_eq!(answer["status"]["role"], "ROLE_LEADER");
    assert_eq!(answer["status"]["members"][0]["leader"], true);
    assert!(answer["status"]["appliedIndex"].as_str().unwrap().parse::<u64>().unwrap() > 0);
    let (_, members) = call(&server, "GET", "/v1/cluster/members?pageSize=1", "");
    assert_eq!(members["members"][0]["name"], "here");
    for path in
        ["backups", "keys", "maintenance", "roles", "session", "sessions", "settings", "users", "whoami"]
    {
        let (status, answer) = call(&server, "GET", &format!("/v1/{path}"), "");
        assert_eq!((status, answer["header"]["nodeName"].as_str()), (200, Some("here")), "{path}: {answer}");
    }
    let (status, answer) = call(&server, "POST", "/v1/snapshots", "");
    assert_eq!(status, 200, "{answer}");
    let (_, answer) = call(&server, "GET", "/v1/cluster/status", "");
    assert_eq!(answer["status"]["snapshot"]["takenCount"], "1");
}

#[test]
fn a_token_replaces_the_password() {
    let server = Server::start(&[]).unwrap();
    let login = json!({ "user": ADMIN.0, "password": ADMIN.1 }).to_string();
    let (status, answer) = call_as(&server, None, "POST", "/v1/login", &login);
    assert_eq!(status, 200, "{answer}");
    let bearer = format!("Bearer {}", answer["token"].as_str().unwrap());
    let status_of = |method: &str, path: &str| {
        http::request(admin_address(&server), method, path, &[("authorization", &bearer)], b"")
            .unwrap()
            .status
    };
    assert_eq!(status_of("GET", "/v1/whoami"), 200);
    assert_eq!(status_of("POST", "/v1/logout"), 200);
    assert_eq!(status_of("GET", "/v1/whoami"), 401);
    let wrong = json!({ "user": ADMIN.0, "password": "guess" }).to_string();
    assert_eq!(call_as(&server, None, "POST", "/v1/login", &wrong).0, 401);
}

#[test]
fn invalid_requests_return_a_problem_document() {
    let server = shared_server();
    for (method, path, body, status, code) in [
        ("GET", "/v1/nothing", "", 404, "SRV-016"),
        ("PATCH", "/v1/users", "", 405, "SRV-016"),
        ("POST", "/v1/roles", "{", 400, "SRV-030"),
        ("POST", "/v1/roles", "[]", 400, "SRV-030"),
        ("POST", "/v1/roles", "{}", 400, "SRV-030"),
        ("POST", "/v1/roles", r#"{"name":7}"#, 400, "SRV-030"),
        ("GET", "/v1/users?pageSize=many", "", 400, "SRV-030"),
        ("GET", "/v1/users?sort=name", "", 400, "SRV-030"),
        ("POST", "/v1/users", r#"{"name":"al","password":"weak"}"#, 400, "SRV-032"),
        ("DELETE", "/v1/roles/admin", "", 400, "SRV-023"),
        ("DELETE", "/v1/roles/absent", "", 404, "SRV-022"),
        ("DELETE", "/v1/cluster/members/absent", "", 404, "SRV-030"),
        ("PUT", "/v1/maintenance", "{}", 400, "SRV-030"),
        ("POST", "/v1/roles/admin/grants", r#"{"grant":{"permission":"read"}}"#, 400, "SRV-030"),
        ("POST", "/v1/roles/admin/grants", r#"{"grant":{"permission":"read","pattern":""}}"#, 400, "SRV-030"),
        ("PUT", "/v1/keys/a", "{}", 400, "SRV-030"),
        ("PUT", "/v1/keys/a", "", 400, "SRV-030"),
        ("PUT", "/v1/drain", "{}", 400, "SRV-030"),
        ("POST", "/v1/cluster/members?validateOnly=true", r#"{"name":"b","address":"b:1"}"#, 400, "SRV-030"),
        (
            "POST",
            "/v1/cluster/members",
            r#"{"name":"b b","address":"b:1","validateOnly":true}"#,
            400,
            "SRV-030",
        ),
        ("POST", "/v1/cluster/members", r#"{"name":"b","address":"b","validateOnly":true}"#, 400, "SRV-030"),
        ("PUT", "/v1/keys/a", r#"{"key":"b","value":"eA=="}"#, 400, "SRV-030"),
        ("PUT", "/v1/keys/a", r#"{"value":"eA==","value":"eQ=="}"#, 400, "SRV-030"),
        ("GET", "/v1/keys/%ff", "", 400, "SRV-030"),
        ("GET", "/v1/backups/%ff/content", "", 400, "SRV-030"),
        ("GET", "/console/%ff", "", 404, "SRV-016"),
        ("POST", "/vaylix.admin.v1.ClusterService/GetStatus", "{}", 415, "SRV-016"),
        ("GET", "/v1/events?since=1", "", 400, "SRV-030"),
        ("GET", "/v1/backups/b.json/content?from=1", "", 400, "SRV-030"),
        ("POST", "/v1/users", r#"{"name":"a\u0007","password":"correct horse 7 battery"}"#, 400, "SRV-030"),
    ] {
        let (found, problem) = call(&server, method, path, body);
        assert_eq!(
            (found, problem["code"].as_str()),
            (status, Some(code)),
            "{method} {path} {body}: {problem}"
        );
        assert_eq!(problem["status"], status, "{problem}");
    }
}

#[test]
fn an_invalid_field_is_named_with_the_expected_type() {
    let server = shared_server();
    for (method, path, body, field, problem) in [
        ("PUT", "/v1/keys/a", r#"{"value":"hello"}"#, "value", "expected base64-encoded bytes"),
        (
            "PUT",
            "/v1/keys/a",
            r#"{"value":"","expectedVersion":-1}"#,
            "expectedVersion",
            "expected a non-negative integer",
        ),
        ("PUT", "/v1/keys/a", r#"{"value":"","ttl_ms":"soon"}"#, "ttl_ms", "expected a non-negative integer"),
        ("PUT", "/v1/keys/a", r#"{"value":"","TtlMs":60}"#, "TtlMs", "unknown field `TtlMs`"),
        ("PUT", "/v1/keys/a", r#"{"value":"","ttlms":60}"#, "ttlms", "unknown field `ttlms`"),
        ("PUT", "/v1/maintenance", r#"{"enabled":"yes"}"#, "enabled", "expected true or false"),
        ("POST", "/v1/roles", r#"{"name":7}"#, "name", "expected a string"),
        ("POST", "/v1/roles", r#"{"nam":"a"}"#, "nam", "unknown field `nam`"),
        ("DELETE", "/v1/roles/a?validateOnly", "", "validateOnly", "unknown field `validateOnly`"),
    ] {
        let (status, answer) = call(&server, method, path, body);
        assert_eq!((status, &answer["field"]), (400, &json!(field)), "{method} {path} {body}: {answer}");
        let detail = answer["detail"].as_str().unwrap();
        assert!(detail.contains(&format!("{field}: {problem}")), "{detail}");
    }
}

#[test]
fn request_ids_are_returned() {
    let server = shared_server();
    let given = http::request(admin_address(&server), "GET", "/livez", &[("x-request-id", "deploy-17")], b"")
        .unwrap();
    assert_eq!(given.header("x-request-id"), "deploy-17");
    assert_eq!(http::get(admin_address(&server), "/livez").unwrap().header("x-request-id").len(), 36);
}

#[test]
fn the_openapi_document_needs_no_login() {
    let server = shared_server();
    let response = http::get(admin_address(&server), "/v1/openapi.json").unwrap();
    assert_eq!(response.status, 200);
    let document: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(document["openapi"], "3.1.0");
    assert_eq!(document["paths"]["/v1/cluster/status"]["get"]["operationId"], "get_status");
    let schemas = document["components"]["schemas"].as_object().unwrap();
    assert!(schemas["NodeStatus"]["properties"]["appliedIndex"].is_object());
    let responses: Vec<_> = schemas.iter().filter(|(name, _)| name.ends_with("Response")).collect();
    assert!(responses.len() > 40, "{}", responses.len());
    for (name, response) in responses {
        let header = &response["properties"]["header"];
        assert_eq!(header["$ref"], "#/components/schemas/ResponseHeader", "{name}: {response}");
    }
}

#[test]
fn lists_are_paged() {
    let server = Server::start(&[]).unwrap();
    for name in ["a", "b", "c"] {
        assert_eq!(call(&server, "POST", "/v1/roles", &json!({ "name": name }).to_string()).0, 200);
    }
    let mut names = Vec::new();
    let mut token = String::new();
    loop {
        let (_, answer) = call(&server, "GET", &format!("/v1/roles?pageSize=2&pageToken={token}"), "");
        names.extend(
            answer["roles"].as_array().unwrap().iter().map(|role| role["name"].as_str().unwrap().to_owned()),
        );
        match answer["nextToken"].as_str() {
            Some(next) if !next.is_empty() => next.clone_into(&mut token),
            _ => break,
        }
    }
    assert_eq!(names, ["a", "admin", "b", "c"], "with the one that is always there");
}

#[test]
fn the_deadline_of_a_client_is_enforced() {
    let server = Server::start(&["--auth-failure-limit", "10000", REAL_HASHES]).unwrap();
    // A password that has not been right before is hashed, which takes longer.
    let authorization = http::basic(ADMIN.0, "wrong");
    let headers = [("authorization", authorization.as_str()), ("grpc-timeout", "100u")];
    // A server that was not scheduled meanwhile may find the hash done when it looks at its timer.
    let request = |method, path, body| {
        wait::until("the deadline comes before the hash", || {
            let response = http::request(admin_address(&server), method, path, &headers, body).unwrap();
            (response.status != 401).then_some(response)
        })
    };
    let response = request("GET", "/v1/whoami", b"");
    assert_eq!(response.status, 504, "{}", response.text());
    assert!(response.text().contains("TRN-016"), "{}", response.text());
    assert!(response.text().contains(r#""retry":"backoff""#), "{}", response.text());
    let response = request("POST", "/v1/roles", br#"{"name":"late"}"#);
    assert_eq!(response.status, 504, "{}", response.text());
    assert!(response.text().contains(r#""retry":"outcome_unknown""#), "{}", response.text());
}

#[test]
fn an_unknown_field_is_refused() {
    let server = shared_server();
    let body = format!(r#"{{"name":"n2","address":"{}","validate":true}}"#, unused_address());
    let (status, problem) = call(&server, "POST", "/v1/cluster/members", &body);
    assert_eq!((status, problem["code"].as_str()), (400, Some("SRV-030")), "{problem}");
}
