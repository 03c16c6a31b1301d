//! The latest views, so that a client that knows one of them gets only what has changed since.
//!
//! Views share most of their memory, so keeping them costs little.

use crate::raft::Group;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use types::View;

const VIEWS_MAX: usize = 100;

/// The latest views of this member, the newest last. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RecentViews(Arc<Mutex<VecDeque<Arc<View>>>>);

impl RecentViews {
    /// Collects the views that `group` applies.
    pub(crate) fn begin(group: &Group) -> RecentViews {
        let views = RecentViews::default();
        let (collector, mut state) = (views.clone(), group.state());
        tokio::spawn(async move {
            loop {
                let view = state.borrow_and_update().view().cloned();
                view.into_iter().for_each(|view| collector.add(view));
                // An error means that this member is stopping.
                if state.changed().await.is_err() {
                    return;
                }
            }
        });
        views
    }

    fn add(&self, view: Arc<View>) {
        let mut views = self.0.lock();
        if views.back().is_some_and(|newest| newest.epoch >= view.epoch) {
            return;
        }
        if views.len() == VIEWS_MAX {
            views.pop_front();
        }
        views.push_back(view);
    }

    /// The view of this epoch, if it is one of the latest.
    pub(crate) fn find(&self, epoch: u64) -> Option<Arc<View>> {
        let views = self.0.lock();
        let place = views.binary_search_by_key(&epoch, |view| view.epoch.0).ok()?;
        views.get(place).cloned()
    }
}
