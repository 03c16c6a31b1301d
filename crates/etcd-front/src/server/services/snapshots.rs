//! Sends a state as a snapshot of etcd, as fast as the client reads it.

use crate::api::{SnapshotResponse, header};
use crate::machine::{Snapshot, State};
use crate::refusal::Refusal;
use crate::server::limits::permits::Permit;
use futures::{Stream, stream};
use std::io::{self, BufWriter, Write};
use tokio::sync::mpsc;

const PAGE_BYTES: usize = 4096;
/// It is sent in one piece.
const BLOB_BYTES: usize = 28 << 10;

struct Responses<'a> {
    sender: &'a mpsc::Sender<SnapshotResponse>,
    revision: i64,
    remaining_bytes: u64,
}

impl Write for Responses<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let blob = bytes[..bytes.len().min(BLOB_BYTES)].to_vec();
        let count = blob.len();
        self.remaining_bytes = self.remaining_bytes.saturating_sub(count as u64);
        let response = SnapshotResponse {
            header: header(self.revision),
            remaining_bytes: self.remaining_bytes,
            blob: blob.into(),
        };
        self.sender.blocking_send(response).map(|()| count).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// It takes a thread, which keeps the permit until the client has all of it or has left. P52 (own load): that is none of the runtime's
/// threads, which all namespaces need for their writes.
pub(crate) fn responses(state: State, permit: Permit) -> Result<impl Stream<Item = SnapshotResponse>, Refusal> {
    let (sender, mut responses) = mpsc::channel(4);
    let thread = std::thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
        let (_permit, open) =
            (permit, |remaining_bytes| Responses { sender: &sender, revision: state.revision, remaining_bytes });
        let hash = Snapshot::of(&state).write(PAGE_BYTES, |bytes| BufWriter::with_capacity(BLOB_BYTES, open(bytes)))?;
        open(0).write_all(&hash)
    });
    thread.map_err(|_| Refusal::TooManyRequests)?;
    Ok(stream::poll_fn(move |context| responses.poll_recv(context)))
}
