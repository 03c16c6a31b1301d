//! The keys of one partition in order: the pages of a store, with the changes of an adopted log on top.

use super::unreadable;
use crate::basics::error::Error;
use bytes::Bytes;
use engine::{Engine, EngineError, Keyspace};
use replcore::AdoptedLog;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use types::{Expiry, Lifetime, Record, RecordKey, RecordKind};

/// A copy of a node's store.
pub(super) struct Store {
    /// The node's data directory.
    pub(super) origin: PathBuf,
    pub(super) engine: Arc<dyn Engine>,
}

pub(super) struct PartitionReader {
    store: Arc<Store>,
    keyspace: Keyspace,
    log: AdoptedLog,
    page_bytes: usize,
    page: VecDeque<(Bytes, Record)>,
    /// The store was read up to this key. `None` at its end.
    after: Option<Bytes>,
}

impl PartitionReader {
    pub(super) fn new(store: Arc<Store>, keyspace: Keyspace, log: AdoptedLog, page_bytes: usize) -> PartitionReader {
        PartitionReader { store, keyspace, log, page_bytes, page: VecDeque::new(), after: Some(Bytes::new()) }
    }

    pub(super) fn next(&mut self) -> Result<Option<(Bytes, Record)>, Error> {
        while self.page.is_empty()
            && let Some(after) = self.after.take()
        {
            let from = Some(&after[..]).filter(|after| !after.is_empty());
            let stored =
                self.store.engine.scan(self.keyspace, RecordKind::User, from, self.page_bytes / 64, self.page_bytes);
            let stored = stored.map_err(|error| self.failed(&error))?;
            self.after = stored.last().map(|(key, _)| key.clone());
            let mut page: BTreeMap<_, _> = stored.into_iter().map(|(key, record)| (key, Some(record))).collect();
            let changes = self.log.of_kind(RecordKind::User, &after);
            let changes = changes.take_while(|(key, _)| self.after.as_ref().is_none_or(|last| *key <= last));
            page.extend(changes.map(|(key, record)| (key.clone(), record.cloned())));
            self.page = page.into_iter().filter_map(|(key, record)| Some((key, record?))).collect();
        }
        Ok(self.page.pop_front())
    }

    pub(super) fn lifetime(&self, key: &Bytes, record: &Record) -> Result<Option<Lifetime>, Error> {
        let hidden = RecordKey { kind: RecordKind::Expiry, name: key.clone() };
        let hidden = match self.log.get(&hidden) {
            Some(changed) => changed.cloned(),
            None => self.store.engine.get(self.keyspace, &hidden).map_err(|error| self.failed(&error))?,
        };
        let expiry = hidden.map(|hidden| Expiry::decode(&hidden.value)).transpose();
        let expiry = expiry.map_err(|error| unreadable(&self.store.origin, &error))?;
        // The expiry record may still belong to an earlier version of the key.
        Ok(expiry.filter(|expiry| expiry.version == record.seq).map(|expiry| expiry.lifetime))
    }

    fn failed(&self, error: &EngineError) -> Error {
        unreadable(&self.store.origin, error)
    }
}
