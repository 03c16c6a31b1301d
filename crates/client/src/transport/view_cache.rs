//! The latest view, kept current in the background.
//!
//! Two viewleaders are watched at a time, so that a hanging one does not hide a change. If a node mentions a newer
//! epoch, or can't be reached, the client also asks for the view at once. If no viewleader answers, storage nodes are
//! asked. If nothing answers, the client continues with the view that it has.

use crate::transport::leaders::Leaders;
use crate::transport::node_streams::NodeStreams;
use crate::transport::routes::Routes;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use types::{Epoch, View};
use wire::Backoff;
use wire::connection::status_text;
use wire::convert::apply_view_update;

/// How many viewleaders are watched at a time.
const WATCHED_MAX: usize = 2;
/// The pauses between rounds of attempts to watch the viewleaders.
const WATCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
/// The view is requested this often even if nothing happens. The answer also names new viewleaders.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two requests for the view.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The pauses after requests for the view that the viewleaders have not answered.
const REFRESH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
/// A storage node that was given as `--leaders` is watched for this long. After that, viewleaders are tried again.
const STORAGE_NODE_WATCH_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct ViewCache {
    leaders: Leaders,
    nodes: NodeStreams,
    routes: watch::Sender<Arc<Routes>>,
    refresh: Notify,
    /// Held while a view is installed.
    installing: Mutex<()>,
    random_state: AtomicU64,
    /// The addresses that are watched, each by one task.
    watched: Mutex<BTreeSet<String>>,
}

impl ViewCache {
    pub(crate) fn new(leaders: Leaders, nodes: NodeStreams, view: View) -> ViewCache {
        nodes.set_cluster(view.cluster);
        nodes.heard_of(view.epoch.0);
        let routes = watch::Sender::new(Arc::new(Routes::new(Arc::new(view), &nodes)));
        ViewCache {
            leaders,
            nodes,
            routes,
            refresh: Notify::new(),
            installing: Mutex::new(()),
            random_state: AtomicU64::new(u64::from(std::process::id())),
            watched: Mutex::default(),
        }
    }

    /// Starts the tasks that keep the view current. They end when the set is dropped.
    pub(crate) fn keep_current(views: &Arc<ViewCache>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for first in 0..views.leaders.count().min(WATCHED_MAX) {
            tasks.spawn(watch_servers(views.clone(), first));
        }
        tasks.spawn(refresh_on_request(views.clone()));
        tasks
    }

    /// The current routes. Don't keep the guard for longer than it takes to send a request, because it delays new
    /// views.
    pub(crate) fn routes(&self) -> watch::Ref<'_, Arc<Routes>> {
        self.routes.borrow()
    }

    fn watched(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resolves when there is a view with a greater epoch.
    pub(crate) async fn newer_than(&self, epoch: Epoch) {
        let mut changes = self.routes.subscribe();
        // Fails only if the sender is gone, and `self` has it.
        let _never = changes.wait_for(|routes| routes.view.epoch > epoch).await;
    }

    /// Notes that a node has a view of this epoch.
    pub(crate) fn heard_of(&self, epoch: u64) {
        self.nodes.heard_of(epoch);
    }

    /// A random number between 0 and 1, to spread retries.
    pub(crate) fn random(&self) -> f64 {
        // splitmix64
        let mut z = self.random_state.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) >> 11) as f64 / (1u64 << 53) as f64
    }

    /// Asks for the view soon, because the present one may be outdated.
    pub(crate) fn request_refresh(&self) {
        self.refresh.notify_one();
    }

    /// Installs a view if it is newer than the present one.
    pub(crate) fn offer(&self, view: Arc<View>) {
        let _one_at_a_time = self.installing.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = self.routes.borrow().clone();
        if view.cluster != previous.view.cluster && previous.view.epoch > Epoch(0) {
            tracing::warn!(ours = %previous.view.cluster, theirs = %view.cluster, "ignored a view of another cluster");
            return;
        }
        if view.epoch <= previous.view.epoch {
            return;
        }
        tracing::debug!(epoch = %view.epoch, "new view");
        self.nodes.set_cluster(view.cluster);
        self.nodes.heard_of(view.epoch.0);
        self.leaders.learn_from(&view);
        self.leaders.ways().expect_returns();
        let routes = Arc::new(Routes::new(view, &self.nodes));
        self.routes.send_replace(routes.clone());
        // Requests that are sent from here on use the new routes.
        routes.fail_moved_since(&previous);
        let addresses: BTreeSet<&str> = routes.view.nodes.values().map(|node| node.address.as_str()).collect();
        self.nodes.retain(|address| addresses.contains(address));
    }
}

/// Watches the view of one server at a time, and goes on to the next one when that fails.
async fn watch_servers(views: Arc<ViewCache>, first: usize) {
    let mut index = first;
    let mut backoff = WATCH_BACKOFF;
    loop {
        let epoch_before = views.routes.borrow().view.epoch;
        let address = views.leaders.address(index);
        // Two tasks that watch one server would see no more than one.
        if views.watched().insert(address.clone()) {
            let why = if views.leaders.is_storage_node(index) {
                let ended = tokio::time::timeout(STORAGE_NODE_WATCH_MAX, watch_server(&views, index)).await;
                ended.unwrap_or_else(|_| "trying the viewleaders again".to_owned())
            } else {
                watch_server(&views, index).await
            };
            views.watched().remove(&address);
            tracing::debug!(address, %why, "view stream ended");
        }
        index += 1;
        if views.routes.borrow().view.epoch > epoch_before {
            backoff.reset();
        }
        if (index - first).is_multiple_of(views.leaders.count()) {
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }
}

/// Returns why the stream ended.
async fn watch_server(views: &ViewCache, index: usize) -> String {
    // An update contains the difference to the update before it on the same stream.
    let mut base = views.routes.borrow().view.clone();
    let mut updates = match views.leaders.watch(index, base.epoch).await {
        Ok(updates) => updates,
        Err(why) => return why,
    };
    loop {
        match updates.message().await {
            Ok(Some(update)) => match apply_view_update(Some(&base), update) {
                Ok(view) => {
                    base = Arc::new(view);
                    views.offer(base.clone());
                }
                Err(error) => return error.to_string(),
            },
            Ok(None) => return "the server closed the stream".to_owned(),
            Err(status) => return status_text(&status),
        }
    }
}

async fn refresh_on_request(views: Arc<ViewCache>) {
    let mut backoff = REFRESH_BACKOFF;
    loop {
        let is_outdated = views.nodes.newest_epoch() > views.routes.borrow().view.epoch;
        if !is_outdated {
            tokio::select! {
                () = views.nodes.newer_epoch() => {}
                () = views.refresh.notified() => {}
                () = tokio::time::sleep(REFRESH_INTERVAL) => {}
            }
        }
        let have = views.routes.borrow().view.clone();
        let mut pause = REFRESH_INTERVAL_MIN;
        let newer = match views.leaders.view_newer_than(Some(&have), views.nodes.newest_epoch()).await {
            Ok(newer) => {
                backoff.reset();
                newer
            }
            Err(error) => {
                tracing::debug!(%error, "asking storage nodes for the view");
                pause = backoff.next_pause();
                views.leaders.view_from_storage_nodes(Some(&have)).await
            }
        };
        if let Some(view) = newer {
            views.offer(Arc::new(view));
        }
        tokio::time::sleep(pause).await;
    }
}
