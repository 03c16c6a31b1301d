//! What every workload does, and help with reading its keys back at the end.

use super::workload_client::WorkloadClient;
use crate::error::Error;
use check::report::{Verdict, WorkloadResult};
use client::Client;
use futures::future::BoxFuture;
use futures::stream;
use futures::stream::{StreamExt, TryStreamExt};
use std::sync::Arc;

/// A kind of load together with its correctness check.
pub(crate) trait Workload: Send + Sync {
    /// Runs one client until the load ends.
    fn client(self: Arc<Self>, worker: WorkloadClient) -> BoxFuture<'static, ()>;

    /// Reads the final state, after all clients have finished.
    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>>;

    /// Checks all recorded answers. This may take long and blocks.
    fn verdict(&self, name: &str) -> WorkloadResult;

    /// The number of successful changes. Without any, the workload has proved nothing.
    fn effects(&self) -> usize;
}

const READ_AT_A_TIME: usize = 128;

/// The result of a workload whose final state is unknown.
pub(super) fn never_read_back(name: &str, operations: usize) -> WorkloadResult {
    WorkloadResult {
        name: name.to_owned(),
        operations: operations as u64,
        verdict: Verdict::Undecided,
        sentence: "the final state could not be read".to_owned(),
        violation: None,
    }
}

/// Reads several keys and returns their values in the same order.
pub(super) async fn read_all(client: &Client, keys: Vec<String>) -> Result<Vec<Option<client::Found>>, Error> {
    let read = |key: String| async move { client.get(key).await.map_err(Error::from) };
    stream::iter(keys).map(read).buffered(READ_AT_A_TIME).try_collect().await
}
