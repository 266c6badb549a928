//! What the product shows of itself between two steps, read by the administrator.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde_json::Value;
use tonic::Status;
use vaylix_admin_proto::v1::{
    HistoryChange, ListFlagsRequest, ListHistoryRequest, ListKeysRequest, ListLeasesRequest,
    ListPrefixesRequest, ListRolesRequest, ListUsersRequest, ManagedPrefix, PageRequest,
};
use vaylix_etcd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use vaylix_etcd_proto::mvccpb::KeyValue;
use vaylix_proto::Command;
use vaylix_testkit::grpc::{unary, with_authorization};
use vaylix_testkit::http::exchange_json;

use crate::clients::{Client, finish};
use crate::steps::{ADMIN, NO_TEXT};

pub(crate) const FLAG_SELECTOR: &str = "flagSetId=shop";
const FLAG_SET: &str = "shop";

/// The keys of the lock and the election of etcd's clients.
pub(crate) const CONTENDERS: &str = "plain/lock/";

/// More than any list of a run has. Only large values can make a page shorter.
const PAGE_SIZE: u32 = 1000;
pub(crate) const PAGE: Option<PageRequest> = Some(PageRequest { size: PAGE_SIZE, token: String::new() });

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) value: String,
    pub(crate) created: u64,
    pub(crate) modified: u64,
    /// 0 for none.
    pub(crate) lease: u64,
}

pub(crate) type Keys = BTreeMap<String, Entry>;

/// The permissions of a user, each with its pattern.
pub(crate) type Rights = BTreeSet<(String, String)>;

/// The request and the response of flagd's sync protocol.
#[derive(Clone, prost::Message)]
pub(crate) struct Synced {
    #[prost(string, tag = "1")]
    pub(crate) document: String,
    #[prost(string, tag = "2")]
    pub(crate) selector: String,
}

impl Synced {
    pub(crate) fn request() -> Self {
        Self { selector: FLAG_SELECTOR.to_owned(), ..Self::default() }
    }

    /// The flags of a response, by name.
    pub(crate) fn flags(&self) -> Result<BTreeMap<String, Value>> {
        let mut document: Value = serde_json::from_str(&self.document)?;
        Ok(serde_json::from_value(document["flags"].take())?)
    }
}

/// The flag set, as each protocol serves it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Flags {
    /// From the control plane: each flag, and why it is not served. Empty for one that is.
    pub(crate) problems: BTreeMap<String, String>,
    pub(crate) synced: BTreeMap<String, Value>,
    /// From OFREP.
    pub(crate) evaluated: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    /// From etcd's API, which tells the most about a key.
    pub(crate) revision: u64,
    pub(crate) keys: Keys,
    /// The owner of each lease.
    pub(crate) leases: BTreeMap<u64, String>,
    pub(crate) rights: BTreeMap<String, Rights>,
    pub(crate) prefixes: Vec<ManagedPrefix>,
    /// With the values of secrets, the newest change first.
    pub(crate) history: Vec<HistoryChange>,
    /// The revision up to which some key may lack its history.
    pub(crate) history_floor: u64,
    /// None while there is no flag set.
    pub(crate) flags: Option<Flags>,
}

impl State {
    pub(crate) fn read_leases(&mut self, client: &Client) -> Result<()> {
        let leases = client.ask(ListLeasesRequest { page: PAGE })?.leases;
        self.leases = leases.into_iter().map(|lease| (lease.id, lease.owner)).collect();
        Ok(())
    }

    pub(crate) fn read_history(&mut self, client: &Client) -> Result<()> {
        self.prefixes = client.ask(ListPrefixesRequest {})?.prefixes;
        self.history.clear();
        let mut token = String::new();
        loop {
            let page = Some(PageRequest { size: PAGE_SIZE, token });
            let listed = client.ask(ListHistoryRequest {
                page,
                reveal: true,
                binary_keys: true,
                ..Default::default()
            })?;
            let unescaped =
                |change: HistoryChange| HistoryChange { key: key_of(&change.key, change.escaped), ..change };
            self.history.extend(listed.changes.into_iter().map(unescaped));
            self.history_floor = listed.earliest_revision;
            token = listed.next_token;
            if token.is_empty() {
                return Ok(());
            }
        }
    }

    /// `token` is an API token of the administrator.
    pub(crate) fn read_flags(&mut self, client: &Client, token: &str) -> Result<()> {
        let has_flags = self.prefixes.iter().any(|prefix| prefix.flags == FLAG_SET);
        self.flags = if has_flags { Some(read_flags(client, token)?) } else { None };
        Ok(())
    }

    pub(crate) fn read_rights(&mut self, client: &Client) -> Result<()> {
        let roles = client.ask(ListRolesRequest { page: PAGE })?.roles;
        self.rights.clear();
        for user in client.ask(ListUsersRequest { page: PAGE })?.users {
            let grants =
                roles.iter().filter(|role| user.roles.contains(&role.name)).flat_map(|role| &role.grants);
            let rights = grants.map(|grant| (grant.permission.clone(), grant.pattern.clone())).collect();
            self.rights.insert(user.name, rights);
        }
        Ok(())
    }

    /// Whether a user has a permission on a key, or on all keys with a prefix.
    pub(crate) fn allows(&self, user: &str, permission: &str, key: &str) -> bool {
        let covers = |(granted, pattern): &(String, String)| {
            granted == permission && key.starts_with(pattern.trim_end_matches('*'))
        };
        user == ADMIN || self.rights.get(user).is_some_and(|rights| rights.iter().any(covers))
    }

    /// The longest managed prefix of a key.
    pub(crate) fn prefix_of(&self, key: &str) -> Option<&ManagedPrefix> {
        self.prefixes
            .iter()
            .filter(|managed| key.starts_with(&managed.prefix))
            .max_by_key(|managed| managed.prefix.len())
    }

    pub(crate) fn is_secret(&self, key: &str) -> bool {
        let masks = |managed: &ManagedPrefix| {
            let matches = |pattern: &String| key.ends_with(pattern.trim_start_matches('*'));
            key.starts_with(&managed.prefix) && managed.secrets.iter().any(matches)
        };
        self.prefixes.iter().any(masks)
    }

    /// The recorded changes of a key, the newest first.
    pub(crate) fn history_of<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a HistoryChange> {
        self.history.iter().filter(move |change| change.key == key)
    }

    /// The key with this prefix that was created first: the holder of a lock of etcd's clients.
    pub(crate) fn oldest(&self, prefix: &str) -> Option<(&String, &Entry)> {
        self.keys.iter().filter(|(key, _)| key.starts_with(prefix)).min_by_key(|(_, entry)| entry.created)
    }

    /// What `@question(argument)` in a step stands for; none if the state has no such thing.
    pub(crate) fn look_up(&self, question: &str, argument: &str) -> Option<String> {
        let of_key = |field: fn(&Entry) -> u64| Some(self.keys.get(argument).map_or(0, field).to_string());
        match question {
            "created" => of_key(|entry| entry.created),
            "modified" => of_key(|entry| entry.modified),
            "lease" => of_key(|entry| entry.lease),
            "oldest" => Some(self.oldest(argument)?.0.clone()),
            // One of the keys with a lease, by its number.
            "leased" => {
                let leased =
                    self.keys.iter().filter(|(key, entry)| entry.lease != 0 && !key.contains(NO_TEXT));
                Some(leased.cycle().nth(argument.parse().ok()?)?.0.clone())
            }
            // So many revisions ago.
            "revision" => Some(self.revision.checked_sub(argument.parse().ok()?)?.to_string()),
            _ => panic!("a row asks for @{question}"),
        }
    }
}

/// The keys from `start` up to `end`, and the present revision. The read is linearizable, so the node has
/// applied all earlier steps afterwards.
pub(crate) fn read_range(
    client: &Client,
    token: &str,
    [start, end]: [&str; 2],
    revision: u64,
) -> Result<Result<(u64, Keys), Status>> {
    let request = RangeRequest {
        key: start.to_owned().into(),
        range_end: end.to_owned().into(),
        revision: revision.cast_signed(),
        ..RangeRequest::default()
    };
    let answer = finish(unary(&client.etcd(), "/etcdserverpb.KV/Range", with_authorization(token, request)))?;
    Ok(answer.map(|RangeResponse { header, kvs, .. }| {
        (header.unwrap_or_default().revision.cast_unsigned(), kvs.iter().map(entry_of).collect())
    }))
}

/// All keys in etcd's API, and their revision.
pub(crate) fn read_keys(client: &Client, token: &str) -> Result<(u64, Keys)> {
    read_range(client, token, ["\0", "\0"], 0)?.context("the administrator cannot read")
}

pub(crate) fn entry_of(pair: &KeyValue) -> (String, Entry) {
    let entry = Entry {
        value: text_of(&pair.value),
        created: pair.create_revision.cast_unsigned(),
        modified: pair.mod_revision.cast_unsigned(),
        lease: pair.lease.cast_unsigned(),
    };
    (text_of(&pair.key), entry)
}

pub(crate) fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The key of the control plane or of the audit log, as the views have it.
pub(crate) fn key_of(key: &str, is_escaped: bool) -> String {
    if is_escaped {
        text_of(&vaylix_settings::unescape(key).expect("the server escapes keys"))
    } else {
        key.to_owned()
    }
}

/// All values on the data plane.
pub(crate) fn read_data_plane(client: &mut Client) -> Result<BTreeMap<String, String>> {
    Ok(serde_json::from_value(client.command(Command::List)?)?)
}

/// All keys on the control plane. Without `reveal`, a secret has an empty value.
pub(crate) fn read_control_plane(client: &Client, reveal: bool) -> Result<Keys> {
    let request = ListKeysRequest {
        page: PAGE,
        values: true,
        details: true,
        reveal,
        binary_keys: true,
        ..Default::default()
    };
    let listed = client.ask(request)?.keys.into_iter().map(|key| {
        let entry = Entry {
            value: text_of(&key.value.unwrap_or_default()),
            created: key.created_revision,
            modified: key.modified_revision,
            lease: key.lease,
        };
        (key_of(&key.key, key.escaped), entry)
    });
    Ok(listed.collect())
}

fn read_flags(client: &Client, token: &str) -> Result<Flags> {
    let listed = client.ask(ListFlagsRequest { set: FLAG_SET.to_owned(), page: PAGE, details: false })?.flags;
    let authorization = format!("Bearer {token}");
    let path = "/flagd.sync.v1.FlagSyncService/FetchAllFlags";
    let synced: Synced =
        finish(unary(&client.flags(), path, with_authorization(&authorization, Synced::request())))??;
    let path = "/ofrep/v1/evaluate/flags";
    let context = r#"{"context":{"targetingKey":"user-1","team":"staff"}}"#;
    let (_, answer) = exchange_json(client.addresses.flags, "POST", path, Some(&authorization), context)?;
    let evaluated = answer["flags"].as_array().with_context(|| format!("OFREP answers {answer}"))?;
    Ok(Flags {
        problems: listed.into_iter().map(|flag| (flag.name, flag.problem)).collect(),
        synced: synced.flags()?,
        evaluated: evaluated
            .iter()
            .map(|flag| (flag["key"].as_str().unwrap_or("?").to_owned(), flag.clone()))
            .collect(),
    })
}
