//! The viewleaders' snapshots. A member receives one, and then applies the commands after it.

use super::viewleader_commands::{apply, history};
use crate::Target;
use std::collections::BTreeSet;
use viewcore::{ClusterState, Command, Coordination, Snapshot};

pub(super) const TARGET: Target = Target { name: "viewleader_snapshots", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let (mut state, mut coordination) = (ClusterState::default(), Coordination::default());
    let snapshot = |command| {
        match command {
            Command::Coordinate(requests) => {
                state.coordinate(&mut coordination, &requests, &mut BTreeSet::new()).expect("the history is valid")
            }
            command => state.apply(&command).expect("the history is valid"),
        };
        let snapshot = Snapshot { state: state.clone(), highest_member_id: 3, coordination: coordination.clone() };
        snapshot.encode().expect("any state can be encoded")
    };
    history().into_iter().map(snapshot).collect()
}

fn check(input: &[u8]) {
    if let Ok(Snapshot { state, coordination, .. }) = Snapshot::decode(input) {
        apply(state, coordination, &history());
    }
}
