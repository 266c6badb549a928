//! Tells a client which members have not applied its change. Such a member may still accept a revoked login.
//!
//! The change and its confirmation share one request, because the change may end the caller's own login.

use std::sync::{Arc, OnceLock};

use http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use vaylix_services::Gateway;

const CONFIRM_HEADER: &str = "vaylix-confirm";
const CONFIRMED_HEADER: &str = "vaylix-confirmed";
const UNCONFIRMED_NODE_HEADER: &str = "vaylix-unconfirmed-node";
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The confirmation that a request asks for.
#[derive(Clone, Default)]
pub(crate) struct Confirmation {
    /// Set after the operation has succeeded.
    unconfirmed: Arc<OnceLock<Vec<String>>>,
}

impl Confirmation {
    /// None if the request does not ask for one.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        headers.get(CONFIRM_HEADER).is_some_and(|value| value == "true").then(Self::default)
    }

    /// Waits briefly for all members.
    pub(crate) async fn collect(&self, gateway: &Gateway) {
        let names = gateway.members_behind().await;
        self.unconfirmed.get_or_init(|| names);
    }

    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        let Some(names) = self.unconfirmed.get() else { return };
        let is_confirmed = if names.is_empty() { "true" } else { "false" };
        headers.insert(CONFIRMED_HEADER, HeaderValue::from_static(is_confirmed));

        for name in names {
            let encoded = utf8_percent_encode(name, ESCAPED).to_string();
            let value = HeaderValue::try_from(encoded).expect("percent-encoded text is printable ASCII");
            headers.append(UNCONFIRMED_NODE_HEADER, value);
        }
    }
}
