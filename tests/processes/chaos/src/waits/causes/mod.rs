//! Decides for each moment of a wait whether anything kept the cluster from answering.
//!
//! A cause counts only in a part of the cluster that the request [needs](Needs).
//!
//! | Cause | Explains at most |
//! | --- | --- |
//! | No majority of the partition's replicas works and is connected. | all of it |
//! | The partition needs a new term, and no majority of the viewleaders works or can be reached. | all of it |
//! | The primary or the leading viewleader is sick, and is not replaced yet (P37, sick servers). | 6 s |
//! | The primary or the leader reaches a majority only through slow disks or links (P55, slow disks). | ten writes; thirty at an etcd front |
//! | A Redis client's own node doesn't work, or is cut off. | all of it |
//! | Two working servers that the request passes between are cut off from each other. | all of it |
//! | The link between those servers is slow. | ten round trips |
//! | The etcd front is paused. | all of it |
//! | The etcd front is starting, and loads its namespace. | 3 s |
//! | The etcd front is starting, and the viewleaders or most clocks are in trouble. | as for those |
//! | A script or a read of all accounts must start over, because other clients keep succeeding with its keys. | 3 s |
//! | A TTL can't begin or end, because most clocks are wrong (P30, agreed time). | all of it |
//! | The old authority is being retired, so all connections must be opened again. | 1 s |
//! | This machine did not run the harness, or did not complete an fsync. | all of it |

use super::facts::{Facts, Placement};
use super::long_wait::{LONG_WAIT, LongWait, Subject};
use super::needs::{FrontState, Needs};
use crate::cluster::{Conditions, Life};
use crate::network::{LinkState, RETRANSMIT_AFTER};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use types::PartitionId;

/// How far apart the moments are.
const STEP: Duration = Duration::from_millis(50);
/// P37 (sick servers): the check of a disk begins within two seconds, and may take four. Probes are faster.
const SICKNESS_NOTICED_WITHIN: Duration = Duration::from_secs(6);
/// P55 (slow disks): a primary may need the time of so many writes for one step.
const SLOW_WRITES_MAX: u32 = 10;
/// P36 (etcd namespaces): a write waits for its front's previous batch, may lose four races, and then waits in line.
const SLOW_WRITES_AT_FRONT_MAX: u32 = 3 * SLOW_WRITES_MAX;
/// A front may take this long to connect and to load its namespace. With [`LONG_WAIT`], that is less than the 7 s after
/// which a front fails a call. So a front that never finishes loading is noticed.
const FRONT_LOADED_WITHIN: Duration = Duration::from_secs(3);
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

    fn after(self, reason: &str) -> Obstacle {
        Obstacle { what: format!("{reason} {}", self.what), ..self }
    }
}

/// The obstacle that explains most. Of equal ones, the first.
fn greatest(obstacles: impl IntoIterator<Item = Option<Obstacle>>) -> Option<Obstacle> {
    obstacles.into_iter().flatten().min_by_key(|obstacle| std::cmp::Reverse(obstacle.explains_max))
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
    let slow_writes_max = match &wait.subject {
        Subject::Workload { needs: Needs { front: Some(_), .. }, .. } => SLOW_WRITES_AT_FRONT_MAX,
        _ => SLOW_WRITES_MAX,
    };
    let moment = Moment { facts, now: facts.conditions.at(time)?, time, wait_began: wait.began, slow_writes_max };
    let of_subject = match &wait.subject {
        Subject::Partition(partition, _) => moment.of_partition(partition.0 as usize),
        Subject::Viewleaders => moment.of_viewleaders(),
        Subject::Workload { name, needs, overtaken } => {
            let by_others = overtaken.iter().any(|success| (time..time + OVERTAKEN_FOR).contains(success)).then(|| {
                let what = format!("other clients of {name} kept succeeding with the keys that the request needed");
                Obstacle { what, explains_max: LONG_WAIT }
            });
            greatest([moment.of_request(needs), by_others])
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
    slow_writes_max: u32,
}

impl Moment<'_> {
    fn of_request(&self, needs: &Needs) -> Option<Obstacle> {
        let with_holders = &needs.partitions | &needs.of_lock_holders;
        let of_holders = (with_holders != needs.partitions).then(|| self.of_partitions(&with_holders)).flatten();
        greatest([
            self.of_partitions(&needs.partitions),
            needs.viewleaders.then(|| self.of_viewleaders()).flatten(),
            needs.viewleaders.then(|| self.of_paths_to_leader(&needs.partitions)).flatten(),
            needs.agreed_time.then(|| self.of_clocks()).flatten(),
            needs.node.as_ref().and_then(|host| self.of_own_node(host, &needs.partitions)),
            needs.front_at(self.time).and_then(|state| self.of_front(state)),
            of_holders.map(|it| it.after("another transaction may have locked a key, and")),
        ])
    }

    /// What holds up a transaction in these partitions. Their primaries talk to each other.
    fn of_partitions(&self, partitions: &BTreeSet<PartitionId>) -> Option<Obstacle> {
        let primaries = self.working_primaries(partitions);
        let pairs = primaries.iter().flat_map(|one| primaries.range(one + 1..).map(move |other| (*one, *other)));
        let between = pairs.map(|(one, other)| self.of_path("the primaries of a transaction", one, other));
        greatest(partitions.iter().map(|partition| self.of_partition(partition.0 as usize)).chain(between))
    }

    /// Leaves out the primaries that must be replaced, because waiting for them is no cause.
    fn working_primaries(&self, partitions: &BTreeSet<PartitionId>) -> BTreeSet<usize> {
        let primary = |partition: &PartitionId| {
            let replicas = &self.facts.placements.at(self.time)?.get(partition.0 as usize)?.replicas;
            (*replicas.first()?).filter(|primary| can_be_primary(self.now, Some(*primary), replicas))
        };
        partitions.iter().filter_map(primary).collect()
    }

    /// What holds up the messages between two servers.
    fn of_path(&self, title: &str, one: usize, other: usize) -> Option<Obstacle> {
        let Moment { facts, now, .. } = *self;
        let troubles = || facts.troubles(now, &[Some(one), Some(other)]);
        if !now.reaches(one, other) {
            return Some(Obstacle::lasting(format!("{title} could not reach each other: {}", troubles())));
        }
        let round_trip = delay(now.link(one, other)) + delay(now.link(other, one));
        let what = || format!("{title} needed {} ms for a round trip: {}", round_trip.as_millis(), troubles());
        (!round_trip.is_zero()).then(|| Obstacle { what: what(), explains_max: round_trip * self.slow_writes_max })
    }

    /// What keeps the primaries from asking the viewleaders. The best path to a possible leader counts.
    fn of_paths_to_leader(&self, partitions: &BTreeSet<PartitionId>) -> Option<Obstacle> {
        greatest(self.working_primaries(partitions).into_iter().map(|primary| {
            let paths = self.possible_leaders().map(|it| self.of_path("a primary and the viewleaders", primary, it));
            paths.min_by_key(|path| path.as_ref().map(|obstacle| obstacle.explains_max)).flatten()
        }))
    }

    fn of_front(&self, state: FrontState) -> Option<Obstacle> {
        let what = state.describe();
        match state {
            FrontState::Serving => None,
            FrontState::Paused => Some(Obstacle::lasting(what.to_owned())),
            // It reads the view and the users from the viewleaders. Servers with wrong clocks may refuse its certificate.
            FrontState::Starting => greatest([
                greatest([self.of_viewleaders(), self.of_clocks()]).map(|it| it.after(&format!("{what}, and"))),
                Some(Obstacle { what: what.to_owned(), explains_max: FRONT_LOADED_WITHIN }),
            ]),
        }
    }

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
        let is_reached = |leader: usize| has_majority(now, replicas, |replica| now.reaches(replica, leader));
        let is_cut_off = self.possible_leaders().next().is_some() && !self.possible_leaders().any(is_reached);
        let mut since = self.wait_began.checked_sub(LEAD_TIME).unwrap_or(self.wait_began);
        if is_cut_off {
            // A term that was given out during this cut can't begin before its end.
            since = since.min(facts.conditions.during(self.time, self.time).first()?.0);
        }
        if prior.is_empty() && !self.has_lost_its_term(partition, since) {
            return own;
        }
        let needed = |what: String| format!("a partition needed a new term, but {what}");
        let of_viewleaders = self.of_viewleaders().map(|it| Obstacle { what: needed(it.what), ..it });
        if is_cut_off {
            let troubles = facts.troubles(now, replicas);
            return Some(Obstacle::lasting(needed(format!("most replicas could not reach a leader: {troubles}"))));
        }
        own.into_iter().chain(of_viewleaders).max_by_key(|obstacle| obstacle.explains_max)
    }

    /// Whether the partition's primary was replaced, or could not work, at some time since then. Otherwise the partition must
    /// serve without the viewleaders.
    fn has_lost_its_term(&self, partition: usize, since: Instant) -> bool {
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
        (!write.is_zero()).then(|| Obstacle { what: what(), explains_max: write * self.slow_writes_max })
    }

    fn of_own_node(&self, host: &str, partitions: &BTreeSet<PartitionId>) -> Option<Obstacle> {
        let Moment { facts, now, .. } = *self;
        let node = facts.servers.iter().position(|server| server.host == host)?;
        let is_cut_off = (0..now.servers.len()).any(|other| now.works(other) && !now.reaches(node, other));
        if now.works(node) && !is_cut_off {
            let primaries = self.working_primaries(partitions).into_iter();
            return greatest(primaries.map(|primary| self.of_path("the client's node and a primary", node, primary)));
        }
        let trouble = facts.trouble(now, Some(node))?;
        Some(Obstacle::lasting(format!("the client talks to one node only: {trouble}")))
    }

    fn of_clocks(&self) -> Option<Obstacle> {
        let running = || self.now.servers.iter().filter(|server| server.life == Life::Running);
        let wrong = running().filter(|server| server.has_wrong_clock).count();
        (2 * wrong > running().count())
            .then(|| Obstacle::lasting(format!("the servers had no agreed time: {wrong} clocks were wrong")))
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
mod tests;
