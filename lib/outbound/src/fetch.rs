//! One request with a small response.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

use crate::{Dialer, last_cause};

/// Sends a request on a new connection, and reads a response of at most `bytes_max`. Follows no redirect. The caller
/// limits the time.
///
/// # Errors
/// Why there is no complete response.
pub fn fetch(
    dialer: Dialer,
    request: Request<Bytes>,
    bytes_max: usize,
) -> BoxFuture<'static, Result<Response<Bytes>, String>> {
    Box::pin(async move {
        let client = Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(dialer);
        let response = client.request(request.map(Full::new)).await.map_err(|error| last_cause(&error))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, bytes_max).collect().await.map_err(|error| last_cause(&*error))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    })
}
