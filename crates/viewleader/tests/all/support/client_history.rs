//! Records what clients of a group see, and checks it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::transport::Channel;
use types::{NodeId, View};
use wire::convert::apply_view_update;
use wire::v1;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::operate_request::Operation;

/// The timeout of a call. An isolated member does not answer.
pub const CALL_MAX: Duration = Duration::from_secs(1);
/// The pause before a failed call is repeated.
pub const AGAIN_AFTER: Duration = Duration::from_millis(20);

/// What all clients have seen.
#[derive(Default)]
pub struct Seen {
    views: Mutex<BTreeMap<u64, View>>,
    /// All weights that were requested, in order. Acknowledged ones have the epoch of their change.
    weights: Mutex<Vec<(u32, Option<u64>)>>,
    acknowledged: AtomicU64,
    /// The highest epoch of an acknowledged change.
    highest_epoch: AtomicU64,
}

impl Seen {
    /// Checks that all members have the same view of each epoch.
    fn view(&self, by: usize, view: &View) {
        let mut views = self.views.lock().unwrap();
        let there = views.entry(view.epoch.0).or_insert_with(|| view.clone());
        assert_eq!(there, view, "member {by} has another view of {}", view.epoch);
    }

    /// The number of acknowledged changes.
    pub fn changes(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Checks that the view of each epoch contains the weight that was acknowledged for it, and that the final view
    /// contains the last acknowledged weight, or one whose request was never answered.
    pub fn check_weights(&self, node: NodeId, last: &View) {
        let (views, weights) = (self.views.lock().unwrap(), self.weights.lock().unwrap());
        for (weight, epoch) in weights.iter().filter_map(|(weight, epoch)| Some((*weight, (*epoch)?))) {
            assert!(
                epoch <= last.epoch.0,
                "weight {weight} was acknowledged at epoch {epoch}, but the final epoch is {}",
                last.epoch
            );
            if let Some(view) = views.get(&epoch) {
                assert_eq!(view.nodes[&node].weight, weight, "at epoch {epoch}");
            }
        }
        let (last_acknowledged, _) = weights.iter().rfind(|(_, epoch)| epoch.is_some()).unwrap();
        let final_weight = last.nodes[&node].weight;
        // An unanswered request may take effect at any time.
        let unknown = weights.iter().any(|(weight, epoch)| *weight == final_weight && epoch.is_none());
        assert!(
            final_weight == *last_acknowledged || unknown,
            "the final weight is {final_weight}, but {last_acknowledged} was acknowledged last"
        );
    }
}

/// Watches the view of one member forever. Its epoch must never go back during a watch.
pub async fn watch(mut leaders: LeadersClient<Channel>, member: usize, seen: Arc<Seen>) {
    loop {
        let request = v1::WatchViewRequest { have_epoch: 0 };
        if let Ok(Ok(updates)) = tokio::time::timeout(CALL_MAX, leaders.watch_view(request)).await {
            let mut updates = updates.into_inner();
            let mut view: Option<View> = None;
            while let Ok(Some(update)) = updates.message().await {
                let next = apply_view_update(view.as_ref(), update).unwrap();
                assert!(view.is_none_or(|view| view.epoch <= next.epoch), "member {member} went back");
                seen.view(member, &next);
                view = Some(next);
            }
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// Changes the weight of a node forever, asking one member after the other.
pub async fn operate(members: Vec<LeadersClient<Channel>>, node: NodeId, seen: Arc<Seen>) {
    for (turn, weight) in (101..).enumerate() {
        seen.weights.lock().unwrap().push((weight, None));
        let operation = Operation::SetWeight(v1::SetWeight { node: node.0, weight });
        let request = v1::OperateRequest { operation: Some(operation), ticket: 0 };
        let mut leaders = members[turn % members.len()].clone();
        let reply = tokio::time::timeout(CALL_MAX, leaders.operate(request)).await;
        if let Ok(Ok(reply)) = reply
            && let v1::OperateReply { error: None, epoch } = reply.into_inner()
        {
            seen.weights.lock().unwrap().last_mut().unwrap().1 = Some(epoch);
            seen.highest_epoch.fetch_max(epoch, Ordering::SeqCst);
            seen.acknowledged.fetch_add(1, Ordering::SeqCst);
        } else {
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }
}

/// Reads the view forever, asking one member after the other. A linearizable read must include everything acknowledged
/// before.
pub async fn read(members: Vec<LeadersClient<Channel>>, seen: Arc<Seen>) {
    for turn in 0usize.. {
        let acknowledged = seen.highest_epoch.load(Ordering::SeqCst);
        let request = v1::GetViewRequest { have_epoch: u64::MAX, linearizable: true };
        let place = turn % members.len();
        if let Ok(Ok(reply)) = tokio::time::timeout(CALL_MAX, members[place].clone().get_view(request)).await
            && let v1::GetViewReply { error: None, epoch, .. } = reply.into_inner()
        {
            assert!(
                epoch >= acknowledged,
                "member {place} returned epoch {epoch}, but {acknowledged} was acknowledged before"
            );
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// The newest view, from a linearizable read.
pub async fn last_view(mut member: LeadersClient<Channel>) -> View {
    loop {
        let request = v1::GetViewRequest { have_epoch: 0, linearizable: true };
        if let Ok(Ok(reply)) = tokio::time::timeout(CALL_MAX, member.get_view(request)).await
            && let v1::GetViewReply { error: None, update: Some(update), .. } = reply.into_inner()
        {
            return apply_view_update(None, update).unwrap();
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}
