//! The HTTP client of `object_store`, on the connections of [`vaylix_outbound`]. Its own client needs aws-lc.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::Uri;
use http::header::PROXY_AUTHORIZATION;
use http_body_util::BodyExt as _;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use vaylix_outbound::{Dialer, Proxies, STALL_MAX, is_plain, last_cause};

/// A client with a pool of its own.
pub(super) fn client(dialer: Dialer) -> HttpClient {
    let mut builder = Client::builder(TokioExecutor::new());
    builder.pool_timer(TokioTimer::new()).pool_idle_timeout(STALL_MAX / 2);
    let proxies = dialer.proxies.clone();
    HttpClient::new(Pool { client: builder.build(dialer), proxies })
}

/// Gives `object_store` a client that exists.
#[derive(Debug)]
pub(super) struct Shared(pub(super) HttpClient);

impl HttpConnector for Shared {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

#[derive(Debug)]
struct Pool {
    client: Client<Dialer, HttpRequestBody>,
    proxies: Arc<Proxies>,
}

impl HttpService for Pool {
    fn call<'pool: 'call, 'call>(
        &'pool self,
        mut request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>> {
        Box::pin(async move {
            let proxy = self.proxies.of(request.uri());
            // Within a tunnel, the login would reach the store.
            if is_plain(request.uri())
                && let Some(login) = proxy.as_ref().and_then(|proxy| proxy.basic_auth())
            {
                request.headers_mut().insert(PROXY_AUTHORIZATION, login.clone());
            }
            let route = Route(proxy.map(|proxy| proxy.uri().clone()));
            let mut response = self.client.request(request).await.map_err(|error| {
                let reason = format!("{}{route}", last_cause(&error));
                // Every request of the archive may be repeated: a second creation finds the name taken.
                HttpError::new_boxed(HttpErrorKind::Request, reason.into())
            })?;
            response.extensions_mut().insert(route);
            let interrupted =
                |error| HttpError::new_boxed(HttpErrorKind::Interrupted, last_cause(&error).into());
            Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
        })
    }
}

/// The proxy of a request, without its login, for the end of a message. Each response has it as an extension.
#[derive(Clone, Debug, Default)]
pub(super) struct Route(Option<Uri>);

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |proxy| write!(f, " (through the proxy {proxy})"))
    }
}
