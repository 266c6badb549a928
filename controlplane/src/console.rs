//! The web console: the files of `web/`, which are part of the program.
//!
//! The page uses only the JSON API and has no permissions of its own. It is served without a login: the first thing it
//! shows is the login form.

use std::sync::{Arc, LazyLock};

use axum::Extension;
use axum::body::Body;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use vaylix_services::convert::hex;

use crate::error::ApiError;

// `FILES`: paths below `web/`, media types, contents and their gzip forms, sorted by path.
include!(concat!(env!("OUT_DIR"), "/console.rs"));

/// The start page.
const INDEX: &str = "index.html";

/// The page loads, runs and contacts only what this server sends, and no other page can embed it in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

/// How the console tells one cluster from another. Clients get it without a login.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterLabel {
    /// Empty for none.
    pub name: String,
    /// The name of a color of `web/style.css`.
    pub color: String,
    /// Whether this node has a flag listener.
    #[serde(rename = "servesFlags")]
    pub serves_flags: bool,
}

/// A file as it is sent.
struct File {
    media_type: &'static str,
    content: &'static [u8],
    gzip: &'static [u8],
    /// The `ETag`, which differs for different content.
    tag: HeaderValue,
}

static BY_NAME: LazyLock<Vec<(&'static str, File)>> = LazyLock::new(|| {
    let file =
        |(name, media_type, content, gzip): &(&'static str, &'static str, &'static [u8], &'static [u8])| {
            let digits = hex(&Sha256::digest(content)[..16]);
            let tag = HeaderValue::from_str(&format!("\"{digits}\"")).expect("digits are visible");
            (*name, File { media_type, content, gzip, tag })
        };
    FILES.iter().map(file).collect()
});

pub(crate) fn routes() -> [(&'static str, MethodRouter); 3] {
    let index = async |headers: HeaderMap| answer(INDEX, &headers);
    // A name that is not valid UTF-8 matches no file.
    let file = async |name: Result<Path<String>, PathRejection>, headers: HeaderMap| {
        answer(name.as_ref().map_or("", |Path(name)| name), &headers)
    };
    let label = async |Extension(label): Extension<Arc<ClusterLabel>>| {
        let text = serde_json::to_string(&*label).expect("a label has a JSON form");
        ([(header::CONTENT_TYPE, "application/json")], text)
    };
    [("/", get(index)), ("/console/cluster.json", get(label)), ("/console/{*file}", get(file))]
}

fn answer(name: &str, request_headers: &HeaderMap) -> Response {
    let Some((_, file)) = BY_NAME.iter().find(|(known, _)| *known == name) else {
        return ApiError::no_such_path().into_http(None);
    };
    let File { media_type, content, gzip, tag } = file;
    let is_cached = request_headers
        .get_all(header::IF_NONE_MATCH)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|known| known.trim().trim_start_matches("W/"))
        .any(|known| known == "*" || known.as_bytes() == tag.as_bytes());
    let mut response = if is_cached {
        StatusCode::NOT_MODIFIED.into_response()
    } else if accepts_gzip(request_headers) {
        ([(header::CONTENT_TYPE, *media_type), (header::CONTENT_ENCODING, "gzip")], Body::from(*gzip))
            .into_response()
    } else {
        ([(header::CONTENT_TYPE, *media_type)], Body::from(*content)).into_response()
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, tag.clone());
    for (name, value) in [
        // Cached, but revalidated each time: the next release may have another version.
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "accept-encoding"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_FRAME_OPTIONS, "DENY"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Whether the client names gzip, without the weight 0 that refuses it.
fn accepts_gzip(request_headers: &HeaderMap) -> bool {
    let lists = request_headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, ""));
        let weight = weight.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_has_a_type_and_a_tag_of_its_own() {
        let names: Vec<_> = BY_NAME.iter().map(|(name, _)| *name).collect();
        assert!(names.contains(&INDEX) && names.is_sorted(), "{names:?}");
        for (name, file) in BY_NAME.iter() {
            assert!(!file.content.is_empty() && !file.media_type.is_empty(), "{name}");
        }
        let bytes: usize = BY_NAME.iter().map(|(_, file)| file.content.len()).sum();
        assert!(bytes < 512 * 1024, "the page has {bytes} bytes");
    }

    #[test]
    fn only_clients_that_accept_gzip_get_it() {
        let is_compressed = |accepted: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("accept-encoding", accepted.parse().unwrap());
            answer(INDEX, &headers).headers().contains_key("content-encoding")
        };
        assert_eq!(
            ["gzip, br", "br, GZIP;q=0.5", "gzip; q=0", "identity"].map(is_compressed),
            [true, true, false, false]
        );
    }

    #[test]
    fn cached_files_are_not_sent_again() {
        let first = answer(INDEX, &HeaderMap::new());
        assert_eq!(first.status(), 200);
        let tag = first.headers()["etag"].clone();
        let status = |known: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("if-none-match", known.parse().unwrap());
            answer(INDEX, &headers).status().as_u16()
        };
        let tag = tag.to_str().unwrap();
        assert_eq!((status(tag), status(&format!("\"x\", W/{tag}")), status("\"x\"")), (304, 304, 200));
        assert_eq!(status("*"), 304);
        assert_eq!(answer("../Cargo.toml", &HeaderMap::new()).status(), 404);
    }
}
