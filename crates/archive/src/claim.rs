//! Whether an archiver may use its target, and under which name the cluster knows the archive.

use crate::archiver::{Archiver, LEASE_TTL, Run};
use crate::block::Point;
use crate::catalog::Catalog;
use crate::error::Error;
use crate::moment::GAP_MS;
use crate::naming::Names;
use crate::pack::{self, Label, Origin, Pack};
use crate::reader::Reader;
use crate::retention::Retention;
use crate::session::check_origin;
use client::Lineage;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::health::Task;

/// This many packs may be in flight when a volume is unmounted. They land on the disk below it.
const STRAY_PACKS_MAX: usize = 3;
/// An archiver holds this lock while it takes a name.
const NAMES_LOCK: &str = "_backup/names";
/// A new leader may not know the latest claims, so another archive may take the same name at any time.
const NAME_CHECK_EVERY: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Archiver {
    /// P46 (trouble is seen): the cluster remembers that this backup has had points. If they are gone, the path may lead to
    /// another disk, and only the operator can know.
    pub(crate) async fn claim_unless_vanished(&self, run: &Run) -> Result<Origin, Error> {
        if has_only_strays(&run.reader) || lacks_points(&run.reader).await? {
            let tasks = self.store.tasks().await?;
            if let Some(name) = self.with_names(run, &tasks, |names| names.vanished().map(str::to_owned)) {
                run.name.replace(Some(name.clone()));
                return Err(Error::Vanished(name));
            }
        }
        let origin = self.claim(run).await?;
        if has_only_strays(&run.reader) {
            // The operator has accepted the loss. Without this, a restart within the next few points would ask her again.
            self.found(&run.reader, origin, self.store.lineage().await?.time_ms).await?;
        }
        self.take_name(run, origin).await?;
        Ok(origin)
    }

    /// P69 (names are not identity): the cluster knows the archive under a name of its own before the archiver writes a point. So
    /// `dhtctl status` misses the archiver, however early it dies.
    async fn take_name(&self, run: &Run, origin: Origin) -> Result<(), Error> {
        let has_points = run.reader.last_point().await?.is_some();
        let mut lock = None;
        let name = loop {
            let tasks = self.store.tasks().await?;
            if lock.is_some() {
                // The name's owner may have founded this very target, at the same time as this archiver.
                run.reader.refresh().await?;
            }
            run.note_archives();
            let name = self.name_for(run, &tasks);
            let claim =
                |names: Names<'_>| names.claim(&name, origin.archive).filter(|_| names.lacks_claim(&name, has_points));
            match self.with_names(run, &tasks, claim) {
                None => break name,
                // The last report wins, so only one archiver at a time may look for a free name.
                Some(_) if lock.is_none() => lock = Some(self.store.lock(NAMES_LOCK, LEASE_TTL).await?),
                Some(claim) => {
                    self.store.report(claim).await?;
                    break name;
                }
            }
        };
        drop(lock);
        let task = self.progress.borrow().task(&name);
        self.set_name(run, name);
        Ok(self.store.report(task).await?)
    }

    /// Checks that the target is this cluster's archive, or makes it one if it is empty.
    pub(crate) async fn claim(&self, run: &Run) -> Result<Origin, Error> {
        let reader = &run.reader;
        let catalog = reader.catalog();
        let unreadable_object = catalog.foreign_object.as_ref().or(catalog.damaged.first());
        if catalog.origin().is_none()
            && let Some(name) = unreadable_object
        {
            return Err(Error::Usage(format!("it is not empty, but has {name}; choose another target")));
        }
        let lineage = self.store.lineage().await?;
        if let Some(origin) = catalog.origin() {
            check_origin(origin, &lineage)?;
            if let Some(last) = reader.last_point().await? {
                self.check_addresses(run, &last, &lineage).await?;
            }
            return Ok(origin);
        }
        let origin =
            Origin { archive: self.store.random(), cluster: lineage.cluster, partitions: self.store.partitions() };
        self.target.prepare()?;
        self.found(reader, origin, lineage.time_ms).await?;
        // Another archiver may have claimed the target at the same time.
        Ok(reader.catalog().origin().unwrap_or(origin))
    }

    /// Writes the pack with which an archive begins: it is empty, and follows no other.
    async fn found(&self, reader: &Reader, origin: Origin, time_ms: u64) -> Result<(), Error> {
        let retention = Retention::new(self.keep.unwrap_or(self.keep_by_default), 0);
        let label = Label::new(origin, time_ms, 0, retention);
        let pack = self.target.encode(&label, Vec::new());
        let name = pack::new_name(time_ms, self.store.random());
        reader.write(&name, &pack).await?;
        reader.refresh().await
    }

    /// P69 (names are not identity): a cluster with other addresses than the last point may be a copy. Only the operator can know.
    async fn check_addresses(&self, run: &Run, last: &Point, lineage: &Lineage) -> Result<(), Error> {
        let is_from_here = |point: &Point| point.viewleaders.iter().any(|it| lineage.viewleaders.contains(it));
        if is_from_here(last) {
            return Ok(());
        }
        let tasks = self.store.tasks().await?;
        run.note_archives();
        let (name, addresses) = (self.choose_name(run, &tasks), last.viewleaders.join(","));
        if !self.with_names(run, &tasks, |names| names.is_forgotten(&name)) {
            // Another archiver of this cluster may just have written its first point here, and then removed the mark.
            run.reader.refresh().await?;
            let has_moved_in = run.reader.last_point().await?.is_some_and(|last| is_from_here(&last));
            return if has_moved_in { Ok(()) } else { Err(Error::Moved { addresses, name }) };
        }
        // She may have meant to give the backup up, in a copy whose original still runs.
        if lineage.time_ms.abs_diff(last.time_ms) < GAP_MS {
            return Err(Error::Interrupted(format!(
                "it waits until the cluster at {addresses} has written no point for two minutes; if this one is a copy, choose another target"
            )));
        }
        Ok(())
    }

    fn with_names<T>(&self, run: &Run, tasks: &[Task], look: impl FnOnce(Names<'_>) -> T) -> T {
        look(Names { tasks, target: &self.target, archives: &run.archives.borrow() })
    }

    fn name_for(&self, run: &Run, tasks: &[Task]) -> String {
        let archive = run.reader.catalog().origin().map_or(0, |origin| origin.archive);
        self.with_names(run, tasks, |names| names.choose(run.name.borrow().as_deref(), archive))
    }

    fn set_name(&self, run: &Run, name: String) {
        if run.name.borrow().as_ref() != Some(&name) && name != self.target.name() {
            tracing::info!("another archive has the same name, so the cluster knows this one as {name}");
        }
        run.name.replace(Some(name));
    }

    fn choose_name(&self, run: &Run, tasks: &[Task]) -> String {
        let name = self.name_for(run, tasks);
        self.set_name(run, name.clone());
        name
    }

    /// Makes the cluster remember whose name it is, or takes another name. A standby follows the archiver that runs.
    pub(crate) async fn keep_name(&self, run: &Run) -> Infallible {
        loop {
            let pause = match self.check_name(run).await {
                Ok(()) => NAME_CHECK_EVERY,
                Err(_) => RETRY_PAUSE,
            };
            let is_current = self.progress.borrow().current_at.is_some();
            let mut progress = self.progress.subscribe();
            tokio::select! {
                biased;
                _ = progress.wait_for(|progress| progress.current_at.is_some()), if !is_current => {}
                () = sleep(pause) => {}
            }
        }
    }

    async fn check_name(&self, run: &Run) -> Result<(), client::Error> {
        let tasks = self.store.tasks().await?;
        let Some(Origin { archive, .. }) = run.reader.catalog().origin() else { return Ok(()) };
        if run.name.borrow().is_none() {
            return Ok(());
        }
        run.note_archives();
        let name = self.choose_name(run, &tasks);
        let is_current = self.progress.borrow().current_at.is_some();
        match self.with_names(run, &tasks, |names| names.claim(&name, archive)) {
            Some(claim) if is_current => self.store.report(claim).await,
            _ => Ok(()),
        }
    }
}

fn has_few_packs(catalog: &Catalog) -> bool {
    catalog.packs.len() <= STRAY_PACKS_MAX && catalog.unreadable.is_empty()
}

/// Whether the catalog has the pack that [`Archiver::found`] writes.
fn is_founded(catalog: &Catalog) -> bool {
    catalog.packs.values().any(|pack| pack.entries.is_empty() && pack.label.follows.is_empty())
}

/// One stray pack may have all keys of a small cluster, and so a restorable point. But a new pack names the pack before it, and a
/// merged one is never the last of an archive.
fn has_only_strays(reader: &Reader) -> bool {
    let (catalog, missing) = (reader.catalog(), reader.findings().missing);
    let lacks_predecessor = |pack: &Arc<Pack>| pack.label.follows.iter().any(|(_, name)| missing.contains(name));
    let is_torn_off = |packs: Vec<Arc<Pack>>| {
        !packs.is_empty() && packs.iter().find(|pack| pack.label.replaces.is_empty()).is_none_or(lacks_predecessor)
    };
    has_few_packs(&catalog) && !is_founded(&catalog) && is_torn_off(catalog.in_order())
}

/// Whether the target is empty, or has only a few packs that make no point.
async fn lacks_points(reader: &Reader) -> Result<bool, Error> {
    if !has_few_packs(&reader.catalog()) || reader.restorable().await?.iter().any(|(_, is_whole)| *is_whole) {
        return Ok(false);
    }
    // P67 (damage is healed): one damaged block can ruin all points of a young archive. It is still on the right disk.
    Ok(!is_founded(&reader.catalog()) || reader.findings().damaged.is_empty())
}
