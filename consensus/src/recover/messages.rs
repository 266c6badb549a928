//! What the command and the nodes tell each other. MessagePack, structs as maps.

use serde::{Deserialize, Serialize};
use vaylix_engine::state::StateView;

use crate::config::Seed;
use crate::identity::ClusterId;

/// The end of a log. Of two logs of one cluster, the greater one has all that the other has committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The term of the last entry.
    pub term: u64,
    /// The id of the node that wrote it. openraft allows several leaders in one term, and orders them by id.
    pub leader: u64,
    /// Its index, from 1.
    pub index: u64,
}

/// What the operator has confirmed. It is also stored, so a new field needs a default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The cluster that ends.
    pub old: ClusterId,
    /// The cluster that begins. It also identifies the request.
    pub new: ClusterId,
    /// `old`, and the clusters that it has replaced.
    pub replaces: Vec<ClusterId>,
    /// The node whose data is restored, at the address that the old cluster has for it.
    pub source: Seed,
    /// The source's folder of old files to restore from; `None` for its current files.
    pub folder: Option<String>,
    /// The time to restore, in ms since 1970; `None` to restore up to `last_index`.
    pub at_ms: Option<u64>,
    /// The last entry that the source could restore when the plan was made.
    pub last_index: u64,
    /// The end of the newest log of `old` when the plan was made.
    pub newest_log_end: Option<Position>,
    /// The running nodes that give up their files, by name. Empty if the source was stopped.
    pub participants: Vec<Participant>,
    /// The nodes that the new cluster should have in the end.
    pub members: Vec<Seed>,
    /// The highest revision that a node has reported. New fencing tokens exceed it.
    pub revision: u64,
    /// When the request was made, in ms since 1970. In the state of the new cluster, when that began.
    pub time_ms: u64,
    /// The user and the host of the command, as it reports them.
    pub operator: String,
}

/// A running node whose files a request replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participant {
    /// Its name and address.
    pub seed: Seed,
    /// Its id in the old cluster.
    pub node: u64,
    /// The end of its log when the plan was made, and later when it was reserved.
    pub log_end: Option<Position>,
}

impl Request {
    /// Whether the operator has chosen an earlier state, and so discards later writes on purpose.
    #[must_use]
    pub fn goes_back(&self) -> bool {
        self.at_ms.is_some() || self.folder.is_some()
    }

    /// The nodes to which the new cluster, which has these members, may reach out. There are none if the source has
    /// another address than in the old cluster: it may be a copy, and the nodes those of the original.
    #[must_use]
    pub fn invited(&self, members: &[Listed]) -> &[Seed] {
        let has_moved = |member: &Listed| member.seed.name == self.source.name && member.seed != self.source;
        if members.iter().any(has_moved) { &[] } else { &self.members }
    }

    /// The [invited](Self::invited) nodes that are not among these members.
    pub fn absent_members<'a>(&'a self, members: &'a [Listed]) -> impl Iterator<Item = &'a Seed> {
        self.invited(members).iter().filter(|seed| members.iter().all(|member| member.seed.name != seed.name))
    }

    /// The request that has created `cluster`, if a recovery has. `pitr restore` can copy that of another cluster.
    pub(crate) fn of_state(state: &StateView, cluster: ClusterId) -> Option<Self> {
        #[derive(Deserialize)]
        struct Origin {
            recovery: Option<Request>,
        }

        let origin: Origin = rmp_serde::from_slice(state.origin()?).ok()?;
        origin.recovery.filter(|request| request.new == cluster)
    }
}

/// What a [`Report`] should contain, besides what is cheap to tell.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Query {
    /// Asks for [`Report::extent`], [`Report::kept`] and [`Report::obstacle`].
    pub inspects_files: bool,
    /// The folder of old files that the extent describes; `None` for the current files.
    pub folder: Option<String>,
    /// The number of a [probe file](vaylix_engine::replacement::probe) that the caller has created.
    pub probe: Option<u64>,
}

/// The condition of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Its name.
    pub name: String,
    /// Its id.
    pub node: u64,
    /// `None` for an empty node.
    pub cluster: Option<ClusterId>,
    /// The newest membership that it has.
    pub members: Vec<Listed>,
    /// Whether it leads, and a quorum has just confirmed that.
    pub leads: bool,
    /// Whether it believes that its cluster has a leader.
    pub knows_leader: bool,
    /// Whether it is a voter that can write, and has caught up.
    pub is_ready: bool,
    /// Whether a full disk keeps it from being ready.
    pub has_full_disk: bool,
    /// Whether it runs 0.16 or earlier. Such a node reports none of the following.
    pub is_earlier_release: bool,
    /// `None` without a log.
    pub log_end: Option<Position>,
    /// The revision of its state.
    pub revision: u64,
    /// The request that has created its cluster.
    pub recovered_by: Option<Request>,
    /// The request for which it is reserved, or for which it reserves other nodes.
    pub pending: Option<Request>,
    /// The request that it gave up during its start, and the cause.
    pub failure: Option<(ClusterId, String)>,
    /// Whether its data directory has the [probe](Query::probe), and so is that of the caller.
    pub is_local: bool,
    /// What it can restore.
    pub extent: Option<Extent>,
    /// Why `extent` is missing, or ends early.
    pub damage: Option<String>,
    /// Its folders of old files.
    pub kept: Vec<KeptFolder>,
    /// Why it could not replace its files.
    pub obstacle: Option<String>,
    /// An estimate of the bytes that its disk would lack as the source.
    pub missing_space: u64,
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Its name and address. Both are empty for a standalone server.
    pub seed: Seed,
    /// Its id.
    pub node: u64,
    /// Whether it votes.
    pub is_voter: bool,
}

/// The states that a set of files can restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The last intact entry.
    pub last: Position,
    /// The earliest time that can be restored, in ms since 1970.
    pub oldest_ms: Option<u64>,
    /// The time of the last change, in ms since 1970.
    pub newest_ms: Option<u64>,
    /// For a folder of old files, their cluster.
    pub cluster: Option<ClusterId>,
    /// For a folder of old files, their members.
    pub members: Vec<Listed>,
}

/// A folder of old files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFolder {
    /// Its path in the data directory: `replaced/NAME` or `damaged`.
    pub path: String,
    /// The size of its files.
    pub bytes: u64,
}

/// A request to a node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    Report(Query),
    /// From the command to the source.
    Begin(Request),
    /// From the source to a participant.
    Reserve(Request),
    /// Deletes this folder of old files.
    Clean(String),
}
