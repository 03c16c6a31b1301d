//! What a shard does for watchers.

use super::worker::Shard;
use crate::mail::outbox::watcher::{Subscription, WatcherOutbox};
use crate::mail::shard_inbox::Completion;
use std::sync::Arc;
use types::ErrorCode;

impl Shard {
    pub(super) fn watch(&mut self, watcher: &Arc<WatcherOutbox>, subscriptions: Vec<Subscription>) {
        for subscription in subscriptions {
            let slot = self.slot_of(subscription.partition);
            if self.stops_at.is_some() {
                watcher.refuse(subscription, ErrorCode::ShuttingDown, "the node is stopping; watch at another node");
            } else if self.hosted(slot).is_none() {
                watcher.refuse(subscription, ErrorCode::NotPrimary, "this node has no replica; watch at the primary");
            } else {
                self.feeds.subscribe(slot, watcher, subscription);
            }
        }
    }

    /// Gives each watcher that is behind a piece of the log.
    pub(super) fn catch_up_watchers(&mut self) {
        let replicas = &self.replicas;
        self.feeds.catch_up(&self.context.clock, |slot| replicas.get(slot)?.as_deref().map(|hosted| &hosted.replica));
        if self.feeds.wants_to_wake() {
            // This shard holds the receiver.
            let _sent = self.completions.send(Completion::CatchUpWatchers);
        }
    }
}
