//! Waits in made-up histories, and the causes that they get.

use super::*;
use crate::history::History;
use crate::waits::facts::{Server, Stall};
use types::Term;

const NAMES: [&str; 9] = ["v1", "v2", "v3", "s1", "s2", "s3", "s4", "s5", "s6"];

fn slots(names: &str) -> impl Iterator<Item = usize> {
    names.split(' ').map(|name| NAMES.iter().position(|known| *known == name).unwrap())
}

fn down(now: &mut Conditions, names: &str) {
    slots(names).for_each(|slot| now.servers[slot].life = Life::Down);
}

fn cut(now: &mut Conditions, ones: &str, others: &str) {
    for one in slots(ones) {
        now.links.extend(slots(others).map(|other| ((one, other), LinkState::Cut)));
    }
}

/// A cluster with p0 on s1, s2 and s3, and p1 on s4, s5 and s6. It has a fault during the first four seconds.
fn facts(zero: Instant, fault: impl FnOnce(&mut Conditions)) -> Facts {
    let server = |name: &str| Server {
        name: name.to_owned(),
        is_viewleader: name.starts_with('v'),
        host: name.to_owned(),
        ..Server::default()
    };
    let mut facts = Facts { servers: NAMES.map(server).to_vec(), ..Facts::default() };
    let mut healthy = Conditions { servers: vec![Default::default(); NAMES.len()], ..Conditions::default() };
    healthy.servers.iter_mut().for_each(|server| server.life = Life::Running);
    let mut faulty = healthy.clone();
    fault(&mut faulty);
    facts.conditions.note(zero, faulty);
    facts.conditions.note(zero + Duration::from_secs(4), healthy);
    let on = |names| Placement { term: Term(2), replicas: slots(names).map(Some).collect(), prior: Vec::new() };
    facts.placements.note(zero, vec![on("s1 s2 s3"), on("s4 s5 s6")]);
    facts.leaders.note(zero, 0);
    facts
}

/// The causes of a wait of five seconds, and its longest time without one in milliseconds.
fn explained(subject: Subject, fault: impl FnOnce(&mut Conditions)) -> (String, u128) {
    let zero = Instant::now();
    let wait = LongWait { subject, began: zero, ended: zero + Duration::from_secs(5) };
    let (causes, without) = explain(&facts(zero, fault), &wait);
    (causes.into_iter().map(|cause| cause.what).collect::<Vec<_>>().join("; "), without.as_millis())
}

fn of_partition(fault: impl FnOnce(&mut Conditions)) -> (String, u128) {
    explained(Subject::Partition(PartitionId(0), "key".to_owned()), fault)
}

fn keys_in(partitions: &[u32]) -> Needs {
    Needs { partitions: partitions.iter().copied().map(PartitionId).collect(), ..Needs::default() }
}

fn of_request(needs: Needs, fault: impl FnOnce(&mut Conditions)) -> (String, u128) {
    explained(Subject::Workload { name: "test", needs, overtaken: Vec::new() }, fault)
}

/// A call to a front that is in this state all the time. The namespace is in p0.
fn at_front(state: FrontState) -> Needs {
    let mut states = History::default();
    states.note(Instant::now(), state);
    Needs { front: Some(states), ..keys_in(&[0]) }
}

const UNEXPLAINED: (String, u128) = (String::new(), 5_000);

#[track_caller]
fn assert_cause((what, without_ms): (String, u128), beginning: &str, expected_without_ms: u128) {
    assert!(what.starts_with(beginning) && without_ms == expected_without_ms, "{without_ms} ms without: {what}");
}

/// Guards against trouble in one partition that excuses the requests of all others.
#[test]
fn only_the_partitions_of_a_request_explain_its_wait() {
    let troubles_of_p1: [fn(&mut Conditions); 4] = [
        |now| down(now, "s5 s6"),
        |now| down(now, "s4 v1 v2"),
        |now| now.servers[6].disk_hangs = true,
        |now| now.servers[6].fsync_delay = Duration::from_secs(1),
    ];
    for (number, trouble) in troubles_of_p1.into_iter().enumerate() {
        assert_eq!(of_request(keys_in(&[0]), trouble), UNEXPLAINED, "trouble {number}");
        assert_eq!(of_request(at_front(FrontState::Serving), trouble), UNEXPLAINED, "trouble {number}");
        assert_eq!(of_request(keys_in(&[1]), trouble).1, 1_000, "trouble {number}");
        assert_eq!(of_request(keys_in(&[0, 1]), trouble).1, 1_000, "trouble {number}");
    }
    assert_eq!(of_request(Needs::viewleaders(), |now| down(now, "s1 s2 s5 s6")), UNEXPLAINED);
}

/// Guards against blaming the cluster for a lock whose transaction can't finish.
#[test]
fn the_partitions_of_a_lock_holder_explain_a_wait() {
    let needs = || Needs { of_lock_holders: keys_in(&[0, 1]).partitions, ..keys_in(&[0]) };
    let locked = "another transaction may have locked a key, and a partition had no majority: s5";
    assert_cause(of_request(needs(), |now| down(now, "s5 s6")), locked, 1_000);
    assert_cause(of_request(needs(), |now| down(now, "s2 s3")), "a partition had no majority: s2", 1_000);
}

/// Guards against blaming the cluster for a cut between healthy partitions, and against excusing a late failover.
#[test]
fn a_transaction_needs_a_path_between_its_primaries() {
    let split = |now: &mut Conditions| cut(now, "s1 s2 s3", "s4 s5 s6 v1 v2 v3");
    assert_cause(of_request(keys_in(&[0, 1]), split), "the primaries of a transaction could not reach", 1_000);
    assert_eq!(of_request(keys_in(&[0]), split), UNEXPLAINED);
    // Relays connect the primaries.
    assert_eq!(of_request(keys_in(&[0, 1]), |now| cut(now, "s1", "s4")), UNEXPLAINED);
    // The primary must be replaced.
    assert_eq!(of_request(keys_in(&[0, 1]), |now| cut(now, "s1", "s2 s3 s4 s5 s6 v1 v2 v3")), UNEXPLAINED);
}

/// Guards against blaming the cluster for a fencing token that its primary can't confirm.
#[test]
fn a_fenced_write_needs_a_path_to_the_viewleaders() {
    let fenced = |partition| Needs { viewleaders: true, ..keys_in(&[partition]) };
    let split = |now: &mut Conditions| cut(now, "s1 s2 s3", "s4 s5 s6 v1 v2 v3");
    assert_cause(of_request(fenced(0), split), "a primary and the viewleaders could not reach", 1_000);
    assert_eq!(of_request(fenced(1), split), UNEXPLAINED);
    assert_cause(of_request(fenced(0), |now| down(now, "v1 v2")), "the viewleaders had no majority", 1_000);
}

/// Guards against blaming the cluster for a slow link over which a Redis client's node forwards.
#[test]
fn a_slow_link_to_the_primary_explains_ten_round_trips() {
    let through = |host: &str| {
        of_request(Needs { node: Some(host.to_owned()), ..keys_in(&[0]) }, |now| {
            now.links.insert((6, 3), LinkState::Slow(Duration::from_millis(50)));
        })
    };
    assert_cause(through("s4"), "the client's node and a primary needed 100 ms", 4_000);
    assert_eq!(through("s5"), UNEXPLAINED);
}

/// Guards against excusing a front that hangs, and against blaming a front for what the harness has done.
#[test]
fn a_wait_at_a_front_needs_trouble_of_the_front_or_its_partition() {
    use FrontState::{Paused, Serving, Starting};
    assert_eq!(of_request(at_front(Serving), |_| {}), UNEXPLAINED);
    assert_cause(of_request(at_front(Serving), |now| down(now, "s2 s3")), "a partition had no majority", 1_000);
    assert_cause(of_request(at_front(Paused), |_| {}), "the etcd front was paused", 0);
    assert_cause(of_request(at_front(Starting), |_| {}), "the etcd front was starting", 2_000);
    let slow = |now: &mut Conditions| now.servers[3].fsync_delay = Duration::from_millis(100);
    assert_cause(of_request(at_front(Serving), slow), "a primary needed 100 ms", 2_000);
    // Only a front that starts needs the viewleaders.
    let no_leader = |now: &mut Conditions| down(now, "v1 v2");
    assert_eq!(of_request(at_front(Serving), no_leader), UNEXPLAINED);
    assert_cause(of_request(at_front(Starting), no_leader), "the etcd front was starting, and the viewleaders", 0);
}

/// Guards against a pause that excuses the time after it.
#[test]
fn a_front_must_answer_after_its_pause() {
    let zero = Instant::now();
    let mut states = History::default();
    states.note(zero, FrontState::Paused);
    states.note(zero + Duration::from_secs(2), FrontState::Serving);
    let needs = Needs { front: Some(states), ..keys_in(&[0]) };
    let subject = Subject::Workload { name: "etcd", needs, overtaken: Vec::new() };
    assert_eq!(subject.name(), "etcd (p0)");
    let wait = LongWait { subject, began: zero, ended: zero + Duration::from_secs(7) };
    assert_eq!(explain(&facts(zero, |_| {}), &wait).1, Duration::from_secs(5));
}

/// Guards against excusing a wait only because a fault was going on.
#[test]
fn a_fault_that_leaves_a_majority_explains_nothing() {
    let faults: [fn(&mut Conditions); 7] = [
        |now| down(now, "s1"),
        |now| down(now, "s1 s4 v1"),
        |now| down(now, "s2 v1 v2 v3"),
        |now| cut(now, "s1", "v1 v2 v3 s2 s3 s4 s5 s6"),
        |now| cut(now, "s1 s2 s3", "v1 v2 v3 s4 s5 s6"),
        |now| {
            // Relays connect the replicas.
            cut(now, "s1", "s2 s3");
            cut(now, "s2", "s3");
        },
        |now| now.servers[4].fsync_delay = Duration::from_secs(1),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        assert_eq!(of_partition(fault), (String::new(), 5_000), "fault {number}");
    }
    assert_eq!(explained(Subject::Viewleaders, |now| down(now, "v1 s1 s2")), (String::new(), 5_000));
}

/// Guards against blaming the cluster for a wait that it could not avoid, and against a cause that outlasts its fault.
#[test]
fn a_missing_majority_explains_a_wait_while_it_lasts() {
    let lasted = |what: &str| (what.to_owned(), 1_000);
    assert_eq!(of_partition(|now| down(now, "s2 s3")), lasted("a partition had no majority: s2 was down, s3 was down"));
    let no_leader = "the viewleaders had no majority: v1 was down, v2 was down";
    assert_eq!(explained(Subject::Viewleaders, |now| down(now, "v1 v2")), lasted(no_leader));
    let needed = format!("a partition needed a new term, but {no_leader}");
    assert_eq!(of_partition(|now| down(now, "s1 v1 v2")), lasted(&needed));
    let (split, without_ms) = of_partition(|now| cut(now, "s1 s4 s5 s6 v1 v2", "s2 s3 v3"));
    assert!(split.contains("most replicas could not reach a leader") && without_ms == 1_000, "{split}");
}

/// Guards against blaming a request that begins late in a cut, and against excusing it if its partition has kept its term.
#[test]
fn a_term_that_cannot_begin_explains_later_waits_too() {
    for (term, without_ms) in [(Term(3), 1_000), (Term(2), 3_000)] {
        let zero = Instant::now();
        let after = |ms| zero + Duration::from_millis(ms);
        let mut facts = facts(zero, |now| cut(now, "s1 s2", "s3 s4 s5 s6 v1 v2 v3"));
        let mut placements = facts.placements.last().unwrap().clone();
        placements[0].term = term;
        facts.placements.note(after(500), placements);
        let subject = Subject::Partition(PartitionId(0), "key".to_owned());
        let (_, without) = explain(&facts, &LongWait { subject, began: after(2_000), ended: after(5_000) });
        assert_eq!(without.as_millis(), without_ms, "{term:?}");
    }
}

/// Guards against a small delay that excuses a long wait.
#[test]
fn slow_disks_explain_the_time_of_ten_writes() {
    let (what, without_ms) = of_partition(|now| {
        slots("s2 s3").for_each(|slot| now.servers[slot].fsync_delay = Duration::from_millis(100));
    });
    assert!(what.starts_with("a primary needed 100 ms for a write: s2 needed 100 ms"), "{what}");
    assert_eq!(without_ms, 4_000);
}

/// Guards against a replacement of the authority that excuses every wait while it lasts.
#[test]
fn retiring_an_authority_explains_a_second() {
    let (what, without_ms) = of_partition(|now| now.retires_authority = true);
    assert_eq!((what.starts_with("the old authority was retired"), without_ms), (true, 4_000));
}

/// Guards against excusing all Redis clients because one node is paused.
#[test]
fn a_paused_node_explains_only_the_waits_of_its_own_clients() {
    let through = |host: &str| {
        of_request(Needs { node: Some(host.to_owned()), ..keys_in(&[0]) }, |now| now.servers[6].life = Life::Paused)
    };
    assert_eq!(through("s4"), ("the client talks to one node only: s4 was paused".to_owned(), 1_000));
    assert_eq!(through("s2"), (String::new(), 5_000));
}

/// Guards against excusing a request that starves, or one that waits while its competitors wait too.
#[test]
fn competition_explains_a_few_seconds_and_only_while_others_succeed() {
    let zero = Instant::now();
    let unexplained_s = |successes: u32| {
        let overtaken = (1..=successes).map(|number| zero + number * Duration::from_millis(100)).collect();
        let subject = Subject::Workload { name: "bank", needs: keys_in(&[0]), overtaken };
        explain(&facts(zero, |_| {}), &LongWait { subject, began: zero, ended: zero + Duration::from_secs(8) }).1
    };
    assert_eq!([0, 10, 80].map(|successes| unexplained_s(successes).as_secs_f64().round()), [8.0, 7.0, 5.0]);
}

/// Guards against a late cause that excuses the time before it.
#[test]
fn the_time_before_a_cause_is_unexplained() {
    let zero = Instant::now();
    let at = |seconds| zero + Duration::from_secs(seconds);
    let mut facts = facts(zero, |_| {});
    facts.stalls.push(Stall { what: "the machine stood still", began: at(4), ended: at(6) });
    let (causes, without) = explain(&facts, &LongWait { subject: Subject::Viewleaders, began: zero, ended: at(7) });
    assert_eq!((causes.len(), causes[0].began, causes[0].ended), (1, at(4), at(6)));
    assert_eq!(without, Duration::from_secs(4));
}
