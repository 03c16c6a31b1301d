//! The cluster's keys, for completion. If the cluster doesn't answer soon, there are none.

use super::completion::quoted;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use client::{Client, ScanOptions};
use std::time::Duration;
use tokio::sync::OnceCell;

/// The most keys that are offered.
const KEYS_MAX: u64 = 100;
/// Nobody waits longer for a completion.
const ANSWER_MAX: Duration = Duration::from_secs(1);

pub(super) struct KnownKeys {
    globals: GlobalFlags,
    /// Connected when it is first needed.
    client: OnceCell<Client>,
}

impl KnownKeys {
    pub(super) fn new(globals: GlobalFlags) -> KnownKeys {
        KnownKeys { globals, client: OnceCell::new() }
    }

    pub(super) async fn starting_with(&self, prefix: &str) -> Vec<String> {
        let mut found = Vec::new();
        let asking = async {
            let flags = ClusterFlags::default();
            let client = self.client.get_or_try_init(|| self.globals.connect_for_keys(&flags)).await.ok()?;
            let prefix = prefix.to_owned().into();
            let options = ScanOptions { prefix, limit: Some(KEYS_MAX), keys_only: true, ..ScanOptions::default() };
            let mut scan = client.clone().loose().scan(options);
            while let Ok(Some(item)) = scan.next().await {
                found.extend(std::str::from_utf8(&item.key).map(quoted));
            }
            Some(())
        };
        let _late = tokio::time::timeout(ANSWER_MAX, asking).await;
        found
    }
}
