//! What a directory and a bucket have in common.

use async_trait::async_trait;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// A flat set of named objects. Each error is the cause in one line.
#[async_trait]
pub trait Objects: Send + Sync {
    /// The names of all objects, with their sizes. The list may be out of date.
    async fn list(&self) -> Result<BTreeMap<String, u64>, String>;

    /// `None` if there is no such object.
    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, String>;

    /// The object appears whole or not at all, and is durable then. It may appear although this fails.
    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), String>;

    /// It also succeeds if there is no such object.
    async fn delete(&self, name: &str) -> Result<(), String>;
}
