//! Sends a page the largest and the busiest partitions, and the versions of the storage nodes.
//!
//! The viewleader asks the storage nodes with the visitor's permissions. Pages share the connections, which close with the last
//! page.

use crate::services::LeadersService;
use bytes::Bytes;
use client::{PartitionSurvey, TopPartition, TopPartitions};
use daemon::gate::Principal;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc::WeakSender;
use types::access::Action;

const PAUSE: Duration = Duration::from_secs(2);

/// The survey of the pages that are open.
#[derive(Clone, Default)]
pub(super) struct SharedSurvey(Arc<Mutex<Weak<PartitionSurvey>>>);

impl SharedSurvey {
    fn get(&self, service: &LeadersService) -> Result<Arc<PartitionSurvey>, client::Error> {
        let mut shared = self.0.lock();
        if let Some(survey) = shared.upgrade() {
            return Ok(survey);
        }
        let survey = Arc::new(service.as_client()?.partition_survey());
        *shared = Arc::downgrade(&survey);
        Ok(survey)
    }
}

/// Ends when the feed drops the page, or the page disconnects.
pub(super) async fn send(
    service: LeadersService,
    shared: SharedSurvey,
    mut visitor: Principal,
    page: WeakSender<Bytes>,
) {
    let shared = match shared.get(&service) {
        Ok(shared) => shared,
        Err(error) => return tracing::warn!(%error, "the console cannot ask the storage nodes for their partitions"),
    };
    let survey = shared.on_behalf_of(visitor.sender());
    loop {
        let state = service.state().borrow().clone();
        let mut top = survey.ask(state.cluster(), Vec::from_iter(state.nodes())).await;
        hide_keys(&mut top, &mut visitor);
        if page.upgrade().is_none_or(|page| page.try_send(event(&top)).is_err()) {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The nodes also check permissions, but that is not enough. The console can't name a visitor who has a machine's certificate, and a
/// node may not have heard of a revoked permission yet.
fn hide_keys(top: &mut TopPartitions, visitor: &mut Principal) {
    for row in top.largest.iter_mut().chain(&mut top.busiest) {
        if row.key.as_ref().is_some_and(|key| !visitor.may_see(&Action::Read(key))) {
            (row.key, row.tag, row.key_is_hidden) = (None, None, true);
        }
    }
}

/// `page/partitions.js` reads these fields.
fn event(top: &TopPartitions) -> Bytes {
    let row = |row: &TopPartition| {
        json!({
            "partition": row.partition.0, "primary": row.primary.0, "keys": row.keys, "bytes": row.bytes,
            "reads": row.reads, "writes": row.writes, "label": row.label(), "is_named": row.key.is_some(),
        })
    };
    let [largest, busiest] = [&top.largest, &top.busiest].map(|rows| Vec::from_iter(rows.iter().map(row)));
    let unanswered = Vec::from_iter(top.unanswered.iter().map(|node| node.0));
    let versions: Value = top.versions.iter().map(|(node, version)| (node.0.to_string(), version.as_str())).collect();
    let json = json!({ "largest": largest, "busiest": busiest, "unanswered": unanswered, "versions": versions });
    format!("event: top_partitions\ndata: {json}\n\n").into()
}
