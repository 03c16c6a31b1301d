//! A watch on the view: which nodes there are, and which partitions they store.

use crate::keys::client::Client;
use crate::transport::leaders::Leaders;
use std::sync::Arc;
use std::time::Duration;
use types::View;
use wire::connection::status_text;
use wire::convert::apply_view_update;
use wire::v1;

/// The pause before the next viewleader is tried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Reports each new view. If one viewleader falls silent, the next one is asked.
#[derive(Debug)]
pub struct ViewWatch {
    leaders: Leaders,
    latest: Arc<View>,
    has_reported: bool,
    /// The index of the viewleader that is asked.
    member: usize,
    updates: Option<tonic::Streaming<v1::ViewUpdate>>,
}

impl Client {
    /// Watches the view. The first result is the current view.
    pub fn watch_views(&self) -> ViewWatch {
        ViewWatch {
            leaders: self.leaders().clone(),
            latest: self.view(),
            has_reported: false,
            member: 0,
            updates: None,
        }
    }
}

impl ViewWatch {
    /// Waits for the next view. An epoch may be missing if a viewleader published two changes at once.
    pub async fn next(&mut self) -> Arc<View> {
        if !std::mem::replace(&mut self.has_reported, true) {
            return self.latest.clone();
        }
        loop {
            match self.next_update().await {
                Ok(view) if view.epoch > self.latest.epoch => {
                    self.latest = Arc::new(view);
                    return self.latest.clone();
                }
                Ok(_) => {}
                Err(why) => {
                    tracing::debug!(address = self.leaders.address(self.member), why, "view stream ended");
                    self.updates = None;
                    self.member += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn next_update(&mut self) -> Result<View, String> {
        let updates = match &mut self.updates {
            Some(updates) => updates,
            None => {
                let updates = self.leaders.watch(self.member, self.latest.epoch).await?;
                self.updates.insert(updates)
            }
        };
        match updates.message().await {
            Ok(Some(update)) => apply_view_update(Some(&self.latest), update).map_err(|error| error.to_string()),
            Ok(None) => Err("the viewleader closed the stream".to_owned()),
            Err(status) => Err(status_text(&status)),
        }
    }
}
