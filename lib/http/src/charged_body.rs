//! Keeps a response in the [room](ResponseRoom) of its user until its bytes have been sent.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use vaylix_fairness::{HeldRoom, ResponseRoom, SMALL_RESPONSE_BYTES, User};

/// The same body, whose data is charged to `user` from when the listener takes it. `held` covers the body until then.
pub fn charged_body(body: Body, room: &ResponseRoom, user: User, held: HeldRoom) -> Body {
    Body::new(ChargedBody { body, room: room.clone(), user, held })
}

/// The same bytes, which keep `permit` until they are freed. HTTP/1.1 drops a body before it has sent its last frame.
pub fn holding(permit: impl Send + 'static, bytes: Bytes) -> Bytes {
    Bytes::from_owner(Holding { bytes, _permit: permit })
}

struct ChargedBody {
    body: Body,
    room: ResponseRoom,
    user: User,
    held: HeldRoom,
}

impl http_body::Body for ChargedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut()
            && data.len() > SMALL_RESPONSE_BYTES
        {
            let held = self.room.charge(self.user, data.len());
            *data = holding(held, std::mem::take(data));
            self.held = HeldRoom::default();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

struct Holding<P> {
    bytes: Bytes,
    _permit: P,
}

impl<P> AsRef<[u8]> for Holding<P> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
