//! Feature flags. An edit reads the key of a flag, and writes it if it is unchanged.

use vaylix_access::Caller;
use vaylix_access::flags::SetName;
use vaylix_admin_proto::v1::*;
use vaylix_flags::{Context, Failure, Flag, Invalid, edit};
use vaylix_proto::{Code, Command, Reply, SetOptions};

use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::pagination::page;

/// How often an edit begins again, because another client has changed the flag.
const ATTEMPTS_MAX: usize = 8;

pub(crate) async fn list_sets(auth: RequestAuth, _: ListFlagSetsRequest) -> Result<ListFlagSetsResponse> {
    let mut caller = auth.identify().await?;
    let sets = caller.flag_sets().await?.iter().map(set_summary).collect();
    Ok(ListFlagSetsResponse { header: header(&caller), sets })
}

pub(crate) async fn list(auth: RequestAuth, request: ListFlagsRequest) -> Result<ListFlagsResponse> {
    let mut caller = auth.identify().await?;
    let snapshot = caller.read_flags(&request.set).await?;
    let left_out = snapshot.flags.left_out().iter().map(|(name, problem)| (&**name, Err(problem)));
    let mut all: Vec<_> =
        snapshot.flags.flags().map(|(name, flag)| (name, Ok(flag))).chain(left_out).collect();
    all.sort_by_key(|(name, _)| *name);
    let (items, next_token) = page(all, |(name, _)| name, request.page);
    let flags = items.into_iter().map(|(name, flag)| {
        summary(&snapshot.set, name, flag, snapshot.modified_revision(name).unwrap_or_default())
    });
    let (set, flags) = (Some(set_summary(&snapshot.set)), flags.collect());
    Ok(ListFlagsResponse { header: header(&caller), set, flags, next_token })
}

pub(crate) async fn create(auth: RequestAuth, request: CreateFlagRequest) -> Result<CreateFlagResponse> {
    let CreateFlagRequest { set, name, variants, default_variant, message } = request;
    let mut caller = auth.identify().await?;
    caller.set_message(&message)?;
    let set = caller.set_of_flag(&set, &name)?;
    let variants: Vec<_> = variants.iter().map(|variant| (&*variant.name, &*variant.value_json)).collect();
    let default = Some(&*default_variant).filter(|default| !default.is_empty());
    let flag = edit::create(&name, &variants, default).map_err(|problem| invalid(&name, &problem))?;
    let revision = write(&mut caller, &set, &name, &flag, 0).await?;
    let revision = revision.ok_or_else(|| ApiError::conflict("flag", "it already exists"))?;
    Ok(CreateFlagResponse { header: header(&caller), flag: Some(summary(&set, &name, Ok(&flag), revision)) })
}

pub(crate) async fn switch(auth: RequestAuth, request: SwitchFlagRequest) -> Result<SwitchFlagResponse> {
    let SwitchFlagRequest { set, name, variant, expected_revision, message } = request;
    let mut caller = auth.identify().await?;
    caller.set_message(&message)?;
    let (flag, changed) =
        change(&mut caller, &set, &name, expected_revision, |flag| flag.switch(&variant)).await?;
    Ok(SwitchFlagResponse { header: header(&caller), flag: Some(flag), changed })
}

pub(crate) async fn roll_out(auth: RequestAuth, request: RollOutFlagRequest) -> Result<RollOutFlagResponse> {
    let RollOutFlagRequest { set, name, variant, percent, expected_revision, message } = request;
    let percent = percent.ok_or_else(|| ApiError::field("percent", "it is missing"))?;
    let variant = if variant.is_empty() { "on" } else { &variant };
    let mut caller = auth.identify().await?;
    caller.set_message(&message)?;
    let edit = |flag: &mut Flag| flag.roll_out(variant, percent);
    let (flag, changed) = change(&mut caller, &set, &name, expected_revision, edit).await?;
    Ok(RollOutFlagResponse { header: header(&caller), flag: Some(flag), changed })
}

pub(crate) async fn evaluate(
    auth: RequestAuth,
    request: EvaluateFlagRequest,
) -> Result<EvaluateFlagResponse> {
    let EvaluateFlagRequest { set, name, context_json } = request;
    let mut caller = auth.identify().await?;
    let evaluator = caller.evaluate_flags(&set).await?;
    let context = Context::parse(if context_json.is_empty() { "{}" } else { &context_json });
    let context = context.map_err(|problem| ApiError::field("context_json", problem))?;
    let found = evaluator.evaluate(&name, &context).map_err(|failure| match failure {
        Failure::NotFound => no_such_flag(&name),
        _ => ApiError::new(Code::InvalidFlag, format!("invalid flag {name:?}: {failure}")),
    })?;
    let (variant, value_json) =
        found.variant.map(|(name, value)| (name.into(), value.get().into())).unwrap_or_default();
    Ok(EvaluateFlagResponse {
        header: header(&caller),
        variant,
        value_json,
        reason: found.reason.name().into(),
    })
}

/// Edits a flag. Also returns whether that has changed it.
async fn change(
    caller: &mut Caller,
    set: &str,
    name: &str,
    expected_revision: Option<u64>,
    edit: impl Fn(&mut Flag) -> Result<(), Invalid>,
) -> Result<(FlagSummary, bool)> {
    let set = caller.set_of_flag(set, name)?;
    for _ in 0..ATTEMPTS_MAX {
        let found = caller.key(key(&set, name).into()).await?.ok_or_else(|| no_such_flag(name))?;
        if expected_revision.is_some_and(|expected| expected != found.modified) {
            return Err(ApiError::conflict(
                "expected_revision",
                "the flag has another revision: it was changed concurrently",
            ));
        }
        let invalid = |problem| invalid(name, &problem).with_advice("replace or delete its key");
        let mut flag = Flag::parse(name, found.entry.value()).map_err(invalid)?;
        let before = flag.to_json();
        edit(&mut flag).map_err(|problem| {
            ApiError::new(Code::InvalidArguments, format!("invalid arguments: {problem}"))
        })?;
        if flag.to_json() == before {
            return Ok((summary(&set, name, Ok(&flag), found.modified), false));
        }
        if let Some(revision) = write(caller, &set, name, &flag, found.modified).await? {
            return Ok((summary(&set, name, Ok(&flag), revision), true));
        }
    }
    Err(ApiError::conflict("flag", "other clients keep changing the flag; nothing was changed"))
}

/// Writes a flag if its key was last modified at this revision. Returns the new one.
async fn write(
    caller: &mut Caller,
    set: &SetName,
    name: &str,
    flag: &Flag,
    revision: u64,
) -> Result<Option<u64>> {
    let options = SetOptions { keep_ttl: true, ..SetOptions::default() };
    let command =
        Command::SetIf { key: key(set, name).into(), revision, value: flag.to_json().into(), options };
    match caller.execute(command, Default::default()).await? {
        (Reply::Bool(true), Some(revision)) => Ok(Some(revision)),
        (Reply::Bool(false), _) => Ok(None),
        _ => Err(ApiError::unexpected_reply()),
    }
}

fn key(set: &SetName, name: &str) -> String {
    format!("{}{name}", set.prefix)
}

fn set_summary(set: &SetName) -> FlagSetSummary {
    FlagSetSummary { name: set.name.clone(), prefix: set.prefix.to_string() }
}

fn summary(set: &SetName, name: &str, flag: Result<&Flag, &Invalid>, modified_revision: u64) -> FlagSummary {
    let named =
        FlagSummary { name: name.into(), key: key(set, name), modified_revision, ..FlagSummary::default() };
    match flag {
        Err(problem) => FlagSummary { problem: problem.to_string(), ..named },
        Ok(flag) => FlagSummary {
            enabled: flag.is_enabled(),
            variants: flag.variants().map(Into::into).collect(),
            default_variant: flag.default_variant().unwrap_or_default().into(),
            rollout: flag
                .rollout()
                .into_iter()
                .map(|(variant, percent)| FlagShare { variant, percent })
                .collect(),
            has_rules: flag.has_rules(),
            ..named
        },
    }
}

fn invalid(name: &str, problem: &Invalid) -> ApiError {
    ApiError::new(Code::InvalidFlag, format!("invalid flag {name:?}: {problem}"))
}

fn no_such_flag(name: &str) -> ApiError {
    ApiError::missing("name", &format!("the set has no flag {name:?}"))
}
