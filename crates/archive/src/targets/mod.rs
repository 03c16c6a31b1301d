//! Where an archive is: a [`directory`], or a prefix in a [`bucket`] of S3 or a compatible service.

mod bucket;
mod clutter;
mod directory;
mod objects;
mod patience;
mod spelling;

pub use clutter::is_clutter;
pub use objects::Objects;

use crate::block::Block;
use crate::error::{Error, random};
use crate::pack::{self, Key, Label, Pack, Seal, TRAILER_BYTES};
use bucket::Bucket;
use bytes::Bytes;
use directory::Directory;
use patience::{Load, Patience};
use spelling::Place;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const BLOCK_BYTES: usize = 1 << 20;
/// Packs are small, because an archiver holds a few of them in memory.
const BLOCKS_PER_PACK: u64 = 16;
/// The end of a pack that is read first. It has the whole index, unless the cluster has many partitions.
const TAIL_BYTES: u64 = 8 << 10;

#[derive(Clone)]
pub struct Target {
    name: String,
    place: String,
    objects: Arc<dyn Objects>,
    patience: Patience,
    directory: Option<Directory>,
    key: Option<Key>,
    block_bytes: usize,
    salt: fn() -> [u8; 16],
}

impl Target {
    /// `s3://BUCKET/PREFIX`, or a directory. Nothing is read or written yet.
    ///
    /// # Errors
    /// [`Error::Usage`].
    pub fn new(text: &Path, key: Option<Key>) -> Result<Target, Error> {
        let name = Target::name_of(text);
        match spelling::parse(text).map_err(Error::Usage)? {
            Place::Bucket { bucket, prefix } => {
                let bucket = Bucket::from_environment(bucket, prefix).map_err(Error::Usage)?;
                let endpoint = bucket.endpoint.clone();
                Ok(Target::of_objects(name, Arc::new(bucket), key, BLOCK_BYTES).at(endpoint))
            }
            Place::Directory => {
                let directory = Directory(PathBuf::from(&name));
                let target = Target::of_objects(name, Arc::new(directory.clone()), key, BLOCK_BYTES);
                let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
                Ok(Target { directory: Some(directory), ..target.at(host) })
            }
        }
    }

    /// All sizes in the archive are multiples of `block_bytes`, which is 1 MiB in [`Target::new`].
    pub fn of_objects(name: String, objects: Arc<dyn Objects>, key: Option<Key>, block_bytes: usize) -> Target {
        Target {
            name,
            place: String::new(),
            patience: Patience::with(objects.clone()),
            objects,
            directory: None,
            key,
            block_bytes,
            salt: random,
        }
    }

    #[must_use]
    pub fn at(self, place: String) -> Target {
        Target { place, ..self }
    }

    /// Only for simulators: the encryption is worthless then, but the size of each pack is the same in each run.
    #[must_use]
    pub fn with_fixed_salt(self) -> Target {
        Target { salt: || [0; 16], ..self }
    }

    /// Where its name has this meaning: the machine of a directory, or the endpoint of a bucket.
    pub(crate) fn place(&self) -> &str {
        &self.place
    }

    /// The canonical name of a target. It is the same for all spellings, and doesn't change when the directory is created.
    pub fn name_of(text: &Path) -> String {
        /// Resolves the links in the part of the path that exists.
        fn resolved(path: &Path) -> PathBuf {
            if let Ok(canonical) = path.canonicalize() {
                return canonical;
            }
            match (path.parent(), path.file_name()) {
                (Some(parent), Some(name)) => resolved(parent).join(name),
                _ => path.to_owned(),
            }
        }
        match (spelling::parse(text), std::path::absolute(text)) {
            (Ok(Place::Directory), Ok(path)) => resolved(&path).display().to_string(),
            _ => text.to_string_lossy().trim_end_matches('/').to_owned(),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// `None` for a bucket.
    pub fn directory(&self) -> Option<&Path> {
        self.directory.as_ref().map(|directory| directory.0.as_path())
    }

    pub fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    /// A block is cut when it has this size.
    pub(crate) fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    pub(crate) fn pack_bytes(&self) -> u64 {
        BLOCKS_PER_PACK * self.block_bytes as u64
    }

    /// Creates the directory of a new archive. No other call does that: a missing directory may mean that its volume was unmounted.
    pub(crate) fn prepare(&self) -> Result<(), Error> {
        let Some(directory) = &self.directory else { return Ok(()) };
        directory.create().map_err(|error| Error::Target(format!("can't create the directory: {error}")))
    }

    /// The names and sizes of its objects, without the [clutter](is_clutter).
    ///
    /// # Errors
    /// [`Error::Target`], [`Error::Silent`].
    pub async fn list(&self) -> Result<BTreeMap<String, u64>, Error> {
        let mut listed = self.patience.ask("list its objects", Load::Listing, || self.objects.list()).await?;
        listed.retain(|name, _| !is_clutter(name));
        Ok(listed)
    }

    /// # Errors
    /// [`Error::Missing`], [`Error::Target`], [`Error::Silent`].
    pub async fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let load = Load::Bytes(range.end - range.start);
        let bytes = self.patience.ask(&format!("read {name}"), load, || self.objects.read(name, range.clone())).await?;
        bytes.ok_or_else(|| Error::Missing(name.to_owned()))
    }

    /// See [`Patience::insist`].
    pub(crate) async fn insist<'a, T, F>(
        &self,
        name: &str,
        names: impl Iterator<Item = &'a String>,
        read: impl Fn() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.patience.insist(name, names, read).await
    }

    /// Reads the index of a pack that has this size.
    pub(crate) async fn open(&self, name: &str, bytes: u64) -> Result<Pack, Error> {
        let tail_start = bytes.saturating_sub(TAIL_BYTES);
        let tail = self.read(name, tail_start..bytes).await?;
        let trailer = &tail[tail.len().saturating_sub(TRAILER_BYTES as usize)..];
        let (seal, place) = Seal::of_trailer(name, trailer, bytes, self.key.as_ref())?;
        let index = match place.within(&tail, tail_start) {
            Some(index) => index.to_vec(),
            None => self.read(name, place.range()).await?,
        };
        Pack::of_index(seal, place, index)
    }

    pub(crate) fn encode(&self, label: &Label, blocks: Vec<Block>) -> Bytes {
        pack::encode(label, blocks, self.key.as_ref(), (self.salt)()).into()
    }

    pub(crate) async fn write(&self, name: &str, bytes: &Bytes) -> Result<(), Error> {
        let load = Load::Bytes(bytes.len() as u64);
        self.patience.ask(&format!("write {name}"), load, || self.objects.write(name, bytes.clone())).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        self.patience.ask(&format!("delete {name}"), Load::Bytes(0), || self.objects.delete(name)).await
    }

    /// Deletes what a crash has left of a write.
    pub(crate) fn delete_unfinished(&self) {
        if let Some(directory) = &self.directory {
            directory.delete_unfinished();
        }
    }
}
