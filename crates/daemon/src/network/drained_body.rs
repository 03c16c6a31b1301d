//! Lets the refusal of an HTTP/1 request reach a client that is still sending.
//!
//! Closing a connection with unread bytes resets it, and most clients read only after they have sent everything.

use http_body::{Body, Frame, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Semaphore;

/// After this time, the connection is closed anyway.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// A connection that is being read grows a buffer of some 400 KiB.
static DRAINING: Semaphore = Semaphore::const_new(32);

/// A request's body. When it is dropped, the rest of it is read and discarded.
#[derive(Debug)]
pub struct DrainedBody<B: Body + Send + Unpin + 'static>(Option<B>);

impl<B: Body + Send + Unpin> DrainedBody<B> {
    pub fn new(body: B) -> DrainedBody<B> {
        DrainedBody(Some(body))
    }
}

impl<B: Body + Send + Unpin> Body for DrainedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        self.0.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(context))
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(SizeHint::default, Body::size_hint)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }
}

impl<B: Body + Send + Unpin> Drop for DrainedBody<B> {
    fn drop(&mut self) {
        let Some(mut body) = self.0.take().filter(|body| !body.is_end_stream()) else { return };
        tokio::spawn(tokio::time::timeout(DRAIN_MAX, async move {
            let _permit = DRAINING.acquire().await;
            while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {}
        }));
    }
}
