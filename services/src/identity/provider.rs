//! The requests to an identity provider: HTTPS only, without redirects, and limited in time and size.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{RequestBuilder, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use url::{Url, form_urlencoded};
use vaylix_consensus::host;
use vaylix_engine::dump::identity::{Issuer, KeySource, Login};
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::for_services::Rejection;
use vaylix_outbound::Proxies;
use vaylix_tls::ClientFiles;

use super::keys;

const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
pub(super) const URL_BYTES_MAX: usize = 2048;
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// The pod's own credentials. They are not configurable, or an administrator could send any file to any host.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The members of a discovery document that Vaylix uses.
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// The issuer with the keys and endpoints that its provider publishes now. An issuer of Kubernetes without a URL gets one.
///
/// # Errors
/// What has failed, for an administrator.
pub(super) async fn discover(mut issuer: Issuer) -> Result<Issuer, String> {
    let is_kubernetes = issuer.key_source == KeySource::Kubernetes;
    let client =
        if is_kubernetes { Client::of_pod().await? } else { Client::of_issuer(&issuer.ca_pem).await? };
    let base = if is_kubernetes { kubernetes_url()? } else { issuer.url.trim_end_matches('/').to_owned() };
    let document = client.get(&format!("{base}{DISCOVERY_PATH}")).await?;
    let found: Discovery = serde_json::from_slice(&document)
        .map_err(|_| format!("{base}{DISCOVERY_PATH} is not a discovery document"))?;
    if issuer.url.is_empty() && found.issuer.len() <= URL_BYTES_MAX {
        issuer.url = found.issuer;
    } else if found.issuer != issuer.url {
        return Err(format!(
            "the provider calls itself {:.URL_BYTES_MAX$}, but the issuer's URL is {}",
            found.issuer, issuer.url
        ));
    }
    // The document of Kubernetes may name a public address, which must not get the pod's token.
    let keys_url = if is_kubernetes { format!("{base}/openid/v1/jwks") } else { found.jwks_uri };
    let key_set = client.get(&keys_url).await?;
    issuer.keys = keys::parse(&key_set, keys::FETCHED_USES, &issuer.url, issuer.audience.as_deref())?;
    if let Some(login) = &mut issuer.login {
        let endpoint = |name: &str, url: Option<String>| {
            url.filter(|url| is_https(url)).ok_or(format!("the discovery document has no HTTPS {name}"))
        };
        login.authorization_endpoint = endpoint("authorization_endpoint", found.authorization_endpoint)?;
        login.token_endpoint = endpoint("token_endpoint", found.token_endpoint)?;
        let methods = found.token_endpoint_auth_methods_supported.unwrap_or_default();
        let has = |method: &str| methods.iter().any(|supported| supported == method);
        login.posts_secret = has("client_secret_post") && !has("client_secret_basic");
    }
    Ok(issuer)
}

/// Exchanges an authorization code for an ID token.
pub(super) async fn redeem(
    ca_pem: &str,
    login: &Login,
    grant: [(&str, &str); 3],
) -> Result<String, Rejection> {
    let unavailable = |problem: String| {
        tracing::warn!(problem, "cannot redeem an authorization code at the identity provider");
        Rejection::new("provider_unavailable", "the identity provider does not respond; see the leader's log")
            .temporary()
    };
    let client = Client::of_issuer(ca_pem).await.map_err(unavailable)?;
    let request = token_request(&client, login, grant);
    let (status, body) = client.send(request, &login.token_endpoint).await.map_err(unavailable)?;
    let response: Value = serde_json::from_slice(&body).unwrap_or_default();
    match (response["id_token"].as_str(), response["error"].as_str()) {
        (Some(token), _) if status == StatusCode::OK => Ok(token.to_owned()),
        (_, Some(error @ ("invalid_client" | "unauthorized_client")))
            if login.client_secret.is_empty() && !status.is_server_error() =>
        {
            let advice =
                "the issuer has no client secret; repeat `vaylixctl issuer set` with --client-secret-file";
            Err(Rejection::new(
                "code_refused",
                format!("the identity provider responded {error}, and {advice}"),
            ))
        }
        (_, Some(error)) if !status.is_server_error() => Err(Rejection::new(
            "code_refused",
            format!(
                "the identity provider refused the authorization code ({})",
                format!("{error:.64}").escape_debug()
            ),
        )),
        _ => Err(unavailable(format!("{} responded with {status}, and no ID token", login.token_endpoint))),
    }
}

fn token_request(client: &Client, login: &Login, grant: [(&str, &str); 3]) -> RequestBuilder {
    let mut request = client.http.post(&login.token_endpoint);
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.append_pair("grant_type", "authorization_code").extend_pairs(grant);
    if login.client_secret.is_empty() {
        form.append_pair("client_id", &login.client_id);
    } else if login.posts_secret {
        form.append_pair("client_id", &login.client_id).append_pair("client_secret", &login.client_secret);
    } else {
        // RFC 6749, section 2.3.1.
        let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        request = request.basic_auth(encoded(&login.client_id), Some(encoded(&login.client_secret)));
    }
    request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form.finish())
}

/// Whether the text is an HTTPS URL without credentials or a fragment.
pub(super) fn is_https(text: &str) -> bool {
    let is_plain =
        |url: Url| url.username().is_empty() && url.password().is_none() && url.fragment().is_none();
    text.len() <= URL_BYTES_MAX && text.starts_with("https://") && Url::parse(text).is_ok_and(is_plain)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

fn kubernetes_url() -> Result<String, String> {
    let address = variable("KUBERNETES_SERVICE_HOST").zip(variable("KUBERNETES_SERVICE_PORT"));
    let (host, port) =
        address.ok_or("the leader does not run in a Kubernetes pod; upload the keys instead")?;
    Ok(if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") })
}

struct Client {
    http: reqwest::Client,
    bearer: Option<String>,
}

impl Client {
    async fn of_issuer(ca_pem: &str) -> Result<Self, String> {
        Self::trusting(ca_pem, &Proxies::from_variables(&variable)).await
    }

    /// Trusts these certificates, or without any those of the system.
    async fn trusting(ca_pem: &str, proxies: &Proxies) -> Result<Self, String> {
        let ca_pem = ca_pem.to_owned();
        let load = move || match ca_pem.is_empty() {
            true => ClientFiles::default().config(now_ms()),
            false => vaylix_tls::trusting_only(Path::new("the uploaded CA certificate"), ca_pem.as_bytes()),
        };
        let config = host::blocking(load).await.map_err(|error| error.to_string())?;
        let builder = vaylix_outbound::client(config.map_err(|error| error.to_string())?, proxies);
        let http = builder.user_agent("vaylix").pool_max_idle_per_host(0).build();
        Ok(Self { http: http.map_err(vaylix_outbound::reason)?, bearer: None })
    }

    /// For the API server. The kubelet replaces the token, so it is read each time.
    async fn of_pod() -> Result<Self, String> {
        kubernetes_url()?;
        let read = |name: &str| {
            let path = Path::new(SERVICE_ACCOUNT_DIR).join(name);
            std::fs::read_to_string(&path).map_err(|error| {
                format!("cannot read {}: {error}; mount the pod's service account token", path.display())
            })
        };
        let files = host::blocking(move || Ok::<_, String>((read("ca.crt")?, read("token")?))).await;
        let (ca_pem, token) = files.map_err(|error| error.to_string())??;
        let mut client = Self::trusting(&ca_pem, &Proxies::default()).await?;
        client.bearer = Some(token.trim().to_owned());
        Ok(client)
    }

    async fn get(&self, url: &str) -> Result<Bytes, String> {
        match self.send(self.http.get(url), url).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, _) => Err(format!("{url} responded with {status}")),
        }
    }

    async fn send(&self, mut request: RequestBuilder, url: &str) -> Result<(StatusCode, Bytes), String> {
        if !is_https(url) {
            return Err(format!("{url:.URL_BYTES_MAX$} is not an HTTPS URL"));
        }
        if let Some(token) = &self.bearer {
            request = request.bearer_auth(token);
        }
        let fetch =
            vaylix_outbound::fetch(request.header(ACCEPT, "application/json, */*"), RESPONSE_BYTES_MAX);
        match tokio::time::timeout(REQUEST_TIME_MAX, Box::pin(fetch)).await {
            Ok(response) => response.map_err(|problem| format!("{url}: {problem}")),
            Err(_) => Err(format!("{url} did not respond within {} s", REQUEST_TIME_MAX.as_secs())),
        }
    }
}
