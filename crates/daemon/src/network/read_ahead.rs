//! Keeps HTTP/2 from closing a connection on which many small messages wait for a busy handler.
//!
//! The library h2 counts up to 256 bytes for each small frame that no handler has read yet. When that reaches half of the connection's
//! window, it closes the connection: after 2,000 frames with a window of 1 MiB. Flow control would stop the client only much later,
//! and hyper has no setting for this limit.
//!
//! So [`Paced`] counts the small frames on their way to h2, and pauses after a few hundred. Then it moves the frames that still wait
//! into compact buffers, where each handler finds them in its [`BufferedBody`]. A task for each stream would not do: h2 takes in a
//! whole burst before any other task runs.
//!
//! The buffers are bounded for each connection, and for the process. If a client gets further ahead in small frames, h2 closes its connection.

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http_body::{Body, Frame};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// For one connection: 100,000 renewals of etcd's leases.
const BUFFERED_BYTES_MAX: usize = 2 << 20;
/// For all connections. One of them gets at most an eighth of what is free.
const ALL_BUFFERED_BYTES_MAX: usize = 32 << 20;
const SHARE: usize = 8;
/// The buffers consist of pieces of about this size.
const PIECE_BYTES: usize = 16 << 10;
/// A quarter of what h2 allows with a window of 1 MiB, which is the smallest that our servers have.
const FRAMES_BETWEEN_PAUSES: usize = 500;
/// h2 counts frames with less data than this.
const SMALL_FRAME_BYTES: usize = 256;
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

static ALL_BUFFERED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The request bodies of one connection. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ReadAhead(Arc<Bodies>);

#[derive(Debug, Default)]
struct Bodies {
    open: Mutex<Vec<Weak<Mutex<dyn Fill>>>>,
    buffered_bytes: AtomicUsize,
}

impl Bodies {
    fn has_room(&self) -> bool {
        let free_bytes = ALL_BUFFERED_BYTES_MAX.saturating_sub(ALL_BUFFERED_BYTES.load(Ordering::Relaxed));
        self.buffered_bytes.load(Ordering::Relaxed) < BUFFERED_BYTES_MAX.min(free_bytes / SHARE)
    }

    fn count(&self, bytes: usize) {
        self.buffered_bytes.fetch_add(bytes, Ordering::Relaxed);
        ALL_BUFFERED_BYTES.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&self, bytes: usize) {
        self.buffered_bytes.fetch_sub(bytes, Ordering::Relaxed);
        ALL_BUFFERED_BYTES.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl ReadAhead {
    /// Wraps the connection's socket, above TLS.
    pub fn pace<R>(&self, reader: R) -> Paced<R> {
        Paced { reader, bodies: self.clone(), frames: FrameCounter::default(), pause: None, held: Bytes::new() }
    }

    /// Wraps the body of a request. Call it as soon as the request has arrived.
    pub fn buffer<B: Body<Data = Bytes, Error: Send> + Unpin + Send + 'static>(&self, body: B) -> BufferedBody<B> {
        let handler = Waker::noop().clone();
        let buffer = Buffer { body, pieces: VecDeque::new(), end: None, handler, bodies: self.clone() };
        let buffer = Arc::new(Mutex::new(buffer));
        let mut open = self.0.open.lock();
        if open.len() == open.capacity() {
            open.retain(|other| other.strong_count() > 0);
            let count = open.len();
            open.reserve(count);
        }
        open.push(Arc::<Mutex<Buffer<B>>>::downgrade(&buffer));
        BufferedBody(buffer)
    }

    fn fill_buffers(&self) {
        let open: Vec<_> = self.0.open.lock().iter().filter_map(Weak::upgrade).collect();
        for buffer in open {
            buffer.lock().fill();
        }
    }
}

/// The body of a request, some of which may have been read already.
pub struct BufferedBody<B: Body>(Arc<Mutex<Buffer<B>>>);

/// What a body gives: a frame, an error, or its end.
type Polled<B> = Option<Result<Frame<Bytes>, <B as Body>::Error>>;

struct Buffer<B: Body> {
    body: B,
    pieces: VecDeque<BytesMut>,
    /// What follows the pieces, if that is not data.
    end: Option<Polled<B>>,
    /// The body wakes only the task that has polled it last, so the connection's task polls it with the handler's waker.
    handler: Waker,
    bodies: ReadAhead,
}

trait Fill: Send {
    /// Takes all frames that wait, as far as the connection's buffers have room.
    fn fill(&mut self);
}

impl<B: Body<Data = Bytes, Error: Send> + Unpin + Send> Fill for Buffer<B> {
    fn fill(&mut self) {
        while self.end.is_none()
            && self.bodies.0.has_room()
            && let Poll::Ready(polled) = Pin::new(&mut self.body).poll_frame(&mut Context::from_waker(&self.handler))
        {
            let Some(data) = polled.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) else {
                self.end = Some(polled);
                return;
            };
            self.bodies.0.count(data.len());
            match self.pieces.back_mut().filter(|piece| piece.len() + data.len() <= PIECE_BYTES) {
                Some(piece) => piece.extend_from_slice(data),
                None => self.pieces.push_back(data[..].into()),
            }
        }
    }
}

impl<B: Body> Drop for Buffer<B> {
    fn drop(&mut self) {
        self.pieces.iter().for_each(|piece| self.bodies.0.release(piece.len()));
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for BufferedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Polled<B>> {
        let mut buffer = self.0.lock();
        if let Some(piece) = buffer.pieces.pop_front() {
            buffer.bodies.0.release(piece.len());
            return Poll::Ready(Some(Ok(Frame::data(piece.freeze()))));
        }
        if let Some(end) = buffer.end.take() {
            return Poll::Ready(end);
        }
        buffer.handler.clone_from(context.waker());
        let polled = ready!(Pin::new(&mut buffer.body).poll_frame(context));
        if polled.is_none() {
            buffer.end = Some(None);
        }
        Poll::Ready(polled)
    }
}

/// A socket that pauses between small frames of HTTP/2. Other protocols pass unchanged.
pub struct Paced<R> {
    reader: R,
    bodies: ReadAhead,
    frames: FrameCounter,
    /// A yield to the runtime, during which new streams reach their handlers. hyper polls the socket again after each new stream.
    /// In this set, the yield ends only when the runtime wakes it.
    pause: Option<FuturesUnordered<BoxFuture<'static, ()>>>,
    /// What was read from the socket, but follows the pause.
    held: Bytes,
}

impl<R> Paced<R> {
    pub(crate) fn get_mut(&mut self) -> &mut R {
        &mut self.reader
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Paced<R> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Paced { reader, bodies, frames, pause, held } = self.get_mut();
        if let Some(yielding) = pause {
            ready!(yielding.poll_next_unpin(context));
            *pause = None;
            bodies.fill_buffers();
        }
        if held.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(reader).poll_read(context, buffer))?;
            let passed = before + frames.count(&buffer.filled()[before..]);
            *held = Bytes::copy_from_slice(&buffer.filled()[passed..]);
            buffer.set_filled(passed);
        } else {
            let passed = frames.count(&held[..held.len().min(buffer.remaining())]);
            buffer.put_slice(&held.split_to(passed));
        }
        if frames.small == FRAMES_BETWEEN_PAUSES {
            frames.small = 0;
            let yielding: BoxFuture<'static, ()> = Box::pin(tokio::task::yield_now());
            *pause = Some([yielding].into_iter().collect());
        }
        Poll::Ready(Ok(()))
    }
}

/// Follows the frames of a connection.
struct FrameCounter {
    /// The part of HTTP/2's preface that is still to come. `None` on other connections.
    preface: Option<&'static [u8]>,
    header: [u8; 9],
    header_bytes: usize,
    /// The rest of the current frame.
    skipped_bytes: usize,
    /// Small frames since the last pause.
    small: usize,
}

impl Default for FrameCounter {
    fn default() -> FrameCounter {
        FrameCounter { preface: Some(PREFACE), header: [0; 9], header_bytes: 0, skipped_bytes: 0, small: 0 }
    }
}

impl FrameCounter {
    /// Returns how many of the bytes come before the next pause.
    fn count(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() && self.small < FRAMES_BETWEEN_PAUSES {
            let Some(preface) = self.preface else { return bytes.len() };
            let step = self.skipped_bytes.clamp(1, bytes.len() - at);
            if !preface.is_empty() {
                self.preface = preface.strip_prefix(&[bytes[at]]);
            } else if self.skipped_bytes > 0 {
                self.skipped_bytes -= step;
            } else {
                self.add_to_header(bytes[at]);
            }
            at += step;
        }
        at
    }

    fn add_to_header(&mut self, byte: u8) {
        const DATA: u8 = 0;
        self.header[self.header_bytes] = byte;
        self.header_bytes = (self.header_bytes + 1) % self.header.len();
        if self.header_bytes == 0 {
            let [a, b, c, kind, ..] = self.header;
            self.skipped_bytes = u32::from_be_bytes([0, a, b, c]) as usize;
            self.small += usize::from(kind == DATA && self.skipped_bytes < SMALL_FRAME_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;
    use tokio::io::AsyncReadExt;

    /// Guards against bytes that a pause loses or repeats, wherever it falls in a read.
    #[tokio::test]
    async fn the_bytes_pass_unchanged() {
        let frame = |number: usize| {
            let length = number * 7 % 300;
            [&(length as u32).to_be_bytes()[1..], &[0, 0, 0, 0, 0, 1], &vec![number as u8; length]].concat()
        };
        let frames: Vec<u8> = (0..1_500).flat_map(frame).collect();
        for beginning in [PREFACE, b"POST / HTTP/1.1\r\n\r\n"] {
            let sent = [beginning, &frames].concat();
            for read_bytes in [1, 10, 5_000, 1 << 20] {
                let (mut paced, mut piece) = (ReadAhead::default().pace(&sent[..]), vec![0; read_bytes]);
                let mut received = Vec::new();
                while let count @ 1.. = paced.read(&mut piece).await.unwrap() {
                    received.extend_from_slice(&piece[..count]);
                }
                assert!(received == sent, "reads of {read_bytes} bytes");
            }
        }
    }

    /// Guards against a client that fills the memory while its handlers are busy, and against room that never comes back.
    #[test]
    fn the_buffers_of_a_connection_are_bounded() {
        let frames = || futures::stream::repeat(Ok::<_, Infallible>(Bytes::from_static(&[7; 128])));
        let bodies = ReadAhead::default();
        let buffered_bytes = || bodies.0.buffered_bytes.load(Ordering::Relaxed);
        let mut endless = [(); 3].map(|()| bodies.buffer(axum::body::Body::from_stream(frames())));
        bodies.fill_buffers();
        assert_eq!(buffered_bytes(), BUFFERED_BYTES_MAX);
        assert!(Pin::new(&mut endless[0]).poll_frame(&mut Context::from_waker(Waker::noop())).is_ready());
        assert_eq!(buffered_bytes(), BUFFERED_BYTES_MAX - PIECE_BYTES);
        drop(endless);
        assert_eq!(buffered_bytes(), 0);
    }
}
