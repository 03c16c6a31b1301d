//! P32 (stale copies): a new start of a node that the leader may still hear.

use crate::support::{bootstrap, cluster};
use types::{BootNonce, NodeId};
use viewcore::leader::NewStart;
use viewcore::{ClusterState, Command, Event, Heartbeat, Leader, LeaderSettings};

const NODE: NodeId = NodeId(1);
const NONCE: BootNonce = BootNonce(77);

fn leader_with_session(state: &ClusterState) -> Leader {
    let Command::Bootstrap(bootstrap) = bootstrap(4, 3, 3) else { panic!("another command") };
    let mut leader = Leader::new(LeaderSettings { node_timeout_ms: 1_000, replace_after_ms: 60_000, bootstrap }, 0);
    leader.step(0, Event::Registered { node: NODE, restarted: false }, state);
    leader
}

#[test]
fn a_copy_waits_and_is_refused_while_the_original_is_heard() {
    let state = cluster(3);
    let mut leader = leader_with_session(&state);
    for now_ms in (0..=3_000).step_by(100) {
        leader.step(now_ms, Event::Heartbeat(NODE, Heartbeat::default()), &state);
        let expected = if now_ms < 3_000 { NewStart::Wait } else { NewStart::Refuse };
        assert_eq!(leader.judge_new_start(now_ms, NODE, NONCE), expected, "at {now_ms}");
    }
    assert_eq!(leader.judge_new_start(3_000, NODE, BootNonce(78)), NewStart::Wait, "each start gets its own time");
}

#[test]
fn a_restart_registers_once_the_last_start_is_silent_or_has_closed_its_session() {
    let state = cluster(3);
    let mut silent = leader_with_session(&state);
    assert_eq!(silent.judge_new_start(999, NODE, NONCE), NewStart::Wait);
    assert_eq!(silent.judge_new_start(1_000, NODE, NONCE), NewStart::Register);
    let mut closed = leader_with_session(&state);
    closed.step(1, Event::SessionEnded(NODE), &state);
    assert_eq!(closed.judge_new_start(1, NODE, NONCE), NewStart::Register);
}
