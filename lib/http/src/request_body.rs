//! The body of a request, whose rest is read even if the service has answered before its end.
//!
//! HTTP/2 would reset such a stream. The library remembers few resets, takes a late frame of a forgotten stream
//! for an attack, and closes the connection after some of them. Late frames are usual: tonic ends each request
//! with a frame of its own, and a refused request may not have arrived at all.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::limits::{REST_BYTES_MAX, REST_TIME_MAX, RESTS_MAX};

/// Reads the rests of a listener's requests, and discards them.
pub(crate) struct Rests {
    permits: Arc<Semaphore>,
    closing: watch::Receiver<bool>,
}

impl Rests {
    pub(crate) fn new(closing: watch::Receiver<bool>) -> Arc<Self> {
        Arc::new(Self { permits: Arc::new(Semaphore::new(RESTS_MAX)), closing })
    }

    /// The body of a request of HTTP/2.
    pub(crate) fn guard(self: &Arc<Self>, body: Incoming) -> Body {
        Body::new(RequestBody { body: Some(body), rests: Arc::clone(self) })
    }

    fn discard(&self, body: Incoming) {
        let mut rest = Rest { body, bytes: 0 };
        // Most rests have arrived, and need no task.
        if rest.poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            return;
        }
        let (Ok(permit), Ok(_)) = (Arc::clone(&self.permits).try_acquire_owned(), Handle::try_current())
        else {
            return;
        };
        let mut closing = self.closing.clone();
        vaylix_fairness::spawn(async move {
            tokio::select! {
                _ = timeout(REST_TIME_MAX, poll_fn(|context| rest.poll(context))) => {}
                _ = closing.wait_for(|closing| *closing) => {}
            }
            drop(permit);
        });
    }
}

struct Rest {
    body: Incoming,
    /// What was discarded.
    bytes: usize,
}

impl Rest {
    /// Ready at the end of the body, or at the limit.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.bytes <= REST_BYTES_MAX && !self.body.is_end_stream() {
            let Some(Ok(frame)) = ready!(Pin::new(&mut self.body).poll_frame(context)) else { break };
            self.bytes += frame.data_ref().map_or(0, Bytes::len);
        }
        Poll::Ready(())
    }
}

struct RequestBody {
    /// None after its end.
    body: Option<Incoming>,
    rests: Arc<Rests>,
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(context));
        if frame.is_none() {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(body) = self.body.take() {
            self.rests.discard(body);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::{Request, Response};
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpStream;

    use super::*;
    use crate::streams::tests::{DATA, HEADERS, SETTINGS, frame, next_frame};
    use crate::{Client, Failure, Limits, Permit, Service, Settings, Socket};

    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;

    /// Answers without reading.
    struct Hasty;

    impl Service for Hasty {
        type Connection = ();

        fn connect(&self, _: Client<'_>) {}

        async fn handle(&self, _: Request<Body>, (): ()) -> (Response<Body>, Option<Permit>) {
            (Response::new(Body::empty()), None)
        }

        fn report(&self, _: Failure<'_>) {}
    }

    #[tokio::test]
    async fn a_connection_outlasts_many_requests_that_end_after_their_responses() {
        let socket = Socket::bind("a test", "127.0.0.1", 0, "").unwrap();
        let mut connection = TcpStream::connect(socket.local_addr()).await.unwrap();
        let limits = Limits { streams_per_connection_max: 1000, ..Limits::DEFAULT };
        let settings = Settings { tls: None, limits, connection_id_base: 0 };
        tokio::spawn(socket.serve(Hasty, settings, std::future::pending()));
        let post = |stream| frame(HEADERS, END_HEADERS, stream, &[0x83, 0x86, 0x84, 0x01, 1, b'a']);
        let streams = (1..u8::MAX).step_by(2);
        let exchange = async {
            connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
            connection.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
            connection.write_all(&streams.clone().flat_map(post).collect::<Vec<_>>()).await.unwrap();
            for _ in streams.clone() {
                while next_frame(&mut connection).await.0 != HEADERS {}
            }
            let ends = streams.flat_map(|stream| frame(DATA, END_STREAM, stream, &[]));
            connection.write_all(&ends.chain(post(u8::MAX)).collect::<Vec<_>>()).await.unwrap();
            while next_frame(&mut connection).await != (HEADERS, u8::MAX) {}
        };
        timeout(Duration::from_secs(60), exchange).await.unwrap();
    }
}
