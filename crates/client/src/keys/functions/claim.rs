//! P99 (claims): when a function that keeps losing against other clients claims what it has read, and how it gives that back.

use crate::keys::client::Client;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::runtime::Handle;
use types::limits::{CLAIM_TICKS_MAX, PRIMARY_TICK};
use types::{Condition, OnFailure, PartitionId, ProtocolLevel, Rank, RequestId, Stamp, Transaction};
use wire::requests::{ClientOperation, LogOutcome};

/// A race is cheaper than a claim, so a function races until it is this old.
const RACES_FOR: Duration = Duration::from_millis(50);

/// The claim of one function, through all its runs.
#[derive(Debug)]
pub(super) struct Claim {
    client: Client,
    /// It claims nothing.
    rank: Rank,
    has_lost: bool,
    /// The partitions that may have the claim, each with a key that leads there.
    places: BTreeMap<PartitionId, Bytes>,
}

impl Claim {
    pub(super) fn new(client: &Client, id: RequestId, began: Stamp) -> Claim {
        let rank = Rank { began, number: id.client.wrapping_add(id.counter), claim_ticks: 0 };
        Claim { client: client.clone(), rank, has_lost: false, places: BTreeMap::new() }
    }

    /// A run has lost against another client, or was refused.
    pub(super) fn note_loss(&mut self) {
        self.has_lost = true;
    }

    pub(super) fn is_made(&self) -> bool {
        !self.places.is_empty()
    }

    /// The rank with which to send a run, when the function is this old.
    pub(super) fn rank_for(&mut self, transaction: &Transaction, age: Duration) -> Option<Rank> {
        let view = self.client.view();
        if view.level < ProtocolLevel::V0_8 {
            return None;
        }
        if !self.has_lost || age < RACES_FOR {
            return Some(self.rank);
        }
        self.places.extend(transaction.conditions.iter().map(|(key, _)| (view.partition_of(key), key.clone())));
        // It must outlast this commit and the next run, which hardly take longer than all before them.
        let lasts = (2 * age).min(self.client.timeout().saturating_sub(age));
        let claim_ticks = (lasts.div_duration_f64(PRIMARY_TICK) as u32).clamp(1, CLAIM_TICKS_MAX);
        Some(Rank { claim_ticks, ..self.rank })
    }

    /// The transaction with this first key has succeeded, so its home has ended the claim.
    pub(super) fn note_success(&mut self, first_key: &[u8]) {
        if self.is_made() {
            self.places.remove(&self.client.view().partition_of(first_key));
        }
    }

    /// Ends the claim in the background. Where that fails, it ends by itself.
    pub(super) fn give_back(&mut self) {
        let Ok(runtime) = Handle::try_current() else { return };
        for key in std::mem::take(&mut self.places).into_values() {
            let (client, (id, stamp)) = (self.client.clone(), self.client.new_request_id());
            let look = Box::new(Transaction { conditions: vec![(key, Condition::None)], ..Transaction::default() });
            let (log, rank) = (LogOutcome::IfChanged, Some(self.rank));
            let operation = ClientOperation::Transact(look, OnFailure::Cancel, log, Vec::new(), rank, id, stamp);
            runtime.spawn(tokio::time::timeout(CLAIM_TICKS_MAX * PRIMARY_TICK, async move {
                let _ends_anyway = client.request(operation).await;
            }));
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.give_back();
    }
}
