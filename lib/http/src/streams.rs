//! The tasks of HTTP/2's streams. Each takes turns for its user, and ends when its client does not read.
//!
//! A client can leave one stream unread for ever, and still use the connection for others. Neither the socket
//! nor hyper has a timeout for that.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use pin_project_lite::pin_project;
use tokio::time::{Instant, Sleep, sleep_until};

thread_local! {
    /// What the response has done last, during the present poll of its task.
    static LAST_STEP: Cell<Option<Step>> = const { Cell::new(None) };
}

/// What a response does when hyper asks it for more.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// It gives bytes. hyper asks again when the client has room for them.
    Gives { grace_end: Instant },
    /// It has nothing to send yet.
    Waits,
}

impl Step {
    pub(crate) fn record(self) {
        LAST_STEP.set(Some(self));
    }
}

/// Starts the task of each stream.
#[derive(Clone, Copy)]
pub(crate) struct Executor {
    pub(crate) unread_time_max: Duration,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, stream: F) {
        vaylix_fairness::spawn(WhileRead { stream, time_max: self.unread_time_max, unread: None });
    }
}

pin_project! {
    /// Drops the task of a stream whose client takes nothing for `time_max` after its grace. That resets the stream.
    struct WhileRead<F> {
        #[pin]
        stream: F,
        time_max: Duration,
        // Runs while the response waits for the client.
        unread: Option<Pin<Box<Sleep>>>,
    }
}

impl<F: Future<Output = ()>> Future for WhileRead<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        LAST_STEP.set(None);
        if this.stream.poll(context).is_ready() {
            return Poll::Ready(());
        }
        match LAST_STEP.take() {
            Some(Step::Gives { grace_end }) => {
                *this.unread = Some(Box::pin(sleep_until(grace_end + *this.time_max)))
            }
            Some(Step::Waits) => *this.unread = None,
            None => {}
        }
        this.unread.as_mut().map_or(Poll::Pending, |unread| unread.as_mut().poll(context))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::convert::Infallible;

    use axum::body::Body;
    use bytes::Bytes;
    use futures_util::stream;
    use http::{Request, Response};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::mpsc;

    use super::*;
    use crate::{Client, Failure, Limits, Permit, Service, Settings, Socket};

    pub(crate) const DATA: u8 = 0;
    pub(crate) const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    pub(crate) const SETTINGS: u8 = 4;

    /// A megabyte that reports when it is freed.
    struct Large(Vec<u8>, mpsc::UnboundedSender<()>);

    impl AsRef<[u8]> for Large {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    impl Drop for Large {
        fn drop(&mut self) {
            self.1.send(()).unwrap();
        }
    }

    /// Answers `/` with a large body, and all else with a stream that stays quiet.
    struct LargeOrQuiet(mpsc::UnboundedSender<()>);

    impl Service for LargeOrQuiet {
        type Connection = ();

        fn connect(&self, _: Client<'_>) {}

        async fn handle(&self, request: Request<Body>, (): ()) -> (Response<Body>, Option<Permit>) {
            let body = match request.uri().path() {
                "/" => Bytes::from_owner(Large(vec![0; 1 << 20], self.0.clone())).into(),
                _ => Body::from_stream(stream::pending::<Result<Bytes, Infallible>>()),
            };
            (Response::new(body), None)
        }

        fn report(&self, _: Failure<'_>) {}
    }

    pub(crate) fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len().try_into().unwrap(), kind, flags, 0, 0, 0, stream], payload].concat()
    }

    /// A GET of the path that has this index in HPACK's static table.
    fn get(stream: u8, path: u8) -> Vec<u8> {
        frame(HEADERS, 5, stream, &[0x82, 0x86, 0x80 | path, 0x01, 1, b'a'])
    }

    /// The kind and the stream of the next frame that is no data.
    pub(crate) async fn next_frame(connection: &mut TcpStream) -> (u8, u8) {
        loop {
            let mut head = [0; 9];
            connection.read_exact(&mut head).await.unwrap();
            let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            connection.read_exact(&mut vec![0; len as usize]).await.unwrap();
            if head[3] != DATA {
                return (head[3], head[8]);
            }
        }
    }

    #[tokio::test]
    async fn an_unread_response_is_reset_and_freed_and_a_quiet_stream_beside_it_lasts() {
        let socket = Socket::bind("a test", "127.0.0.1", 0, "").unwrap();
        let mut connection = TcpStream::connect(socket.local_addr()).await.unwrap();
        let (report, mut freed) = mpsc::unbounded_channel();
        let limits = Limits {
            unread_time_max: Duration::from_millis(50),
            read_grace_max: Duration::ZERO,
            ..Limits::DEFAULT
        };
        let settings = Settings { tls: None, limits, connection_id_base: 0 };
        tokio::spawn(socket.serve(LargeOrQuiet(report), settings, std::future::pending()));
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        connection.write_all(&[preface, frame(SETTINGS, 0, 0, &[]), get(1, 5)].concat()).await.unwrap();
        let resets = async {
            for stream in [3, 5] {
                connection.write_all(&get(stream, 4)).await.unwrap();
                let reset = loop {
                    if let (RESET, reset) = next_frame(&mut connection).await {
                        break reset;
                    }
                };
                assert_eq!(reset, stream);
                freed.recv().await.unwrap();
            }
        };
        tokio::time::timeout(Duration::from_secs(60), resets).await.unwrap();
    }
}
