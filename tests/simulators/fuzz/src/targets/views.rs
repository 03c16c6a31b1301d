//! The view and its changes, which viewleaders send to everyone and storage nodes keep on disk.

use crate::Target;
use prost::Message;
use std::sync::{Arc, LazyLock};
use types::{
    ClusterId, Configuration, Duty, EndedGrants, Epoch, Incarnation, NodeId, NodeInfo, PartitionCount, Term, View,
};
use wire::convert::apply_view_update;
use wire::v1;
use wire::v1::view_update::Update;

pub(super) const TARGET: Target = Target { name: "views", seeds, check };

static BEFORE: LazyLock<View> = LazyLock::new(|| {
    let mut view = View::new(ClusterId(7), PartitionCount::new(2).expect("a power of two"), 3);
    view.epoch = Epoch(4);
    for id in (1..=3).map(NodeId) {
        let info = NodeInfo {
            id,
            address: format!("10.0.0.{}:38000", id.0),
            http_address: String::new(),
            zone: "a".into(),
            weight: 100,
            incarnation: Incarnation(1),
            accepted_at: Epoch(2),
            alive: true,
            duty: Duty::Active,
        };
        view.nodes.insert(id, info);
    }
    let replicas = vec![NodeId(1), NodeId(2), NodeId(3)];
    let configuration = Arc::new(Configuration { term: Term(4), replicas, learner: None, prior: Vec::new() });
    view.configurations = vec![configuration.clone(), configuration].into();
    view
});

fn seeds() -> Vec<Vec<u8>> {
    let mut after = BEFORE.clone();
    after.epoch = Epoch(6);
    after.nodes.remove(&NodeId(3));
    let moved = Configuration { learner: Some(NodeId(2)), prior: vec![NodeId(1)], ..Configuration::default() };
    *after.configurations.get_mut(1).expect("there are two") = Arc::new(moved);
    let updates = [Update::Whole((&after).into()), Update::Delta((&after.delta_from(&BEFORE)).into())];
    updates.map(|update| v1::ViewUpdate { update: Some(update) }.encode_to_vec()).into()
}

fn check(input: &[u8]) {
    let update = |input| v1::ViewUpdate::decode(input).ok();
    if let Some(Ok(view)) = update(input).map(|update| apply_view_update(Some(&BEFORE), update)) {
        assert_eq!(View::try_from(v1::View::from(&view)), Ok(view.clone()));
        let delta = v1::ViewUpdate { update: Some(Update::Delta((&view.delta_from(&BEFORE)).into())) };
        if view.epoch > BEFORE.epoch && view.cluster == BEFORE.cluster {
            // Without an error, the difference leads to the same view.
            assert!(apply_view_update(Some(&BEFORE), delta).is_ok_and(|again| again == view) || !fits(&view));
        }
        for partition in view.partition_count.ids().take(4) {
            let _known = (view.primary(partition), view.configuration(partition));
        }
        let _partition = view.partition_of(input);
    }
    if let Ok(ended) = v1::GrantsEnded::decode(input) {
        let ended = EndedGrants::from(ended);
        assert_eq!(EndedGrants::decode(ended.encode()), Ok(ended));
    }
}

/// A difference can't change the number of partitions, and the map only once there is one.
fn fits(view: &View) -> bool {
    view.partition_count == BEFORE.partition_count && view.has_map()
}
