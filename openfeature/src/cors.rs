//! Which pages may evaluate flags from a browser.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS, HOST, ORIGIN,
    VARY,
};
use http::{HeaderMap, HeaderValue, Request, Uri};

const ANY_SUBDOMAIN: &str = "://*.";

/// An origin as browsers send it, one with `*.` for all its subdomains, or `*` for all.
///
/// # Errors
/// When the text is something else.
pub fn parse_origin(text: &str) -> Result<String, &'static str> {
    let origin = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let plain = origin.replacen(ANY_SUBDOMAIN, "://", 1);
    let is_origin = |uri: Uri| match (uri.scheme_str(), uri.authority()) {
        (Some(scheme), Some(host)) => plain == format!("{scheme}://{host}") && !plain.contains(['*', '@']),
        _ => false,
    };
    if origin != "*" && !plain.parse().is_ok_and(is_origin) {
        return Err("expected an origin such as https://shop.example.com or https://*.example.com, or *");
    }
    // Browsers leave out the default port.
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    Ok(origin.strip_suffix(default_port).unwrap_or(&origin).to_owned())
}

/// The page that has sent a request.
pub(crate) struct Page {
    origin: HeaderValue,
    /// The headers that a preflight asks for.
    headers: Option<HeaderValue>,
    pub(crate) is_allowed: bool,
}

impl Page {
    /// None if the request names no origin.
    pub(crate) fn of<B>(request: &Request<B>, origins: &[String]) -> Option<Self> {
        let headers = request.headers();
        let origin = headers.get(ORIGIN)?.clone();
        let text = origin.to_str().unwrap_or_default();
        let host = headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = host.or(request.uri().authority().map(http::uri::Authority::as_str));
        // Only the browser sets this header. A proxy may have changed the host.
        let is_own = match headers.get("sec-fetch-site") {
            Some(site) => site == "same-origin",
            None => text.split_once("://").is_some_and(|(_, authority)| Some(authority) == host),
        };
        let is_allowed = is_own || origins.iter().any(|allowed| matches(allowed, text));
        Some(Self { origin, headers: headers.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned(), is_allowed })
    }

    /// Lets the page send the request, and read the response. Tracing libraries add headers to every request, so
    /// it may send any.
    pub(crate) fn allow(self, headers: &mut HeaderMap) {
        const USUAL: &str = "authorization, content-type, flagd-selector, if-none-match, x-api-key";
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, self.origin);
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, self.headers.unwrap_or(HeaderValue::from_static(USUAL)));
        for (name, value) in [
            (ACCESS_CONTROL_ALLOW_METHODS, "GET, POST"),
            (ACCESS_CONTROL_EXPOSE_HEADERS, "etag, retry-after"),
            (ACCESS_CONTROL_MAX_AGE, "7200"),
            (VARY, "origin, access-control-request-headers"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }
}

fn matches(allowed: &str, origin: &str) -> bool {
    match (allowed.split_once(ANY_SUBDOMAIN), origin.split_once("://")) {
        (Some((scheme, domain)), Some((its_scheme, host))) => {
            scheme == its_scheme
                && host.strip_suffix(domain).is_some_and(|subdomain| subdomain.ends_with('.'))
        }
        _ => allowed == "*" || allowed == origin,
    }
}

#[cfg(test)]
mod tests {
    use super::{matches, parse_origin};

    #[test]
    fn an_origin_is_read_as_browsers_send_it() {
        assert_eq!(parse_origin(" https://Shop.example.com:443/").as_deref(), Ok("https://shop.example.com"));
        assert_eq!(parse_origin("http://[::1]:8080").as_deref(), Ok("http://[::1]:8080"));
        for other in
            ["", "shop.example.com", "https://example.com/shop", "https://a*.example.com", "https://*."]
        {
            assert!(parse_origin(other).is_err(), "{other}");
        }
    }

    #[test]
    fn a_star_stands_for_subdomains_only() {
        let allowed = parse_origin("https://*.example.com").unwrap();
        assert!(
            matches(&allowed, "https://pr-7.example.com") && matches(&allowed, "https://a.b.example.com")
        );
        for other in [
            "https://example.com",
            "https://myexample.com",
            "http://a.example.com",
            "https://a.example.com:8443",
            "https://a.example.com.example.org",
        ] {
            assert!(!matches(&allowed, other), "{other}");
        }
    }
}
