//! What the streams of all protocols share: they end when the listener stops. A stream has no task and no queue.

use futures_util::{Stream, stream};
use http::{HeaderMap, HeaderValue};
use vaylix_http::Permit;
use vaylix_proto::ErrorReply;
use vaylix_services::flags::{FlagEvent, FlagEvents};
use vaylix_services::{BoxFuture, ClientContext, errors};

use crate::limits::SILENCE_MAX;
use crate::listener::Listener;
use crate::request::owner;

impl Listener {
    pub(crate) fn stream_permit(&self, client: &ClientContext) -> Result<Permit, ErrorReply> {
        let permit = self.streams.acquire(owner(client)?.clone());
        permit.map_err(|_| errors::busy("too many streams; see --flags-max-connections"))
    }

    /// What `next` takes from a source. The last item is an error: some providers do not open a stream again that has
    /// ended without one.
    pub(crate) fn stream<S: Send + 'static, T: 'static>(
        &self,
        source: S,
        next: fn(&mut S) -> BoxFuture<'_, Result<T, ErrorReply>>,
    ) -> impl Stream<Item = Result<T, ErrorReply>> + Send + use<S, T> {
        stream::unfold(Some((source, self.stopping.clone())), move |open| async move {
            let (mut source, mut stopping) = open?;
            let item = tokio::select! {
                item = next(&mut source) => item,
                _ = stopping.wait_for(|is_stopping| *is_stopping) => Err(errors::closed()),
            };
            let open = item.is_ok().then_some((source, stopping));
            Some((item, open))
        })
    }

    /// The events of a set, and none after each [`SILENCE_MAX`] without one.
    pub(crate) fn events(
        &self,
        events: FlagEvents,
    ) -> impl Stream<Item = Result<Option<FlagEvent>, ErrorReply>> + Send + use<> {
        self.stream(events, |events| {
            Box::pin(async { tokio::time::timeout(SILENCE_MAX, events.next_event()).await.ok().transpose() })
        })
    }
}

/// nginx would otherwise hold events back until its buffer is full.
pub(crate) fn forbid_buffering(headers: &mut HeaderMap) {
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
}
