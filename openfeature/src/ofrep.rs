//! The OpenFeature Remote Evaluation Protocol: `POST /ofrep/v1/evaluate/flags[/{key}]`.

use std::collections::BTreeMap;

use axum::body::Body;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use twox_hash::XxHash3_128;
use vaylix_access::SharedConnection;
use vaylix_access::flags::Evaluator;
use vaylix_flags::{Context, Evaluation, Failure};
use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, ErrorReply};

use crate::limits::LARGE_RESPONSE_BYTES;
use crate::listener::{Answer, Listener};
use crate::request::permit;

const PATH: &str = "/ofrep/v1/evaluate/flags";

const TOO_MANY: &str = "too many responses have not been read";

/// The result for one flag.
#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Outcome<'a> {
    Success {
        key: &'a str,
        /// None where the application's default applies.
        #[serde(skip_serializing_if = "Option::is_none")]
        value: Option<&'a RawValue>,
        reason: &'static str,
        /// Empty without a value: some providers fail without the field.
        variant: &'a str,
        metadata: Map<String, Value>,
    },
    Failure {
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<&'a str>,
        error_code: &'static str,
        error_details: String,
    },
}

#[derive(Serialize)]
struct All<'a> {
    flags: Vec<Outcome<'a>>,
    metadata: &'a Map<String, Value>,
}

pub(crate) async fn answer(
    listener: &Listener,
    connection: &SharedConnection,
    request: Request<Body>,
) -> Result<Answer, ErrorReply> {
    let (head, body) = request.into_parts();
    let body = listener.body(connection, body).await?;
    // Providers do not escape the `/` in a key.
    let key = match head.uri.path().strip_prefix(PATH).filter(|_| head.method == Method::POST) {
        Some("") => None,
        Some(rest) if rest.starts_with('/') => Some(percent_decode_str(&rest[1..]).decode_utf8_lossy()),
        _ => {
            let message =
                format!("unsupported remote command: this port has POST {PATH}[/KEY], and flagd.sync.v1");
            return Err(ErrorReply::new(Code::UnsupportedRemoteCommand, message));
        }
    };
    let (mut caller, set) = listener.identify(connection, &head.headers, "").await?;
    let mut held = permit(&listener.responses, &caller, TOO_MANY)?;
    let evaluator = caller.evaluate_flags(set).await?;
    let (status, json) = match (context(&body), key.as_deref()) {
        (Err(error_details), key) => (
            StatusCode::BAD_REQUEST,
            to_json(&Outcome::Failure { key, error_code: "INVALID_CONTEXT", error_details }),
        ),
        (Ok(context), Some(key)) => one(&evaluator, key, &context),
        (Ok(context), None) => (StatusCode::OK, all(&evaluator, &context)),
    };
    // The tag is that of the results: they depend on the context and the time too.
    let tag =
        (key.is_none() && status.is_success()).then(|| format!("\"{:032x}\"", XxHash3_128::oneshot(&json)));
    let mut response = if tag.as_ref().is_some_and(|tag| is_known(&head.headers, tag)) {
        without_body(StatusCode::NOT_MODIFIED)
    } else {
        if json.len() > LARGE_RESPONSE_BYTES {
            held = permit(&listener.large_responses, &caller, TOO_MANY)?;
        }
        response(status, json)
    };
    if let Some(Ok(tag)) = tag.map(HeaderValue::try_from) {
        response.headers_mut().insert(ETAG, tag);
    }
    Ok((response, Some(held)))
}

fn context(body: &[u8]) -> Result<Context, String> {
    if body.is_empty() {
        return Ok(Context::default());
    }
    const FORM: &str = r#"the body must be {"context":{…}}"#;
    let fields: BTreeMap<String, Option<&RawValue>> =
        serde_json::from_slice(body).map_err(|error| format!("{FORM}: {error}"))?;
    match fields.get("context") {
        Some(Some(context)) => Context::parse(context.get()).map_err(|problem| problem.to_string()),
        // The client has left out the wrapper, and would get the results of another user.
        None if !fields.is_empty() => Err(FORM.to_owned()),
        _ => Ok(Context::default()),
    }
}

fn one(evaluator: &Evaluator, key: &str, context: &Context) -> (StatusCode, Vec<u8>) {
    let result = evaluator.evaluate(key, context);
    let status = match result {
        Ok(_) => StatusCode::OK,
        Err(Failure::NotFound) => StatusCode::NOT_FOUND,
        Err(_) => StatusCode::BAD_REQUEST,
    };
    (status, to_json(&outcome(key, result, evaluator.metadata().clone())))
}

fn all(evaluator: &Evaluator, context: &Context) -> Vec<u8> {
    let flags =
        evaluator.evaluate_all(context).into_iter().map(|(key, result)| outcome(key, result, Map::new()));
    to_json(&All { flags: flags.collect(), metadata: evaluator.metadata() })
}

/// The flag's own metadata is added to `metadata`.
fn outcome<'a>(
    key: &'a str,
    result: Result<Evaluation<'a>, Failure>,
    mut metadata: Map<String, Value>,
) -> Outcome<'a> {
    match result {
        Ok(found) => {
            metadata.extend(found.metadata.clone());
            let (variant, value) = found.variant.unzip();
            Outcome::Success {
                key,
                value,
                reason: found.reason.name(),
                variant: variant.unwrap_or_default(),
                metadata,
            }
        }
        Err(failure) => {
            let error_code = match failure {
                Failure::NotFound => "FLAG_NOT_FOUND",
                Failure::LeftOut => "PARSE_ERROR",
                Failure::NoVariant | Failure::Operation | Failure::TooCostly => "GENERAL",
            };
            Outcome::Failure { key: Some(key), error_code, error_details: failure.to_string() }
        }
    }
}

/// Whether the client has the results with this tag. A proxy that compresses makes a tag weak.
fn is_known(headers: &HeaderMap, tag: &str) -> bool {
    let known = headers.get_all(IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    known.flat_map(|tags| tags.split(',')).any(|known| known.trim().trim_start_matches("W/") == tag)
}

/// The response to a request that was not evaluated.
pub(crate) fn refusal(refusal: &ErrorReply) -> Response<Body> {
    let (status, error_code) = match refusal.known_code() {
        Some(Code::InvalidArguments) => (StatusCode::BAD_REQUEST, "GENERAL"),
        Some(Code::QuotaExceeded) => (StatusCode::BAD_REQUEST, "INVALID_CONTEXT"),
        Some(Code::AuthenticationRequired) => (StatusCode::UNAUTHORIZED, "GENERAL"),
        Some(Code::PermissionDenied) => (StatusCode::FORBIDDEN, "GENERAL"),
        Some(Code::UnsupportedRemoteCommand) => (StatusCode::NOT_FOUND, "GENERAL"),
        Some(Code::RequestDeadlineExceeded) => (StatusCode::REQUEST_TIMEOUT, "GENERAL"),
        Some(Code::RateLimitExceeded) => (StatusCode::TOO_MANY_REQUESTS, "GENERAL"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "GENERAL"),
    };
    let details = format!("{}: {}", refusal.code, redact(&refusal.message));
    let mut response =
        response(status, to_json(&json!({ "errorCode": error_code, "errorDetails": details })));
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

pub(crate) fn without_body(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

fn response(status: StatusCode, json: Vec<u8>) -> Response<Body> {
    let mut response = without_body(status).map(|_| json.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn to_json(document: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(document).expect("all keys are strings")
}
