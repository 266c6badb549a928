//! `import etcd`: copies the keys and leases of a running etcd, or of a [snapshot], into an empty cluster.
//!
//! One restore brings all keys and [leases], so an import is complete or has changed nothing. It keeps the
//! versions and the order of creation, and lifts the revision far above etcd's: a client with a revision of
//! etcd gets "compacted", never wrong data.

mod document;
mod etcd;
mod leases;
mod snapshot;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use vaylix_admin_proto::v1::*;
use vaylix_settings::{Secret, Unit};
use vaylix_tls::ClientFiles;

use self::document::Document;
use self::etcd::Etcd;
use self::leases::Owner;
use self::source::{Leased, LeftOut, Limits, Report};
use super::Session;
use super::access::unless_denied;
use super::backup::{
    UPLOAD_REPEATS_MAX, Upload, counted, execute_restore, repeat_at_new_leader, temporary_name, upload,
};
use crate::connection::{self, Kind};
use crate::error::Error;
use crate::interruption;
use crate::options::EtcdImport;
use crate::output::print_status;
use crate::password;
use crate::render::bytes;

/// The keys that a text names of those that are left out. JSON has all.
const LEFT_OUT_SHOWN_MAX: usize = 20;

/// An import may not fit in a memory limit below this many times its bytes.
const MEMORY_PER_BYTE: u64 = 2;

/// The feature level from which a restore creates keys in the order of its entries. Only a leader of 0.19 reports
/// a lower one.
const ORDER_FEATURE_LEVEL: u32 = 8;

pub(super) async fn run(mut session: Session, import: &EtcdImport) -> Result<(), Error> {
    let etcd = match &import.url {
        Some(url) => Some(connect_source(url, import).await?),
        None => None,
    };
    session.client.switch_to_leader().await?;
    check_empty(&mut session).await?;
    check_finalized(&mut session).await?;
    let settings = session.client.call(Kind::READ, ListSettingsRequest {}).await?;
    let limit = |name| {
        let unknown = |_| Error::Local(format!("the cluster did not report its {name} setting"));
        vaylix_settings::number(setting(&settings, name), Unit::Bytes).map_err(unknown)
    };
    let limits = Limits {
        key: limit("--max-key-bytes")?,
        value: limit("--max-value-bytes")?,
        quotas: unless_denied(session.client.call(Kind::READ, ListPrefixesRequest {}).await)?
            .unwrap_or_default()
            .quotas,
    };
    let mut backup = Document::new()?;
    let (mut report, leased, running) = match (etcd, &import.snapshot) {
        (Some(mut etcd), _) => {
            if etcd.is_vaylix().await {
                return Err(Error::Local(
                    "the source is Vaylix, and the etcd API does not expose key TTLs, so the imported keys \
                     would never expire; import a snapshot with --snapshot, or restore a backup instead"
                        .to_owned(),
                ));
            }
            let (mut report, leased, extent) =
                source::read(&mut etcd, &import.prefix, limits, &mut backup).await?;
            report.source_changed = extent.has_changed(&mut etcd).await?;
            (report, leased, Some((etcd, extent)))
        }
        (None, Some(file)) => {
            let (report, leased) =
                snapshot::read(file, import.skip_hash_check, &import.prefix, limits, &mut backup)?;
            (report, leased, None)
        }
        (None, None) => return Err(Error::usage("specify the URL of an etcd member, or --snapshot FILE")),
    };

    let owners = leases::owners(&leased, &import.lease_owner);
    let users: BTreeSet<_> = owners.values().copied().collect();
    check_users(&mut session, &users).await?;
    leases::check_prefixes(&leased, &import.lease_owner, &owners)?;
    check_room(&report, &owners, &settings)?;
    let plan = describe(&report, &users);
    if import.plan {
        check_rights(&mut session, &leased, &owners).await?;
        return session.show_plan(&report, &plan);
    }
    if !report.left_out.is_empty() && !import.leave_out {
        return Err(Error::Local(format!(
            "nothing was changed because some keys cannot be imported; --leave-out imports the rest\n{plan}"
        )));
    }
    session.confirm(&plan, "Import").await?;

    let backup = backup.finish(report.revision, &leases::for_restore(&leased, &owners))?;
    let attempt = async |session: &mut Session| {
        let upload: Upload<'_> = ("etcd keys".as_ref(), Box::new(backup.reader()), backup.size_bytes);
        write(session, upload).await
    };
    repeat_at_new_leader(&mut session, UPLOAD_REPEATS_MAX, attempt).await?;

    report.done = true;
    if let Some((mut etcd, extent)) = running {
        match extent.has_changed(&mut etcd).await {
            Ok(has_changed) => report.source_changed |= has_changed,
            Err(error) => {
                return Err(Error::Local(format!(
                    "imported {}, but cannot tell whether etcd was modified after that revision: {error}",
                    contents(&report)
                )));
            }
        }
    }
    session.ui.show(&report, &format!("imported {}", contents(&report)))?;
    if report.source_changed { Err(Error::Local(changed(&report))) } else { Ok(()) }
}

/// Restores the backup, and deletes its upload.
async fn write(session: &mut Session, backup: Upload<'_>) -> Result<(), Error> {
    let name = temporary_name();
    let interrupted = interruption::catch()?;
    let written = tokio::select! {
        written = Box::pin(restore(session, backup, &name)) => written,
        () = interrupted => Err(Error::Local(
            "interrupted; the import is atomic, so either all keys or none were imported".to_owned(),
        )),
    };
    if let Err(error) = session.client.call(Kind::CHANGE, DeleteBackupRequest { name: name.clone() }).await {
        print_status(&format!(
            "could not delete the temporary backup {name}, which may contain the etcd keys: {error}"
        ))?;
    }
    written
}

async fn restore(session: &mut Session, backup: Upload<'_>, name: &str) -> Result<(), Error> {
    let uploaded = upload(&mut session.client, backup, name, false).await?;
    check_empty(session).await?;
    let request = RestoreBackupRequest { name: name.to_owned(), ..Default::default() };
    let entry_count = uploaded.backup.map_or(0, |backup| backup.live_count);
    execute_restore(&mut session.client, request, entry_count).await.map(drop)
}

fn setting<'a>(all: &'a ListSettingsResponse, name: &str) -> &'a str {
    all.settings.iter().find(|setting| setting.name == name).map_or("", |found| &found.value)
}

/// Names the limits of the leader that would refuse the import.
fn check_room(
    report: &Report,
    owners: &BTreeMap<i64, Owner<'_>>,
    settings: &ListSettingsResponse,
) -> Result<(), Error> {
    let mut leases = BTreeMap::<_, u64>::new();
    owners.values().for_each(|owner| *leases.entry(owner).or_default() += 1);
    // A limit that is off, or that the node has computed, has no number here.
    let limit = |option, unit| {
        vaylix_settings::number(setting(settings, option), unit).ok().filter(|limit| *limit > 0)
    };
    let needed = leases.into_values().max().unwrap_or(0);
    if let Some(limit) = limit("--max-leases-per-user", Unit::Count).filter(|limit| needed > *limit) {
        return Err(Error::Local(format!(
            "one user would own {needed} leases, but --max-leases-per-user is {limit}; raise the limit"
        )));
    }
    let size_bytes = report.size_bytes;
    if let Some(limit) =
        limit("--memory-limit-bytes", Unit::Bytes).filter(|limit| MEMORY_PER_BYTE * size_bytes > *limit)
    {
        print_status(&format!(
            "warning: {} may not fit in memory: --memory-limit-bytes is {}",
            bytes(size_bytes),
            bytes(limit)
        ))?;
    }
    Ok(())
}

async fn check_users(session: &mut Session, owners: &BTreeSet<Owner<'_>>) -> Result<(), Error> {
    if owners.iter().all(Option::is_none) {
        return Ok(());
    }
    let all = session.client.list(|page| ListUsersRequest { page }, |all| &mut all.next_token).await?;
    match owners.iter().flatten().find(|owner| all.users.iter().all(|user| user.name != **owner)) {
        Some(owner) => Err(Error::Local(format!("--lease-owner: the cluster has no user {owner}"))),
        None => Ok(()),
    }
}

/// Asks whether the named owners may write their keys. In the import itself, the leader checks that.
async fn check_rights(
    session: &mut Session,
    leased: &Leased,
    owners: &BTreeMap<i64, Owner<'_>>,
) -> Result<(), Error> {
    for entry in &leased.keys {
        let (Some(owner), Ok(key)) = (owners[&entry.lease], std::str::from_utf8(&entry.key)) else {
            continue;
        };
        let request =
            GetRightsRequest { name: owner.to_owned(), permission: "write".to_owned(), key: key.to_owned() };
        if session.client.call(Kind::READ, request).await?.allowed == Some(false) {
            return Err(leases::may_not_write(Some(owner), &entry.key));
        }
    }
    Ok(())
}

async fn connect_source(url: &str, import: &EtcdImport) -> Result<Etcd, Error> {
    if std::path::Path::new(url).is_file() {
        return Err(Error::usage(format_args!("{url} is a file; to import a snapshot, use --snapshot")));
    }
    let files = ClientFiles {
        ca: import.from_ca_cert.clone(),
        identity: import.from_cert.clone().zip(import.from_key.clone()),
    };
    let (is_encrypted, address) = match url.split_once("://") {
        Some(("https", address)) => (true, address),
        Some(("http", address)) if files == ClientFiles::default() => (false, address),
        Some(("http", _)) => return Err(Error::usage("the certificate options require an https:// URL")),
        Some(_) => return Err(Error::usage("the etcd URL must begin with http:// or https://")),
        None => (files != ClientFiles::default(), url),
    };
    let address = address.trim_end_matches('/');
    if address.contains(['@', ',', '/']) {
        return Err(Error::usage(
            "specify a single etcd member as https://HOST:PORT, and pass the user name with --from-user",
        ));
    }
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let address = if has_port { address.to_owned() } else { format!("{address}:2379") };
    let login = |user: &String| {
        let password = match &import.from_password_file {
            Some(file) => Secret::read_password(file).map_err(Error::usage)?.expose().to_owned(),
            None if crate::output::can_ask() => password::ask(&format!("etcd password for {user}: "))?,
            None => {
                return Err(Error::usage(
                    "--from-user requires --from-password-file when not running in a terminal",
                ));
            }
        };
        Ok((user.clone(), password))
    };
    let login = import.from_user.as_ref().map(login).transpose()?;
    let tls = is_encrypted.then(|| connection::tls(&files)).transpose()?;
    let mut etcd = Etcd::connect(&address, tls.as_ref()).await?;
    if let Some((user, password)) = login {
        etcd.log_in_as(&user, password).await?;
    }
    Ok(etcd)
}

async fn check_finalized(session: &mut Session) -> Result<(), Error> {
    let upgrade = session.client.call(Kind::READ, GetUpgradeRequest {}).await?.upgrade.unwrap_or_default();
    if upgrade.feature_level >= ORDER_FEATURE_LEVEL {
        return Ok(());
    }
    Err(Error::Local(format!(
        "the cluster at {} cannot import from etcd yet: run `vaylixctl upgrade finalize` first",
        session.cluster()
    )))
}

/// A restore replaces all keys.
async fn check_empty(session: &mut Session) -> Result<(), Error> {
    let counting = ListKeysRequest { count: true, binary_keys: true, ..ListKeysRequest::default() };
    match session.client.call(Kind::READ, counting).await?.count() {
        0 => Ok(()),
        count => Err(Error::Local(format!(
            "the cluster at {} has {}, but an import requires an empty cluster; {} deletes all keys",
            session.cluster(),
            counted(count, "key"),
            clear_command(session)
        ))),
    }
}

/// `vaylix-client` knows nothing of the current context, and would clear the server of this machine.
fn clear_command(session: &Session) -> String {
    match &session.context {
        Some(name) => format!("`vaylix-client --context {name} clear`"),
        None => "`vaylix-client clear` with the --host and --port of that cluster".to_owned(),
    }
}

fn contents(report: &Report) -> String {
    format!(
        "{} without a lease, and {} with {}: {} at revision {} of etcd",
        counted(report.key_count, "key"),
        counted(report.leased_key_count, "key"),
        counted(report.lease_count, "lease"),
        bytes(report.size_bytes),
        report.revision
    )
}

fn changed(report: &Report) -> String {
    format!(
        "a client changed keys in etcd after revision {}, and the import does not include those changes",
        report.revision
    )
}

fn describe(report: &Report, owners: &BTreeSet<Owner<'_>>) -> String {
    let mut text =
        format!("this will import {}\nusers, roles and earlier revisions are not imported", contents(report));
    let mut line = |line: std::fmt::Arguments<'_>| write!(text, "\n{line}").expect("a string takes all");
    if report.lease_count > 0 {
        let names =
            owners.iter().map(|owner| owner.unwrap_or("you (use --lease-owner to choose another user)"));
        line(format_args!("the leases belong to {}", names.collect::<Vec<_>>().join(", ")));
    }
    if report.expired_key_count > 0 {
        line(format_args!("the lease of {} has expired", counted(report.expired_key_count, "other key")));
    }
    if !report.left_out.is_empty() {
        line(format_args!("{} cannot be imported:", counted(report.left_out.len() as u64, "key")));
    }
    for LeftOut { key, reason } in report.left_out.iter().take(LEFT_OUT_SHOWN_MAX) {
        line(format_args!("  {key:.100}: {reason}"));
    }
    if report.left_out.len() > LEFT_OUT_SHOWN_MAX {
        line(format_args!("  …; use --plan --output json for the full list"));
    }
    if report.source_changed {
        line(format_args!("warning: {}", changed(report)));
    }
    text
}
