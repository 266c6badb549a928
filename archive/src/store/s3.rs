//! Objects in a bucket of S3, or of a server with its API.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use http::Uri;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{
    GetOptions, MultipartUpload, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig,
};
use tokio::runtime::{Builder, Runtime};
use vaylix_settings::{clean, timestamp};
use vaylix_tls::ClientFiles;

use super::http::Dialer;
use super::{Credentials, Listed, Store, Upload};
use crate::error::{Error, Result, one_line};
use crate::limits::{REQUEST_RETRIES_MAX, REQUEST_RETRY_TIME_MAX};
use crate::location::Location;

/// How to reach S3. A directory needs none of it.
#[derive(Clone, Debug)]
pub struct S3Settings {
    /// The URL of the server; `None`: that in `AWS_ENDPOINT_URL_S3` or `AWS_ENDPOINT_URL`, or else AWS.
    pub endpoint: Option<String>,
    /// `None`: that in `AWS_REGION` or `AWS_DEFAULT_REGION`, or else `us-east-1`.
    pub region: Option<String>,
    /// The authorities that issue the certificate of the server; `None`: those of the system.
    pub ca_cert: Option<PathBuf>,
    /// The source of the credentials.
    pub credentials: Credentials,
}

pub(super) struct S3 {
    client: AmazonS3,
    /// The path of the location within the bucket.
    root: String,
    /// For messages.
    location: Location,
    /// Its own, so that no request takes a thread that serves clients. `None` only while it is dropped.
    runtime: Option<Runtime>,
}

impl S3 {
    pub(super) fn new(location: &Location, bucket: &str, root: &str, settings: &S3Settings) -> Result<Self> {
        let variable =
            |name: &str| Some(clean(&std::env::var(name).ok()?).to_owned()).filter(|text| !text.is_empty());
        let or_variables = |given: &Option<String>, names: [&str; 2]| {
            given.clone().or_else(|| names.into_iter().find_map(variable))
        };
        let retry = RetryConfig {
            max_retries: REQUEST_RETRIES_MAX,
            retry_timeout: REQUEST_RETRY_TIME_MAX,
            ..RetryConfig::default()
        };
        let mut builder = AmazonS3Builder::new().with_bucket_name(bucket).with_retry(retry);
        if let Some(region) = or_variables(&settings.region, ["AWS_REGION", "AWS_DEFAULT_REGION"]) {
            if region.is_empty() || !region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
                return Err(Error::Settings("--archive-region: expected a name such as eu-central-1".into()));
            }
            builder = builder.with_region(region);
        }
        let mut needs_tls = true;
        if let Some(endpoint) = or_variables(&settings.endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])
        {
            needs_tls = is_https(&endpoint)? || settings.credentials == Credentials::WebIdentity;
            builder = builder.with_endpoint(endpoint);
        }
        if !needs_tls && settings.ca_cert.is_some() {
            return Err(Error::Settings("--archive-ca-cert needs an endpoint with https://".into()));
        }
        let builder = settings.credentials.apply(builder, &variable)?;
        let files = ClientFiles { ca: settings.ca_cert.clone(), identity: None };
        let tls = needs_tls.then(|| files.config(timestamp::now_ms())).transpose();
        let tls = tls.map_err(|error| Error::Settings(format!("--archive-ca-cert: {error}")))?;
        let client = builder.with_http_connector(Dialer(tls.map(Arc::new))).build();
        let client = client.map_err(|error| Error::Settings(one_line(&error.to_string())))?;
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name("vaylix-s3").enable_all().build();
        let runtime = runtime.map_err(|error| Error::Store(format!("cannot start a thread: {error}")))?;
        Ok(Self { client, root: root.to_owned(), location: location.clone(), runtime: Some(runtime) })
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.root))
    }

    /// Waits for requests. `what` completes "cannot …".
    fn run<T>(&self, what: &str, requests: impl Future<Output = object_store::Result<T>>) -> Result<T> {
        self.block_on(requests).map_err(|error| self.error(what, &error))
    }

    fn block_on<T>(&self, requests: impl Future<Output = T>) -> T {
        self.runtime.as_ref().expect("only the drop takes the runtime").block_on(requests)
    }

    fn error(&self, what: &str, error: &object_store::Error) -> Error {
        Error::Store(format!("cannot {what} {}: {}", self.location, reason(&error.to_string())))
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> object_store::Result<Option<Vec<u8>>> {
        let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        let mut chunks = match self.client.get_opts(&self.path(name), options).await {
            Ok(found) => found.into_stream(),
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        // It grows with the bytes that arrive, whatever length the server announces.
        let mut content = Vec::new();
        while content.len() <= len
            && let Some(chunk) = chunks.try_next().await?
        {
            content.extend_from_slice(&chunk);
        }
        content.truncate(len);
        Ok(Some(content))
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        // An async task may hold the last handle, and must not wait.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Store for S3 {
    fn create(&self, name: &str, content: Bytes) -> Result<bool> {
        self.run("write to", async {
            match self.client.put_opts(&self.path(name), content.into(), PutMode::Create.into()).await {
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                created => created.map(|_| true),
            }
        })
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Upload + '_>> {
        let parts = self.run("write to", self.client.put_multipart(&self.path(name)))?;
        Ok(Box::new(Multipart { store: self, parts, is_finished: false }))
    }

    fn read(&self, wanted: &[(String, Range<u64>)]) -> Vec<Result<Option<Vec<u8>>>> {
        let reads = wanted.iter().map(|(name, range)| self.read_range(name, range.clone()));
        let results = self.block_on(future::join_all(reads)).into_iter();
        results.map(|result| result.map_err(|error| self.error("read from", &error))).collect()
    }

    fn list(&self, folder: &str, after: &str, count_max: usize) -> Result<Vec<Listed>> {
        let prefix = self.path(folder);
        let objects = match after {
            "" => self.client.list(Some(&prefix)),
            after => self.client.list_with_offset(Some(&prefix), &self.path(&format!("{folder}/{after}"))),
        };
        let listed = objects.take(count_max).map_ok(|object| Listed {
            name: object.location.as_ref().get(prefix.as_ref().len() + 1..).unwrap_or_default().to_owned(),
            size_bytes: object.size,
            modified_ms: u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0),
        });
        let listed: Vec<Listed> = self.run("list", listed.try_collect())?;
        // Directory buckets of S3 list in any order, and pages would then leave objects out.
        if listed.is_sorted_by_key(|object| &object.name) {
            return Ok(listed);
        }
        Err(Error::Refused(format!("{} does not list objects in the order of their names", self.location)))
    }

    fn folders(&self) -> Result<Vec<String>> {
        let found = self.run("list", self.client.list_with_delimiter(Some(&self.path(""))))?;
        Ok(found.common_prefixes.iter().filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let deleted = self.client.delete_stream(stream::iter(paths).boxed());
        self.run("delete in", deleted.try_for_each(|_| future::ok(())))
    }
}

struct Multipart<'a> {
    store: &'a S3,
    parts: Box<dyn MultipartUpload>,
    is_finished: bool,
}

impl Upload for Multipart<'_> {
    fn add(&mut self, part: Bytes) -> Result<()> {
        self.store.run("write to", self.parts.put_part(part.into()))
    }

    fn finish(&mut self) -> Result<()> {
        self.store.run("write to", self.parts.complete())?;
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for Multipart<'_> {
    fn drop(&mut self) {
        if !self.is_finished
            && let Err(error) = self.store.run("abort an upload to", self.parts.abort())
        {
            tracing::warn!(%error, "the parts of an unfinished base stay in the bucket");
        }
    }
}

/// Checks an endpoint, and returns whether it has TLS.
fn is_https(endpoint: &str) -> Result<bool> {
    let uri = endpoint.parse::<Uri>().ok().filter(|uri| {
        let is_host = |authority: &str| {
            let host = uri.host().unwrap_or_default();
            let has_port = uri.port_u16().is_some_and(|port| authority == format!("{host}:{port}"));
            !host.is_empty() && (authority == host || has_port)
        };
        uri.authority().is_some_and(|authority| is_host(authority.as_str()))
            && uri.query().is_none()
            && url::Url::parse(endpoint).is_ok_and(|url| url.fragment().is_none())
    });
    match uri.as_ref().and_then(Uri::scheme_str) {
        Some(scheme @ ("http" | "https")) => Ok(scheme == "https"),
        _ => Err(Error::Settings(
            "--archive-endpoint: expected https://HOST[:PORT] or http://HOST[:PORT], without a login".into(),
        )),
    }
}

/// What matters of an error of `object_store`: the code and message of the server, or the last cause. The rest
/// differs with each attempt, and the server's answer may repeat the request with its session token.
fn reason(error: &str) -> String {
    let element =
        |name: &str| error.split_once(&format!("<{name}>"))?.1.split_once('<').map(|(text, _)| text);
    one_line(&match (element("Code"), element("Message")) {
        (Some(code), message) => format!("{code}: {}", message.unwrap_or_default()),
        _ => error.split_once(" - ").map_or(error, |(_, cause)| cause).replace("HTTP error: ", ""),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_url_without_a_login() {
        assert_eq!(is_https("https://s3.example/"), Ok(true));
        assert_eq!(is_https("http://[::1]:9000"), Ok(false));
        for text in
            ["", "s3.example:9000", "ftp://h", "http://a:b@h", "http://h:99999", "http://h?x", "http://h#x"]
        {
            assert!(is_https(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_refusal_is_one_line_without_the_request() {
        let answer = "Error performing PUT x in 3ms - 403: <Error>\n<Code>SignatureDoesNotMatch</Code>\
                      <Message>Check\n\u{1b}it.</Message><CanonicalRequest>token</CanonicalRequest></Error>";
        assert_eq!(reason(answer), "SignatureDoesNotMatch: Check it.");
        assert_eq!(
            reason("Error performing GET x in 1s - HTTP error: Connection refused"),
            "Connection refused"
        );
    }
}
