//! What is restored: a backup in files, or one point of an archive.

use crate::error::Error;
use crate::files::{Files, PARTITIONS_AT_ONCE, read_final_lines};
use crate::key_lines::KeyLine;
use crate::manifest::{self, Manifest};
use crate::operator::{Operator, Stage};
use crate::setup::Setup;
use archive::{Chosen, Expiry, Fetched, Moment, Point, Reader, Record, Target, time_text};
use bytes::Bytes;
use daemon::Failure;
use futures::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use std::path::Path;
use store::Store;
use tokio::sync::mpsc;
use types::{LeaseId, Lifetime, PartitionId, Seq};

/// Lines that are read ahead in each partition.
const LINES_WAITING_MAX: usize = 16;

pub enum Backup {
    Files(Box<Files>),
    Archive(Box<Reader>),
}

impl Backup {
    /// # Errors
    /// If the target has no backup, or the backup can't be read.
    pub async fn open(target: Target) -> Result<Backup, Error> {
        let name = target.name().to_owned();
        let directory = target.directory().map(Path::to_owned);
        if let Some(directory) = &directory
            && directory.join(manifest::FILE).exists()
        {
            if target.is_encrypted() {
                return Err(Error::Archive { target: name, error: archive::Error::NotEncrypted });
            }
            return Backup::of_files(directory);
        }
        let reader = Reader::open(target.clone()).await.map_err(Error::of_archive(&name))?;
        if reader.cluster().is_some() {
            return Ok(Backup::Archive(reader.into()));
        }
        match (reader.findings().text(), directory) {
            (Some(findings), _) => Err(Failure::unavailable(format!("{name}: {findings}; use another backup")).into()),
            (None, None) => match Files::of_bucket(target).await? {
                Some(files) => Ok(Backup::Files(Box::new(files))),
                None => Err(Failure::usage(format!("there is no backup at {name}; check the prefix")).into()),
            },
            // This fails, with an error that says what the directory lacks.
            (None, Some(directory)) => Backup::of_files(&directory),
        }
    }

    fn of_files(directory: &Path) -> Result<Backup, Error> {
        Ok(Backup::Files(Box::new(Files::of_directory(directory)?)))
    }

    /// The last point up to a time, or the newest of all.
    ///
    /// # Errors
    /// If there is no such point, or it can't be read.
    pub async fn at(self, wanted_ms: Option<u64>, operator: &dyn Operator) -> Result<Source, Error> {
        match self {
            Backup::Files(files) => {
                let manifest = &files.manifest;
                let time_ms = manifest.time_ms();
                if let Some(wanted_ms) = wanted_ms {
                    let Some(time_ms) = time_ms else {
                        return Err(Failure::usage("this backup doesn't tell its time; leave out --at").into());
                    };
                    // There is only one point. This checks that it fits the wanted time.
                    archive::choose(&[Moment::of_time(time_ms)], wanted_ms).map_err(Failure::usage)?;
                }
                let (cluster, setup) = (manifest.cluster.clone(), manifest.setup.clone());
                Ok(Source { cluster, setup, time_ms, kind: Kind::Files(files) })
            }
            Backup::Archive(reader) => point_of(reader, wanted_ms, operator).await,
        }
    }

    /// P45 (a restore can be finished): the point with this date, and no other. A point that was dated ahead expires before others with
    /// earlier dates, so [`Backup::at`] would take one of those in its place.
    ///
    /// # Errors
    /// As [`Backup::at`].
    pub async fn exactly(self, time_ms: u64, operator: &dyn Operator) -> Result<Source, Error> {
        let source = self.at(Some(time_ms), operator).await?;
        if source.time_ms == Some(time_ms) {
            return Ok(source);
        }
        let why = format!("the backup has no point dated {}", time_text(time_ms));
        if let Kind::Archive(reader, _) = &source.kind
            && let Some(unreadable) = reader.findings().unreadable.into_values().next()
        {
            let error = archive::Error::Target(format!("{unreadable}, and without that object {why}"));
            return Err(Error::of_archive(reader.name())(error));
        }
        Err(Failure::usage(format!("{why}; it may have expired, so choose another one with --list")).into())
    }
}

async fn point_of(reader: Box<Reader>, wanted_ms: Option<u64>, operator: &dyn Operator) -> Result<Source, Error> {
    let name = reader.name().to_owned();
    if reader.moments().is_empty() {
        let why = reader.findings().text().unwrap_or_else(|| "its first copy is unfinished".to_owned());
        return Err(Failure::unavailable(format!("{name} has no point to restore: {why}")).into());
    }
    let Chosen { point, warnings } = reader.choose(wanted_ms).await.map_err(Error::of_archive(&name))?;
    for warning in warnings {
        operator.note(&format!("warning: {warning}"));
    }
    let setup = Setup::parse(&point.setup)
        .map_err(|why| Failure::unavailable(format!("{name}: the users of this point can't be read: {why}")))?;
    let cluster = reader.cluster().unwrap_or_default().to_string();
    Ok(Source { cluster, setup: Some(setup), time_ms: Some(point.time_ms), kind: Kind::Archive(reader, point) })
}

pub struct Source {
    pub(crate) cluster: String,
    /// Backups of version 0.2 have none.
    pub(crate) setup: Option<Setup>,
    pub(crate) time_ms: Option<u64>,
    kind: Kind,
}

enum Kind {
    Files(Box<Files>),
    Archive(Box<Reader>, Point),
}

impl Source {
    /// `None` if the backup doesn't store its time.
    pub fn time_ms(&self) -> Option<u64> {
        self.time_ms
    }

    /// The time by which `--at` chooses this point again. `None` for a backup in files, which has only one point.
    pub fn point_ms(&self) -> Option<u64> {
        match self.kind {
            Kind::Files(..) => None,
            Kind::Archive(..) => self.time_ms,
        }
    }

    /// Identifies the backup and the point. It has no spaces, because the journal stores it in front of one.
    pub(crate) fn id(&self) -> String {
        match &self.kind {
            Kind::Files(files) => files.manifest.id(),
            Kind::Archive(_, point) => format!("{}-{}", self.cluster, point.time_ms),
        }
    }

    /// The time of the point with this ID, if the same archive has it, or may have it in an object that can't be read now.
    pub(crate) fn point_with_id(&self, id: &str) -> Option<u64> {
        let Kind::Archive(reader, _) = &self.kind else { return None };
        let digits = id.strip_prefix(&self.cluster)?.strip_prefix('-')?;
        let time_ms = digits.parse().ok()?;
        let is_listed = reader.moments().iter().any(|moment| moment.time_ms == time_ms);
        (is_listed || !reader.findings().unreadable.is_empty()).then_some(time_ms)
    }

    pub(crate) fn partitions(&self) -> usize {
        match &self.kind {
            Kind::Files(files) => files.manifest.partitions.len(),
            Kind::Archive(_, point) => point.partitions(),
        }
    }

    /// The newest fencing token.
    pub(crate) fn tokens_issued(&self) -> u64 {
        match &self.kind {
            Kind::Files(files) => files.manifest.tokens_issued,
            Kind::Archive(_, point) => point.tokens_issued,
        }
    }

    /// No key has a later version.
    pub(crate) fn version_max(&self) -> u64 {
        match &self.kind {
            Kind::Files(files) => files.manifest.partitions.iter().map(|file| file.through).max().unwrap_or_default(),
            Kind::Archive(_, point) => point.version_max(),
        }
    }

    /// Reads and verifies all that the keys with a prefix need.
    pub(crate) async fn fetch(&self, prefix: Bytes, operator: &dyn Operator) -> Result<Keys<'_>, Error> {
        let stored = match &self.kind {
            Kind::Files(files) => {
                files.check(operator).await?;
                Stored::Files(&files.directory, &files.manifest)
            }
            Kind::Archive(reader, point) => {
                let begin = |bytes| {
                    let meter = operator.begin(Stage::Reading { bytes });
                    move |bytes| meter(bytes)
                };
                let fetched = reader.fetch(point, &prefix, begin).await.map_err(Error::of_archive(reader.name()))?;
                Stored::Archive { name: reader.name(), point_ms: point.time_ms, fetched: Box::new(fetched) }
            }
        };
        Ok(Keys { source: self, stored, prefix })
    }
}

/// The verified keys of a [`Source`] that begin with a prefix.
pub(crate) struct Keys<'a> {
    source: &'a Source,
    stored: Stored<'a>,
    prefix: Bytes,
}

enum Stored<'a> {
    Files(&'a Path, &'a Manifest),
    Archive { name: &'a str, point_ms: u64, fetched: Box<Fetched> },
}

type Lines<'a> = LocalBoxStream<'a, Result<KeyLine, Error>>;

impl Keys<'_> {
    /// The keys of one partition, each once.
    pub(crate) fn lines(&self, index: usize) -> Lines<'_> {
        let lines = match &self.stored {
            Stored::Files(directory, manifest) => lines_of_file(directory, &manifest.partitions[index]),
            Stored::Archive { name, point_ms, fetched } => {
                let blocks = stream::iter(fetched.records(PartitionId(index as u32))).map_err(Error::of_archive(name));
                let records = blocks.map_ok(|records| stream::iter(records).map(Ok)).try_flatten();
                records.map_ok(|record| line_of(record, *point_ms)).boxed_local()
            }
        };
        lines.try_filter(|line| std::future::ready(line.key.starts_with(&self.prefix))).boxed_local()
    }

    pub(crate) fn all_lines(&self) -> Lines<'_> {
        let partitions = stream::iter(0..self.source.partitions());
        partitions.flat_map_unordered(PARTITIONS_AT_ONCE, |index| self.lines(index)).boxed_local()
    }
}

fn lines_of_file(directory: &Path, partition: &manifest::Partition) -> Lines<'static> {
    let (sender, mut receiver) = mpsc::channel(LINES_WAITING_MAX);
    let path = partition.path(directory);
    let through = Seq(partition.through);
    let reading = tokio::task::spawn_blocking(move || read_final_lines(&path, through, &sender));
    let lines = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    // After the last line, the stream has one more item if the reading has failed.
    let failure = stream::once(reading).filter_map(async |ended| match ended {
        Ok(Ok(())) => None,
        Ok(Err(failure)) => Some(Err(Error::from(failure))),
        Err(error) => Some(Err(Failure::bug(error.to_string()).into())),
    });
    lines.chain(failure).boxed_local()
}

/// A key with a TTL gets the time that it had left at the point.
fn line_of(Record { key, value, expiry, .. }: Record, point_ms: u64) -> KeyLine {
    let lifetime = match expiry {
        Expiry::Never => None,
        Expiry::At(time_ms) => Some(Lifetime::Milliseconds(time_ms.saturating_sub(point_ms).max(1))),
        Expiry::WithLease(lease) => Some(Lifetime::Lease(LeaseId(lease))),
    };
    KeyLine { key, value, lifetime, version: None }
}

/// One run of `dhtctl restore`. Its methods are [`Restore::prefix`], [`Restore::namespace`] and [`Restore::whole`].
pub struct Restore<'a> {
    pub store: Store,
    pub source: &'a Source,
    pub operator: &'a dyn Operator,
    /// Whether the restore may open protected data to anyone: P93 (nothing opens by itself).
    pub allows_anyone: bool,
}

impl Restore<'_> {
    pub(crate) fn is_of_other_cluster(&self) -> bool {
        self.store.cluster().to_string() != self.source.cluster
    }

    pub(crate) fn note_other_cluster(&self) {
        if self.is_of_other_cluster() {
            self.operator.note(&format!("this is the backup of another cluster, {}", self.source.cluster));
        }
    }

    pub(crate) async fn audit(&self, what: &str, failure: Option<&Error>) {
        let point = self.source.time_ms.map_or("a backup".to_owned(), time_text);
        let command = format!("restore {what} to {point}");
        let failure = failure.map(Error::to_string);
        if let Err(error) = self.store.audit_command(&command, failure.as_deref()).await {
            self.operator.note(&format!("warning: this is missing in the audit log: {error}"));
        }
    }

    /// P45 (a restore can be finished): the error names the point, because `10m ago` would mean another point in a second run.
    pub(crate) fn unfinished(&self, cause: Error, what: String) -> Error {
        Error::Unfinished { cause: cause.into(), what, point_ms: self.source.point_ms() }
    }
}
