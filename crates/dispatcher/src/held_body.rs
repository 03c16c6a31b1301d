//! The body of an answer that keeps something until it has left.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};

pub struct HeldBody<B, T> {
    body: B,
    _kept: T,
}

impl<B, T> HeldBody<B, T> {
    pub fn new(body: B, kept: T) -> HeldBody<B, T> {
        HeldBody { body, _kept: kept }
    }
}

impl<B: Body<Data = Bytes> + Unpin, T: Unpin> Body for HeldBody<B, T> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
