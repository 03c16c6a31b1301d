//! The clients for the other members, as openraft calls them.

use super::append_stream::append_all;
use super::group_types::{GroupTypes, Snapshot, Vote};
use super::member_list::MemberNode;
use super::messages::Candidacy;
use super::peer_client::{Appended, Method, PeerClient, PeerClients};
use super::snapshot_assembly::chunks;
use super::timing::{CHUNK_TIMEOUT, VOTE_TIMEOUT};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use std::time::Duration;

/// The pause before an unreachable member is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl RaftNetworkFactory<GroupTypes> for PeerClients {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &MemberNode) -> PeerClient {
        self.client(target, &node.address)
    }
}

/// openraft waits as long as these calls take, so each has a timeout of its own.
impl RaftNetworkV2<GroupTypes> for PeerClient {
    type SnapshotData = Vec<u8>;

    async fn append_entries(&mut self, request: AppendEntriesRequest<GroupTypes>, _: RPCOption) -> Appended {
        self.append(request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<GroupTypes>>>
    where
        S: Stream<Item = AppendEntriesRequest<GroupTypes>> + Send + Unpin + 'static,
    {
        std::future::ready(Ok(append_all(self, requests))).boxed()
    }

    /// After a failure, openraft calls this again, and the snapshot is sent from its beginning.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancelled: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<GroupTypes>, StreamingError<GroupTypes>> {
        let send = async {
            for chunk in chunks(vote, snapshot) {
                let theirs: Vote = self.call(Method::InstallSnapshot, chunk, CHUNK_TIMEOUT).await?;
                if theirs > vote {
                    return Ok(SnapshotResponse { vote: theirs });
                }
            }
            Ok(SnapshotResponse { vote })
        };
        tokio::select! {
            sent = send => sent,
            closed = cancelled => Err(closed.into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<GroupTypes>,
        _: RPCOption,
    ) -> Result<VoteResponse<GroupTypes>, RPCError<GroupTypes>> {
        self.call(Method::Vote, Candidacy { vote: request.vote, last_log: request.last_log_id }, VOTE_TIMEOUT).await
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_PAUSE)))
    }
}
