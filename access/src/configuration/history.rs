//! Reads the history of keys, and erases values in it.

use std::sync::Arc;

use vaylix_consensus::Payload;
use vaylix_engine::glob::Pattern;
use vaylix_engine::key::{Key, is_binary, text_start};
use vaylix_engine::state::key_history::{At, Moment, Record};
use vaylix_engine::state::{Entry, StateView};
use vaylix_proto::{ErrorReply, OperationKind, Permission, Reply, Text};

use super::{check_key, check_reads_prefix, name_some};
use crate::audit::named_keys::{Keys, detail_of};
use crate::auth::identity::Identity;
use crate::convert::rfc3339;
use crate::errors::{self, invalid};
use crate::limits::size_limits;
use crate::request::admin_operation::Operation;
use crate::request::caller::{CallFuture, Caller};
use crate::write::Authority;

/// How far the clock of a client may be ahead of the time of the log.
const CLOCK_SKEW_MS_MAX: u64 = 15 * 60 * 1000;

const HOLDER_WARNING: &str = "some of these keys have a lease of etcd's API. Its client does not notice their deletion, \
                              so a lock can get two holders. `vaylixctl lock break` ends the lease too";

/// Selects recorded changes.
#[derive(Clone, Debug, Default)]
pub struct HistoryChoice {
    /// A key, or the literal prefix of keys, which is text.
    pub keys: Key,
    /// Whether `keys` is one key.
    pub is_one_key: bool,
    /// Whether the keys under a prefix include those that are not UTF-8.
    pub with_binary_keys: bool,
    /// The revision and the key at which the page begins; none for the newest change.
    pub from: Option<(u64, Key)>,
    /// Only changes from this time on, in unix milliseconds.
    pub since_ms: u64,
    /// Only the changes of this user.
    pub user: Option<String>,
    /// Only the changes of this revision.
    pub revision: Option<u64>,
    /// At most this many.
    pub count_max: usize,
}

/// Recorded changes: the newest revision first, and its keys in order.
#[derive(Debug)]
pub struct HistoryPage {
    /// The changes.
    pub records: Vec<Arc<Record>>,
    /// The earliest moment to which the keys can return; none if they have no history.
    pub earliest: Option<Moment>,
}

/// What erasing the old values of a key has done, or would do.
#[derive(Debug)]
pub struct Forgotten {
    /// The records that had values.
    pub erased_count: u64,
    /// Sentences for the operator: what still holds the values, and what remains to be done.
    pub warnings: Vec<String>,
}

impl Caller {
    /// A page of the history.
    pub fn history(&mut self, choice: HistoryChoice) -> CallFuture<'_, HistoryPage> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::ListHistory);
            let name = choice.keys.clone();
            let keys = if choice.is_one_key { Keys::One(&name) } else { Keys::Under(text_start(&name)) };
            let mut context = self.authorize_read(&operation, keys).await?;
            let read = move |root: &StateView, identity: &Identity, _| page(root, identity, &choice);
            let page = self.read_state(&operation, false, read).await;
            context.name_denial(page.as_ref().err(), || Some(keys));
            context.conclude(page)
        })
    }

    /// A warning if the keys of a pattern are too many for their history, or if a client of etcd's API holds one.
    /// The caller has had their deletion authorized, which deletes `revision_keys_max` keys at a time.
    pub fn deletion_warning(
        &mut self,
        pattern: Text,
        with_binary_keys: bool,
        revision_keys_max: usize,
    ) -> CallFuture<'_, Option<String>> {
        let read = move |root: &StateView, _: &Identity, _| {
            let pattern = Pattern::new(&pattern);
            let prefix = pattern.literal_prefix();
            let matching = || {
                let under =
                    root.under(prefix, None).filter(|entry| with_binary_keys || !entry.has_binary_key());
                under.filter(|entry| pattern.matches_bytes(entry.key_bytes()))
            };
            let mut warnings = Vec::new();
            let history = root.key_history();
            if history.prefixes().records_under(prefix) {
                let recorded = || matching().filter(|entry| history.follows(entry));
                let sizes = recorded().map(|entry| {
                    (entry.key_bytes(), Record::bytes_of(entry.key_bytes(), [Some(entry.value()), None]))
                });
                let is_one_revision = recorded().nth(revision_keys_max).is_none();
                warnings.extend(history.strained_by(sizes, is_one_revision).map(strain_warning));
            }
            if matching().any(|entry| has_lease_of_etcd(root, entry)) {
                warnings.push(HOLDER_WARNING.to_owned());
            }
            Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
        };
        Box::pin(async move {
            Ok(self.read_state(&Operation::new(OperationKind::ListHistory), false, read).await?)
        })
    }

    /// Erases the earlier values of a key on all nodes.
    pub fn forget(&mut self, key: Key, is_dry_run: bool) -> CallFuture<'_, Forgotten> {
        Box::pin(async move {
            let (detail, name) = detail_of(&key);
            let operation = Operation::new(OperationKind::ForgetKey).event("key_forget", &[(detail, &name)]);
            let context = self.authorize_operation(&operation).await?;
            let forgotten = self.erase(&operation, key, is_dry_run).await;
            if is_dry_run && forgotten.is_ok() {
                context.finish_dry_run();
                return Ok(forgotten?);
            }
            self.or_leader(context.conclude(forgotten)).await
        })
    }

    async fn erase(
        &mut self,
        operation: &Operation,
        key: Key,
        is_dry_run: bool,
    ) -> Result<Forgotten, ErrorReply> {
        size_limits::check_entry(&key, &[], self.gateway.limits())?;
        let wanted = key.clone();
        let read = move |root: &StateView, _: &Identity, now_ms| Ok(traces(root, &wanted, now_ms));
        let (count, mut warnings) = self.read_state(operation, true, read).await?;
        warnings.extend(self.files_with_old_values().await);
        if is_dry_run {
            return Ok(Forgotten { erased_count: count, warnings });
        }
        let authority = Authority::Operation(&mut self.client, operation);
        match self.gateway.write_payload(authority, None, |_| Ok(Payload::Forget(key.clone()))).await?.reply {
            Reply::Count(erased_count) => Ok(Forgotten { erased_count, warnings }),
            _ => Err(errors::outcome_unknown()),
        }
    }

    async fn files_with_old_values(&mut self) -> [String; 3] {
        let (info, node) = (&self.gateway.0.server_info, self.gateway.node_health().node_name);
        let (data_dir, backup_dir) =
            (info.data_dir.display().to_string(), info.backup_dir.display().to_string());
        let own = match self.backups().await {
            Ok(files) if files.is_empty() => "none".to_owned(),
            Ok(files) => name_some(files.iter().map(|file| &file.path)),
            Err(error) => format!("unknown, because {}", error.reply.message),
        };
        [
            format!(
                "The log and the snapshots of every node hold the old values, encrypted, until the node deletes \
                 these files (on {node}: {data_dir}). A recovery to an earlier time brings them back."
            ),
            format!(
                "Earlier backups hold them unencrypted, on every node and wherever they were copied (on {node}, in \
                 {backup_dir}: {own})."
            ),
            "An archive holds them, encrypted, for at least --archive-keep-days; the folders of earlier clusters in \
             it, until you delete these."
                .to_owned(),
        ]
    }
}

fn has_lease_of_etcd(root: &StateView, entry: &Entry) -> bool {
    entry.lease().is_some_and(|id| root.lease(id.get()).is_some_and(|lease| lease.is_of_etcd(id.get())))
}

pub(super) fn strain_warning(prefix: &str) -> String {
    format!(
        "these changes are large for the history of {prefix:?}: an undo of them, or of older changes, may become \
         impossible. `vaylixctl prefix set --history-bytes` makes room beforehand"
    )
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
            .then(|| format!("There is no key {key:?}, and no history of one: check its spelling.")),
        Some("Replace the secret where it is issued: clients may have read it.".to_owned()),
        is_present.then(|| {
            "The present value stays. If it is the leaked one, change it and forget again.".to_owned()
        }),
        (!copies.is_empty()).then(|| format!("The key was renamed to {copies}: forget that too.")),
    ];
    (records.len() as u64, warnings.into_iter().flatten().collect())
}

fn page(root: &StateView, identity: &Identity, choice: &HistoryChoice) -> Result<HistoryPage, ErrorReply> {
    let (history, keys) = (root.key_history(), &*choice.keys);
    let newest = choice.revision.unwrap_or(u64::MAX);
    let from = choice.from.as_ref().map(|(revision, key)| (*revision, &**key));
    let from = from.filter(|(revision, _)| *revision <= newest).unwrap_or((newest, &[]));
    let (records, earliest): (Box<dyn Iterator<Item = &Arc<Record>>>, _) = if choice.is_one_key {
        check_key(identity, Permission::Read, keys)?;
        let known_from =
            |record: &Arc<Record>| record.is_erased().then_some(record.origin.at).or(record.gap_until);
        let gap = history.of_key(keys).find_map(known_from).unwrap_or_default();
        let records = history.of_key(keys).skip_while(|record| record.origin.at.revision > from.0);
        (Box::new(records), history.extent(keys).map(|extent| extent.floor.max(gap)))
    } else {
        let prefix = text_start(keys);
        check_reads_prefix(identity, prefix)?;
        let records =
            history.under(prefix, from).filter(|record| choice.with_binary_keys || !is_binary(&record.key));
        (Box::new(records), history.floor_under(prefix))
    };
    let is_in_time =
        |at: Moment| at.time_ms >= choice.since_ms && at.revision >= choice.revision.unwrap_or(0);
    let records = records
        .take_while(|record| is_in_time(record.origin.at))
        .filter(|record| choice.user.as_deref().is_none_or(|user| *user == *record.origin.user));
    Ok(HistoryPage { records: records.take(choice.count_max).cloned().collect(), earliest })
}

/// Refuses a point that the state has not reached: it may be one of another cluster, or a slip.
pub(crate) fn check_reached(root: &StateView, at: At, now_ms: u64) -> Result<(), ErrorReply> {
    match at {
        At::Time(time_ms) if time_ms > root.now(now_ms).saturating_add(CLOCK_SKEW_MS_MAX) => {
            Err(invalid(format_args!("the time {} is in the future", rfc3339(time_ms))))
        }
        At::Revision(revision) if revision > root.revision() => Err(invalid(format_args!(
            "there is no revision {revision} yet; the newest is {}",
            root.revision()
        ))),
        _ => Ok(()),
    }
}
