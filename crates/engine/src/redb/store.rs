//! An open store: its tables, and what reads and writes share.

use super::checked_file::Checksums;
use super::checkpoint_reader::Checkpoint;
use crate::Keyspace;
use crate::keyspace_header::KeyspaceHeader;
use crate::store_directory::StoreDirectory;
use crate::store_failure::StoreFailure;
use ::redb::{Database, ReadOnlyDatabase, TableDefinition};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, RwLock};

pub(super) type Rows = TableDefinition<'static, &'static [u8], &'static [u8]>;
pub(super) const KEYSPACES: Rows = TableDefinition::new("keyspaces");
pub(super) const RECORDS: Rows = TableDefinition::new("records");
pub(super) const PARTS: Rows = TableDefinition::new("parts");

/// An engine on disk. The top of `redb/mod.rs` describes how it works.
pub struct RedbEngine {
    pub(super) database: Database,
    /// redb's file, for its size.
    pub(super) pages: File,
    pub(super) path: PathBuf,
    pub(super) checksums: Checksums,
    /// Allows one writer at a time. Must be locked before `keyspaces`. Holds the last checkpoint since the start.
    pub(super) writer: Mutex<Option<Arc<Checkpoint>>>,
    /// What the last step of a verification has read.
    pub(super) verifying: Mutex<Option<(Arc<Checkpoint>, ReadOnlyDatabase)>>,
    /// The headers of all keyspaces, as of the last batch.
    pub(super) keyspaces: RwLock<BTreeMap<Keyspace, KeyspaceHeader>>,
    /// The first failure. After that, every call returns the error.
    pub(super) failure: StoreFailure,
    /// The last field, so that the directory's lock is released last.
    pub(super) directory: StoreDirectory,
}
