//! Where an archive is: a directory, or a prefix in a bucket of S3 or one of its look-alikes.
//!
//! The caller's thread allocates and frees all large buffers. If another thread frees one, the allocator keeps it until its own thread
//! has allocated a hundred more. With a pool of threads, that adds up to gigabytes.

use crate::block::Block;
use crate::error::Error;
use crate::pack::{self, Key, Label, Pack, Seal, TRAILER_BYTES};
use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// For one request. The largest pack has about 32 MiB.
const REQUEST_MAX: Duration = Duration::from_secs(120);
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A file that is still unfinished after this time was left by a crash.
const UNFINISHED_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub struct Target {
    name: String,
    store: Arc<dyn ObjectStore>,
    prefix: ObjectPath,
    directory: Option<PathBuf>,
    key: Option<Key>,
}

/// The library's messages repeat their causes, and may have a page of XML.
fn one_line(error: &(dyn std::error::Error + 'static)) -> String {
    let (text, cause) =
        (error.to_string(), std::iter::successors(Some(error), |it| it.source()).last().map(|it| it.to_string()));
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
    let why = code.map(|(code, _)| format!("the bucket answers {code}")).or(cause).unwrap_or_default();
    format!("{:.300}", why.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// The usual variables of AWS give the endpoint, the region and the credentials.
fn bucket(name: &str) -> Result<impl ObjectStore, String> {
    tls::share_provider();
    let builder = AmazonS3Builder::from_env().with_bucket_name(name);
    let has = |key| builder.get_config_value(&key).filter(|value| !value.is_empty());
    let endpoint = has(AmazonS3ConfigKey::S3Endpoint).or(has(AmazonS3ConfigKey::Endpoint));
    // The library would ask the cloud's metadata service, which knows nothing of a look-alike.
    if endpoint.as_ref().is_some_and(|url| !url.contains(".amazonaws.com"))
        && has(AmazonS3ConfigKey::AccessKeyId).is_none()
    {
        return Err("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for this endpoint".to_owned());
    } else if endpoint.as_ref().is_some_and(|url| !url.starts_with("http://") && !url.starts_with("https://")) {
        return Err("AWS_ENDPOINT_URL must begin with https:// or http://".to_owned());
    }
    let options = ClientOptions::new().with_allow_http(endpoint.is_some_and(|url| url.starts_with("http://")));
    let roots = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().filter_map(|root| Certificate::from_der(root).ok());
    let options = roots
        .fold(options.with_timeout(REQUEST_MAX).with_read_timeout(SILENCE_MAX), ClientOptions::with_root_certificate);
    let retry = RetryConfig { max_retries: 5, retry_timeout: SILENCE_MAX, ..RetryConfig::default() };
    builder.with_client_options(options).with_retry(retry).build().map_err(|error| one_line(&error))
}

async fn read_file(path: PathBuf, range: Range<u64>) -> std::io::Result<Vec<u8>> {
    let length = range.end - range.start;
    let mut bytes = Vec::with_capacity(length as usize);
    let read = move || {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(range.start))?;
        file.take(length).read_to_end(&mut bytes).map(|_| bytes)
    };
    tokio::task::spawn_blocking(read).await?
}

impl Target {
    /// Whether the text names no directory.
    pub fn is_url(text: &Path) -> bool {
        text.to_string_lossy().contains("://")
    }

    /// `s3://BUCKET/PREFIX`, or a directory. Nothing is read or written yet.
    ///
    /// # Errors
    /// [`Error::Usage`].
    pub fn new(text: &Path, key: Option<Key>) -> Result<Target, Error> {
        let name = Target::name_of(text);
        let (store, prefix, directory): (Arc<dyn ObjectStore>, _, _) = match name.split_once("://") {
            Some(("s3", rest)) if !rest.is_empty() && !rest.starts_with('/') => {
                let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                (Arc::new(bucket(name).map_err(Error::Usage)?), ObjectPath::parse(prefix), None)
            }
            Some(_) => return Err(Error::Usage("write it as s3://BUCKET/PREFIX, or name a directory".to_owned())),
            None => (
                Arc::new(LocalFileSystem::new().with_fsync(true)),
                ObjectPath::from_absolute_path(&name),
                Some(name.clone().into()),
            ),
        };
        Ok(Target { name, store, prefix: prefix.map_err(|error| Error::Usage(one_line(&error)))?, directory, key })
    }

    /// The same for all ways to write it, and before a directory exists.
    pub fn name_of(text: &Path) -> String {
        fn resolved(path: &Path) -> PathBuf {
            let below_parent = || Some(resolved(path.parent()?).join(path.file_name()?));
            path.canonicalize().ok().or_else(below_parent).unwrap_or_else(|| path.to_owned())
        }
        match std::path::absolute(text) {
            Ok(path) if !Target::is_url(text) => resolved(&path).display().to_string(),
            _ => text.to_string_lossy().trim_end_matches('/').to_owned(),
        }
    }

    #[cfg(test)]
    pub(crate) fn in_memory(key: Option<Key>) -> Target {
        let store = Arc::new(object_store::memory::InMemory::new());
        Target { name: "memory".to_owned(), store, prefix: ObjectPath::default(), directory: None, key }
    }

    #[cfg(test)]
    pub(crate) fn with_key(&self, key: Option<Key>) -> Target {
        Target { key, ..self.clone() }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    fn path(&self, name: &str) -> ObjectPath {
        self.prefix.clone().join(name)
    }

    fn failure(verb: &str, name: &str, error: &object_store::Error) -> Error {
        match error {
            object_store::Error::NotFound { .. } if verb == "read" => Error::Missing(name.to_owned()),
            error => Error::Target(format!("can't {verb} {name}: {}", one_line(error))),
        }
    }

    /// Creates the directory of a new archive. Only its owner can read it.
    pub(crate) fn prepare(&self) -> Result<(), Error> {
        let Some(directory) = &self.directory else { return Ok(()) };
        std::fs::create_dir_all(directory)
            .map_err(|error| Error::Target(format!("can't create the directory: {error}")))?;
        if let Err(error) = std::fs::set_permissions(directory, Permissions::from_mode(0o700)) {
            tracing::warn!(%error, "others may be able to read the backup's directory");
        }
        Ok(())
    }

    /// The names of all objects, with their sizes.
    pub(crate) async fn list(&self) -> Result<BTreeMap<String, u64>, Error> {
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let objects = listed.map_err(|error| Target::failure("list", "its objects", &error))?.objects;
        Ok(objects.iter().filter_map(|object| Some((object.location.filename()?.to_owned(), object.size))).collect())
    }

    pub(crate) async fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        } else if let Some(directory) = &self.directory {
            return read_file(directory.join(name), range).await.map_err(|error| match error.kind() {
                ErrorKind::NotFound => Error::Missing(name.to_owned()),
                _ => Error::Target(format!("can't read {name}: {error}")),
            });
        }
        let bytes = self.store.get_range(&self.path(name), range).await;
        bytes.map(Vec::from).map_err(|error| Target::failure("read", name, &error))
    }

    /// `bytes` is its size.
    pub(crate) async fn open(&self, name: &str, bytes: u64) -> Result<Pack, Error> {
        let trailer = self.read(name, bytes.saturating_sub(TRAILER_BYTES)..bytes).await?;
        let (seal, index) = Seal::of_trailer(name, &trailer, bytes, self.key.as_ref())?;
        Pack::of_index(seal, index, self.read(name, index.range()).await?)
    }

    pub(crate) fn encode(&self, label: &Label, blocks: Vec<Block>) -> Bytes {
        pack::encode(label, blocks, self.key.as_ref()).into()
    }

    /// The object appears whole or not at all, and is durable then.
    pub(crate) async fn write(&self, name: &str, bytes: &Bytes) -> Result<(), Error> {
        self.store
            .put(&self.path(name), bytes.clone().into())
            .await
            .map(drop)
            .map_err(|error| Target::failure("write", name, &error))
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        match self.store.delete(&self.path(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(Target::failure("delete", name, &error)),
        }
    }

    /// The library writes a file under another name first, and doesn't list those.
    pub(crate) fn delete_unfinished(&self) {
        let files = self.directory.iter().flat_map(std::fs::read_dir).flatten().flatten();
        for file in files.filter(|file| file.file_name().to_string_lossy().contains(&format!("{}#", pack::SUFFIX))) {
            let age = file.metadata().and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
            if age.is_some_and(|age| age > UNFINISHED_MAX) {
                let _next_time = std::fs::remove_file(file.path());
            }
        }
    }
}
