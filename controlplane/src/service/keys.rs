//! Keys and values, by the commands of the data plane.

use bytes::Bytes;
use vaylix_admin_proto::v1::*;
use vaylix_proto::command::{Condition, Expiration, SetOptions};
use vaylix_proto::{Code, Command, RangeOutput, Reply, Text};
use vaylix_services::etcd::Operand;
use vaylix_services::{Execution, Grouping, Key, KeyChoice, KeyOutput, KeyRecord, Work, keys};

use super::configuration::at_of;
use super::secrets::Secrets;
use crate::auth::{RequestAuth, header};
use crate::binary_keys::{fields_of, key_of};
use crate::error::{ApiError, Result};
use crate::limits::{DELIMITERS_MAX, PREVIEW_BYTES_MAX, VALUE_BYTES_MAX};
use crate::pagination::{key_of_token, page_size, token_of_key};

pub(super) const MILLIS_PER_SECOND: u64 = 1000;

/// As many as DELRANGE deletes at once.
const DELETED_KEYS_MAX: u32 = 10_000;

pub(crate) async fn list(auth: RequestAuth, request: ListKeysRequest) -> Result<ListKeysResponse> {
    let at = at_of(("at_revision", request.at_revision), request.at_time_ms)?;
    let (grouping, part, has_preview) =
        (grouping_of(&request)?, request.contains.to_lowercase(), request.preview);
    let with_binary_keys = request.binary_keys;
    let value_part = request.value_contains.to_lowercase();
    if !value_part.is_empty() && (request.count || grouping.is_some()) {
        return Err(ApiError::field("value_contains", "cannot be combined with delimiters or count"));
    }
    let ListKeysRequest { prefix, glob, page, after, values, count, reveal, details, skip_gaps, .. } =
        request;
    let PageRequest { size, token } = page.unwrap_or_default();
    let count_max = page_size(size);
    let after = key_of_token(&token)?.or_else(|| (!after.is_empty()).then(|| after.into()));
    let glob = Some(glob).filter(|glob| !glob.is_empty()).map(Text::from);
    let output = match (count, values) {
        (false, _) => KeyOutput::Page { count_max, value_bytes_max: values.then_some(VALUE_BYTES_MAX) },
        (true, false) => KeyOutput::Count,
        (true, true) => return Err(ApiError::field("count", "cannot be combined with values")),
    };
    let choice = KeyChoice {
        prefix: prefix.into(),
        glob,
        after,
        with_binary_keys,
        output,
        at,
        skips_gaps: skip_gaps,
        part,
        value_part,
        grouping,
    };
    let mut caller = auth.identify().await?.with_explained_denials();
    let page = keys::list(&mut caller, choice).await?;
    let next_token = page.next_after.as_deref().map(token_of_key).unwrap_or_default();
    let folder = |(prefix, key_count): (Text, u64)| Folder { prefix: prefix.to_string(), key_count };
    let mut secrets = Secrets::new(&caller, reveal)?;
    let keys = page.keys.into_iter().zip(page.origins).map(|(record, origin)| {
        let (secret, is_masked) =
            secrets.judge(record.entry.key_bytes(), &[searched_part(record.entry.value(), values)]);
        let lease = record.entry.lease().filter(|_| details).map_or(0, u64::from);
        let changed = origin.filter(|_| details).map(|origin| (origin.user.to_string(), origin.at.time_ms));
        let (changed_by, changed_at_ms) = changed.unwrap_or_default();
        let preview = (has_preview && !is_masked).then(|| preview_of(record.entry.value())).flatten();
        KeySummary { secret, lease, changed_by, changed_at_ms, preview, ..summary(record, values, is_masked) }
    });
    let keys = keys.collect();
    secrets.audit(&mut caller).await?;
    Ok(ListKeysResponse {
        header: header(&caller),
        next_token,
        revision: page.revision,
        // A watch after the present would miss the changes since that point.
        token: if at.is_some() { String::new() } else { caller.gateway().watch_token(page.revision) },
        count: page.count,
        folders: page.folders.into_iter().map(folder).collect(),
        keys,
    })
}

fn grouping_of(request: &ListKeysRequest) -> Result<Option<Grouping>> {
    let ListKeysRequest { delimiters, only, glob, contains, count, at_revision, at_time_ms, .. } = request;
    if !["", "keys", "folders"].contains(&only.as_str()) || (delimiters.is_empty() && !only.is_empty()) {
        return Err(ApiError::field("only", "must be `keys` or `folders`, and requires delimiters"));
    }
    if delimiters.is_empty() {
        return Ok(None);
    }
    if !delimiters.is_ascii() || delimiters.len() > DELIMITERS_MAX {
        return Err(ApiError::field(
            "delimiters",
            format!("expected at most {DELIMITERS_MAX} ASCII characters"),
        ));
    }
    if !glob.is_empty() || !contains.is_empty() || *count || at_revision.or(*at_time_ms).is_some() {
        return Err(ApiError::field(
            "delimiters",
            "cannot be combined with glob, contains, count, at_revision or at_time_ms",
        ));
    }
    Ok(Some(Grouping {
        delimiters: delimiters.clone(),
        has_keys: only != "folders",
        has_folders: only != "keys",
    }))
}

/// The part of a value in which a list looks for secrets: as much as it can show, so that its pages bound the work.
fn searched_part(value: &[u8], with_value: bool) -> &[u8] {
    if with_value && value.len() <= VALUE_BYTES_MAX {
        return value;
    }
    &value[..value.len().min(PREVIEW_BYTES_MAX)]
}

/// The beginning of a value, if that is UTF-8.
fn preview_of(value: &[u8]) -> Option<String> {
    let start = &value[..value.len().min(PREVIEW_BYTES_MAX)];
    match std::str::from_utf8(start) {
        // The cut has split a character.
        Err(error) if error.error_len().is_none() && start.len() < value.len() => {
            text_of(&start[..error.valid_up_to()])
        }
        text => text.ok().map(str::to_owned),
    }
}

fn summary(
    KeyRecord { entry, created, modified }: KeyRecord,
    with_value: bool,
    is_masked: bool,
) -> KeySummary {
    let value =
        Some(entry.value()).filter(|value| with_value && !is_masked && value.len() <= VALUE_BYTES_MAX);
    let (key, escaped) = fields_of(entry.key_bytes());
    KeySummary {
        key,
        escaped,
        version: entry.version(),
        expires_at_ms: entry.expires_at_ms().unwrap_or(0),
        size_bytes: if is_masked { 0 } else { entry.value().len() as u64 },
        created_revision: created,
        modified_revision: modified,
        text: value.and_then(text_of),
        value: value.map(Into::into),
        ..KeySummary::default()
    }
}

/// A value as text, if it is UTF-8.
pub(super) fn text_of(value: &[u8]) -> Option<String> {
    std::str::from_utf8(value).ok().map(str::to_owned)
}

/// What is wrong about a part of a request.
pub(super) struct Invalid {
    /// The field; empty for the part as a whole.
    pub(super) field: &'static str,
    pub(super) problem: &'static str,
}

/// The value that a request gives as bytes or as text.
pub(super) fn value_of(value: Option<Vec<u8>>, text: Option<String>) -> Result<Bytes, Invalid> {
    match (value, text) {
        (Some(value), None) => Ok(value.into()),
        (None, Some(text)) => Ok(text.into()),
        (Some(_), Some(_)) => Err(Invalid { field: "text", problem: "cannot be combined with value" }),
        (None, None) => {
            Err(Invalid { field: "value", problem: "set `value` or `text`; use \"\" for an empty value" })
        }
    }
}

pub(crate) async fn get(auth: RequestAuth, request: GetKeyRequest) -> Result<GetKeyResponse> {
    let work = if request.escaped { Work::Other } else { Work::Read(request.key.as_bytes()) };
    let mut caller = auth.identify_for(work).await?.with_explained_denials();
    let found = match request.escaped {
        true => keys::get_binary(&mut caller, key_of(request.key, true)?).await?,
        false => keys::get(&mut caller, request.key.into()).await?,
    };
    let found = found.ok_or_else(no_such_key)?;
    let mut secrets = Secrets::new(&caller, request.reveal == Some(true))?;
    let (secret, is_masked) = match request.reveal {
        Some(_) => secrets.judge(found.entry.key_bytes(), &[found.entry.value()]),
        None => (false, false),
    };
    secrets.audit(&mut caller).await?;
    let value = (!is_masked).then(|| found.entry.value());
    if value.is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
        let message = format!(
            "frame too large: the value has {} bytes, and the control plane returns at most {VALUE_BYTES_MAX}; use the data plane",
            found.entry.value().len()
        );
        return Err(ApiError::new(Code::FrameTooLarge, message));
    }
    let (key, escaped) = fields_of(found.entry.key_bytes());
    let entry = KeyEntry {
        key,
        escaped,
        text: value.and_then(text_of),
        value: value.unwrap_or_default().into(),
        secret,
        version: found.entry.version(),
        expires_at_ms: found.entry.expires_at_ms().unwrap_or(0),
        created_revision: found.created,
        modified_revision: found.modified,
        lease: found.entry.lease().map_or(0, u64::from),
    };
    Ok(GetKeyResponse { header: header(&caller), entry: Some(entry) })
}

/// What a key must be for a write. With 0 it must not exist.
#[derive(Clone, Copy)]
enum Expected {
    Anything,
    Version(u64),
    Revision(u64),
}

impl Expected {
    fn of(version: Option<u64>, revision: Option<u64>) -> Result<Self> {
        match (version, revision) {
            (None, None) => Ok(Self::Anything),
            (Some(version), None) => Ok(Self::Version(version)),
            (None, Some(revision)) => Ok(Self::Revision(revision)),
            (Some(_), Some(_)) => {
                Err(ApiError::field("expected_revision", "cannot be combined with expected_version"))
            }
        }
    }

    fn field(self) -> &'static str {
        if matches!(self, Self::Revision(_)) { "expected_revision" } else { "expected_version" }
    }

    /// The error for a key that is not as expected.
    fn conflict(self) -> ApiError {
        let problem = match self {
            Self::Version(0) | Self::Revision(0) => "the key already exists",
            Self::Revision(_) => {
                "the key is not at the expected revision: it was changed or deleted concurrently"
            }
            _ => "the key is not at the expected version: it was changed or deleted concurrently",
        };
        ApiError::conflict(self.field(), problem)
    }
}

pub(crate) async fn put(auth: RequestAuth, request: PutKeyRequest) -> Result<PutKeyResponse> {
    let PutKeyRequest {
        key,
        value,
        text,
        expected_version,
        expected_revision,
        ttl_ms,
        keep_ttl,
        message,
        details,
    } = request;
    let value =
        value_of(value, text).map_err(|Invalid { field, problem }| ApiError::field(field, problem))?;
    if keep_ttl && ttl_ms > 0 {
        return Err(ApiError::field("keep_ttl", "cannot be combined with a new expiry"));
    }
    let expected = Expected::of(expected_version, expected_revision)?;
    let expiration = (ttl_ms > 0).then_some(Expiration::Millis(ttl_ms));
    let (key, options) = (Text::from(key), SetOptions { expiration, keep_ttl, ..SetOptions::default() });
    let command = match expected {
        Expected::Anything => Command::Set { key, value, options },
        Expected::Version(0) => {
            Command::Set { key, value, options: SetOptions { condition: Condition::IfMissing, ..options } }
        }
        Expected::Version(version) => {
            Command::Set { key, value, options: SetOptions { if_version: Some(version), ..options } }
        }
        Expected::Revision(revision) => Command::SetIf { key, revision, value, options },
    };
    // The new version follows from the expected one.
    let version = expected_version.map_or(0, |version| version.saturating_add(1));
    let mut caller = auth.identify_for_leader().await?.with_explained_denials();
    caller.set_message(&message)?;
    let (reply, revision) = caller.execute(command, Execution::default()).await?;
    let revision = if details { revision.unwrap_or(0) } else { 0 };
    match reply {
        Reply::Ok | Reply::Bool(true) => Ok(PutKeyResponse { header: header(&caller), version, revision }),
        Reply::Bool(false) => Err(expected.conflict()),
        _ => Err(ApiError::unexpected_reply()),
    }
}

pub(crate) async fn delete(auth: RequestAuth, request: DeleteKeyRequest) -> Result<DeleteKeyResponse> {
    let DeleteKeyRequest { key, expected_version, expected_revision, message, escaped } = request;
    let expected = Expected::of(expected_version, expected_revision)?;
    let command = match expected {
        Expected::Version(0) | Expected::Revision(0) => {
            return Err(ApiError::field(
                expected.field(),
                "0 means that the key does not exist; nothing to delete",
            ));
        }
        _ if escaped => return delete_binary(auth, key_of(key, true)?, expected, &message).await,
        Expected::Revision(revision) => Command::DelIf { key: key.into(), revision },
        Expected::Anything | Expected::Version(_) => Command::Del { keys: vec![key.into()] },
    };
    let execution = Execution { if_version: expected_version, ..Execution::default() };
    let mut caller = auth.identify_for_leader_work(Work::Command(&command)).await?.with_explained_denials();
    caller.set_message(&message)?;
    match caller.execute(command, execution).await?.0 {
        Reply::Count(1) | Reply::Bool(true) => Ok(DeleteKeyResponse { header: header(&caller) }),
        Reply::Count(_) => Err(no_such_key()),
        Reply::Bool(false) => Err(expected.conflict()),
        _ => Err(ApiError::unexpected_reply()),
    }
}

async fn delete_binary(
    auth: RequestAuth,
    key: Key,
    expected: Expected,
    message: &str,
) -> Result<DeleteKeyResponse> {
    let operand = match expected {
        Expected::Anything => None,
        Expected::Version(version) => Some(Operand::Version(version.cast_signed())),
        Expected::Revision(revision) => Some(Operand::Modified(revision.cast_signed())),
    };
    let mut caller = auth.identify().await?;
    caller.set_message(message)?;
    match auth.services()?.etcd.delete_binary_key(&mut caller, key, operand).await? {
        Some(true) => Ok(DeleteKeyResponse { header: header(&caller) }),
        Some(false) => Err(no_such_key()),
        None => Err(expected.conflict()),
    }
}

pub(crate) async fn delete_matching(
    mut auth: RequestAuth,
    request: DeleteKeysRequest,
) -> Result<DeleteKeysResponse> {
    let DeleteKeysRequest { prefix, glob, validate_only, message, binary_keys } = request;
    if binary_keys && !glob.is_empty() {
        return Err(ApiError::field("binary_keys", "requires a prefix instead of a pattern"));
    }
    let pattern = match (prefix.as_str(), glob.as_str()) {
        ("", "") => {
            return Err(ApiError::field(
                "prefix",
                "a prefix or a pattern is required; use CLEAR to delete all keys",
            ));
        }
        (prefix, "") if prefix.contains(['*', '?']) => {
            return Err(ApiError::field(
                "prefix",
                "a prefix is literal text: remove * and ?, or use a pattern (`glob`, `delrange`)",
            ));
        }
        (prefix, "") => Text::from(format!("{prefix}*")),
        ("", glob) => Text::from(glob),
        _ => return Err(ApiError::field("glob", "cannot be combined with a prefix")),
    };
    // A dry run looks at the keys of this node.
    auth.needs_current_state = validate_only;
    let mut caller = auth.identify_for_leader().await?.with_explained_denials();
    caller.set_message(&message)?;
    let delete = Command::DelRange { pattern: pattern.clone(), limit: DELETED_KEYS_MAX };
    let keys_max = DELETED_KEYS_MAX as usize;
    let mut response = DeleteKeysResponse { done: !validate_only, ..DeleteKeysResponse::default() };
    if validate_only {
        caller.dry_run(delete).await?;
        response.warning = auth
            .services()?
            .configuration
            .deletion_warning(&mut caller, pattern.clone(), binary_keys, keys_max)
            .await?
            .unwrap_or_default();
        response.count = if binary_keys {
            let choice = KeyChoice {
                prefix: prefix.into(),
                with_binary_keys: true,
                output: KeyOutput::Count,
                ..KeyChoice::default()
            };
            keys::list(&mut caller, choice).await?.count
        } else {
            let counting = Command::Range { pattern, output: RangeOutput::Count, after: None, limit: 0 };
            Some(count_of(&caller.run(counting).await?)?)
        };
    } else if binary_keys
        && let Some((count, more)) =
            auth.services()?.etcd.delete_with_binary_keys(&mut caller, prefix.into(), keys_max).await?
    {
        response.count = Some(count);
        response.more = more;
    } else {
        let count = count_of(&caller.run(delete).await?)?;
        response.count = Some(count);
        response.more = count == u64::from(DELETED_KEYS_MAX);
    }
    Ok(DeleteKeysResponse { header: header(&caller), ..response })
}

fn count_of(reply: &Reply) -> Result<u64> {
    if let Reply::Count(count) = reply { Ok(*count) } else { Err(ApiError::unexpected_reply()) }
}

pub(crate) async fn set_expiry(auth: RequestAuth, request: SetExpiryRequest) -> Result<SetExpiryResponse> {
    let SetExpiryRequest { key, ttl_ms, message } = request;
    let key = Text::from(key);
    let command = match ttl_ms.div_ceil(MILLIS_PER_SECOND) {
        0 => Command::Persist { key },
        seconds => Command::Expire { key, seconds },
    };
    let mut caller = auth.identify_for_leader().await?.with_explained_denials();
    caller.set_message(&message)?;
    match caller.run(command).await? {
        Reply::Bool(false) if ttl_ms > 0 => Err(no_such_key()),
        Reply::Bool(changed) => Ok(SetExpiryResponse { header: header(&caller), changed }),
        _ => Err(ApiError::unexpected_reply()),
    }
}

fn no_such_key() -> ApiError {
    ApiError::missing("key", "there is no such key")
}
