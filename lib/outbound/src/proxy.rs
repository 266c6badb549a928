//! The proxies that `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` name.

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use url::Url;

/// Chooses the proxy for an address. `Debug` shows no login.
#[derive(Debug)]
pub struct Proxies(Matcher);

impl Proxies {
    /// Connects to every address directly.
    #[must_use]
    pub fn none() -> Self {
        Self(Matcher::builder().build_lossy())
    }

    /// Reads the variables, in capitals or else in small letters.
    #[must_use]
    pub fn from_variables(variables: &dyn Fn(&str) -> Option<String>) -> Self {
        let value = |name: &str| variables(name).or_else(|| variables(&name.to_ascii_lowercase()));
        let exempt = value("NO_PROXY").unwrap_or_default();
        // The matcher applies `*` to names only, and not to addresses.
        if exempt.split(',').any(|host| host.trim() == "*") {
            return Self::none();
        }
        let proxy = |name: &str| {
            let url = usable(&value(name)?);
            if url.is_none() {
                // No refusal: the variable may be meant for other programs. Its value may have a password.
                tracing::warn!("the server ignores {name}: expected http://[USER:PASSWORD@]HOST[:PORT]");
            }
            url
        };
        let http = proxy("HTTP_PROXY").unwrap_or_default();
        let https = proxy("HTTPS_PROXY").unwrap_or_default();
        Self(Matcher::builder().http(http).https(https).no(exempt).build_lossy())
    }

    /// The proxy for this address, if it has one.
    #[must_use]
    pub fn of(&self, address: &Uri) -> Option<Intercept> {
        self.0.intercept(address)
    }
}

/// The URL of a proxy with its login escaped, so that no part of the login is taken for the host.
fn usable(text: &str) -> Option<String> {
    let text = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let url = Url::parse(&text).ok()?;
    let ends_with_host = url.path() == "/" && url.query().is_none() && url.fragment().is_none();
    let is_usable = url.scheme() == "http" && ends_with_host && url.as_str().parse::<Uri>().is_ok();
    is_usable.then(|| url.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(set: &[(&str, &str)], address: &str) -> Option<String> {
        let variables = |name: &str| Some(set.iter().find(|(key, _)| *key == name)?.1.to_owned());
        let chosen = Proxies::from_variables(&variables).of(&address.parse().unwrap())?;
        Some(chosen.uri().to_string())
    }

    #[test]
    fn the_scheme_chooses_the_variable_and_exempt_hosts_have_no_proxy() {
        let set =
            [("HTTPS_PROXY", "a:1"), ("http_proxy", "http://b:2"), ("no_proxy", "own.test, 10.0.0.0/8")];
        assert_eq!(proxy(&set, "https://s3.test").as_deref(), Some("http://a:1/"));
        assert_eq!(proxy(&set, "http://s3.test").as_deref(), Some("http://b:2/"));
        assert_eq!(proxy(&set, "https://s3.own.test"), None);
        assert_eq!(proxy(&set, "http://10.1.2.3:9000"), None);
        assert_eq!(proxy(&[("HTTP_PROXY", "a:1"), ("NO_PROXY", "*")], "http://10.1.2.3"), None);
    }

    #[test]
    fn no_part_of_a_login_is_taken_for_the_host() {
        let chosen = |url| proxy(&[("HTTPS_PROXY", url)], "https://s3.test");
        assert_eq!(chosen("http://user:p@ss@a:1").as_deref(), Some("http://a:1/"));
        for url in ["http://user:12/34@a:1", "http://user:12#34@a:1", "socks5://a:1", "https://a:1"] {
            assert_eq!(chosen(url), None, "{url}");
        }
    }
}
