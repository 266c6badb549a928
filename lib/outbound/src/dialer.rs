//! Opens connections, directly or through a proxy, that fail when they stall.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tower::Service as _;

use crate::{Proxies, STALL_MAX};

type BoxError = Box<dyn Error + Send + Sync>;

/// Returns the TLS settings for the next connection.
pub type TlsSource = Arc<dyn Fn() -> Arc<ClientConfig> + Send + Sync>;

/// Opens connections.
#[derive(Clone)]
pub struct Dialer {
    /// Without it, only connections of `http` are opened.
    pub tls: Option<TlsSource>,
    /// Chooses the proxy of each connection.
    pub proxies: Arc<Proxies>,
}

impl Dialer {
    async fn dial(self, uri: Uri) -> Result<Watched, BoxError> {
        let mut connector = legacy::connect::HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        let proxy = self.proxies.of(&uri);
        if is_plain(&uri) {
            let peer = proxy.as_ref().map_or(&uri, |proxy| proxy.uri());
            let stream = connector.call(peer.clone()).await?.into_inner();
            return Ok(Watched { is_to_proxy: proxy.is_some(), ..Watched::new(stream) });
        }
        let tls = self.tls.ok_or("no certificate authority is configured")?;
        let stream = match proxy {
            None => connector.call(uri.clone()).await?,
            Some(proxy) => {
                let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
                if let Some(login) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(login.clone());
                }
                tunnel.call(uri.clone()).await?
            }
        };
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let handshake = TlsConnector::from(tls()).connect(ServerName::try_from(host)?, stream.into_inner());
        Ok(Watched::new(handshake.await?))
    }
}

/// Whether the address has no TLS.
#[must_use]
pub fn is_plain(uri: &Uri) -> bool {
    uri.scheme() == Some(&Scheme::HTTP)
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
            Ok(TokioIo::new(stream))
        })
    }
}

fn stalled() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no progress for {} s", STALL_MAX.as_secs()))
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection that fails when neither direction has made progress for [`STALL_MAX`]. A limit for the whole
/// request would never let a large object through a slow link.
pub struct Watched {
    stream: Box<dyn Stream>,
    stall: Pin<Box<Sleep>>,
    /// Whether a proxy reads the requests, which then name their whole URL.
    is_to_proxy: bool,
}

impl Watched {
    fn new(stream: impl Stream + 'static) -> Self {
        Self { stream: Box::new(stream), stall: Box::pin(sleep(STALL_MAX)), is_to_proxy: false }
    }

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
        Connected::new().proxy(self.is_to_proxy)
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
        let mut watched = Watched { stall: Box::pin(sleep_until(begun)), ..Watched::new(near) };
        watched.flush().await.unwrap();
        assert_eq!(watched.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        watched.write_u8(0).await.unwrap();
        assert!(watched.stall.deadline() >= begun + STALL_MAX);
    }
}
