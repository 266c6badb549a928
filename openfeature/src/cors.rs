//! Which pages may call OFREP from a browser.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, VARY,
};
use http::{HeaderMap, HeaderValue, Uri};

/// An origin as browsers send it, or `*` for all.
///
/// # Errors
/// When the text is something else.
pub fn parse_origin(text: &str) -> Result<String, &'static str> {
    let origin = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let is_origin = |uri: Uri| match (uri.scheme_str(), uri.authority()) {
        (Some(scheme), Some(host)) => origin == format!("{scheme}://{host}") && !origin.contains(['*', '@']),
        _ => false,
    };
    if origin != "*" && !origin.parse().is_ok_and(is_origin) {
        return Err("expected an origin such as https://shop.example.com, or *");
    }
    // Browsers leave out the default port.
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    Ok(origin.strip_suffix(default_port).unwrap_or(&origin).to_owned())
}

pub(crate) fn is_allowed(origins: &[String], origin: &HeaderValue) -> bool {
    origins.iter().any(|allowed| allowed == "*" || allowed == origin)
}

/// Lets the page of this origin send the request, and read the response.
pub(crate) fn allow(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    for (name, value) in [
        (ACCESS_CONTROL_ALLOW_METHODS, "POST"),
        (
            ACCESS_CONTROL_ALLOW_HEADERS,
            "authorization, content-type, flagd-selector, if-none-match, x-api-key",
        ),
        (ACCESS_CONTROL_EXPOSE_HEADERS, "etag, retry-after"),
        (ACCESS_CONTROL_MAX_AGE, "7200"),
        (VARY, "origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use super::parse_origin;

    #[test]
    fn an_origin_is_read_as_browsers_send_it() {
        assert_eq!(parse_origin(" https://Shop.example.com:443/").as_deref(), Ok("https://shop.example.com"));
        assert_eq!(parse_origin("http://[::1]:8080").as_deref(), Ok("http://[::1]:8080"));
        for other in ["", "shop.example.com", "https://example.com/shop", "https://*.example.com"] {
            assert!(parse_origin(other).is_err(), "{other}");
        }
    }
}
