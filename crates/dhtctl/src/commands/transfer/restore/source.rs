//! What is restored: a backup in files, or one point of an archive.

use super::files::{PARTITIONS_AT_ONCE, check_files, read_final_lines};
use crate::commands::transfer::backup::manifest::{self, Manifest};
use crate::commands::transfer::backup::setup::Setup;
use crate::commands::transfer::key_lines::KeyLine;
use crate::commands::transfer::{moments, targets};
use crate::terminal::output;
use archive::{Expiry, Point, Reader, Record, Target};
use daemon::Failure;
use futures::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use types::{LeaseId, Lifetime, PartitionId, Seq};

/// Lines that are read ahead in each partition.
const LINES_WAITING_MAX: usize = 16;
/// A follower writes a point at least once a minute. If there is none for longer, it didn't run.
pub(super) const GAP_MS: u64 = 120_000;

pub(super) enum Backup {
    Files(PathBuf, Box<Manifest>),
    Archive(String, Box<Reader>),
}

impl Backup {
    pub(super) async fn open(path: &Path, key_file: Option<&Path>) -> Result<Backup, Failure> {
        let files = || Manifest::read(path).map(|manifest| Backup::Files(path.to_owned(), manifest.into()));
        if path.join(manifest::FILE).exists() {
            let plain = || targets::failure(&path.display().to_string(), archive::Error::NotEncrypted);
            return if key_file.is_some() { Err(plain()) } else { files() };
        }
        let target = targets::open(path, key_file)?;
        let name = target.name().to_owned();
        let reader = Reader::open(target).await.map_err(|error| targets::failure(&name, error))?;
        match (reader.cluster().await, reader.findings().await.text()) {
            (Some(_), _) => Ok(Backup::Archive(name, reader.into())),
            (None, Some(findings)) => Err(Failure::unavailable(format!("{name}: {findings}; use another backup"))),
            (None, None) if Target::is_url(path) => {
                Err(Failure::usage(format!("there is no backup at {name}; check the prefix")))
            }
            // That says what it lacks.
            (None, None) => files(),
        }
    }

    /// Empty for a backup in files that doesn't tell its time.
    pub(super) async fn times_ms(&self) -> Vec<u64> {
        match self {
            Backup::Files(_, manifest) => Vec::from_iter(manifest.setup.as_ref().and_then(|setup| setup.time_ms)),
            Backup::Archive(_, reader) => reader.times_ms().await,
        }
    }

    /// The last point up to a time, or the last of all.
    pub(super) async fn at(self, wanted_ms: Option<u64>) -> Result<Source, Failure> {
        let times_ms = self.times_ms().await;
        let time_ms = wanted_ms.map(|wanted_ms| choose(&times_ms, wanted_ms)).transpose()?.or(times_ms.last().copied());
        let (name, reader) = match self {
            Backup::Files(directory, manifest) => {
                let (cluster, setup) = (manifest.cluster.clone(), manifest.setup.clone());
                return Ok(Source { cluster, setup, time_ms, kind: Kind::Files(directory, manifest) });
            }
            Backup::Archive(name, reader) => (name, reader),
        };
        let findings = reader.findings().await.text();
        let no_point = || {
            Failure::unavailable(format!(
                "{name} has no point to restore: {}",
                findings.as_deref().unwrap_or("its first copy is unfinished")
            ))
        };
        let point =
            reader.point(time_ms.ok_or_else(no_point)?).await.map_err(|error| targets::failure(&name, error))?;
        findings.iter().for_each(|findings| output::note(&format!("warning: {findings}, so points are lost")));
        let setup = serde_json::from_str::<Setup>(&point.setup)
            .map_err(|error| error.to_string())
            .and_then(|it| it.users().map(|_| it));
        let setup = setup
            .map_err(|why| Failure::unavailable(format!("{name}: the users of this point can't be read: {why}")))?;
        let cluster = reader.cluster().await.unwrap_or_default().to_string();
        Ok(Source { cluster, setup: Some(setup), time_ms, kind: Kind::Archive(name, reader, point) })
    }
}

/// A point that is much older than the wanted time is probably not what the operator means.
fn choose(times_ms: &[u64], wanted_ms: u64) -> Result<u64, Failure> {
    let (earlier, later) = times_ms.split_at(times_ms.partition_point(|time_ms| *time_ms <= wanted_ms));
    let nearest = match (earlier.last().copied(), later.first().copied()) {
        (Some(before_ms), _) if wanted_ms - before_ms <= GAP_MS => return Ok(before_ms),
        (None, None) => return Err(Failure::usage("this backup doesn't tell its time; leave out --at")),
        (Some(before_ms), Some(after_ms)) => {
            format!("the nearest are {} and {}", moments::text(before_ms), moments::text(after_ms))
        }
        (Some(last_ms), None) => format!("its last is {}", moments::text(last_ms)),
        (None, Some(first_ms)) => format!("its first is {}", moments::text(first_ms)),
    };
    Err(Failure::usage(format!("the backup has no point for {}; {nearest}", moments::text(wanted_ms))))
}

pub(super) struct Source {
    pub(super) cluster: String,
    /// Backups of version 0.2 have none.
    pub(super) setup: Option<Setup>,
    pub(super) time_ms: Option<u64>,
    kind: Kind,
}

enum Kind {
    Files(PathBuf, Box<Manifest>),
    Archive(String, Box<Reader>, Point),
}

/// A key with a TTL gets the time that it had left.
fn line_of(Record { key, value, expiry, .. }: Record, point: &Point) -> KeyLine {
    let lifetime = match expiry {
        Expiry::Never => None,
        Expiry::At(time_ms) => Some(Lifetime::Milliseconds(time_ms.saturating_sub(point.time_ms).max(1))),
        Expiry::WithLease(lease) => Some(Lifetime::Lease(LeaseId(lease))),
    };
    KeyLine { key, value, lifetime, version: None }
}

impl Source {
    /// Tells it from all others. It has no spaces.
    pub(super) fn id(&self) -> String {
        match &self.kind {
            Kind::Files(_, manifest) => manifest.id(),
            Kind::Archive(.., point) => format!("{}-{}", self.cluster, point.time_ms),
        }
    }

    pub(super) fn partitions(&self) -> usize {
        match &self.kind {
            Kind::Files(_, manifest) => manifest.partitions.len(),
            Kind::Archive(.., point) => point.partitions(),
        }
    }

    /// The newest fencing token, and the newest version.
    pub(super) fn newest_numbers(&self) -> (u64, u64) {
        match &self.kind {
            Kind::Files(_, it) => {
                (it.tokens_issued, it.partitions.iter().map(|it| it.through).max().unwrap_or_default())
            }
            Kind::Archive(.., point) => (point.tokens_issued, point.version_max()),
        }
    }

    /// Reads all that a restore needs, so that it can't fail halfway.
    pub(super) async fn check(&self) -> Result<(), Failure> {
        let (name, reader, point) = match &self.kind {
            Kind::Files(directory, manifest) => return check_files(directory, manifest).await,
            Kind::Archive(name, reader, point) => (name, reader, point),
        };
        let checks =
            stream::iter(0..point.partitions() as u32).map(|id| reader.collect(point, PartitionId(id), |_| false));
        checks
            .buffer_unordered(PARTITIONS_AT_ONCE)
            .map_ok(drop)
            .try_collect()
            .await
            .map_err(|error| targets::failure(name, error))
    }

    /// The keys of one partition, each once. Call [`Source::check`] first.
    pub(super) fn lines(&self, index: usize) -> LocalBoxStream<'_, Result<KeyLine, Failure>> {
        match &self.kind {
            Kind::Archive(name, reader, point) => {
                let records = reader.records(point, PartitionId(index as u32));
                records
                    .map_ok(|record| line_of(record, point))
                    .map_err(|error| targets::failure(name, error))
                    .boxed_local()
            }
            Kind::Files(directory, manifest) => {
                let ((sender, mut lines), partition) = (mpsc::channel(LINES_WAITING_MAX), &manifest.partitions[index]);
                let (path, through) = (partition.path(directory), Seq(partition.through));
                let reading = tokio::task::spawn_blocking(move || read_final_lines(&path, through, &sender));
                let end = stream::once(reading).filter_map(async |ended| match ended {
                    Ok(outcome) => outcome.err().map(Err),
                    Err(error) => Some(Err(Failure::bug(error.to_string()))),
                });
                stream::poll_fn(move |context| lines.poll_recv(context)).map(Ok).chain(end).boxed_local()
            }
        }
    }

    /// The keys of all partitions that begin with a prefix.
    pub(super) fn lines_with<'a>(&'a self, prefix: &'a [u8]) -> LocalBoxStream<'a, Result<KeyLine, Failure>> {
        let all = stream::iter(0..self.partitions()).flat_map_unordered(PARTITIONS_AT_ONCE, |index| self.lines(index));
        all.try_filter(move |line| std::future::ready(line.key.starts_with(prefix))).boxed_local()
    }

    /// The same, checked, for a prefix with a hash tag. Of an archive, it reads only the partition of that tag.
    pub(super) async fn lines_of_tag(&self, prefix: &[u8]) -> Result<Vec<KeyLine>, Failure> {
        let Kind::Archive(name, reader, point) = &self.kind else {
            self.check().await?;
            return self.lines_with(prefix).try_collect().await;
        };
        let records = reader.collect(point, reader.partition_of(prefix).await, |key| key.starts_with(prefix)).await;
        Ok(records
            .map_err(|error| targets::failure(name, error))?
            .into_iter()
            .map(|record| line_of(record, point))
            .collect())
    }
}
