//! The cookies in which a browser keeps a token, and the protection against cross-site request forgery.
//!
//! Browsers send cookies also with requests that pages of other sites cause, so a cookie alone permits no changes: a
//! change must have a *CSRF token* too, which only a page that has read a response of this server can know. It is
//! derived from the token of the session, so the server stores nothing for it.

use hmac::{Hmac, KeyInit as _, Mac as _};
use http::header::COOKIE;
use http::{HeaderMap, HeaderName, HeaderValue};
use sha2::Sha256;
use vaylix_services::convert::hex;

/// The header with the CSRF token.
pub(crate) const CSRF_TOKEN: HeaderName = HeaderName::from_static("x-csrf-token");

/// Prefixes of the names of a node's cookie and of a cluster's.
const NODE_PREFIX: &str = "vaylix_session";
const CLUSTER_PREFIX: &str = "vaylix_cluster";
/// With TLS, browsers accept a cookie of such a name only from this very host, and send it over TLS only.
const HOST_PREFIX: &str = "__Host-";
/// Digits of a node's id in the name of its cookie.
const ID_DIGITS: usize = 8;
/// The message whose authentication code is the CSRF token.
const LABEL: &[u8] = b"vaylix console confirmation";

/// The nodes that accept the token of a cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Node,
    Cluster,
}

/// The cookie of this node and that of its cluster, each with the token that a request has in it.
#[derive(Clone)]
pub(crate) struct SessionCookies {
    node: (SessionCookie, Option<String>),
    cluster: (SessionCookie, Option<String>),
}

impl SessionCookies {
    pub(crate) fn of(
        (node_id, cluster_id): (&str, [u8; 16]),
        is_encrypted: bool,
        headers: &HeaderMap,
    ) -> Self {
        let with_token = |cookie: SessionCookie| {
            let token = cookie.token(headers);
            (cookie, token)
        };
        Self {
            node: with_token(SessionCookie::of(node_id, is_encrypted)),
            cluster: with_token(SessionCookie::named(CLUSTER_PREFIX, &hex(&cluster_id), is_encrypted)),
        }
    }

    /// The token of the request. If it has two, the cluster's is newer: a login on any node removes that cookie.
    pub(crate) fn token(&self) -> Option<&str> {
        self.cluster.1.as_deref().or(self.node.1.as_deref())
    }

    /// The cookie for a token: the cluster's if the request has it there.
    pub(crate) fn reach_of(&self, token: &str) -> Reach {
        if self.cluster.1.as_deref() == Some(token) { Reach::Cluster } else { Reach::Node }
    }

    /// The `Set-Cookie` values that store a token in one cookie, and remove the other if the request has it.
    pub(crate) fn store_headers(&self, reach: Reach, token: &str) -> Option<Vec<HeaderValue>> {
        let ((cookie, _), other) = match reach {
            Reach::Node => (&self.node, &self.cluster),
            Reach::Cluster => (&self.cluster, &self.node),
        };
        Some(std::iter::once(cookie.store_header(token)?).chain(removal(other)).collect())
    }

    /// The `Set-Cookie` values that remove the cookies that the request has.
    pub(crate) fn clear_headers(&self) -> Vec<HeaderValue> {
        [&self.node, &self.cluster].into_iter().filter_map(removal).collect()
    }
}

fn removal((cookie, token): &(SessionCookie, Option<String>)) -> Option<HeaderValue> {
    token.as_ref().and_then(|_| cookie.clear_header())
}

/// A cookie by name. Cookies are not specific to a port, so nodes on one host use different names.
#[derive(Clone)]
struct SessionCookie {
    name: String,
    is_encrypted: bool,
}

impl SessionCookie {
    /// The cookie of the node with this id.
    fn of(node_id: &str, is_encrypted: bool) -> Self {
        let digits: String = node_id.chars().filter(char::is_ascii_alphanumeric).take(ID_DIGITS).collect();
        Self::named(NODE_PREFIX, &digits, is_encrypted)
    }

    fn named(prefix: &str, id: &str, is_encrypted: bool) -> Self {
        let host = if is_encrypted { HOST_PREFIX } else { "" };
        Self { name: format!("{host}{prefix}_{id}"), is_encrypted }
    }

    /// The token in the cookie of a request. Other sites of the domain can set cookies with any bytes.
    fn token(&self, headers: &HeaderMap) -> Option<String> {
        let cookies =
            headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut pairs = cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='));
        pairs.find(|(name, value)| *name == self.name && !value.is_empty()).map(|(_, value)| value.to_owned())
    }

    /// The `Set-Cookie` value that stores a token until the browser is closed.
    fn store_header(&self, token: &str) -> Option<HeaderValue> {
        self.line(token, "")
    }

    /// The `Set-Cookie` value that removes the token.
    fn clear_header(&self) -> Option<HeaderValue> {
        self.line("", "; Max-Age=0")
    }

    fn line(&self, value: &str, more: &str) -> Option<HeaderValue> {
        let secure = if self.is_encrypted { "; Secure" } else { "" };
        let line = format!("{}={value}; Path=/; HttpOnly; SameSite=Strict{secure}{more}", self.name);
        HeaderValue::from_str(&line).ok()
    }
}

/// The CSRF token that belongs to the token of a session.
pub(crate) fn csrf_token(token: &str) -> String {
    hex(&code(token).finalize().into_bytes())
}

/// Whether the headers contain the CSRF token for this session token. It compares authentication codes of both, so its
/// time tells nothing about the right one.
pub(crate) fn has_csrf_token(token: &str, headers: &HeaderMap) -> bool {
    let Some(given) = headers.get(CSRF_TOKEN) else { return false };
    let code_of = |text: &[u8]| code(token).chain_update(text.to_ascii_lowercase()).finalize();
    code_of(given.as_bytes()) == code_of(csrf_token(token).as_bytes())
}

fn code(token: &str) -> Hmac<Sha256> {
    let mut code = Hmac::<Sha256>::new_from_slice(token.as_bytes()).expect("keys of any length are taken");
    code.update(LABEL);
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn the_token_is_found_among_cookies_of_others() {
        let cookie = SessionCookie::of("0123456789abcdef", false);
        let found = |lines: &[(&'static str, &str)]| cookie.token(&headers(lines));
        assert_eq!(found(&[("cookie", "a=b; vaylix_session_01234567=t1; c=d")]).as_deref(), Some("t1"));
        assert_eq!(
            found(&[("cookie", "a=b"), ("cookie", "vaylix_session_01234567=t1")]).as_deref(),
            Some("t1")
        );
        for other in ["vaylix_session=t", "xvaylix_session_01234567=t", "vaylix_session_01234567=", "t1", ""]
        {
            assert_eq!(found(&[("cookie", other)]), None, "{other:?}");
        }
        assert_eq!(found(&[]), None);
        let line = HeaderValue::from_bytes(b"city=Z\xc3\xbcrich; old=Z\xfcrich; vaylix_session_01234567=t1")
            .unwrap();
        assert_eq!(cookie.token(&HeaderMap::from_iter([(COOKIE, line)])).as_deref(), Some("t1"));
    }

    #[test]
    fn a_cookie_is_for_this_host_only_and_hidden_from_scripts() {
        let line = |cookie: &SessionCookie| cookie.store_header("t").unwrap().to_str().unwrap().to_owned();
        let plain = line(&SessionCookie::of("0123456789", false));
        assert_eq!(plain, "vaylix_session_01234567=t; Path=/; HttpOnly; SameSite=Strict");
        let encrypted = line(&SessionCookie::of("0123456789", true));
        assert_eq!(encrypted, "__Host-vaylix_session_01234567=t; Path=/; HttpOnly; SameSite=Strict; Secure");
        let gone = SessionCookie::of("0", true).clear_header().unwrap();
        assert!(gone.to_str().unwrap().ends_with("Secure; Max-Age=0"));
    }

    #[test]
    fn the_cookies_of_the_node_and_the_cluster_replace_each_other() {
        let (node, cluster) = ("vaylix_session_01", format!("vaylix_cluster_{}", "ab".repeat(16)));
        let of = |line: &str| SessionCookies::of(("01", [0xab; 16]), false, &headers(&[("cookie", line)]));
        let pairs = |lines: Vec<HeaderValue>| {
            Vec::from_iter(lines.iter().map(|line| line.to_str().unwrap().split(';').next().unwrap()))
                .join(" ")
        };
        let stored = |cookies: &SessionCookies, reach| pairs(cookies.store_headers(reach, "t").unwrap());

        let both = of(&format!("{node}=n; {cluster}=c"));
        assert_eq!((both.token(), of(&format!("{node}=n")).token()), (Some("c"), Some("n")));
        assert_eq!((both.reach_of("c"), both.reach_of("t")), (Reach::Cluster, Reach::Node));
        assert_eq!(stored(&both, Reach::Node), format!("{node}=t {cluster}="));
        assert_eq!(stored(&both, Reach::Cluster), format!("{cluster}=t {node}="));
        assert_eq!(pairs(both.clear_headers()), format!("{node}= {cluster}="));
        assert_eq!(stored(&of(""), Reach::Node), format!("{node}=t"));
    }

    #[test]
    fn only_the_csrf_token_of_the_session_is_accepted() {
        let right = csrf_token("token");
        let accepts = |given: &str| has_csrf_token("token", &headers(&[("x-csrf-token", given)]));
        assert!(accepts(&right) && accepts(&right.to_uppercase()));
        assert!(!has_csrf_token("token", &HeaderMap::new()));
        let other = csrf_token("other");
        for wrong in ["", "0", "zz", &other, &right[..62], &format!("{right}00"), "token"] {
            assert!(!accepts(wrong), "{wrong:?}");
        }
    }
}
