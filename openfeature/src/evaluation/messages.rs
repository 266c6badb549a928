//! The messages of flagd's evaluation protocol, in Protocol Buffers and in their JSON form.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::{Message, Oneof};
use prost_types::Struct;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use vaylix_flags::Change;
use vaylix_proto::ErrorReply;
use vaylix_services::errors::invalid;

use crate::protobuf::{from_struct, to_struct};
use crate::rpc::{Codec, with_prefix};

/// A request for one flag, or for all.
pub(super) struct Question {
    pub(super) flag: String,
    pub(super) context: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonRequest {
    #[serde(alias = "flag_key")]
    flag_key: Option<String>,
    context: Option<Map<String, Value>>,
}

#[derive(Message)]
struct ResolveRequest {
    #[prost(string, tag = "1")]
    flag_key: String,
    #[prost(message, optional, tag = "2")]
    context: Option<Struct>,
}

#[derive(Message)]
struct ResolveAllRequest {
    #[prost(message, optional, tag = "1")]
    context: Option<Struct>,
}

impl Question {
    pub(super) fn decode(codec: Codec, message: &[u8], names_flag: bool) -> Result<Self, ErrorReply> {
        let (flag, context) = match codec {
            Codec::Json => {
                vaylix_settings::check_json_names(message).map_err(invalid)?;
                let JsonRequest { flag_key, context } = serde_json::from_slice(message).map_err(invalid)?;
                (flag_key.unwrap_or_default(), context)
            }
            Codec::Protobuf if names_flag => {
                let ResolveRequest { flag_key, context } =
                    ResolveRequest::decode(message).map_err(invalid)?;
                (flag_key, context.map(from_struct))
            }
            Codec::Protobuf => {
                (String::new(), ResolveAllRequest::decode(message).map_err(invalid)?.context.map(from_struct))
            }
        };
        Ok(Self { flag, context: context.unwrap_or_default() })
    }
}

/// The value of a variant, in the type that the method has.
pub(super) enum Typed {
    Boolean(bool),
    String(String),
    Float(f64),
    Int(i64),
    Object(Map<String, Value>),
}

/// The result for one flag.
pub(super) struct Resolution<'e> {
    pub(super) value: Option<Typed>,
    pub(super) reason: &'static str,
    pub(super) variant: Option<&'e str>,
    pub(super) metadata: Map<String, Value>,
}

/// The response for one flag, without its value. Each method has another type in field 1.
#[derive(Message)]
struct ResolveResponse {
    #[prost(string, tag = "2")]
    reason: String,
    #[prost(string, optional, tag = "3")]
    variant: Option<String>,
    #[prost(message, optional, tag = "4")]
    metadata: Option<Struct>,
}

/// Encodes field 1 of a response, also if it has the default of its type.
macro_rules! value_field {
    ($kind:ident, $type:ty, $value:expr) => {{
        #[derive(Message)]
        struct Field {
            #[prost($kind, optional, tag = "1")]
            value: Option<$type>,
        }
        Field { value: Some($value) }.encode_to_vec()
    }};
}

#[derive(Message)]
struct ResolveAllResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    flags: BTreeMap<String, AnyFlag>,
    #[prost(message, optional, tag = "2")]
    metadata: Option<Struct>,
}

#[derive(Clone, PartialEq, Message)]
struct AnyFlag {
    #[prost(string, tag = "1")]
    reason: String,
    #[prost(string, optional, tag = "2")]
    variant: Option<String>,
    #[prost(oneof = "AnyValue", tags = "3, 4, 5, 6")]
    value: Option<AnyValue>,
    #[prost(message, optional, tag = "7")]
    metadata: Option<Struct>,
}

#[derive(Clone, PartialEq, Oneof)]
enum AnyValue {
    #[prost(bool, tag = "3")]
    Boolean(bool),
    #[prost(string, tag = "4")]
    String(String),
    #[prost(double, tag = "5")]
    Double(f64),
    #[prost(message, tag = "6")]
    Object(Struct),
}

impl Resolution<'_> {
    pub(super) fn encode(self, codec: Codec) -> Vec<u8> {
        if codec == Codec::Json {
            return self.into_json(|_| "value").to_string().into();
        }
        let value = match self.value {
            None => Vec::new(),
            Some(Typed::Boolean(is_true)) => value_field!(bool, bool, is_true),
            Some(Typed::String(text)) => value_field!(string, String, text),
            Some(Typed::Float(number)) => value_field!(double, f64, number),
            Some(Typed::Int(number)) => value_field!(int64, i64, number),
            Some(Typed::Object(members)) => value_field!(message, Struct, to_struct(members)),
        };
        let rest = ResolveResponse {
            reason: self.reason.into(),
            variant: self.variant.map(Into::into),
            metadata: Some(to_struct(self.metadata)),
        };
        [value, rest.encode_to_vec()].concat()
    }

    fn into_json(self, name_of: fn(&Typed) -> &'static str) -> Value {
        let mut json = json!({ "reason": self.reason, "metadata": self.metadata });
        if let Some((value, variant)) = self.value.zip(self.variant) {
            json["variant"] = variant.into();
            let name = name_of(&value);
            json[name] = match value {
                Typed::Boolean(is_true) => is_true.into(),
                Typed::String(text) => text.into(),
                Typed::Float(number) => number.into(),
                // The JSON form has integers of 64 bits as strings.
                Typed::Int(number) => number.to_string().into(),
                Typed::Object(members) => members.into(),
            };
        }
        json
    }

    fn into_any_flag(self) -> AnyFlag {
        let value = self.value.map(|value| match value {
            Typed::Boolean(is_true) => AnyValue::Boolean(is_true),
            Typed::String(text) => AnyValue::String(text),
            Typed::Float(number) => AnyValue::Double(number),
            Typed::Int(number) => AnyValue::Double(number as f64),
            Typed::Object(members) => AnyValue::Object(to_struct(members)),
        });
        let metadata = Some(to_struct(self.metadata));
        AnyFlag { reason: self.reason.into(), variant: self.variant.map(Into::into), value, metadata }
    }
}

/// The response of `ResolveAll`. The flags are encoded one by one, because a tree of all would be many times as large.
pub(super) fn encode_all<'e>(
    codec: Codec,
    flags: impl Iterator<Item = (&'e str, Resolution<'e>)>,
    metadata: Map<String, Value>,
) -> Vec<u8> {
    if codec == Codec::Json {
        let name_of = |value: &Typed| match value {
            Typed::Boolean(_) => "boolValue",
            Typed::String(_) => "stringValue",
            Typed::Float(_) | Typed::Int(_) => "doubleValue",
            Typed::Object(_) => "objectValue",
        };
        let members = Vec::from_iter(
            flags.map(|(name, found)| format!("{}:{}", json!(name), found.into_json(name_of))),
        );
        return format!(r#"{{"flags":{{{}}},"metadata":{}}}"#, members.join(","), json!(metadata)).into();
    }
    // Messages that follow each other are decoded as one.
    let each = flags.map(|(name, found)| ResolveAllResponse {
        flags: [(name.into(), found.into_any_flag())].into(),
        metadata: None,
    });
    let last = ResolveAllResponse { flags: BTreeMap::new(), metadata: Some(to_struct(metadata)) };
    each.chain([last]).flat_map(|part| part.encode_to_vec()).collect()
}

/// A message of `EventStream`.
pub(super) enum Event<'e> {
    Ready,
    KeepAlive,
    /// Providers drop these flags from their caches.
    Changed(BTreeMap<&'e str, Change>),
}

#[derive(Message)]
struct EventStreamResponse {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(message, optional, tag = "2")]
    data: Option<Struct>,
}

impl Event<'_> {
    /// With its prefix.
    pub(super) fn encode(self, codec: Codec) -> Bytes {
        let (kind, data) = match self {
            Self::Ready => ("provider_ready", Map::new()),
            Self::KeepAlive => ("keep_alive", Map::new()),
            Self::Changed(changes) => {
                let described = |change| match change {
                    Change::Added => json!({ "type": "write" }),
                    Change::Updated => json!({ "type": "update" }),
                    Change::Removed => json!({ "type": "delete" }),
                };
                let flags = changes.into_iter().map(|(name, change)| (name, described(change))).collect();
                ("configuration_change", Map::from_iter([("flags".to_owned(), flags)]))
            }
        };
        with_prefix(&match codec {
            Codec::Json => json!({ "type": kind, "data": data }).to_string().into_bytes(),
            Codec::Protobuf => {
                EventStreamResponse { kind: kind.into(), data: Some(to_struct(data)) }.encode_to_vec()
            }
        })
    }
}
