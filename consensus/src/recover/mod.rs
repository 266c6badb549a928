//! `vaylix recover` replaces a cluster with a new one, which begins with the data of one node, the *source*.
//!
//! | Step | Who | After a crash of that process |
//! |---|---|---|
//! | 1. Collect a [`Report`] from each node, and send a [`Request`] to the source | the command | steps 2 to 6 go on |
//! | 2. Reserve the [participants](Request::participants), in the order of their names | the source | nothing has changed |
//! | 3. Store the request, and restart | the source | the next start goes on |
//! | 4. Restore into a staging directory | the source | the next start restores again, once |
//! | 5. [Replace the files](vaylix_engine::replacement) | the source | the next start resumes |
//! | 6. On meeting the new cluster, restart, and set the files aside | other participants | the same |
//! | 7. Add the empty nodes | the command | run it again |
//!
//! # Why it is safe
//! - **A reserved node takes no part in Raft.** It does not lead, vote or store entries. Clients see a cluster
//!   without a quorum.
//! - **Of two requests, one wins.** A node has one reservation at a time, and all sources reserve in the same order.
//! - **A reservation needs no timeout.** The source reports its request from before the first reservation until it
//!   gives up or restarts, and answers nobody during steps 4 and 5. A node ends its reservation when the source
//!   answers without the request.
//! - **A stored request can go stale.** Reservations end with their process, and lost nodes can return. So the source
//!   asks the members again before step 5, and gives up unless all participants are still reserved, and no other
//!   member has a leader or later entries. A participant that restarts later takes step 6 only if its log has not
//!   changed. The source asks once more just before its first answer, and refuses this and later starts if they have
//!   gone on.
//! - **The source verifies its files before step 3**, because its memory may hold the only intact copy.
//! - **No other node gives up its files before the new cluster exists**, and only [`Caller::clean`] deletes them.
//! - **Any other old node stops** when a member's address answers for a cluster that
//!   [replaces](Request::replaces) its own. Its files stay in place. Only a node's own calls to its members count, so a
//!   recovered copy at another address stops nothing.
//!
//! The new cluster keeps the request in the [origin](vaylix_engine::state::StateView::origin) of its state.

pub(crate) mod files;
pub(crate) mod marker;
pub(crate) mod messages;
mod start;

use std::sync::Arc;

use tokio::sync::mpsc;
use vaylix_engine::DataDir;

pub use self::files::{StoppedNode, kept_folders};
pub use self::marker::is_in_progress;
pub use self::messages::{Extent, KeptFolder, Listed, Participant, Position, Query, Report, Request};
pub use self::start::{EncodeOrigin, Outcome, resume};
pub use crate::raft::cluster::Caller;

/// How a node that can take part in a recovery is connected to its server.
#[derive(Clone)]
pub struct Hooks {
    /// Receives what the server must do.
    pub events: mpsc::Sender<Event>,
    /// The result of [`resume`] during this start.
    pub outcome: Option<Outcome>,
    /// Its error becomes the [obstacle](Report::obstacle) of a report that inspects the files.
    pub check_restart: RestartCheck,
}

/// Checks the files that a start needs besides those of Raft. An error names the cause and the remedy. Blocks.
pub type RestartCheck = Arc<dyn Fn(&DataDir) -> Result<(), String> + Send + Sync>;

/// A step of a recovery on a running node.
#[derive(Debug)]
pub enum Event {
    /// The node has accepted this request.
    Reserved(Box<Request>),
    /// The request was given up, for this reason.
    Abandoned(Box<Request>, String),
    /// The node has deleted this folder of old files.
    Cleaned(String),
    /// The next step needs a new start of the server.
    Restart,
}
