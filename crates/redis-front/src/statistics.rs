//! The figures in `INFO`.

use crate::gateway::Gateway;
use dispatcher::KeyCount;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Libraries send `INFO` whenever they connect, so it waits no longer for a new count of the keys.
const COUNT_WAIT_MAX: Duration = Duration::from_secs(1);
/// After a count, the next one is due after so many times as long as it took.
const COUNT_PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(crate) struct Statistics {
    clients: AtomicUsize,
    connections: AtomicU64,
    commands: AtomicU64,
    keys: Mutex<Keys>,
}

#[derive(Default)]
struct Keys {
    count: Option<KeyCount>,
    /// A count is running, or the pause after it.
    is_resting: bool,
}

impl Statistics {
    pub(crate) fn set_clients(&self, clients: usize) {
        self.clients.store(clients, Relaxed);
    }

    pub(crate) fn count_connection(&self) {
        self.connections.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_command(&self) {
        self.commands.fetch_add(1, Relaxed);
    }

    /// Sections of `INFO`. What is not known is left out.
    pub(crate) fn sections(&self) -> String {
        let memory = daemon::resident_bytes().map(|bytes| format!("used_memory:{bytes}\r\n")).unwrap_or_default();
        let counts = self.keys.lock().count.into_iter().flat_map(|count| count.by_database).enumerate();
        let counts = counts.filter(|(number, keys)| *number == 0 || *keys > 0);
        let databases: Vec<_> = counts.map(|(number, keys)| format!("db{number}:keys={keys}\r\n")).collect();
        format!(
            "# Clients\r\nconnected_clients:{}\r\nblocked_clients:0\r\n\r\n# Memory\r\n{memory}\r\n\
             # Persistence\r\nloading:0\r\nrdb_bgsave_in_progress:0\r\naof_rewrite_in_progress:0\r\n\r\n\
             # Stats\r\ntotal_connections_received:{}\r\ntotal_commands_processed:{}\r\n\r\n# Keyspace\r\n{}",
            self.clients.load(Relaxed),
            self.connections.load(Relaxed),
            self.commands.load(Relaxed),
            databases.concat(),
        )
    }
}

/// Counts the keys again if that is due.
pub(crate) async fn recount(statistics: Arc<Statistics>, gateway: Arc<Gateway>) {
    if gateway.check_user().is_err() || std::mem::replace(&mut statistics.keys.lock().is_resting, true) {
        return;
    }
    let (counted, counting) = tokio::sync::oneshot::channel::<()>();
    tokio::spawn(async move {
        let began = Instant::now();
        let count = gateway.count_keys().await.ok();
        statistics.keys.lock().count = count;
        drop((gateway, counted));
        tokio::time::sleep(began.elapsed() * COUNT_PAUSE_FACTOR).await;
        statistics.keys.lock().is_resting = false;
    });
    let _perhaps_late = timeout(COUNT_WAIT_MAX, counting).await;
}
