//! Sends a state as a snapshot of etcd, as fast as the client reads it.

use super::call::{Call, Output};
use super::service::{STORAGE_VERSION, Service};
use crate::api::{SnapshotResponse, header};
use crate::machine::{Snapshot, State};
use crate::refusal::Refusal;
use crate::server::limits::permits::Permit;
use futures::{Stream, StreamExt, stream};
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use tokio::sync::mpsc;

const PAGE_BYTES: usize = 4096;
/// Small enough for a response to be sent in one piece.
const BLOB_BYTES: usize = 28 << 10;

impl Service {
    pub(super) async fn snapshot(self: Arc<Self>, call: Arc<Call>) -> Result<Output, Refusal> {
        let snapshot = self.namespace.current().await?;
        let permit = self.limits.snapshot()?;
        self.rights(&call, call.method.needs(), &snapshot)?.manage()?;
        let responses = responses(snapshot.state.clone(), permit)?;
        let namespace_id = snapshot.head.id;
        let send = move |response| {
            let service = self.clone();
            let call = call.clone();
            async move {
                service.wait_for_rates().await?;
                match service.namespace.published() {
                    Ok(newest) => service.rights(&call, call.method.needs(), &newest)?.manage()?,
                    Err(_) => service.check(&call, call.method.needs())?,
                }
                Ok(service.encode(&call, response, namespace_id).await)
            }
        };
        Ok(responses.then(send).boxed())
    }
}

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
            version: STORAGE_VERSION.to_owned(),
        };
        self.sender.blocking_send(response).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts a thread, which keeps the permit until the client has the whole snapshot or has left.
///
/// P52 (own load): it is not one of the runtime's threads, because all namespaces need those for their writes.
fn responses(state: State, permit: Permit) -> Result<impl Stream<Item = SnapshotResponse>, Refusal> {
    let (sender, mut responses) = mpsc::channel(4);
    let thread = std::thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
        let _permit = permit;
        let open = |remaining_bytes| Responses { sender: &sender, revision: state.revision, remaining_bytes };
        let hash = Snapshot::of(&state).write(PAGE_BYTES, |bytes| BufWriter::with_capacity(BLOB_BYTES, open(bytes)))?;
        open(0).write_all(&hash)
    });
    thread.map_err(|_| Refusal::TooManyRequests)?;
    Ok(stream::poll_fn(move |context| responses.poll_recv(context)))
}
