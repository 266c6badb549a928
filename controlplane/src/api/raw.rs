//! Values of keys as they are, without JSON and base64: `GET` and `PUT /v1/keys/{key}?raw`.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{StatusCode, header};
use vaylix_admin_proto::Rpc;
use vaylix_admin_proto::v1::{GetKeyRequest, GetKeyResponse, PutKeyRequest};

use super::json::to_response;
use super::operation::{EncodedRequest, Operation, from_protobuf};
use crate::auth::RequestAuth;
use crate::error::{ApiError, Result};
use crate::query::{self, number, switch};

/// The parameter that asks for it.
const RAW: &str = "raw";

/// Executes an operation on one value.
pub(super) async fn execute(
    operation: &'static Operation,
    key: String,
    mut parameters: BTreeMap<String, String>,
    auth: RequestAuth,
    body: Bytes,
) -> Result<Response> {
    if let Some(value) = parameters.remove(RAW)
        && !switch(RAW, &value)?
    {
        return Err(ApiError::field(RAW, "omit this parameter to get JSON"));
    }
    if !operation.has_body() {
        let escaped = parameters.remove("escaped").map_or(Ok(false), |value| switch("escaped", &value))?;
        query::refuse_rest(&parameters)?;
        let response = run(operation, auth, &GetKeyRequest { key, reveal: None, escaped }).await?;
        return Ok(value_response(response));
    }
    let mut put = PutKeyRequest { key, value: Some(body.into()), ..PutKeyRequest::default() };
    for (name, value) in &parameters {
        match name.as_str() {
            "expectedVersion" => put.expected_version = Some(number("expectedVersion", value)?),
            "expectedRevision" => put.expected_revision = Some(number("expectedRevision", value)?),
            "ttlMs" => put.ttl_ms = number("ttlMs", value)?,
            "message" => put.message.clone_from(value),
            "keepTtl" => put.keep_ttl = switch("keepTtl", value)?,
            _ => return Err(query::unknown(name)),
        }
    }

    Ok(to_response(&run(operation, auth, &put).await?))
}

async fn run<Q: Rpc>(operation: &'static Operation, auth: RequestAuth, request: &Q) -> Result<Q::Response> {
    let request = EncodedRequest::Protobuf(request.encode_to_vec().into());
    from_protobuf((operation.run)(operation, auth, request).await?)
}

/// The value, with the version of the key as its tag.
fn value_response(response: GetKeyResponse) -> Response {
    let entry = response.entry.unwrap_or_default();
    let is_text = std::str::from_utf8(&entry.value).is_ok();
    let media_type = if is_text { "text/plain; charset=utf-8" } else { "application/octet-stream" };
    let headers =
        [(header::CONTENT_TYPE, media_type.to_owned()), (header::ETAG, format!("\"{}\"", entry.version))];
    (StatusCode::OK, headers, Body::from(entry.value)).into_response()
}
