//! The table of steps. A seed shuffles it, so every run has every row.
//!
//! | In a row | Stands for | Is filled in |
//! |---|---|---|
//! | `KEY`, `VALUE`, `USER`, … | what the seed chooses: see [`crate::steps`] | when the step is drawn |
//! | `@modified(KEY)`, … | something of the state: see [`crate::views`] | when it is taken |
//! | `${ann_lease}`, … | what an earlier step has returned | when it is taken |
//! | `<text>` | that text as bytes in JSON | when it is sent |

use crate::streams::Kind;

/// One kind of step.
#[derive(Debug)]
pub(crate) struct Row {
    /// How often a run has it.
    pub(crate) copies: usize,
    pub(crate) form: Form,
    pub(crate) text: &'static str,
    pub(crate) actor: Actor,
    pub(crate) effect: Effect,
    /// Follows a few steps later, for the same user and at the same node. Most give back what the step has
    /// taken: in a world without users and leases, all steps would be refused.
    pub(crate) sequel: &'static [Row],
}

/// How a step reaches the product.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// Lines for `vaylix-client`, with `; ` between them.
    Command,
    /// Verb, path and body of a request to the control plane.
    Method,
    /// Path and body of a call of etcd's API.
    Call,
    /// Opens a stream for the prefix or the lease in the text.
    Open(Kind),
    /// Stops a node with the signal in the text, and starts it again.
    Restart,
    /// Replaces all nodes by empty ones that restore the archive.
    Rebuild,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Actor {
    /// `USER`, who may be the administrator.
    User,
    /// The administrator. `USER` is another user.
    Operator,
}

/// What the checks have to know about a step that is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It may change keys and leases.
    Keys,
    /// It changes nothing that a view shows.
    Nothing,
    /// It writes a key with a lease under a managed prefix, as a service does to be found.
    Register,
    /// Its key expires at once.
    Lapse,
    GrantLease,
    GrantEtcdLease,
    /// Makes the backup with this name.
    Backup(&'static str),
    Restore(&'static str),
    RestoreWithUsers(&'static str),
    Clear,
    BreakLock,
    Compact,
    Forget,
    Prefixes,
    /// It changes the roles or grants of `USER`.
    Rights,
    NewPassword,
    NewToken,
    RevokeToken,
    DropUser,
    EndSessions,
    NewLeader,
}

impl Effect {
    /// Whether the step changes how `USER` logs in, or what that user may do.
    pub(crate) fn is_about_access(self) -> bool {
        use Effect::{DropUser, EndSessions, NewPassword, NewToken, RevokeToken, Rights};
        matches!(self, Rights | NewPassword | NewToken | RevokeToken | DropUser | EndSessions)
    }

    pub(crate) fn replaces_all_keys(self) -> bool {
        matches!(self, Self::Clear | Self::Restore(_) | Self::RestoreWithUsers(_))
    }
}

const fn row(copies: usize, form: Form, text: &'static str) -> Row {
    Row { copies, form, text, actor: Actor::User, effect: Effect::Keys, sequel: &[] }
}

const fn command(copies: usize, text: &'static str) -> Row {
    row(copies, Form::Command, text)
}

const fn method(copies: usize, text: &'static str) -> Row {
    row(copies, Form::Method, text)
}

const fn call(copies: usize, text: &'static str) -> Row {
    row(copies, Form::Call, text)
}

const fn open(copies: usize, kind: Kind, text: &'static str) -> Row {
    row(copies, Form::Open(kind), text)
}

impl Row {
    const fn with(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }

    const fn reads(self) -> Self {
        self.with(Effect::Nothing)
    }

    const fn by_operator(self, effect: Effect) -> Self {
        Self { actor: Actor::Operator, effect, ..self }
    }

    const fn then(self, sequel: &'static [Self]) -> Self {
        Self { sequel, ..self }
    }
}

/// The name of the backup that `backup` returns, and of the variable that has it.
pub(crate) const INLINE_BACKUP: &str = "backup";

/// The steps that the checks add, such as a write that shows whether a stream is still served.
pub(crate) static OF_THE_CHECKS: Row = command(0, "").by_operator(Effect::Keys);

const LEASE: Row = command(3, "lease 3600").with(Effect::GrantLease);
const ETCD_LEASE: Row = call(6, r#"lease/grant {"TTL":3600}"#).with(Effect::GrantEtcdLease);
const TOKEN: Row = method(1, r#"POST /v1/tokens {"user":"USER"}"#).by_operator(Effect::NewToken);
const PASSWORD: Row =
    method(1, r#"PUT /v1/users/USER/password {"password":"PASSWORD"}"#).by_operator(Effect::NewPassword);
const APPLICATION: Row =
    method(0, r#"POST /v1/applications {"name":"USER","grants":ALL_GRANTS}"#).by_operator(Effect::NewToken);
const GRANT: Row = command(0, "grant permission PERMISSION on GRANT to USER").by_operator(Effect::Rights);
const GRANT_ROLE: Row = command(0, "grant role USER to USER").by_operator(Effect::Rights);
const RULE: Row = command(3, "set flags/$evaluators RULES").by_operator(Effect::Keys);
const FLAG_WITH_RULE: Row = command(3, "set flags/pay FLAG_WITH_RULE").by_operator(Effect::Keys);
/// The least history that a prefix can have, so that it overflows.
const SHOP: Row =
    method(1, r#"POST /v1/prefixes {"prefix":"shop/","historyBytes":65536,"addSecrets":["*password"]}"#)
        .by_operator(Effect::Prefixes);
const NESTED: Row = method(1, r#"POST /v1/prefixes {"prefix":"shop/db/","historyBytes":65536}"#)
    .by_operator(Effect::Prefixes);
const FLAG_SET: Row =
    method(0, r#"POST /v1/prefixes {"prefix":"flags/","flags":"shop"}"#).by_operator(Effect::Prefixes);
const BACKUP: Row = method(1, r#"POST /v1/backups {"name":"all.json","withUsers":true,"replace":true}"#)
    .by_operator(Effect::Backup("all.json"));
const BACKUP_TO: Row = command(1, "backup to keys.json").by_operator(Effect::Backup("keys.json"));
const BACKUP_INLINE: Row = command(1, "backup").by_operator(Effect::Backup(INLINE_BACKUP));

/// The first steps, for each user but the administrator.
pub(crate) static NEW_USER: &[Row] = &[APPLICATION, PASSWORD, LEASE, ETCD_LEASE];

/// The steps after those, by the administrator.
pub(crate) static NEW_CLUSTER: &[Row] = &[
    TOKEN,
    SHOP,
    NESTED,
    FLAG_SET,
    RULE,
    FLAG_WITH_RULE,
    LEASE,
    ETCD_LEASE,
    BACKUP,
    BACKUP_TO,
    BACKUP_INLINE,
];

/// All rows.
pub(crate) fn all() -> impl Iterator<Item = &'static Row> {
    [COMMANDS, METHODS, CALLS, STREAMS, OPERATIONS].into_iter().flatten()
}

static COMMANDS: &[Row] = &[
    command(14, "set KEY VALUE"),
    command(2, "set KEY VALUE nx"),
    command(2, "set KEY VALUE xx get"),
    command(2, "set KEY VALUE ex 3600"),
    command(1, "set KEY VALUE keepttl"),
    command(1, "set KEY VALUE if version 1"),
    command(2, "set KEY VALUE if revision @modified(SAME)"),
    command(1, "set KEY VALUE if revision 1"),
    command(4, "set @leased(SMALL) NUMBER"),
    command(2, "setnx KEY VALUE"),
    command(4, "mset KEY VALUE KEY VALUE"),
    command(2, "getdel KEY"),
    command(1, "getex KEY ex 3600"),
    command(1, "getex KEY persist"),
    command(1, "getex KEY px 1").with(Effect::Lapse),
    command(3, "del KEY"),
    command(2, "del KEY KEY"),
    command(1, "del @leased(SMALL)"),
    command(1, "delif KEY revision @modified(SAME)"),
    command(1, "delif KEY revision 1"),
    command(2, "delrange PREFIX*"),
    command(1, "delrange PREFIX* limit 1"),
    command(2, "incr KEY"),
    command(1, "decr KEY"),
    command(2, "expire KEY 3600"),
    command(1, "expire KEY 0").with(Effect::Lapse),
    command(1, "persist KEY"),
    command(4, "rename KEY KEY"),
    command(2, "renamenx KEY KEY"),
    command(3, "multi; set KEY VALUE; del KEY; exec"),
    command(1, "multi; rename KEY KEY; incr KEY; exec"),
    command(1, "multi; setnx KEY VALUE; exec"),
    command(1, "multi; set KEY VALUE; discard").reads(),
    command(3, "txn; if exists KEY; set KEY VALUE; del KEY; else; set KEY VALUE"),
    command(2, "txn; if exists KEY; delrange PREFIX*; else; get KEY"),
    command(1, "txn; if missing KEY; delrange PREFIX*; else; set KEY VALUE"),
    command(2, "txn; if missing KEY; set KEY VALUE lease LEASE; else; rename KEY KEY"),
    // One revision that is too large for the history of `shop/`, and another that takes it back.
    command(1, "mset BULK").then(&[command(0, "delrange shop/bulk/*").by_operator(Effect::Keys)]),
    LEASE,
    command(6, "set KEY VALUE lease LEASE"),
    command(1, "set KEY VALUE lease ETCD_LEASE"),
    command(3, "set REGISTRATION VALUE lease LEASE").with(Effect::Register),
    command(12, "lock MUTEX lease LEASE value VALUE"),
    // The lock passes on while a user in its queue may not write it.
    command(3, "lock plain/mutex lease LEASE value VALUE").then(&[
        command(0, "revoke permission write on plain/* from USER").by_operator(Effect::Rights),
        command(0, "del plain/mutex").by_operator(Effect::Keys),
        command(0, "grant permission write on plain/* to USER").by_operator(Effect::Rights),
    ]),
    command(2, "lock KEY lease LEASE value VALUE"),
    command(5, "unlock MUTEX lease LEASE"),
    command(1, "renew LEASE").reads(),
    command(4, "drop lease LEASE").then(&[LEASE]),
    command(1, "get KEY").reads(),
    command(1, "mget KEY KEY").reads(),
    command(1, "range PREFIX*").reads(),
];

static METHODS: &[Row] = &[
    method(8, r#"PUT /v1/keys/KEY {"text":TEXT,"message":"why"}"#),
    method(1, r#"PUT /v1/keys/KEY {"text":TEXT,"ttlMs":3600000}"#),
    method(1, r#"PUT /v1/keys/KEY {"text":TEXT,"expectedRevision":@modified(SAME)}"#),
    method(1, r#"PUT /v1/keys/KEY {"text":TEXT,"expectedVersion":1}"#),
    method(3, "DELETE /v1/keys/KEY"),
    method(1, "DELETE /v1/keys/KEY?expectedVersion=1"),
    method(1, "DELETE /v1/keys?prefix=PREFIX"),
    method(1, "DELETE /v1/keys?prefix=PREFIX&binaryKeys"),
    method(2, "DELETE /v1/keys/ESCAPED?escaped&message=why"),
    method(1, "GET /v1/keys/ESCAPED?escaped").reads(),
    method(2, r#"POST /v1/apply {"prefix":"MANAGED","toRevision":@revision(SMALL),"binaryKeys":true}"#),
    method(1, r#"POST /v1/apply {"prefix":"PREFIX","prune":true,"binaryKeys":true}"#),
    method(1, "DELETE /v1/keys?prefix=PREFIX&validateOnly=true").reads(),
    method(1, r#"PUT /v1/keys/KEY/expiry {"ttlMs":3600000}"#),
    method(1, r#"PUT /v1/keys/KEY/expiry {"ttlMs":0}"#),
    method(2, r#"POST /v1/txn {"then":[{"put":"KEY","text":TEXT},{"delete":"KEY"}]}"#),
    method(2, r#"POST /v1/txn {"then":[{"rename":"KEY","to":"KEY"}]}"#),
    method(2, r#"POST /v1/txn {"if":[{"key":"KEY","exists":true}],"then":[{"deleteGlob":"PREFIX*"}]}"#),
    method(1, r#"POST /v1/txn {"if":[{"key":"KEY","version":1}],"else":[{"increment":"KEY"}]}"#),
    method(4, r#"POST /v1/apply {"prefix":"PREFIX","entries":[{"key":"BELOW","text":TEXT}]}"#),
    method(2, r#"POST /v1/apply {"prefix":"PREFIX","entries":[{"key":"BELOW","text":TEXT}],"prune":true}"#),
    method(2, r#"POST /v1/apply {"prefix":"shop/","prune":true,"validateOnly":true}"#).reads(),
    method(5, r#"POST /v1/apply {"prefix":"MANAGED","undoRevision":@modified(BELOW)}"#),
    method(2, r#"POST /v1/apply {"prefix":"MANAGED","undoRevision":@revision(SMALL),"force":true}"#),
    method(3, r#"POST /v1/apply {"prefix":"MANAGED","toRevision":@revision(SMALL)}"#),
    method(2, r#"POST /v1/flags {"set":"shop","name":"FLAG"}"#),
    method(2, r#"POST /v1/flags/switch {"set":"shop","name":"FLAG","variant":"on"}"#),
    method(2, r#"POST /v1/flags/rollout {"set":"shop","name":"FLAG","percent":SMALL.5}"#),
    method(1, r#"POST /v1/flags/pause {"set":"shop","name":"FLAG"}"#),
    method(1, r#"POST /v1/flags/resume {"set":"shop","name":"FLAG"}"#),
    method(
        1,
        r#"POST /v1/flags/add-rule {"set":"shop","name":"FLAG","condition":{"property":"age","operator":"equals","valuesJson":["SMALL"]}}"#,
    ),
    method(
        1,
        r#"POST /v1/flags/set-rule {"set":"shop","name":"FLAG","condition":{"property":"age","operator":"equals","valuesJson":["SMALL"]},"percent":SMALL.5}"#,
    ),
    method(1, r#"POST /v1/flags/remove-rule {"set":"shop","name":"FLAG","position":1}"#),
    method(1, r#"POST /v1/flags/describe {"set":"shop","name":"FLAG","description":"SMALL"}"#),
    method(1, r#"POST /v1/flags/delete {"set":"shop","name":"FLAG"}"#),
    method(1, "GET /v1/flag?set=shop&name=FLAG").reads(),
    method(1, "GET /v1/keys/KEY").reads(),
    method(1, "GET /v1/keys?prefix=MANAGED&values&atRevision=@revision(SMALL)").reads(),
    method(1, "GET /v1/history?prefix=shop/").reads(),
];

static CALLS: &[Row] = &[
    call(8, r#"kv/put {"key":<KEY>,"value":<VALUE>}"#),
    call(6, r#"kv/put {"key":<KEY>,"value":<VALUE>,"lease":"ETCD_LEASE"}"#),
    call(1, r#"kv/put {"key":<KEY>,"value":<VALUE>,"lease":"LEASE"}"#),
    call(2, r#"kv/put {"key":<KEY>,"ignore_value":true,"lease":"ETCD_LEASE"}"#),
    call(2, r#"kv/put {"key":<@leased(SMALL)>,"value":<NUMBER>,"ignore_lease":true}"#),
    call(1, r#"kv/put {"key":<@leased(SMALL)>,"ignore_value":true}"#),
    call(3, r#"kv/put {"key":<REGISTRATION>,"value":<VALUE>,"lease":"ETCD_LEASE"}"#).with(Effect::Register),
    call(8, r#"kv/put {"key":<BINARY>,"value":<VALUE>}"#),
    call(3, r#"kv/put {"key":<BINARY>,"value":<VALUE>,"lease":"ETCD_LEASE"}"#),
    call(1, r#"kv/deleterange {"key":<BINARY>}"#),
    call(4, r#"kv/deleterange {"key":<KEY>}"#),
    call(2, r#"kv/deleterange {RANGE}"#),
    call(2, r#"kv/txn {"compare":[IS_MISSING],"success":[PUT_KEY,DELETE_KEY],"failure":[PUT_KEY]}"#),
    call(2, r#"kv/txn {"compare":[IS_MISSING],"success":[{"request_delete_range":{RANGE}}]}"#),
    call(2, r#"kv/txn {"success":[{"request_txn":{"compare":[IS_MISSING],"success":[PUT_KEY]}}]}"#),
    call(1, r#"kv/compaction {"revision":@revision(SMALL)}"#).by_operator(Effect::Compact),
    ETCD_LEASE,
    call(3, r#"lease/revoke {"ID":"ETCD_LEASE"}"#).then(&[ETCD_LEASE]),
    call(1, r#"lease/revoke {"ID":"LEASE"}"#).then(&[LEASE]),
    call(2, r#"lock/unlock {"key":<@oldest(plain/lock/)>}"#),
    call(2, r#"election/proclaim {"leader":LEADER,"value":<NUMBER>}"#),
    call(2, r#"election/resign {"leader":LEADER}"#),
    call(1, r#"kv/range {RANGE,"revision":@revision(SMALL)}"#).reads(),
    call(1, r#"lease/timetolive {"ID":"ETCD_LEASE","keys":true}"#).reads(),
    call(1, r#"election/leader {"name":<plain/lock>}"#).reads(),
];

static STREAMS: &[Row] = &[
    open(6, Kind::Watch, "PREFIX").reads(),
    open(6, Kind::HttpWatch, "PREFIX").reads(),
    open(9, Kind::EtcdWatch, "PREFIX").reads(),
    open(4, Kind::Flags, "flags/").reads(),
    open(4, Kind::Renewals, "ETCD_LEASE").reads(),
    open(2, Kind::Observe, "plain/lock/").reads(),
    open(5, Kind::Lock, "ETCD_LEASE"),
    open(3, Kind::Campaign, "ETCD_LEASE"),
];

static OPERATIONS: &[Row] = &[
    RULE,
    FLAG_WITH_RULE,
    command(3, "revoke permission PERMISSION on GRANT from USER").by_operator(Effect::Rights).then(&[GRANT]),
    method(2, r#"POST /v1/roles/USER/grants/revoke {"grant":{"permission":"PERMISSION","pattern":"GRANT"}}"#)
        .by_operator(Effect::Rights)
        .then(&[method(
            0,
            r#"POST /v1/roles/USER/grants {"grant":{"permission":"PERMISSION","pattern":"GRANT"}}"#,
        )
        .by_operator(Effect::Rights)]),
    // A user who has lost a grant gives a lease back, or the lock that it waits for is given back.
    command(2, "revoke role USER from USER").by_operator(Effect::Rights).then(&[
        command(0, "drop lease LEASE"),
        GRANT_ROLE,
        LEASE,
    ]),
    method(2, "DELETE /v1/users/USER/roles/USER").by_operator(Effect::Rights).then(&[
        command(0, "del MUTEX").by_operator(Effect::Keys),
        call(0, r#"lease/revoke {"ID":"ETCD_LEASE"}"#),
        method(0, "PUT /v1/users/USER/roles/USER {}").by_operator(Effect::Rights),
        ETCD_LEASE,
    ]),
    command(1, "drop role USER").by_operator(Effect::Rights).then(&[
        command(0, "create role USER").by_operator(Effect::Rights),
        command(0, "grant permission read on plain/* to USER").by_operator(Effect::Rights),
        GRANT_ROLE,
        command(0, "drop user USER").by_operator(Effect::DropUser),
        method(0, "DELETE /v1/roles/USER").by_operator(Effect::Rights),
        APPLICATION,
        PASSWORD,
        LEASE,
        ETCD_LEASE,
    ]),
    command(1, "drop user USER").by_operator(Effect::DropUser).then(&[
        command(0, "create user USER password PASSWORD").by_operator(Effect::NewPassword),
        GRANT_ROLE,
        TOKEN,
        LEASE,
        ETCD_LEASE,
    ]),
    method(1, "DELETE /v1/users/USER").by_operator(Effect::DropUser).then(&[
        method(0, r#"POST /v1/users {"name":"USER","password":"PASSWORD"}"#).by_operator(Effect::NewPassword),
        GRANT_ROLE,
        TOKEN,
        LEASE,
        ETCD_LEASE,
    ]),
    PASSWORD,
    command(2, "alter user USER password PASSWORD").by_operator(Effect::NewPassword),
    TOKEN,
    method(2, "DELETE /v1/tokens/TOKEN_ID").by_operator(Effect::RevokeToken).then(&[TOKEN]),
    method(4, r#"POST /v1/sessions/end {"user":"USER"}"#).by_operator(Effect::EndSessions),
    SHOP,
    NESTED,
    method(1, r#"POST /v1/prefixes {"prefix":"shop/db/","history":false}"#)
        .by_operator(Effect::Prefixes)
        .then(&[NESTED]),
    method(1, "DELETE /v1/prefixes?prefix=MANAGED").by_operator(Effect::Prefixes).then(&[SHOP, FLAG_SET]),
    method(1, r#"POST /v1/quotas {"prefix":"shop/","quotaBytes":1000}"#).by_operator(Effect::Nothing).then(
        &[method(0, r#"POST /v1/quotas {"prefix":"shop/","quotaBytes":0}"#).by_operator(Effect::Nothing)],
    ),
    method(3, r#"POST /v1/history/forget {"key":"KEY"}"#).by_operator(Effect::Forget),
    method(3, "DELETE /v1/locks/@leased(SMALL)").by_operator(Effect::BreakLock),
    method(1, "DELETE /v1/locks/@oldest(plain/lock/)").by_operator(Effect::BreakLock),
    method(1, "DELETE /v1/leases/LEASE").by_operator(Effect::Keys).then(&[LEASE]),
    method(1, "DELETE /v1/leases/ETCD_LEASE").by_operator(Effect::Keys).then(&[ETCD_LEASE]),
    command(1, "clear").by_operator(Effect::Clear),
    BACKUP,
    BACKUP_TO,
    BACKUP_INLINE,
    command(1, "restore ${backup}").by_operator(Effect::Restore(INLINE_BACKUP)),
    command(1, "restore from keys.json").by_operator(Effect::Restore("keys.json")),
    method(1, r#"POST /v1/backups/all.json/restore {"withCredentials":true}"#)
        .by_operator(Effect::RestoreWithUsers("all.json"))
        .then(&[TOKEN, PASSWORD]),
    method(1, r#"POST /v1/backups/all.json/restore {"validateOnly":true}"#).by_operator(Effect::Nothing),
    command(1, "save").by_operator(Effect::Nothing),
    method(1, "POST /v1/snapshots {}").by_operator(Effect::Nothing),
    method(1, "POST /v1/storage-keys {}").by_operator(Effect::Nothing),
    method(1, "POST /v1/cluster/leader {}").by_operator(Effect::NewLeader),
    // A watch is open while its node restarts, after changes that do not concern it.
    open(1, Kind::EtcdWatch, "PREFIX").reads().then(&[
        command(0, "set plain/a NUMBER").by_operator(Effect::Keys),
        command(0, "set plain/b NUMBER").by_operator(Effect::Keys),
        method(0, r#"POST /v1/roles {"name":"NUMBER"}"#).by_operator(Effect::Nothing),
        row(0, Form::Restart, "TERM").by_operator(Effect::NewLeader),
    ]),
    row(1, Form::Restart, "KILL").by_operator(Effect::NewLeader),
    row(1, Form::Rebuild, "").by_operator(Effect::NewLeader),
];
