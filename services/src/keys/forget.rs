//! Erases the earlier values of a key, and tells the operator which files still hold them.

use vaylix_consensus::Payload;
use vaylix_engine::key::Key;
use vaylix_engine::state::key_history::Record;
use vaylix_engine::state::{Entry, StateView};
use vaylix_gateway::for_services::{Authority, Operation, detail_of, size_limits};
use vaylix_gateway::{CallFuture, Caller, errors};
use vaylix_policy::Identity;
use vaylix_proto::{ErrorReply, OperationKind, Reply};

use crate::backup::Backups;
use crate::configuration::name_some;

/// What erasing the old values of a key has done, or would do.
#[derive(Debug)]
pub struct Forgotten {
    /// The records that had values.
    pub erased_count: u64,
    /// Sentences for the operator: what still holds the values, and what remains to be done.
    pub warnings: Vec<String>,
}

/// Erases the earlier values of a key on all nodes.
pub fn forget<'a>(
    caller: &'a mut Caller,
    backups: &'a Backups,
    key: Key,
    is_dry_run: bool,
) -> CallFuture<'a, Forgotten> {
    Box::pin(async move {
        let (detail, name) = detail_of(&key);
        let operation = Operation::audited(OperationKind::ForgetKey, "key_forget", &[(detail, &name)]);
        let context = caller.authorize_operation(&operation).await?;
        let forgotten = erase(caller, backups, &operation, key, is_dry_run).await;
        caller.conclude(context, forgotten, is_dry_run).await
    })
}

async fn erase(
    caller: &mut Caller,
    backups: &Backups,
    operation: &Operation,
    key: Key,
    is_dry_run: bool,
) -> Result<Forgotten, ErrorReply> {
    size_limits::check_entry(&key, &[], caller.gateway.limits())?;
    let wanted = key.clone();
    let read = move |root: &StateView, _: &Identity, now_ms| Ok(traces(root, &wanted, now_ms));
    let (count, mut warnings) = caller.read_state(operation, true, read).await?;
    warnings.extend(files_with_old_values(caller, backups).await);
    if is_dry_run {
        return Ok(Forgotten { erased_count: count, warnings });
    }
    let authority = Authority::Operation(&mut caller.client, operation);
    match caller.gateway.write_payload(authority, None, |_| Ok(Payload::Forget(key.clone()))).await?.reply {
        Reply::Count(erased_count) => Ok(Forgotten { erased_count, warnings }),
        _ => Err(errors::outcome_unknown()),
    }
}

async fn files_with_old_values(caller: &mut Caller, backups: &Backups) -> [String; 3] {
    let gateway = caller.gateway.clone();
    let node = gateway.node_name(&gateway.node.status());
    let data_dir = gateway.server_info.data_dir.display();
    let backup_dir = gateway.server_info.backup_dir.display();
    let own = match backups.list(caller).await {
        Ok(files) if files.is_empty() => "none".to_owned(),
        Ok(files) => name_some(files.iter().map(|file| &file.path)),
        Err(error) => format!("unknown, because {}", error.reply.message),
    };
    [
        format!(
            "The log and snapshots on every node still hold the old values in encrypted form until the \
             node deletes those files (on {node}: {data_dir}). A point-in-time recovery can bring the \
             values back."
        ),
        format!(
            "Earlier backups still hold the old values unencrypted, on every node and wherever they were \
             copied (on {node}, in {backup_dir}: {own})."
        ),
        "An archive holds the old values in encrypted form for at least --archive-keep-days. Archive \
         directories of earlier clusters hold them until you delete those directories."
            .to_owned(),
    ]
}

/// How many records have values of a key, and warnings about what stays in the state.
fn traces(root: &StateView, key: &Key, now_ms: u64) -> (u64, Vec<String>) {
    let history = root.key_history();
    let records: Vec<_> = history.of_key(key).filter(|record| !record.is_erased()).collect();
    let has_moved = |record: &Record, other: &Record| {
        let [old, new] = [&record.old, &other.new].map(|entry| entry.as_ref().map(Entry::value));
        record.new.is_none() && old == new
    };
    let copies = records.iter().flat_map(|record| {
        history.of_revision("", record.origin.at.revision).filter(|other| has_moved(record, other))
    });
    let copies = name_some(copies.map(|other| format!("{:?}", other.key)));
    let is_present = root.get(key, now_ms).is_some();
    let warnings = [
        (!is_present && history.of_key(key).next().is_none())
            .then(|| format!("There is no key {key:?} and no history for it: check the spelling.")),
        Some("Rotate the secret in the system that issued it, because clients may have read it.".to_owned()),
        is_present.then(|| {
            "The current value is kept. If it is the leaked value, change it and run `vaylixctl key forget` again.".to_owned()
        }),
        (!copies.is_empty()).then(|| format!("The key was renamed to {copies}: run `vaylixctl key forget` for the new name too.")),
    ];
    (records.len() as u64, warnings.into_iter().flatten().collect())
}
