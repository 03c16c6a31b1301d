//! P83 (protocol level): when the level rises, what holds it back, and whom the cluster refuses afterwards.

use crate::support::{bootstrap, change, cluster, ids, registration};
use types::{DirectoryKey, Duty, NodeId, Operation, ProtocolLevel};
use viewcore::{ClusterState, Command, Done, Effect, Event, Leader, LeaderSettings, Outcome, Refusal};

const OLD: ProtocolLevel = ProtocolLevel::V0_7;
const NEW: ProtocolLevel = ProtocolLevel::V0_8;

/// A leader whose proposals are applied at once.
struct Group {
    state: ClusterState,
    leader: Leader,
    /// The level of each view that had a partition map.
    levels_with_map: Vec<ProtocolLevel>,
}

impl Group {
    fn new(state: ClusterState) -> Group {
        let Command::Bootstrap(bootstrap) = bootstrap(4, 3, 3) else { panic!("another command") };
        let leader = Leader::new(LeaderSettings { node_timeout_ms: 1_000, replace_after_ms: 60_000, bootstrap }, 0);
        Group { state, leader, levels_with_map: Vec::new() }
    }

    fn step(&mut self, event: Event) {
        for effect in self.leader.step(0, event, &self.state) {
            if let Effect::Propose(command) = effect {
                self.state.apply(&command).unwrap();
                self.levels_with_map.extend(self.state.view().filter(|view| view.has_map()).map(|view| view.level));
                self.step(Event::Settled);
            }
        }
    }

    fn viewleaders(&mut self, levels: [Option<ProtocolLevel>; 3]) {
        self.step(Event::ViewleaderLevels((1..).zip(levels).collect()));
        self.step(Event::Tick);
    }

    /// Commits a registration, of which the leader hears nothing yet. Node 0 is a new one.
    fn commit(&mut self, node: u64, start: u64, level: ProtocolLevel) -> Outcome {
        let nonce = self.state.epoch().0 + 100;
        self.state.apply(&self.state.registering(registration(node, start, nonce), DirectoryKey::default(), level))
    }

    fn start(&mut self, node: u64, start: u64, level: ProtocolLevel) {
        let Ok(Done::Registered { node, .. }) = self.commit(node, start, level) else { panic!("refused") };
        self.step(Event::NodeLevel { node, incarnation: types::Incarnation(start), level });
        self.step(Event::Registered { node, restarted: start > 1 });
    }

    /// The level, and what holds it back.
    fn shown(&self) -> String {
        let held_by = self.leader.holding_level_back(&self.state);
        held_by.iter().fold(self.state.level().to_string(), |text, server| format!("{text}, {server}"))
    }
}

/// A cluster of 0.7 in which everything but the last node has been upgraded.
fn nearly_upgraded(nodes: u64) -> Group {
    let mut group = Group::new(cluster(nodes));
    group.viewleaders([Some(NEW); 3]);
    (1..=nodes).for_each(|node| group.start(node, 2, if node < nodes { NEW } else { OLD }));
    group
}

#[test]
fn the_level_rises_with_the_last_server_whichever_it_is() {
    let mut group = nearly_upgraded(3);
    assert_eq!(group.shown(), "0.7, n3 announces 0.7");
    group.viewleaders([Some(NEW), Some(OLD), None]);
    group.start(3, 3, NEW);
    assert_eq!(group.shown(), "0.7, viewleader 2 announces 0.7, viewleader 3 is down");
    group.viewleaders([Some(NEW), Some(NEW), None]);
    assert_eq!(group.shown(), "0.7, viewleader 3 is down");
    group.viewleaders([Some(NEW); 3]);
    assert_eq!(group.shown(), "0.8");
}

/// Guards against counting what an earlier process of a node has announced.
#[test]
fn a_node_that_may_have_gone_back_holds_the_level() {
    let mut stopped = nearly_upgraded(3);
    stopped.step(Event::SessionEnded(NodeId(1)));
    stopped.start(3, 3, NEW);
    assert_eq!(stopped.shown(), "0.7, n1 is down");

    // The session of the earlier process is still open.
    let mut restarted = nearly_upgraded(3);
    restarted.commit(1, 3, OLD).unwrap();
    restarted.start(3, 3, NEW);
    assert_eq!(restarted.state.level(), OLD);
}

#[test]
fn a_dead_node_holds_the_level_until_it_is_removed() {
    let mut group = nearly_upgraded(4);
    group.step(Event::SessionEnded(NodeId(4)));
    change(&mut group.state, |change| change.dead = ids([4]));
    group.step(Event::Changed);
    assert_eq!(group.shown(), "0.7, n4 is down");
    group.state.apply(&Command::Operate(Operation::SetDuty { node: NodeId(4), duty: Duty::Removed })).unwrap();
    group.step(Event::Changed);
    assert_eq!(group.shown(), "0.8");
}

#[test]
fn a_new_cluster_has_its_level_before_its_first_map() {
    let first_level = |third_viewleader, third_node| {
        let mut group = Group::new(ClusterState::default());
        group.viewleaders([Some(NEW), Some(NEW), third_viewleader]);
        group.viewleaders([Some(NEW), Some(NEW), None]);
        [NEW, NEW, third_node].into_iter().for_each(|level| group.start(0, 1, level));
        group.levels_with_map[0]
    };
    assert_eq!(first_level(Some(NEW), NEW), NEW);
    assert_eq!(first_level(None, NEW), NEW, "a viewleader that is late doesn't count");
    assert_eq!(first_level(Some(OLD), NEW), OLD);
    assert_eq!(first_level(Some(NEW), OLD), OLD);
}

/// Guards against a node of 0.7 whose registration crosses the rise in the log, in either order.
#[test]
fn no_node_of_an_earlier_level_is_in_a_view_of_a_later_one() {
    let mut group = Group::new(cluster(3));
    let raise = |state: &ClusterState, level| Command::RaiseLevel { planned_on: state.epoch(), level };
    let late = raise(&group.state, NEW);
    group.commit(1, 2, OLD).unwrap();
    assert!(matches!(group.state.apply(&late), Err(Refusal::StalePlan { .. })));

    let late = group.state.registering(registration(1, 3, 9), DirectoryKey::default(), OLD);
    assert!(matches!(late, Command::RegisterWithKey(..)), "0.7 must be able to read it");
    group.state.apply(&raise(&group.state, NEW)).unwrap();
    let (risen, too_low) = (group.state.clone(), Err(Refusal::LevelTooLow { level: NEW, announced: OLD }));
    assert_eq!(group.state.apply(&late), too_low);
    assert_eq!(group.commit(0, 1, OLD), too_low);
    group.state.apply(&raise(&group.state, OLD)).unwrap_err();
    assert_eq!(group.state, risen);

    group.commit(0, 1, NEW).unwrap();
    for command in group.state.forgetting_addresses() {
        group.state.apply(&command).unwrap();
    }
}

/// Guards against a `--replication` that is silently ignored, an alarm that no command ends, and state that 0.7 doesn't keep.
#[test]
fn a_higher_replication_in_the_settings_is_an_alarm_until_a_command_decides() {
    use types::health::Severity;
    let mut state = crate::support::cluster(3);
    let severity =
        |state: &ClusterState, given| viewcore::verdict::ignored_replication(state, given).map(|it| it.severity);
    let set = |replication| {
        Command::Operate(types::Operation::Configure(types::Configure { replication, ..Default::default() }))
    };
    state.apply(&set(Some(2))).unwrap();
    assert_eq!(severity(&state, 3), Some(Severity::Notice));
    state.apply(&Command::RaiseLevel { planned_on: state.epoch(), level: ProtocolLevel::V0_8 }).unwrap();
    state.apply(&set(None)).unwrap();
    assert_eq!([1, 2, 3].map(|given| severity(&state, given)), [None, None, Some(Severity::Warning)]);
    state.apply(&set(Some(2))).unwrap();
    assert_eq!(severity(&state, 3), None);
}
