//! Ends a response stream when the token that opened it expires or is revoked.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame};
use tidewire_coordinator_core::ClusterState;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;

use super::caller::Bearer;

/// How often an open stream checks for expiry. Revocation is noticed at once.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type States = watch::Receiver<Arc<ClusterState>>;

/// Wraps a response body so that it ends with `UNAUTHENTICATED` once `bearer` is invalid.
pub(super) fn while_valid(body: Body, bearer: Bearer, states: States) -> Body {
    let invalidated = invalidated(bearer, states).boxed();
    Body::new(Revocable { body, invalidated, is_first_poll: true })
}

async fn invalidated(bearer: Bearer, mut states: States) -> Status {
    loop {
        if let Err(refusal) = bearer.check(&states.borrow_and_update()) {
            return refusal;
        }
        tokio::select! {
            Ok(()) = states.changed() => {}
            () = tokio::time::sleep(EXPIRY_CHECK_INTERVAL) => {}
        }
    }
}

struct Revocable {
    body: Body,
    invalidated: BoxFuture<'static, Status>,
    is_first_poll: bool,
}

impl HttpBody for Revocable {
    type Data = <Body as HttpBody>::Data;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Status>>> {
        let is_first_poll = std::mem::take(&mut self.is_first_poll);
        let polled = Pin::new(&mut self.body).poll_frame(context);
        // A unary response is one frame that is ready at once, and then trailers. It always
        // passes, so that a caller that revokes its own token learns the outcome.
        let is_streaming = match &polled {
            Poll::Pending => true,
            Poll::Ready(Some(Ok(frame))) => frame.is_data() && !is_first_poll,
            Poll::Ready(_) => false,
        };
        if is_streaming && let Poll::Ready(refusal) = self.invalidated.poll_unpin(context) {
            self.body = Body::empty();
            let mut trailers = HeaderMap::new();
            refusal.add_header(&mut trailers)?;
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
