//! A client of the Kubernetes API that reads and patches objects in the namespace of its pod.

use std::error::Error as StdError;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// Where the kubelet mounts the credentials of the service account.
const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);
/// More than the API server stores for one object.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

pub(super) type BoxError = Box<dyn StdError + Send + Sync>;

/// An object in the namespace of the pod.
#[derive(Clone, Copy)]
pub(super) struct Object<'a> {
    /// The path of its API group, such as `apis/apps/v1`.
    pub(super) group: &'static str,
    pub(super) resource: &'static str,
    pub(super) name: &'a str,
}

/// A request that failed. Repeating it is safe.
#[derive(Debug, thiserror::Error)]
#[error("cannot {verb} {resource}/{name}: {source}")]
pub(super) struct Error {
    verb: &'static str,
    resource: &'static str,
    name: String,
    source: BoxError,
}

impl Object<'_> {
    /// `Value::Null` if the object does not exist.
    pub(super) async fn get(self) -> Result<Value, Error> {
        self.call(Method::GET, "", "application/json", String::new()).await
    }

    /// Applies a JSON merge patch.
    pub(super) async fn merge(self, patch: &Value) -> Result<Value, Error> {
        self.call(Method::PATCH, "", "application/merge-patch+json", patch.to_string()).await
    }

    /// Creates the object by server-side apply. Unlike a POST, that can be permitted for a single name.
    pub(super) async fn apply(self, object: &Value) -> Result<Value, Error> {
        let query = "?fieldManager=vaylix-setup";
        self.call(Method::PATCH, query, "application/apply-patch+yaml", object.to_string()).await
    }

    async fn call(self, method: Method, query: &str, format: &str, body: String) -> Result<Value, Error> {
        let Self { group, resource, name } = self;
        let is_read = method == Method::GET;
        let exchange = async {
            let namespace = account_file("namespace")?;
            let request = Request::builder()
                .method(method)
                .uri(format!("/{group}/namespaces/{namespace}/{resource}/{name}{query}"))
                .header(HOST, "kubernetes.default.svc")
                // The kubelet renews the token, so each request reads it again.
                .header(AUTHORIZATION, format!("Bearer {}", account_file("token")?))
                .header(CONTENT_TYPE, format)
                .body(body)?;
            let (status, content) = tokio::time::timeout(REQUEST_TIME_MAX, Box::pin(send(request))).await??;
            match status {
                StatusCode::NOT_FOUND if is_read => Ok(Value::Null),
                status if status.is_success() => Ok(content),
                status => Err(format!("{status}: {}", content["message"]).into()),
            }
        };
        let verb = if is_read { "read" } else { "write" };
        exchange.await.map_err(|source| Error { verb, resource, name: name.to_owned(), source })
    }
}

async fn send(request: Request<String>) -> Result<(StatusCode, Value), BoxError> {
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port: u16 = variable("KUBERNETES_SERVICE_PORT")?.parse()?;
    let ca_file = Path::new(ACCOUNT_DIR).join("ca.crt");
    let ca_pem = vaylix_tls::certificates_in(&ca_file)?;
    let connector = TlsConnector::from(Arc::new(vaylix_tls::trusting_only(&ca_file, ca_pem.as_bytes())?));
    let stream = TcpStream::connect((host.as_str(), port)).await?;
    let stream = connector.connect(ServerName::try_from(host)?, stream).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // An error of the connection also fails the request.
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    let bytes = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
    let content = serde_json::from_slice(&bytes).map_err(|_| format!("{} without JSON", head.status))?;
    Ok((head.status, content))
}

fn account_file(name: &str) -> Result<String, String> {
    let path = Path::new(ACCOUNT_DIR).join(name);
    let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(text.trim().to_owned())
}

fn variable(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}
