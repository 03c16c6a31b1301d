//! The snapshots of the releases. The files in `tests/snapshots` hold what that release's own code made of [`history`]. They must
//! never change: data directories contain such bytes, and members of different releases send them to each other.

use crate::support::{bootstrap, ids, registration};
use std::collections::BTreeSet;
use types::access::UserChange;
use types::placement::GroupSize;
use types::{Configure, DirectoryKey, FencingToken, LeaseId, NodeId, Operation, PartitionId, ProtocolLevel, RequestId};
use viewcore::coordination::{Claim, Request, TimeReport};
use viewcore::{AuthorityKeys, Cause, Change, Command, Registration, SecurityOrder, Snapshot, SnapshotError, Step};

/// Releases are named by their minor version. 0.4 and 0.5 wrote the layout of 0.3, and 0.6 that of 0.7.
const RELEASES: [u32; 5] = [1, 2, 3, 7, NEWEST];
const NEWEST: u32 = 8;

fn stored_by(release: u32) -> Vec<u8> {
    let hex = std::fs::read_to_string(format!("tests/snapshots/0.{release}.hex")).unwrap().replace('\n', "");
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn apply(snapshot: &mut Snapshot, command: &Command) {
    let Snapshot { state, coordination, .. } = snapshot;
    match command {
        Command::Coordinate(requests) => state.coordinate(coordination, requests, &mut BTreeSet::new()).unwrap(),
        command => state.apply(command).unwrap(),
    };
}

fn change(snapshot: &mut Snapshot, edit: impl FnOnce(&mut Change)) {
    let mut change = Change::new(snapshot.state.epoch(), Cause::Rebalance);
    edit(&mut change);
    apply(snapshot, &Command::Change(change));
}

fn request(counter: u64) -> RequestId {
    RequestId { client: 77, counter }
}

/// A state in which each field that this release stores has a value.
fn history(release: u32) -> Snapshot {
    let mut snapshot = Snapshot { highest_member_id: 9, ..Snapshot::default() };
    use_nodes_and_partitions(&mut snapshot);
    use_leases_and_locks(&mut snapshot);
    if release >= 2 {
        use_security(&mut snapshot);
    }
    if release >= 3 {
        let report = TimeReport { elapsed_ms: 300, last_renewal: 3 };
        apply(&mut snapshot, &Command::Coordinate(vec![report.into(); 2]));
        apply(&mut snapshot, &Command::OffsetVersions(1 << 33));
    }
    if release >= 6 {
        apply(&mut snapshot, &Command::SetGroupSize(GroupSize::Nodes(8)));
    }
    if release >= 8 {
        use_level_0_8(&mut snapshot);
    }
    if release >= 2 {
        // A halt takes effect, and is answered like the commands that it stops.
        snapshot.state.apply(&Command::Halt("why".into())).unwrap_err();
    }
    snapshot
}

fn use_nodes_and_partitions(snapshot: &mut Snapshot) {
    apply(snapshot, &bootstrap(2, 3, 4));
    for nonce in 1..=5 {
        apply(snapshot, &Command::Register(Registration { zone: format!("z{nonce}"), ..registration(0, 1, nonce) }));
    }
    let placements = vec![(PartitionId(0), ids([1, 2, 3])), (PartitionId(1), ids([3, 4, 5]))];
    change(snapshot, |change| change.placements = placements);
    let term = snapshot.state.view().unwrap().configuration(PartitionId(0)).unwrap().term;
    apply(snapshot, &Command::Activate(vec![(PartitionId(0), term), (PartitionId(1), term)]));
    change(snapshot, |change| change.dead = ids([5]));
    apply(snapshot, &Command::NoteDamage { node: NodeId(4), partition: PartitionId(1), term });
    let survivors = vec![(PartitionId(1), ids([3]))];
    let recover = Operation::Recover { planned_on: snapshot.state.epoch(), survivors };
    apply(snapshot, &Command::Operate(recover));
    let fill = Step::Fill { joins: NodeId(4), leaves: Some(NodeId(2)) };
    change(snapshot, |change| change.steps = vec![(PartitionId(0), fill)]);
    apply(snapshot, &Command::NoteDamage { node: NodeId(3), partition: PartitionId(0), term });
    let settings = Configure {
        replication: None,
        replace_after_ms: Some(90_000),
        fill_bytes_per_second: Some(1 << 24),
        moves_per_node: Some(6),
    };
    apply(snapshot, &Command::Operate(Operation::Configure(settings)));
    apply(snapshot, &Command::Operate(Operation::SetWeight { node: NodeId(2), weight: 250 }));
    apply(snapshot, &Command::Operate(Operation::PauseMoves));
}

fn use_leases_and_locks(snapshot: &mut Snapshot) {
    let acquire = |client: &str, lease| {
        let claim = Claim { client: client.into(), lease, number: 1, bound: true, value: "value".into() };
        Request::AcquireByName { name: "jobs".into(), claim, wait: true }
    };
    let requests = vec![
        Request::Grant { request: request(1), ttl_ms: 5_000 },
        Request::Grant { request: request(2), ttl_ms: 6_000 },
        Request::KeepAlive(vec![LeaseId(1)]),
        acquire("ann", LeaseId(1)),
        acquire("bob", LeaseId(2)),
    ];
    apply(snapshot, &Command::Coordinate(requests));
}

fn use_security(snapshot: &mut Snapshot) {
    apply(snapshot, &Command::RegisterWithKey(registration(0, 1, 6), DirectoryKey(0xabc)));
    let authority = AuthorityKeys { certificate: "certificate".into(), key: "key".into() };
    apply(snapshot, &Command::Secure(SecurityOrder::Begin { authority, accepts_plain: true }));
    apply(snapshot, &Command::Secure(SecurityOrder::Revoke { identity: "user/eve".into(), until_s: 2_000 }));
    let token = SecurityOrder::CreateToken { hash: [7; 32], uses_max: 2, expires_ms: 9_000, now_ms: 1_000 };
    apply(snapshot, &Command::Secure(token));
    let ann = UserChange::Add { name: "ann".into(), permissions: "operate".parse().unwrap(), token: None };
    apply(snapshot, &Command::Operate(Operation::ChangeUser(ann)));
    let grant = Request::GrantTo { owner: "ann".into(), request: request(3), ttl_ms: 7_000 };
    apply(snapshot, &Command::Coordinate(vec![grant, Request::RetireTokens(FencingToken(1 << 40))]));
}

fn use_level_0_8(snapshot: &mut Snapshot) {
    let raise = Command::RaiseLevel { planned_on: snapshot.state.epoch(), level: ProtocolLevel::V0_8 };
    apply(snapshot, &raise);
    let replication = Configure { replication: Some(3), ..Configure::default() };
    apply(snapshot, &Command::Operate(Operation::Configure(replication)));
    let requests = vec![
        Request::Grant { request: request(4), ttl_ms: 5_000 },
        Request::PlaceKeys(vec![(LeaseId(1), PartitionId(0)), (LeaseId(4), PartitionId(1))]),
        Request::Revoke(LeaseId(4)),
    ];
    apply(snapshot, &Command::Coordinate(requests));
}

/// Guards against a release's snapshot that is refused, or that loses a part of the state.
#[test]
fn the_snapshot_of_each_release_opens_whole() {
    for release in RELEASES {
        assert_eq!(Snapshot::decode(&stored_by(release)), Ok(history(release)), "release 0.{release}");
    }
}

/// P83 (protocol level). Guards against a snapshot that 0.7 can't read before the level has risen. The earlier histories have no group
/// size or no version offset, so their snapshots end earlier.
#[test]
fn until_the_level_rises_a_snapshot_has_the_bytes_of_0_7() {
    for release in [2, 3, 7] {
        assert_eq!(history(release).encode(), Ok(stored_by(release)), "release 0.{release}");
    }
}

/// Guards against a change of the state's types without a new format, and against a member that forgets what level 0.8 has added.
#[test]
fn the_newest_format_keeps_its_bytes() {
    let snapshot = history(NEWEST);
    assert_eq!(snapshot.state.level(), ProtocolLevel::NEWEST);
    assert!(snapshot.state.is_replication_chosen);
    assert_eq!(snapshot.coordination.key_places().leftover_of(LeaseId(4)), Some(PartitionId(1)));
    assert_eq!(snapshot.encode(), Ok(stored_by(NEWEST)));
}

/// P65 (groups). Guards against a group size that is lost, or is taken for a version offset.
#[test]
fn format_1_keeps_a_group_size_without_a_version_offset() {
    let mut snapshot = history(2);
    snapshot.state.chosen_group_size = Some(GroupSize::Unlimited);
    assert_eq!(Snapshot::decode(&snapshot.encode().unwrap()), Ok(snapshot));
}

/// Guards against ending a lease early because release 0.2 has stored an age from before its last renewal.
#[test]
fn outdated_ages_are_dropped() {
    let mut bytes = stored_by(3);
    // Renewal 1 was the grant of lease 1, which has been renewed since.
    let (current, outdated) = (br#"{"2":300"#, br#"{"1":300"#);
    let at = bytes.windows(current.len()).position(|window| window == current).unwrap();
    bytes[at..at + outdated.len()].copy_from_slice(outdated);
    let snapshot = Snapshot::decode(&bytes).unwrap();
    let ages = snapshot.coordination.leases().ages();
    assert_eq!([1, 2, 3].map(|renewal| ages.age_ms(renewal)), [0, 0, 300]);
}

/// Guards against continuing from a snapshot that was cut or extended, or whose format this program doesn't know.
#[test]
fn only_a_complete_snapshot_of_a_known_format_opens() {
    let whole_lengths = |bytes: &[u8]| (0..=bytes.len()).filter(|end| Snapshot::decode(&bytes[..*end]).is_ok()).count();
    // Format 1 may end after each of its four parts.
    for (release, expected) in [(7, 4), (NEWEST, 1)] {
        let mut bytes = stored_by(release);
        bytes.push(0);
        assert_eq!(whole_lengths(&bytes), expected, "release 0.{release}");
    }
    for format in [0, ProtocolLevel::NEWEST.format() + 1] {
        let mut bytes = stored_by(NEWEST);
        bytes[0] = u8::try_from(format).unwrap();
        assert_eq!(Snapshot::decode(&bytes), Err(SnapshotError::UnknownFormat(format)));
    }
}
