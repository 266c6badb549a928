//! Validates logins with the clocks of this node.

use vaylix_policy::{Clocks, Proof, Validity};

use crate::{ClientContext, Gateway, Identity, Policy, convert};

impl Gateway {
    /// Decides whether a login is still valid. An expiry changes no rule, so every request must ask.
    #[inline]
    pub fn validate(&self, policy: &Policy, login: &Identity) -> Validity {
        let validity = vaylix_policy::validate(policy, login, &NodeClocks(self));

        // Nothing else wakes an idle watch when its JWT expires.
        if let Proof::Jwt(proof) = login.proof()
            && validity.is_valid()
        {
            self.auth.jwts.schedule_expiry(proof.expires_at_ms);
        }

        validity
    }

    /// Updates a client's identity to these rules, or removes it if the login has ended.
    pub fn revalidate(&self, policy: &Policy, client: &mut ClientContext) {
        let Some(login) = client.identity() else { return };
        let validity = self.validate(policy, login);
        client.apply_validity(validity);
    }
}

struct NodeClocks<'a>(&'a Gateway);

impl Clocks for NodeClocks<'_> {
    fn log_time_ms(&self) -> u64 {
        self.0.now_ms()
    }

    fn wall_time_ms(&self) -> u64 {
        convert::now_ms()
    }
}
