//! What a storage node keeps in its data directory. A start opens all of it, and checks that the parts fit together.
//!
//! ```text
//! LOCK           held while the node runs
//! identity       cluster, node id, number of starts
//! starts         where the log ended at the latest starts
//! marks          how far the other nodes have confirmed their logs
//! viewleaders    the addresses of the viewleaders that the node has last met
//! wal/           the write-ahead log
//! state/         the engine
//! users          the cluster's users
//! first-numbers  where versions and fencing tokens began, after a restore
//! verification   the progress and the findings of the scrub
//! audit.…        the audit log
//! ```

pub(crate) mod own_history;
pub(crate) mod recovery;
mod replayed_view;
pub(crate) mod segment_index;
pub(crate) mod shared_log;
pub(crate) mod stale_copy;

use crate::basics::config::Config;
use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::basics::identity::{AcceptedIdentity, Identity};
use crate::store::disk::own_history::OwnHistory;
use crate::store::disk::recovery::{RecoveredPartition, ReplayedLog};
use crate::store::disk::shared_log::WalSharedLog;
use daemon::{DataDirectory, KnownMarks};
use engine::Engine;
use std::path::Path;
use std::sync::Arc;
use types::View;
use wal::WalOptions;

/// The opened directory of a node that the viewleaders have not accepted yet.
pub(crate) struct NodeDisk {
    pub(crate) identity: Identity,
    pub(crate) history: Arc<OwnHistory>,
    pub(crate) marks: KnownMarks,
    pub(crate) replayed: ReplayedLog,
    pub(crate) log: Arc<WalSharedLog>,
    pub(crate) engine: Arc<dyn Engine>,
}

/// The opened directory of an accepted node: its view is durable, its partitions are read.
pub(crate) struct JoinedDisk {
    pub(crate) directory: Arc<DataDirectory>,
    pub(crate) identity: AcceptedIdentity,
    pub(crate) history: Arc<OwnHistory>,
    pub(crate) marks: KnownMarks,
    pub(crate) view: Arc<View>,
    pub(crate) partitions: Vec<RecoveredPartition>,
    pub(crate) log: Arc<WalSharedLog>,
    pub(crate) engine: Arc<dyn Engine>,
}

impl NodeDisk {
    /// Opens everything, and counts this start.
    ///
    /// # Errors
    /// One line: what is damaged, full or in use, and what to do.
    pub(crate) async fn open(
        config: &Config,
        directory: DataDirectory,
        failure: Arc<NodeFailure>,
    ) -> Result<(NodeDisk, Arc<DataDirectory>), Error> {
        let options = WalOptions { segment_bytes: config.segment_bytes, ..WalOptions::default() };
        let files = config.environment.log_files.clone();
        let (engine, engine_kind) = (config.engine.clone(), config.engine_kind);
        let cache_bytes = config.memory().cache() as u64;
        blocking(move || {
            let directory = Arc::new(directory);
            let (replayed, writer) = recovery::open_log(files, &directory, options, failure.clone())?;
            let rest = || {
                let engine = match engine {
                    Some(engine) => engine,
                    None => recovery::open_engine(&directory.path().join("state"), engine_kind, cache_bytes)?,
                };
                let identity = Identity::begin(&directory)?;
                check(directory.path(), &identity, &replayed)?;
                if let Some(why) = replayed.view.gap() {
                    tracing::error!(why, "the newest view on disk can't be read; the viewleaders will send it again");
                }
                let history = OwnHistory::begin(&directory, identity.incarnation, replayed.position.clone(), failure)?;
                Ok((engine, identity, Arc::new(history)))
            };
            match rest() {
                Ok((engine, identity, history)) => {
                    let log = Arc::new(WalSharedLog::new(writer, replayed.position.clone()));
                    let marks = KnownMarks::open(&directory);
                    Ok((NodeDisk { identity, history, marks, replayed, log, engine }, directory))
                }
                Err(error) => {
                    // The first error is the one that matters.
                    let _second = writer.shutdown();
                    Err(error)
                }
            }
        })
        .await
    }

    /// Once the node is accepted: writes its view and, the first time, its ID. Then reads its partitions.
    ///
    /// # Errors
    /// As [`NodeDisk::open`].
    pub(crate) async fn join(
        self,
        directory: &Arc<DataDirectory>,
        accepted: &AcceptedIdentity,
        view: Arc<View>,
    ) -> Result<JoinedDisk, Error> {
        let NodeDisk { identity, history, marks, replayed, log, engine } = self;
        raise_level(directory, &view).await?;
        // The view is written first, because an identity without a view would look like a lost log.
        let known = replayed.view.newest().filter(|_| replayed.view.gap().is_none()).cloned();
        if known.as_ref().is_none_or(|known| known.epoch < view.epoch || known.cluster != view.cluster) {
            let written = shared_log::write_view(log.as_ref(), known.as_deref(), &view).await;
            // The log itself reports why it failed.
            written.ok_or(Error::Wal(wal::WalError::Failed))?;
        }
        let accepted = *accepted;
        let (directory, directory_to_join) = (directory.clone(), directory.clone());
        let engine_to_read = engine.clone();
        let partitions = blocking(move || {
            if !identity.has_joined() {
                identity.join(&directory_to_join, accepted.cluster, accepted.node)?;
            }
            Ok(replayed.join(engine_to_read.as_ref())?)
        })
        .await?;
        Ok(JoinedDisk { directory, identity: accepted, history, marks, view, partitions, log, engine })
    }

    /// Closes the directory of a node that was never accepted.
    ///
    /// # Errors
    /// [`Error::Wal`] if the log failed.
    pub(crate) async fn close(self) -> Result<(), Error> {
        close(self.log, self.engine).await
    }
}

/// # Errors
/// [`Error::Wal`] if the log failed.
pub(crate) async fn close(log: Arc<WalSharedLog>, engine: Arc<dyn Engine>) -> Result<(), Error> {
    blocking(move || {
        let closed = log.writer().shutdown();
        drop(engine);
        Ok(closed?)
    })
    .await
}

/// P83 (protocol level): marks the directory with the level of a view, before that view is written.
///
/// # Errors
/// [`Error`] if the mark can't be written.
pub(crate) async fn raise_level(directory: &Arc<DataDirectory>, view: &View) -> Result<(), Error> {
    let (directory, level) = (directory.clone(), view.level);
    if level <= directory.level() {
        return Ok(());
    }
    blocking(move || Ok(directory.raise_level(level)?)).await
}

/// P1 (committed state only): a node must not start from parts of different directories, because it would forget promises.
pub(crate) fn check(path: &Path, identity: &Identity, replayed: &ReplayedLog) -> Result<(), Error> {
    let mixed = |reason: &str| Err(Error::MixedDirectory { path: path.to_owned(), reason: reason.to_owned() });
    match (identity.has_joined(), replayed.view.newest()) {
        (true, None) if replayed.view.gap().is_none() => {
            mixed("it has joined a cluster, but its write-ahead log is empty")
        }
        (true, Some(view)) if view.cluster != identity.cluster => {
            mixed("its identity and its write-ahead log are of different clusters")
        }
        (false, _) if replayed.has_partitions() => mixed("it has a write-ahead log, but no identity"),
        _ => Ok(()),
    }
}

/// Runs `work` on one of tokio's threads for blocking calls.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(outcome) => outcome,
        Err(error) => Err(Error::Bug(format!("blocking work did not end: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use doubles::MemoryEngine;
    use types::{ClusterId, Epoch, NodeId, PartitionCount, ProtocolLevel};

    const CLUSTER: ClusterId = ClusterId(7);

    fn view(epoch: u64) -> Arc<View> {
        let mut view = View::new(CLUSTER, PartitionCount::new(4).unwrap(), 1);
        view.epoch = Epoch(epoch);
        Arc::new(view)
    }

    async fn open(config: &Config) -> (NodeDisk, Arc<DataDirectory>) {
        // The log's thread may still hold the lock.
        let directory = loop {
            match DataDirectory::open(&config.data_dir) {
                Ok(directory) => break directory,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        NodeDisk::open(config, directory, Arc::default()).await.unwrap()
    }

    /// P83 (protocol level). Guards against a view of a later level in a directory that 0.7 accepts.
    #[tokio::test]
    async fn the_directory_gets_the_level_of_the_first_view() {
        let root = tempfile::tempdir().unwrap();
        let mut config = Config::new(vec!["host:1".to_owned()], root.path().to_owned());
        config.engine = Some(Arc::new(MemoryEngine::new()));
        for (epoch, level) in [(2, ProtocolLevel::V0_7), (3, ProtocolLevel::V0_8)] {
            let (disk, directory) = open(&config).await;
            let incarnation = disk.identity.incarnation;
            let accepted = AcceptedIdentity {
                cluster: CLUSTER,
                node: NodeId(1),
                incarnation,
                accepted_at: Epoch(1),
                boot: types::BootId(7),
            };
            let view = Arc::new(View { level, ..View::clone(&view(epoch)) });
            let joined = disk.join(&directory, &accepted, view).await.unwrap();
            assert_eq!(directory.level(), level);
            close(joined.log, joined.engine).await.unwrap();
        }
        let (disk, _directory) = open(&config).await;
        assert_eq!(disk.replayed.view.newest().unwrap().level, ProtocolLevel::V0_8);
        disk.close().await.unwrap();
    }

    /// Guards against a node that can't start because a change of the view is missing on its disk, and against one that
    /// continues from a wrong view.
    #[tokio::test]
    async fn a_view_that_is_lost_is_written_again_when_the_viewleaders_have_sent_it() {
        let root = tempfile::tempdir().unwrap();
        let mut config = Config::new(vec!["host:1".to_owned()], root.path().to_owned());
        config.engine = Some(Arc::new(MemoryEngine::new()));
        let (disk, directory) = open(&config).await;
        let incarnation = disk.identity.incarnation;
        let accepted = AcceptedIdentity {
            cluster: CLUSTER,
            node: NodeId(1),
            incarnation,
            accepted_at: Epoch(1),
            boot: types::BootId(7),
        };
        let joined = disk.join(&directory, &accepted, view(2)).await.unwrap();
        for (before, now) in [(2, 3), (4, 5)] {
            let written = shared_log::write_view(joined.log.as_ref(), Some(&view(before)), &view(now)).await;
            assert!(written.is_some());
        }
        close(joined.log, joined.engine).await.unwrap();
        drop((directory, joined.directory));

        let (disk, directory) = open(&config).await;
        assert_eq!(disk.replayed.view.newest(), Some(&view(3)));
        assert!(disk.replayed.view.gap().is_some());
        let joined = disk.join(&directory, &accepted, view(5)).await.unwrap();
        close(joined.log, joined.engine).await.unwrap();
        drop((directory, joined.directory));

        let (disk, _directory) = open(&config).await;
        assert_eq!((disk.replayed.view.newest(), disk.replayed.view.gap()), (Some(&view(5)), None));
        disk.close().await.unwrap();
    }
}
