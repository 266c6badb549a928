//! The identity of a session.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vaylix_engine::state::ScanCursors;
use vaylix_proto::{Permission, Text};

use crate::Rights;

/// Scan cursors that are kept for one login. Each costs at most a key and a pattern.
const SCAN_CURSORS_MAX: usize = 16;

/// A user who has logged in, with their permissions at one revision of the access rules.
///
/// A session keeps one and passes it to [`validate`](crate::validate) with each request, which renews it when the
/// rules have changed. Cloning is cheap; clones are the same login.
#[derive(Clone)]
pub struct Identity(Arc<Resolved>);

struct Resolved {
    login: Arc<Login>,
    revision: u64,
    rights: Rights,
}

/// What stays the same when the rules change.
struct Login {
    user: Text,
    /// The access revision that created the user; none for `anonymous`, which is not a user.
    created_revision: Option<u64>,
    proof: Proof,
    /// The scan cursors of this login. Logins do not share them: the keys may have changed between the pages of another
    /// client's scan.
    scans: Mutex<ScanCursors>,
}

/// What a login depends on, besides its user.
pub enum Proof {
    /// The login outlasts a change of the password.
    Lasting,
    /// The login holds while the user's password has this hash.
    Password(String),
    /// The login holds while this API token is valid.
    Token {
        /// The public id of the token.
        id: Text,
        /// The log time at which the token expires, in Unix milliseconds.
        expires_at_ms: Option<u64>,
        /// Whether a single sign-on created the token.
        is_login: bool,
    },
    /// The login holds while this JWT is valid.
    Jwt(Arc<JwtProof>),
}

/// What a login with a JWT depends on. Nodes forward it instead of the token, also as an array, so the order of
/// the fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JwtProof {
    /// Names the token in the audit log: `jwt-` and the beginning of its digest.
    pub id: String,
    /// The id of the trust rule.
    pub rule: String,
    /// The fingerprint of the key.
    pub key: String,
    /// The `iat` claim, in Unix milliseconds.
    pub issued_at_ms: u64,
    /// Includes the leeway for clocks.
    pub expires_at_ms: u64,
    /// The claims as JSON, for later resets. Only the node that has verified the token has them.
    #[serde(skip)]
    pub claims_json: Option<Arc<str>>,
}

/// The user name of all sessions on a server without authentication.
pub const ANONYMOUS: &str = vaylix_engine::state::ANONYMOUS;

impl Identity {
    pub(crate) fn new(
        user: Text,
        created_revision: Option<u64>,
        proof: Proof,
        revision: u64,
        rights: Rights,
    ) -> Self {
        let scans = Mutex::new(ScanCursors::new(SCAN_CURSORS_MAX));
        let login = Arc::new(Login { user, created_revision, proof, scans });
        Self(Arc::new(Resolved { login, revision, rights }))
    }

    /// A new session on a server without authentication: it has all permissions.
    pub fn anonymous(revision: u64) -> Self {
        Self::new(Text::from_static(ANONYMOUS), None, Proof::Lasting, revision, Rights::all())
    }

    /// The same login at another revision of the rules.
    pub(crate) fn renewed(&self, revision: u64, rights: Rights) -> Self {
        Self(Arc::new(Resolved { login: Arc::clone(&self.0.login), revision, rights }))
    }

    /// The user's name; `anonymous` on a server without authentication.
    #[must_use]
    #[inline]
    pub fn user(&self) -> &Text {
        &self.0.login.user
    }

    /// Whether both are logins of one user. A user who was dropped and created again is a different one.
    #[must_use]
    pub fn is_same_user(&self, other: &Self) -> bool {
        self.user() == other.user() && self.created_revision() == other.created_revision()
    }

    /// The access revision that created the user; `None` on a server without authentication.
    #[inline]
    pub fn created_revision(&self) -> Option<u64> {
        self.0.login.created_revision
    }

    /// The credential on which the login depends.
    #[inline]
    pub fn proof(&self) -> &Proof {
        &self.0.login.proof
    }

    /// The id of the API token with which the user has logged in.
    #[must_use]
    #[inline]
    pub fn token_id(&self) -> Option<&Text> {
        match self.proof() {
            Proof::Token { id, .. } => Some(id),
            Proof::Lasting | Proof::Password(_) | Proof::Jwt(_) => None,
        }
    }

    /// How the audit log names the login's API token or JWT; none for a password or a certificate.
    pub fn credential_id(&self) -> Option<&str> {
        match self.proof() {
            Proof::Token { id, .. } => Some(id),
            Proof::Jwt(proof) => Some(&proof.id),
            Proof::Lasting | Proof::Password(_) => None,
        }
    }

    /// Whether a person has logged in through single sign-on.
    #[must_use]
    pub fn is_signed_on(&self) -> bool {
        matches!(self.proof(), Proof::Token { is_login: true, .. })
    }

    /// Whether the login is by a program's API token or JWT, which must not get credentials that outlive it.
    pub fn is_restricted(&self) -> bool {
        self.credential_id().is_some() && !self.is_signed_on()
    }

    /// When the login's token expires, in unix milliseconds: by the time of the log, or for a JWT by the wall clock.
    pub fn expires_at_ms(&self) -> Option<u64> {
        match self.proof() {
            Proof::Token { expires_at_ms, .. } => *expires_at_ms,
            Proof::Jwt(proof) => Some(proof.expires_at_ms),
            Proof::Lasting | Proof::Password(_) => None,
        }
    }

    /// The revision of the access rules that the rights belong to.
    #[inline]
    pub fn revision(&self) -> u64 {
        self.0.revision
    }

    /// The user's permissions at [`revision`](Self::revision).
    #[inline]
    pub fn rights(&self) -> &Rights {
        &self.0.rights
    }

    /// Whether the user has `admin` on `*`.
    #[inline]
    pub fn is_admin(&self) -> bool {
        self.rights().allow_everywhere(Permission::Admin.into())
    }

    /// The scan cursors of this login, which outlast changes of the rules.
    pub fn scans(&self) -> &Mutex<ScanCursors> {
        &self.0.login.scans
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("user", self.user()).field("revision", &self.revision()).finish()
    }
}
