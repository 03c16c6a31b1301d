//! Decides for each moment of a wait whether anything kept the cluster from answering.
//!
//! | Cause | Explains at most |
//! | --- | --- |
//! | No majority of the partition's replicas works and is connected. | all of it |
//! | The partition needs a new term, and no majority of the viewleaders works or can be reached. | all of it |
//! | The primary or the leading viewleader is sick, and is not replaced yet (P37, sick servers). | 6 s |
//! | The primary or the leader reaches a majority only through slow disks or links (P55, slow disks). | ten writes |
//! | A Redis client's own node doesn't work, or is cut off. | all of it |
//! | A script or a read of all accounts must start over, because other clients keep succeeding with its keys. | 3 s |
//! | A TTL can't begin or end, because most clocks are wrong (P30, agreed time). | all of it |
//! | The old authority is being retired, so all connections must be opened again. | 1 s |
//! | This machine did not run the harness, or did not complete an fsync. | all of it |

use super::facts::{Facts, Placement};
use super::long_wait::{LONG_WAIT, LongWait, Subject};
use crate::cluster::{Conditions, Life};
use crate::network::{LinkState, RETRANSMIT_AFTER};
use std::time::{Duration, Instant};

/// How far apart the moments are.
const STEP: Duration = Duration::from_millis(50);
/// P37 (sick servers): the check of a disk begins within two seconds, and may take four. Probes are faster.
const SICKNESS_NOTICED_WITHIN: Duration = Duration::from_secs(6);
/// P55 (slow disks): a primary may need the time of so many writes for one step.
const SLOW_WRITES_MAX: u32 = 10;
/// A request counts as overtaken for this long before another client's success, and for at most [`LONG_WAIT`] in all.
const OVERTAKEN_FOR: Duration = Duration::from_millis(250);
/// All servers and clients may take this long to connect again, if they all do it at once.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(1);
/// A client may begin to wait this long after the event that makes it wait.
const LEAD_TIME: Duration = Duration::from_secs(1);

/// A part of a wait with one cause.
#[derive(Clone, Debug)]
pub(super) struct Cause {
    pub(super) what: String,
    pub(super) began: Instant,
    pub(super) ended: Instant,
}

/// What keeps the cluster from answering at one moment.
struct Obstacle {
    what: String,
    /// `Duration::MAX` if the cluster can do nothing about it.
    explains_max: Duration,
}

impl Obstacle {
    fn lasting(what: String) -> Obstacle {
        Obstacle { what, explains_max: Duration::MAX }
    }
}

/// The causes of a wait in their order, and the longest time for which it had none.
pub(super) fn explain(facts: &Facts, wait: &LongWait) -> (Vec<Cause>, Duration) {
    let mut causes: Vec<Cause> = Vec::new();
    let (mut excused, mut longest) = (Duration::ZERO, Duration::ZERO);
    let mut time = wait.began;
    while time < wait.ended {
        let next = wait.ended.min(time + STEP);
        match obstacle(facts, wait, time).filter(|obstacle| excused < obstacle.explains_max) {
            Some(Obstacle { what, explains_max }) => {
                if explains_max != Duration::MAX {
                    excused += STEP;
                }
                match causes.last_mut().filter(|last| last.what == what && last.ended == time) {
                    Some(last) => last.ended = next,
                    None => causes.push(Cause { what, began: time, ended: next }),
                }
            }
            None => longest = longest.max(next - causes.last().map_or(wait.began, |last| last.ended)),
        }
        time = next;
    }
    (causes, longest)
}

fn obstacle(facts: &Facts, wait: &LongWait, time: Instant) -> Option<Obstacle> {
    if let Some(stall) = facts.stalls.iter().find(|stall| (stall.began..stall.ended).contains(&time)) {
        return Some(Obstacle::lasting(stall.what.to_owned()));
    }
    let moment = Moment { facts, now: facts.conditions.at(time)?, time, wait_began: wait.began };
    let of_subject = match &wait.subject {
        Subject::Partition(partition, _) => moment.of_partition(partition.0 as usize),
        Subject::Viewleaders => moment.of_viewleaders(),
        Subject::Workload { name, through, overtaken } => {
            let partitions = (0..facts.placements.at(time)?.len()).map(|partition| moment.of_partition(partition));
            let own = match (*name, through) {
                ("locks", _) => moment.of_viewleaders(),
                ("ttls", _) => moment.of_clocks(),
                (_, Some(host)) => moment.of_own_node(host),
                _ => None,
            };
            let by_others = overtaken.iter().any(|success| (time..time + OVERTAKEN_FOR).contains(success)).then(|| {
                let what = format!("other clients of {name} kept succeeding with the keys that the request needed");
                Obstacle { what, explains_max: LONG_WAIT }
            });
            partitions.chain([own, by_others]).flatten().max_by_key(|obstacle| obstacle.explains_max)
        }
    };
    let what = || "the old authority was retired, so all connections had to be opened again".to_owned();
    of_subject.or(moment.now.retires_authority.then(|| Obstacle { what: what(), explains_max: RECONNECTED_WITHIN }))
}

/// One moment of a wait.
struct Moment<'a> {
    facts: &'a Facts,
    now: &'a Conditions,
    time: Instant,
    wait_began: Instant,
}

impl Moment<'_> {
    fn of_partition(&self, partition: usize) -> Option<Obstacle> {
        let Moment { facts, now, .. } = *self;
        let Placement { replicas, prior, .. } = facts.placements.at(self.time)?.get(partition)?;
        for members in [replicas, prior].into_iter().filter(|members| !members.is_empty()) {
            if !members.iter().any(|member| can_be_primary(now, *member, members)) {
                let troubles = facts.troubles(now, members);
                return Some(Obstacle::lasting(format!("a partition had no majority: {troubles}")));
            }
        }
        let own = self.of_head("a primary", *replicas.first()?, replicas);
        if prior.is_empty() && !self.has_lost_its_term(partition) {
            return own;
        }
        let needed = |what: String| format!("a partition needed a new term, but {what}");
        let of_viewleaders = self.of_viewleaders().map(|it| Obstacle { what: needed(it.what), ..it });
        let is_reached = |leader: usize| has_majority(now, replicas, |replica| now.reaches(replica, leader));
        if self.possible_leaders().next().is_some() && !self.possible_leaders().any(is_reached) {
            let troubles = facts.troubles(now, replicas);
            return Some(Obstacle::lasting(needed(format!("most replicas could not reach a leader: {troubles}"))));
        }
        own.into_iter().chain(of_viewleaders).max_by_key(|obstacle| obstacle.explains_max)
    }

    /// Whether the partition's primary was replaced, or could not work, at some time since the wait began. Otherwise
    /// the partition must serve without the viewleaders.
    fn has_lost_its_term(&self, partition: usize) -> bool {
        let since = self.wait_began.checked_sub(LEAD_TIME).unwrap_or(self.wait_began);
        let placements = self.facts.placements.during(since, self.time);
        let mut placements = placements.iter().filter_map(|(_, placements)| placements.get(partition));
        let Some(Placement { term, replicas, .. }) = placements.next() else { return false };
        let has_failed = |(_, then): &(Instant, Conditions)| !can_be_primary(then, replicas[0], replicas);
        placements.any(|later| later.term != *term)
            || self.facts.conditions.during(since, self.time).iter().any(has_failed)
    }

    /// The viewleaders that work and are linked to a majority. They use no relays between each other.
    fn possible_leaders(&self) -> impl Iterator<Item = usize> {
        let (now, members) = (self.now, self.facts.viewleaders());
        let candidates = members.clone().into_iter().flatten();
        candidates.filter(move |slot| now.works(*slot) && has_majority(now, &members, |it| now.are_linked(*slot, it)))
    }

    fn of_viewleaders(&self) -> Option<Obstacle> {
        let members = self.facts.viewleaders();
        if self.possible_leaders().next().is_none() {
            let troubles = self.facts.troubles(self.now, &members);
            return Some(Obstacle::lasting(format!("the viewleaders had no majority: {troubles}")));
        }
        self.of_head("the leading viewleader", self.facts.leaders.at(self.time).copied(), &members)
    }

    /// What holds up a primary or a leader whose group has a majority. A dead one is no cause: it must be replaced at once.
    fn of_head(&self, title: &str, head: Option<usize>, members: &[Option<usize>]) -> Option<Obstacle> {
        let Moment { facts, now, .. } = *self;
        let head = head.filter(|head| now.servers[*head].life == Life::Running)?;
        let passes_large_packets = |other| now.link(head, other) != LinkState::SmallOnly;
        if now.servers[head].disk_hangs || !has_majority(now, members, passes_large_packets) {
            let what = format!("{title} was sick, and not replaced yet: {}", facts.trouble(now, Some(head))?);
            return Some(Obstacle { what, explains_max: SICKNESS_NOTICED_WITHIN });
        }
        let confirms_after = |member: usize| {
            now.servers[member].fsync_delay + delay(now.link(head, member)) + delay(now.link(member, head))
        };
        let mut delays: Vec<Duration> =
            members.iter().flatten().copied().filter(|member| now.works(*member)).map(confirms_after).collect();
        delays.sort_unstable();
        let write = confirms_after(head).max(*delays.get(members.len() / 2)?);
        let what = || format!("{title} needed {} ms for a write: {}", write.as_millis(), facts.troubles(now, members));
        (!write.is_zero()).then(|| Obstacle { what: what(), explains_max: write * SLOW_WRITES_MAX })
    }

    fn of_own_node(&self, host: &str) -> Option<Obstacle> {
        let Moment { facts, now, .. } = *self;
        let node = facts.servers.iter().position(|server| server.host == host)?;
        let is_cut_off = (0..now.servers.len()).any(|other| now.works(other) && !now.reaches(node, other));
        let trouble = facts.trouble(now, Some(node)).filter(|_| !now.works(node) || is_cut_off)?;
        Some(Obstacle::lasting(format!("the client talks to one node only: {trouble}")))
    }

    fn of_clocks(&self) -> Option<Obstacle> {
        let running = || self.now.servers.iter().filter(|server| server.life == Life::Running);
        let wrong = running().filter(|server| server.has_wrong_clock).count();
        (2 * wrong > running().count())
            .then(|| Obstacle::lasting(format!("TTLs had no agreed time: {wrong} clocks were wrong")))
    }
}

fn can_be_primary(now: &Conditions, member: Option<usize>, members: &[Option<usize>]) -> bool {
    member.is_some_and(|slot| now.works(slot) && has_majority(now, members, |other| now.reaches(slot, other)))
}

/// Whether most members work and count.
fn has_majority(now: &Conditions, members: &[Option<usize>], counts: impl Fn(usize) -> bool) -> bool {
    2 * members.iter().flatten().filter(|slot| now.works(**slot) && counts(**slot)).count() > members.len()
}

/// The longest time that a link adds to a message.
fn delay(link: LinkState) -> Duration {
    match link {
        LinkState::Slow(least) => 2 * least,
        LinkState::Lossy(_) => RETRANSMIT_AFTER,
        LinkState::Open | LinkState::Cut | LinkState::SmallOnly => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waits::facts::{Server, Stall};
    use types::{PartitionId, Term};

    const NAMES: [&str; 7] = ["v1", "v2", "v3", "s1", "s2", "s3", "s4"];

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

    /// A cluster whose only partition is on s1, s2 and s3, with a fault during the first four seconds.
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
        let replicas = slots("s1 s2 s3").map(Some).collect();
        facts.placements.note(zero, vec![Placement { term: Term(2), replicas, prior: Vec::new() }]);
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

    /// Guards against excusing a wait only because a fault was going on.
    #[test]
    fn a_fault_that_leaves_a_majority_explains_nothing() {
        let faults: [fn(&mut Conditions); 7] = [
            |now| down(now, "s1"),
            |now| down(now, "s1 s4 v1"),
            |now| down(now, "s2 v1 v2 v3"),
            |now| cut(now, "s1", "v1 v2 v3 s2 s3 s4"),
            |now| cut(now, "s1 s2 s3", "v1 v2 v3 s4"),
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
        assert_eq!(
            of_partition(|now| down(now, "s2 s3")),
            lasted("a partition had no majority: s2 was down, s3 was down")
        );
        let no_leader = "the viewleaders had no majority: v1 was down, v2 was down";
        assert_eq!(explained(Subject::Viewleaders, |now| down(now, "v1 v2")), lasted(no_leader));
        let needed = format!("a partition needed a new term, but {no_leader}");
        assert_eq!(of_partition(|now| down(now, "s1 v1 v2")), lasted(&needed));
        let (split, without_ms) = of_partition(|now| cut(now, "s1 s4 v1 v2", "s2 s3 v3"));
        assert!(split.contains("most replicas could not reach a leader") && without_ms == 1_000, "{split}");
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
            let subject = Subject::Workload { name: "redis", through: Some(host.to_owned()), overtaken: Vec::new() };
            explained(subject, |now| now.servers[6].life = Life::Paused)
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
            let subject = Subject::Workload { name: "bank", through: None, overtaken };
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
}
