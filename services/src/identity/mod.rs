//! Workload identity and single sign-on.
//!
//! Every caller is a stored user. A program's JWT stands for an existing user, and its login writes nothing. A person's
//! login writes a user and an API token, so it works on every node and listener.
//!
//! Issuers, their keys and the trust rules are access records, so no start and no token with a known key needs the
//! provider. Only the leader contacts it, and only once an issuer is configured.
//!
//! | Module | Purpose |
//! |---|---|
//! | `administration` | changes and lists issuers, trust rules and the limit on API tokens |
//! | `verification` | checks a token against the stored keys |
//! | `keys` | parses key sets |
//! | `matching` | compares claims with trust rules |
//! | `owners` | logs the rules that admit nobody |
//! | `explanation` | says why a token is or is not accepted |
//! | `provider` | sends the HTTPS requests |
//! | `rotation` | keeps the stored keys current |
//! | `reset_time` | finds the issuer's time for a reset |
//! | `sign_on` | the authorization code flow |
//! | `people` | the users and tokens that it creates |
//! | `leader` | what followers ask of the leader |

mod administration;
mod explanation;
mod keys;
pub(crate) mod leader;
mod matching;
mod owners;
mod people;
mod provider;
mod reset_time;
mod rotation;
mod sign_on;
#[cfg(test)]
mod tests;
pub(crate) mod verification;

use std::sync::Arc;

use arc_swap::Guard;
use tokio::sync::Semaphore;
pub use vaylix_engine::dump::identity::{Issuer, KeySource, Rule, Target};
use vaylix_fairness::{Buckets, Rate, Rooms};
use vaylix_gateway::for_services::{Accepted, Rejection, confirm_rules};
use vaylix_gateway::{Gateway, errors};
use vaylix_proto::ErrorReply;

pub use self::administration::IssuerSettings;
pub use self::explanation::Explanation;
pub use self::rotation::FetchStatus;
use self::rotation::Fetches;
pub use self::sign_on::{BegunLogin, Redemption, SignedOn};
use crate::users::Users;

/// How fast one address may begin and finish logins. An office may be behind one address.
const SIGN_ON_RATE: Rate = Rate { per_second: 10, burst: 200 };

/// How fast one person may log in. Each login changes the access rules, which reauthorizes all writes in flight.
const PERSON_RATE: Rate = Rate { per_second: 1, burst: 64 };

/// Authorization codes that the leader redeems at once.
const REDEMPTIONS_AT_ONCE_MAX: usize = 64;

/// The share of one client address in [`REDEMPTIONS_AT_ONCE_MAX`].
const REDEMPTIONS_PER_ADDRESS_MAX: usize = 16;

/// Verifies JWTs, logs people in, and manages issuers and trust rules.
#[derive(Clone)]
pub struct Issuers {
    gateway: Gateway,
    users: Users,
    fetches: Arc<Fetches>,
    /// By address.
    sign_ons: Arc<Buckets>,
    /// By subject.
    logins: Arc<Buckets>,
    redemptions: Arc<Semaphore>,
    redemptions_by_address: Arc<Rooms>,
}

impl Issuers {
    pub(crate) fn new(gateway: Gateway, users: Users) -> Self {
        let issuers = Self {
            gateway,
            users,
            fetches: Arc::default(),
            sign_ons: Arc::new(Buckets::new(SIGN_ON_RATE)),
            logins: Arc::new(Buckets::new(PERSON_RATE)),
            redemptions: Arc::new(Semaphore::new(REDEMPTIONS_AT_ONCE_MAX)),
            redemptions_by_address: Arc::new(Rooms::new(REDEMPTIONS_PER_ADDRESS_MAX)),
        };
        if issuers.gateway.requires_login() {
            issuers.gateway.spawn(rotation::run(issuers.clone()));
            issuers.gateway.spawn(owners::log_disabled_rules(issuers.gateway.clone()));
        }
        issuers
    }

    /// Decides whether a program's JWT stands for a user; none if no issuer is configured.
    ///
    /// # Errors
    /// `SRV-005` while this node does not have the access rules.
    pub(crate) async fn verify(
        &self,
        token: &str,
        user: Option<&str>,
    ) -> Result<Option<Result<Accepted, Rejection>>, ErrorReply> {
        let gateway = &self.gateway;
        if !gateway.node.has_current_access_rules() {
            return Err(errors::users_unknown());
        }
        let check = || {
            let policy = Guard::into_inner(gateway.policy()?);
            let verdict =
                (!policy.issuers.is_empty()).then(|| verification::of_program(&policy, token, user));
            Ok::<_, ErrorReply>(verdict)
        };
        let verdict = check()?;
        let may_change = |rejection: &Rejection| {
            verification::depends_on_rules(rejection) || verification::may_need_new_key(rejection)
        };
        if verdict.as_ref().is_some_and(|verdict| !verdict.as_ref().is_err_and(may_change)) {
            return Ok(verdict);
        }
        // The leader may have added the issuer, the key or the rule a moment ago.
        let is_confirmed = confirm_rules(gateway).await;
        Ok(match check()? {
            Some(Err(rejection)) if verification::may_need_new_key(&rejection) => {
                let is_final = self.refresh_keys_for(token, &rejection).await && is_confirmed;
                check()?.map(|verdict| verdict.map_err(|rejection| unless_final(rejection, is_final)))
            }
            verdict => {
                verdict.map(|verdict| verdict.map_err(|rejection| unless_final(rejection, is_confirmed)))
            }
        })
    }
}

/// Makes a rejection temporary if newer rules or keys could overturn it.
fn unless_final(rejection: Rejection, is_final: bool) -> Rejection {
    if is_final || !verification::depends_on_rules(&rejection) { rejection } else { rejection.temporary() }
}
