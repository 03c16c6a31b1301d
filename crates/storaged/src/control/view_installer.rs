//! Writes each view to disk, then passes it to the shards and services. P5 (views move forward): a view is durable before
//! anything acts on it.
//!
//! While one view is being written, newer ones replace each other: only the newest is written next. Usually only what has
//! changed is written. The whole view follows when the log begins a new segment ([`LogTrimmer`](crate::store::log_trimmer)).

use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::basics::identity::AcceptedIdentity;
use crate::control::ViewleaderEvent;
use crate::messaging::shard_inbox::{ShardInput, Shards};
use crate::store::disk;
use crate::store::disk::shared_log::{self, SharedLog};
use crate::store::engine_threads::snapshot_reader::SnapshotReader;
use crate::store::log_trimmer::RewriteView;
use daemon::DataDirectory;
use futures::future::{BoxFuture, Fuse, FusedFuture, FutureExt};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use types::{Epoch, LeaseId, View};
use wal::SegmentNumber;

pub(crate) struct ViewInstaller {
    pub(crate) directory: Arc<DataDirectory>,
    pub(crate) identity: AcceptedIdentity,
    pub(crate) log: Arc<dyn SharedLog>,
    pub(crate) shards: Shards,
    pub(crate) failure: Arc<NodeFailure>,
    pub(crate) snapshot_reader: SnapshotReader,
    /// The newest view on disk.
    pub(crate) durable: watch::Sender<Arc<View>>,
}

/// A write in progress. It yields the view, its segment, and the log trimmer's request if there is one. `None`: a write has failed.
type Writing = BoxFuture<'static, Option<(Arc<View>, SegmentNumber, Option<RewriteView>)>>;

impl ViewInstaller {
    /// Works until the node ends.
    pub(crate) async fn run(
        self,
        mut events: mpsc::Receiver<ViewleaderEvent>,
        mut rewrites: mpsc::Receiver<RewriteView>,
    ) {
        // The newest view that was written or is being written, and a newer one that waits.
        let mut newest: Epoch = self.durable.borrow().epoch;
        let mut waiting: Option<Arc<View>> = None;
        self.snapshot_reader.set_bytes_per_second_max(self.durable.borrow().fill_bytes_per_second);
        let mut writing: Fuse<Writing> = Fuse::terminated();
        loop {
            if writing.is_terminated()
                && let Some(view) = waiting.take()
            {
                newest = view.epoch;
                writing = self.write(view, None).fuse();
            }
            tokio::select! {
                event = events.recv() => match event {
                    Some(ViewleaderEvent::View(view)) => {
                        if !view.nodes.contains_key(&self.identity.node) {
                            self.failure.report(Error::Removed(self.identity.node));
                        } else if view.epoch > waiting.as_ref().map_or(newest, |waiting| waiting.epoch) {
                            waiting = Some(view);
                        }
                    }
                    Some(event) => self.pass_on(event).await,
                    None => return,
                },
                Some(rewrite) = rewrites.recv(), if writing.is_terminated() => {
                    let view = self.durable.borrow().clone();
                    writing = self.write(view, Some(rewrite)).fuse();
                }
                written = &mut writing, if !writing.is_terminated() => match written {
                    Some((view, _, None)) => self.install(view).await,
                    Some((_, segment, Some(rewrite))) => {
                        // The log trimmer ends only when the node ends.
                        let _ended = rewrite.send(segment);
                    }
                    // A write failed, which ends the node.
                    None => return std::future::pending().await,
                },
            }
        }
    }

    /// Writes what has changed since the view on disk. For a `rewrite`, writes the whole view, so that the old segment can be deleted.
    fn write(&self, view: Arc<View>, rewrite: Option<RewriteView>) -> Writing {
        let (log, directory, failure) = (self.log.clone(), self.directory.clone(), self.failure.clone());
        let before = rewrite.is_none().then(|| self.durable.borrow().clone());
        async move {
            disk::raise_level(&directory, &view).await.map_err(|error| failure.report(error)).ok()?;
            let segment = shared_log::write_view(log.as_ref(), before.as_deref(), &view).await?;
            Some((view, segment, rewrite))
        }
        .boxed()
    }

    /// Passes a view that is on disk to the services and the shards.
    async fn install(&self, view: Arc<View>) {
        tracing::info!(epoch = %view.epoch, nodes = view.nodes.len(), has_map = view.has_map(), "a new view");
        metrics::gauge!("storaged_epoch").set(view.epoch.0 as f64);
        self.snapshot_reader.set_bytes_per_second_max(view.fill_bytes_per_second);
        // P17 (confirmed reads): the router must stop vouching for old terms before any replica promises a new one.
        self.durable.send_replace(view.clone());
        self.shards.broadcast(|| ShardInput::View(view.clone())).await;
    }

    async fn pass_on(&self, event: ViewleaderEvent) {
        match event {
            // `run` takes views.
            ViewleaderEvent::View(_) => {}
            ViewleaderEvent::Accepted { cluster, node, accepted_at } => {
                let known = &self.identity;
                if (cluster, node, accepted_at) != (known.cluster, known.node, known.accepted_at) {
                    // P20 (node registration): a retried registration gets the same answer.
                    let was = known.accepted_at;
                    self.failure
                        .report(Error::Refused(format!("they accepted this start at {was}, and now at {accepted_at}")));
                }
            }
            ViewleaderEvent::ForReplica(partition, event) => {
                self.shards.of(partition).send(ShardInput::ForReplica(partition, event)).await;
            }
            ViewleaderEvent::DeleteLeaseKeys(places) => {
                for (lease, partition) in places {
                    let event = Box::new(replcore::Event::DeleteKeysOf { lease });
                    self.shards.of(partition).send(ShardInput::ForReplica(partition, event)).await;
                }
            }
            ViewleaderEvent::LeasesEnded(leases) => {
                let leases: Arc<[LeaseId]> = leases.into();
                self.shards.broadcast(|| ShardInput::LeasesEnded(leases.clone())).await;
            }
            ViewleaderEvent::GrantsEnded(ended) => {
                let ended = Arc::new(ended);
                self.shards.broadcast(|| ShardInput::GrantsEnded(ended.clone())).await;
            }
            ViewleaderEvent::FencingTokensIssued => self.shards.broadcast(|| ShardInput::FencingTokensIssued).await,
            ViewleaderEvent::Refused(why) => self.failure.report(Error::Refused(why)),
        }
    }
}
