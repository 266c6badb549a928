//! The HTTP client of `object_store`: HTTP/1.1 by hyper, with the TLS of the other programs. Its own client
//! needs aws-lc.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::Uri;
use http_body_util::BodyExt as _;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tower::Service as _;

use crate::limits::STALL_MAX;

type BoxError = Box<dyn Error + Send + Sync>;

/// Opens connections. Without a configuration of TLS, it opens only those of `http`.
#[derive(Clone, Debug)]
pub(super) struct Dialer(pub(super) Option<Arc<ClientConfig>>);

impl HttpConnector for Dialer {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(STALL_MAX / 2);
        Ok(HttpClient::new(Pool(builder.build(self.clone()))))
    }
}

impl Dialer {
    async fn dial(self, uri: Uri) -> Result<Box<dyn Stream>, BoxError> {
        let mut connector = legacy::connect::HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        let stream = connector.call(uri.clone()).await?.into_inner();
        if uri.scheme_str() == Some("http") {
            return Ok(Box::new(stream));
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let tls = TlsConnector::from(self.0.ok_or("no certificate authority is configured")?);
        Ok(Box::new(tls.connect(ServerName::try_from(host)?, stream).await?))
    }
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Watched>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move {
            let stream = timeout(STALL_MAX, Box::pin(dialer.dial(uri))).await.map_err(|_| stalled())??;
            Ok(TokioIo::new(Watched { stream, stall: Box::pin(sleep(STALL_MAX)) }))
        })
    }
}

#[derive(Debug)]
struct Pool(Client<Dialer, HttpRequestBody>);

impl HttpService for Pool {
    fn call<'pool: 'call, 'call>(
        &'pool self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>> {
        Box::pin(async move {
            // Every request of the archive may be repeated: a second creation finds the name taken.
            let response =
                self.0.request(request).await.map_err(|error| failure(HttpErrorKind::Request, &error))?;
            let interrupted = |error| failure(HttpErrorKind::Interrupted, &error);
            Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
        })
    }
}

/// Keeps the last cause: the errors above it say no more than "client error".
fn failure(kind: HttpErrorKind, error: &(dyn Error + 'static)) -> HttpError {
    let cause = std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error);
    HttpError::new_boxed(kind, cause.to_string().into())
}

fn stalled() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no progress for {} s", STALL_MAX.as_secs()))
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection that fails when neither direction has made progress for [`STALL_MAX`]. A limit for the whole
/// request would never let a large object through a slow link.
pub(super) struct Watched {
    stream: Box<dyn Stream>,
    stall: Pin<Box<Sleep>>,
}

impl Watched {
    fn watch<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.stall.as_mut().reset(Instant::now() + STALL_MAX);
            return polled;
        }
        self.stall.as_mut().poll(context).map(|()| Err(stalled()))
    }
}

impl Connection for Watched {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, out);
        self.watch(context, polled)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.watch(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_flush(context) {
            Poll::Pending => self.watch(context, Poll::Pending),
            // A flush of nothing is no progress.
            flushed => flushed,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.watch(context, polled)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::sleep_until;

    use super::*;

    #[tokio::test]
    async fn progress_postpones_the_end_of_a_connection_and_silence_does_not() {
        let (near, _silent) = tokio::io::duplex(1);
        let begun = Instant::now();
        let mut watched = Watched { stream: Box::new(near), stall: Box::pin(sleep_until(begun)) };
        watched.flush().await.unwrap();
        assert_eq!(watched.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        watched.write_u8(0).await.unwrap();
        assert!(watched.stall.deadline() >= begun + STALL_MAX);
    }
}
