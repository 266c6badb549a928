//! The JSON form of operations.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{FromRequestParts as _, RawPathParams};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use serde::de::{DeserializeOwned, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use vaylix_proto::Code;

use super::operation::{EncodedRequest, Mark, Operation};
use super::{raw, wait};
use crate::auth::RequestAuth;
use crate::error::{ApiError, Result};
use crate::openapi::{self, QueryType};
use crate::query::{self, number, parameters, switch};

/// The fields of a request: those of the body, the parameters of the path and the query parameters.
pub(super) struct JsonRequest {
    fields: Value,
    /// The name of the message that they have to make.
    message: &'static str,
    /// Where most of them come from, for errors.
    source: &'static str,
}

/// Executes an operation that a client has requested in JSON.
pub(super) async fn execute(
    operation: &'static Operation,
    auth: RequestAuth,
    request: Request<Body>,
) -> Response {
    let target = request.uri().path_and_query().map_or_else(String::new, ToString::to_string);
    // Before the key is read, so that a request that waits after it misses nothing.
    let token = operation.is(Mark::Waits).then(|| wait::current_token(&auth)).flatten();
    let mut response = match answer(operation, auth.clone(), request).await {
        Ok(response) => response,
        Err(error) => {
            // The browser would not send its cookies along, so the page must follow the leader itself.
            // A backup belongs to its node: at the leader, the same name is another file.
            let redirects =
                !auth.uses_cookie() && (operation.is(Mark::Leader) || operation.is(Mark::Command));
            let leader = error.leader_admin_address.as_ref().filter(|_| redirects);
            let location = leader.map(|leader| format!("{}://{leader}{target}", auth.scheme()));
            error.into_http(location)
        }
    };
    // A client can also wait for a key that does not exist.
    if let Some(token) = token
        && [StatusCode::OK, StatusCode::NOT_FOUND].contains(&response.status())
    {
        response.headers_mut().entry(wait::TOKEN_HEADER).or_insert(token);
    }
    response
}

async fn answer(
    operation: &'static Operation,
    mut auth: RequestAuth,
    request: Request<Body>,
) -> Result<Response> {
    let (mut head, body) = request.into_parts();
    if !head.method.is_safe() {
        refuse_preconditions(&head.headers)?;
    }
    let path = RawPathParams::from_request_parts(&mut head, &()).await;
    let path = path.map_err(|rejection| ApiError::field("path", rejection.body_text()));
    let key = |path: RawPathParams| path.iter().next().map_or("", |(_, key)| key).to_owned();
    let mut parameters = parameters(head.uri.query())?;
    if !operation.may_change() {
        auth.take_stale_parameter(&mut parameters)?;
    }
    if operation.is(Mark::Waits) && parameters.contains_key("after") {
        return wait::execute(key(path?), parameters, &auth).await;
    }
    let body = body.collect().await.map_err(|error| ApiError::of_body(&error, operation.body_bytes_max()))?;
    if operation.is(Mark::Raw) && parameters.contains_key("raw") {
        return raw::execute(operation, key(path?), parameters, auth, body.to_bytes()).await;
    }
    let request = read(operation, path, parameters, &body.to_bytes())?;
    (operation.run)(operation, auth, EncodedRequest::Json(request)).await.map(response)
}

/// A client that sends one of these headers would take an unconditional write for a conditional one.
fn refuse_preconditions(headers: &HeaderMap) -> Result<()> {
    for name in ["if-match", "if-none-match", "if-unmodified-since"] {
        if headers.contains_key(name) {
            let advice = "this header is not supported; to change a key on a condition, use expectedRevision";
            return Err(ApiError::field(name, advice));
        }
    }
    Ok(())
}

fn response(body: Bytes) -> Response {
    (StatusCode::OK, [(header::CONTENT_TYPE, "application/json")], Body::from(body)).into_response()
}

/// A response in JSON.
pub(super) fn to_response(answer: &impl Serialize) -> Response {
    encode(answer).map_or_else(|error| error.into_http(None), response)
}

/// The JSON form of a message.
pub(super) fn encode(message: &impl Serialize) -> Result<Bytes> {
    match vaylix_http::to_json(message) {
        Ok(body) => Ok(body.into()),
        Err(error) => Err(ApiError::new(Code::CorruptedPayload, format!("corrupted payload: {error}"))),
    }
}

/// The message that the fields of a request make.
pub(super) fn decode<Q: DeserializeOwned>(request: &JsonRequest) -> Result<Q> {
    let check = |fields: &Value| Q::deserialize(fields).map(drop);
    Q::deserialize(&request.fields).map_err(|error| decode_error(request, &error, &check))
}

fn read(
    operation: &Operation,
    path: Result<RawPathParams>,
    parameters: BTreeMap<String, String>,
    body: &[u8],
) -> Result<JsonRequest> {
    super::large::check_json(body)?;
    let has_body = operation.has_body();
    let mut fields = match (has_body, body.is_empty()) {
        (_, true) => Map::new(),
        (true, false) => {
            let json = vaylix_settings::utf8(body).map_err(|error| ApiError::field("body", error))?;
            vaylix_settings::check_json_names(json.as_bytes())
                .map_err(|error| ApiError::field("body", error))?;
            match serde_json::from_str(&json) {
                Ok(Fields(fields)) => normalized(fields),
                Err(error) if error.is_data() => return Err(ApiError::field("body", error)),
                Err(error) => return Err(ApiError::field("body", format!("invalid JSON: {error}"))),
            }
        }
        (false, false) => return Err(ApiError::field("body", "this method does not accept a request body")),
    };
    let source = if has_body { "body" } else { "query" };
    for (name, value) in parameters {
        match name.as_str() {
            // Operations with a body take all fields in it.
            _ if has_body => {
                let problem = format!(
                    "{name:?} is not accepted as a query parameter: this method takes its fields in the body"
                );
                return Err(ApiError::field("query", problem));
            }
            "pageSize" => {
                number::<u32>(&name, &value)?;
                fields.entry("page").or_insert(Value::Null)["size"] = Value::String(value);
            }
            "pageToken" => fields.entry("page").or_insert(Value::Null)["token"] = Value::String(value),
            _ => {
                let value = match query_type(operation, &name) {
                    // Read as false, `validateOnly` would execute what was only to be validated.
                    Some(QueryType::Switch) => Value::Bool(switch(&name, &value)?),
                    Some(QueryType::Number) => number::<u64>(&name, &value).map(|_| Value::String(value))?,
                    Some(QueryType::Text) => Value::String(value),
                    None => return Err(query::unknown(&name)),
                };
                fields.insert(name, value);
            }
        }
    }
    for (name, value) in &path? {
        let value = Value::String(value.to_owned());
        // They contradict each other, and either may be the mistake.
        if fields.insert(name.to_owned(), value.clone()).is_some_and(|other| other != value) {
            return Err(ApiError::field(source, format!("{name:?} conflicts with the value in the path")));
        }
    }
    Ok(JsonRequest { fields: Value::Object(fields), message: operation.request, source })
}

/// A parameter of another operation is read too, so that the decoder names it as the invalid field.
fn query_type(operation: &Operation, name: &str) -> Option<QueryType> {
    let type_in = |operation: &Operation| openapi::query_type(operation.request, name);
    type_in(operation).or_else(|| super::table().iter().filter(|other| !other.has_body()).find_map(type_in))
}

/// Why the fields of a request are not a valid message: the first field that is invalid by itself, in whatever message
/// it is, and the expected type.
fn decode_error(
    request: &JsonRequest,
    error: &serde_json::Error,
    check: &dyn Fn(&Value) -> Result<(), serde_json::Error>,
) -> ApiError {
    match request.fields.as_object().and_then(|fields| invalid_field(request.message, fields, check)) {
        Some((field, problem)) => ApiError::field(field, problem),
        None => ApiError::field(request.source, describe(error)),
    }
}

/// The place of the first invalid field of a message, and its problem. `check` decodes the whole request with other fields
/// in the place of these.
fn invalid_field(
    message: &str,
    fields: &Map<String, Value>,
    check: &dyn Fn(&Value) -> Result<(), serde_json::Error>,
) -> Option<(String, String)> {
    let (name, value, error) = fields.iter().find_map(|(name, value)| {
        let error = check(&json!({ name: value })).err()?;
        Some((name, value, error))
    })?;
    if let Some(kind) = openapi::kind_of(message, name) {
        return Some((name.clone(), format!("expected {kind}")));
    }
    let Some((inner, is_list)) = openapi::message_of(message, name) else {
        return Some((name.clone(), describe(&error)));
    };
    let in_message =
        |place: String, value: &Value, error: &serde_json::Error, check: &dyn Fn(&Value) -> _| match value
            .as_object()
            .and_then(|fields| invalid_field(inner, fields, check))
        {
            Some((field, problem)) => (format!("{place}.{field}"), problem),
            None if !value.is_object() => (place, "expected an object".to_owned()),
            None => (place, describe(error)),
        };
    if !is_list {
        return Some(in_message(name.clone(), value, &error, &|value| check(&json!({ name: value }))));
    }
    let Some(items) = value.as_array() else { return Some((name.clone(), "expected a list".to_owned())) };
    let check_item = |item: &Value| check(&json!({ name: [item] }));
    let (at, item, error) =
        items.iter().enumerate().find_map(|(at, item)| Some((at, item, check_item(item).err()?)))?;
    Some(in_message(format!("{name}[{at}]"), item, &error, &check_item))
}

/// The error of the decoder. What it takes for a repetition is one of several fields that exclude each other: an object has
/// no field twice. Of the names that it expects, those of JSON are enough.
fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    if let Some(field) = text.strip_prefix("duplicate field ") {
        return format!("{field} cannot be combined with another field in the request");
    }
    match text.split_once(", expected one of ") {
        Some((problem, names)) => {
            let names: Vec<_> = names.split(", ").filter(|name| !name.contains('_')).collect();
            format!("{problem}, expected one of {}", names.join(", "))
        }
        None => text,
    }
}

/// The fields of a JSON object, without duplicates.
struct Fields(Map<String, Value>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;

        impl<'de> Visitor<'de> for Object {
            type Value = Fields;

            fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Fields, A::Error> {
                let mut fields = Map::new();
                while let Some((name, value)) = object.next_entry::<String, Value>()? {
                    if fields.contains_key(&name) {
                        return Err(A::Error::custom(format_args!("the field {name:?} is specified twice")));
                    }
                    fields.insert(name, value);
                }
                Ok(Fields(fields))
            }
        }

        deserializer.deserialize_map(Object)
    }
}

/// The fields of a message in the JSON form of Protocol Buffers, without what the decoder does not know of it: `null` is a
/// field that is not set, and whole numbers may have an exponent.
fn normalized(fields: Map<String, Value>) -> Map<String, Value> {
    let is_set = |(_, value): &(String, Value)| !value.is_null();
    fields.into_iter().filter(is_set).map(|(name, value)| (name, normalized_value(value))).collect()
}

fn normalized_value(value: Value) -> Value {
    match value {
        Value::Object(fields) => Value::Object(normalized(fields)),
        Value::Array(items) => Value::Array(items.into_iter().map(normalized_value).collect()),
        Value::Number(number) => {
            let whole = number.as_f64().filter(|_| number.is_f64()).and_then(whole_number);
            whole.map_or(Value::Number(number), Value::from)
        }
        other => other,
    }
}

/// The number as an integer, if it is one and exact.
fn whole_number(number: f64) -> Option<u64> {
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    let is_exact = (0.0..=EXACT_MAX).contains(&number) && number.fract() == 0.0;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked above")]
    is_exact.then_some(number as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_documented_query_parameter_has_a_type() {
        for operation in crate::api::table().iter().filter(|operation| !operation.has_body()) {
            let fields =
                openapi::document()["components"]["schemas"][operation.request]["properties"].as_object();
            for name in fields.into_iter().flat_map(Map::keys).filter(|name| *name != "page") {
                assert!(
                    openapi::query_type(operation.request, name).is_some(),
                    "{name} of {}",
                    operation.request
                );
            }
        }
    }

    #[test]
    fn fields_are_those_of_protocol_buffers() {
        let fields = |text: &str| match serde_json::from_str(text) {
            Ok(Fields(fields)) => Value::Object(normalized(fields)).to_string(),
            Err(error) => error.to_string(),
        };
        for (given, expected) in [
            (r#"{"a":null,"b":1}"#, r#"{"b":1}"#),
            (r#"{"a":{"b":null,"c":[{"d":null}]}}"#, r#"{"a":{"c":[{}]}}"#),
            (
                r#"{"a":1e5,"b":2.0,"c":1.5,"d":-3,"e":"1e5"}"#,
                r#"{"a":100000,"b":2,"c":1.5,"d":-3,"e":"1e5"}"#,
            ),
            (r#"{"a":1e300,"b":18446744073709551615}"#, r#"{"a":1e+300,"b":18446744073709551615}"#),
        ] {
            assert_eq!(fields(given), expected, "{given}");
        }
    }
}
