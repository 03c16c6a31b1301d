//! P30 (agreed time): what time it is, if some clocks may be wrong.
//!
//! A server asks the other servers for their wall clocks, and keeps each answer relative to its own steady clock, which never
//! jumps. The agreed time is the median. Servers with the same host share a clock, so each host has one vote: the median of
//! its servers.
//!
//! If the server's own wall clock jumps, either it is wrong now or the machine has slept. Only new answers can tell. Until they
//! arrive, they may turn out to be anything, so the time is a range: see [`Time`]. The same holds after a start.

use crate::{NodeId, View};
use std::collections::{BTreeMap, BTreeSet};

/// Clocks that differ by at most this much agree. A wall clock that moves further against the steady clock has jumped.
const TOLERANCE_MS: i64 = 500;
/// A clock that differs from the agreed time by more is reported to operators.
pub const ODD_MS: u64 = 2_000;
/// A range of times up to this length delays no request.
const RANGE_MAX_MS: i64 = 5_000;
/// Two steady clocks may differ by one part in this many.
const DRIFT: u64 = 5_000;
const ASK_EVERY_MS: u64 = 1_000;
/// A later answer is too inexact to use.
const ANSWER_MAX_MS: u64 = 5_000;
/// A server that has answered within this time is likely to answer again.
const REACHED_MS: u64 = 3_000;
/// The last answer of a server that is not expected still counts for this long.
const KEPT_MS: u64 = 600_000;
/// How long a vote is used before new answers are counted.
const VOTE_VALID_MS: u64 = 100;

/// What a server knows about the time, in milliseconds since 1970. Usually all three numbers are the same.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Time {
    /// The best guess.
    pub now_ms: u64,
    /// This time has certainly come. Keys expire and requests are forgotten by it.
    pub earliest_ms: u64,
    /// It is certainly not later. TTLs begin at this time.
    pub latest_ms: u64,
    /// False while missing answers would shorten the range a lot. Requests that depend on the range should wait.
    pub is_settled: bool,
}

impl Time {
    /// A time without any doubt.
    pub fn exactly(now_ms: u64) -> Time {
        Time { now_ms, earliest_ms: now_ms, latest_ms: now_ms, is_settled: true }
    }
}

/// What the two clocks of this machine show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalTime {
    /// Milliseconds since 1970. It may jump.
    pub calendar_ms: u64,
    /// Milliseconds since any moment, at least 1. It never jumps, and stands still while the machine sleeps.
    pub steady_ms: u64,
}

impl LocalTime {
    fn offset(self) -> i64 {
        offset(self.calendar_ms, self.steady_ms)
    }
}

/// A wall clock minus the steady clock of this machine. That stays the same until the wall clock jumps.
fn offset(wall_clock_ms: u64, steady_ms: u64) -> i64 {
    // Leaves room for sums, whatever another server has answered.
    wall_clock_ms.min(1 << 60) as i64 - steady_ms as i64
}

/// What a server's wall clock showed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockReading {
    /// The server, as `host:port`.
    pub address: String,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// It may have been later by this much.
    pub error_ms: u32,
}

/// The least and the greatest offset that a clock may have.
type Range = (i64, i64);

const UNKNOWN: Range = (i64::MIN, i64::MAX);

#[derive(Clone, Copy, Debug)]
struct Answer {
    /// By the steady clock.
    asked_ms: u64,
    offsets: Range,
}

impl Answer {
    /// How far this clock may be ahead of the given offset; 0 if they agree.
    fn ahead_of(&self, own: i64, steady_ms: u64) -> Range {
        let margin = TOLERANCE_MS + (steady_ms.saturating_sub(self.asked_ms) / DRIFT) as i64;
        let (least, greatest) = self.offsets;
        if (least - margin..=greatest + margin).contains(&own) { (0, 0) } else { (least - own, greatest - own) }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Server {
    /// It counts as an unknown vote until it answers.
    is_expected: bool,
    answer: Option<Answer>,
}

/// How far the agreed time is ahead of the own wall clock.
#[derive(Clone, Copy, Debug)]
struct Vote {
    taken_ms: u64,
    guess: i64,
    range: Range,
    is_settled: bool,
}

/// What one server knows about the clocks of the others.
#[derive(Clone, Debug, Default)]
pub struct Clocks {
    own_address: String,
    /// The offset of the own wall clock since it last jumped, and when that was by the steady clock.
    own_offset: Option<i64>,
    jumped_ms: u64,
    servers: BTreeMap<String, Server>,
    vote: Option<Vote>,
}

impl Clocks {
    /// Says where this server is, and which others should be running.
    pub fn expect<'a>(&mut self, own_address: &str, others: impl IntoIterator<Item = &'a str>) {
        own_address.clone_into(&mut self.own_address);
        self.servers.values_mut().for_each(|server| server.is_expected = false);
        for address in others {
            self.servers.entry(address.to_owned()).or_default().is_expected = true;
        }
        self.servers.remove(own_address);
        self.vote = None;
    }

    /// As [`Clocks::expect`], for a storage node: all living nodes should be running.
    pub fn follow_view(&mut self, own: NodeId, view: &View) {
        let Some(own) = view.nodes.get(&own) else { return };
        let (alive, dead): (Vec<_>, Vec<_>) = view.nodes.values().partition(|node| node.alive);
        // Addresses count, not nodes: a machine that has lost its disk is in the view more than once.
        let mut addresses: BTreeSet<&str> = alive.iter().chain([&own]).map(|node| node.address.as_str()).collect();
        // The last node of a partition must not expire keys by its own clock, for its followers to commit when they return.
        for node in dead {
            if addresses.len() < view.replication.into() {
                addresses.insert(&node.address);
            }
        }
        self.expect(&own.address, addresses);
    }

    /// A question for other servers, which they repeat in their answers.
    pub fn ask(&mut self, local: LocalTime) -> u64 {
        self.notice_jump(local);
        local.steady_ms
    }

    /// The next question after `last`, if it is time for one.
    pub fn ask_again(&mut self, local: LocalTime, last: u64) -> Option<u64> {
        let question = self.ask(local);
        (last <= self.jumped_ms || question >= last + ASK_EVERY_MS).then_some(question)
    }

    /// Takes an answer that has just arrived.
    pub fn hear(&mut self, local: LocalTime, question: u64, reading: ClockReading) {
        self.notice_jump(local);
        let took_ms = local.steady_ms.checked_sub(question).filter(|took_ms| *took_ms <= ANSWER_MAX_MS);
        let Some(took_ms) = took_ms.filter(|_| reading.address != self.own_address) else { return };
        let least = offset(reading.time_ms, local.steady_ms);
        let answer =
            Answer { asked_ms: question, offsets: (least, least + took_ms as i64 + i64::from(reading.error_ms)) };
        let server = self.servers.entry(reading.address).or_default();
        if server.answer.is_none_or(|known| known.asked_ms <= question) {
            server.answer = Some(answer);
        }
        self.vote.take_if(|vote| vote.range != (0, 0));
    }

    /// What the wall clock of this server, or of one that it reaches, shows now.
    pub fn reading(&mut self, local: LocalTime, address: &str) -> Option<ClockReading> {
        self.notice_jump(local);
        let (least, greatest) = match address == self.own_address {
            true => (local.offset(), local.offset()),
            false => self.recent_answer(local, self.servers.get(address)?)?.offsets,
        };
        let error_ms = u32::try_from(greatest - least).unwrap_or(u32::MAX);
        Some(ClockReading {
            address: address.to_owned(),
            time_ms: local.steady_ms.saturating_add_signed(least),
            error_ms,
        })
    }

    /// The agreed time.
    pub fn time(&mut self, local: LocalTime) -> Time {
        let Vote { guess, range: (least, greatest), is_settled, .. } = self.vote(local);
        let at = |ahead: i64| local.calendar_ms.saturating_add_signed(ahead);
        Time { now_ms: at(guess), earliest_ms: at(least), latest_ms: at(greatest), is_settled }
    }

    /// The servers whose clocks are certainly wrong, this one included, and by how many milliseconds each is ahead at least.
    /// While the time is in doubt, a clock within the range may be the right one.
    pub fn odd(&mut self, local: LocalTime) -> Vec<(String, i64)> {
        let (earliest, latest) = self.vote(local).range;
        let others = self.servers.iter().filter_map(|(address, server)| {
            Some((address, self.recent_answer(local, server)?.ahead_of(local.offset(), local.steady_ms)))
        });
        let odd = others.chain([(&self.own_address, (0, 0))]).filter_map(|(address, (least, greatest))| {
            let ahead = 0.clamp(least.saturating_sub(latest), greatest.saturating_sub(earliest));
            (ahead.unsigned_abs() > ODD_MS).then(|| (address.clone(), ahead))
        });
        odd.collect()
    }

    /// Whether nothing speaks against the own wall clock but old answers, which may never be replaced unless it is believed.
    pub fn is_cut_off(&mut self, local: LocalTime) -> bool {
        self.notice_jump(local);
        let mut votes = vec![(self.own_address.as_str(), (0, 0))];
        for (address, server) in &self.servers {
            let recent = self.recent_answer(local, server);
            votes.push((address, recent.map_or(UNKNOWN, |answer| answer.ahead_of(local.offset(), local.steady_ms))));
        }
        let (least, greatest) = median_of_hosts(&votes);
        let is_open = (least..=greatest).contains(&0) && (least, greatest) != (0, 0);
        local.steady_ms > self.jumped_ms + REACHED_MS && (is_open || self.servers.is_empty())
    }

    fn recent_answer(&self, local: LocalTime, server: &Server) -> Option<Answer> {
        server.answer.filter(|it| it.asked_ms > self.jumped_ms && local.steady_ms <= it.asked_ms + REACHED_MS)
    }

    fn notice_jump(&mut self, local: LocalTime) {
        if (*self.own_offset.get_or_insert(local.offset()) - local.offset()).abs() > TOLERANCE_MS {
            (self.own_offset, self.jumped_ms, self.vote) = (Some(local.offset()), local.steady_ms, None);
        }
    }

    fn vote(&mut self, local: LocalTime) -> Vote {
        self.notice_jump(local);
        match self.vote {
            Some(vote) if local.steady_ms < vote.taken_ms + VOTE_VALID_MS => vote,
            _ => {
                let vote = self.count_votes(local);
                *self.vote.insert(vote)
            }
        }
    }

    fn count_votes(&mut self, local: LocalTime) -> Vote {
        let is_younger =
            |server: &Server, age_ms| server.answer.is_some_and(|it| local.steady_ms <= it.asked_ms + age_ms);
        self.servers.retain(|_, server| server.is_expected || is_younger(server, KEPT_MS));
        let own = (self.own_address.as_str(), (0, 0));
        // The guess also uses answers from before a jump: most jumps are mistakes.
        let (mut votes, mut guesses) = (vec![own], vec![own]);
        for (address, server) in &self.servers {
            let ahead = server.answer.map(|answer| answer.ahead_of(local.offset(), local.steady_ms));
            let vote = ahead.map(|ahead| (address.as_str(), ahead));
            guesses.extend(vote);
            if server.answer.is_some_and(|answer| answer.asked_ms > self.jumped_ms) {
                votes.extend(vote);
            } else if server.is_expected || is_younger(server, REACHED_MS) {
                votes.push((address, UNKNOWN));
            }
        }
        let (least, greatest) = median_of_hosts(&votes);
        let is_complete = votes.iter().all(|(_, range)| *range != UNKNOWN);
        Vote {
            taken_ms: local.steady_ms,
            guess: median_of_hosts(&guesses).0.clamp(least, greatest),
            range: (least, greatest),
            is_settled: is_complete || greatest.saturating_sub(least) <= RANGE_MAX_MS,
        }
    }
}

fn median_of_hosts(votes: &[(&str, Range)]) -> Range {
    let mut hosts: BTreeMap<&str, Vec<Range>> = BTreeMap::new();
    for (address, range) in votes {
        hosts.entry(address.rsplit_once(':').map_or(address, |(host, _)| host)).or_default().push(*range);
    }
    median(hosts.into_values().map(median).collect())
}

/// Where the median of these clocks may be. Of an even number, it includes both middle ones.
fn median(ranges: Vec<Range>) -> Range {
    let (mut least, mut greatest): (Vec<i64>, Vec<i64>) = ranges.into_iter().unzip();
    least.sort_unstable();
    greatest.sort_unstable();
    (least[(least.len() - 1) / 2], greatest[greatest.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, Duty, Epoch, Incarnation, NodeInfo, PartitionCount};

    const NOW_MS: u64 = 1_800_000_000_000;
    const DAY_MS: i64 = 86_400_000;

    /// The server `a:1`, which expects `b:1` and `c:1`.
    struct Machine {
        clocks: Clocks,
        steady_ms: u64,
        /// How long it has slept, and how far its wall clock is wrong.
        slept_ms: u64,
        ahead_ms: i64,
    }

    impl Machine {
        fn boot(ahead_ms: i64) -> Machine {
            let mut clocks = Clocks::default();
            clocks.expect("a:1", ["b:1", "c:1"]);
            Machine { clocks, steady_ms: 1, slept_ms: 0, ahead_ms }
        }

        fn true_ms(&self) -> u64 {
            NOW_MS + self.steady_ms + self.slept_ms
        }

        fn local(&self) -> LocalTime {
            LocalTime { calendar_ms: self.true_ms().saturating_add_signed(self.ahead_ms), steady_ms: self.steady_ms }
        }

        fn hears(&mut self, address: &str, ahead_ms: i64) {
            self.steady_ms += VOTE_VALID_MS;
            let question = self.clocks.ask(self.local());
            let time_ms = self.true_ms().saturating_add_signed(ahead_ms);
            self.clocks.hear(self.local(), question, ClockReading { address: address.into(), time_ms, error_ms: 0 });
        }

        fn time(&mut self) -> Time {
            self.clocks.time(self.local())
        }

        fn is_right(&mut self) -> bool {
            self.time() == Time::exactly(self.true_ms())
        }

        fn is_in_doubt(&mut self) -> bool {
            let time = self.time();
            !time.is_settled && (time.earliest_ms..=time.latest_ms).contains(&self.true_ms())
        }
    }

    #[test]
    fn a_machine_that_boots_with_a_wrong_clock_never_believes_it() {
        for ahead_ms in [2 * DAY_MS, -2 * DAY_MS] {
            let mut machine = Machine::boot(ahead_ms);
            assert!(machine.is_in_doubt());
            // Servers on its own host share its mistake.
            machine.hears("a:2", ahead_ms);
            machine.hears("a:3", ahead_ms);
            machine.hears("b:1", 0);
            assert!(machine.is_in_doubt());
            machine.hears("c:1", 0);
            assert!(machine.is_right());
            let odd = ["a:2", "a:3", "a:1"].map(|address| (address.to_owned(), ahead_ms));
            assert_eq!(machine.clocks.odd(machine.local()), odd);
        }
    }

    #[test]
    fn a_right_clock_needs_only_a_majority() {
        let mut machine = Machine::boot(0);
        machine.hears("b:1", 0);
        assert!(machine.is_right());
        machine.hears("c:1", DAY_MS);
        assert!(machine.is_right());
        assert_eq!(machine.clocks.odd(machine.local()), [("c:1".to_owned(), DAY_MS)]);
    }

    /// Guards against telling an operator to correct the clock that is right.
    #[test]
    fn a_tie_blames_no_clock() {
        let mut machine = Machine::boot(0);
        machine.clocks.expect("a:1", ["b:1", "c:1", "d:1"]);
        [("b:1", 0), ("c:1", DAY_MS), ("d:1", DAY_MS)].into_iter().for_each(|(at, ahead)| machine.hears(at, ahead));
        assert_eq!(machine.clocks.odd(machine.local()), []);
        machine.hears("d:1", 0);
        assert_eq!(machine.clocks.odd(machine.local()), [("c:1".to_owned(), DAY_MS)]);
    }

    /// Guards against a node that is cut off, deletes keys by its own clock, and commits that when the network returns.
    #[test]
    fn a_jump_is_not_believed_without_new_answers() {
        let mut machine = Machine::boot(0);
        machine.hears("b:1", 0);
        machine.hears("c:1", 0);
        machine.ahead_ms = DAY_MS;
        for _ in 0..3 {
            assert!(machine.is_in_doubt());
            assert_eq!(machine.time().now_ms, machine.true_ms());
            machine.steady_ms += KEPT_MS;
        }
    }

    #[test]
    fn after_sleep_the_time_is_in_doubt_until_the_others_confirm_it() {
        let mut machine = Machine::boot(0);
        machine.hears("b:1", 0);
        machine.hears("c:1", 0);
        let (question, time_ms) = (machine.clocks.ask(machine.local()), machine.true_ms());
        machine.slept_ms = 7_200_000;
        for address in ["b:1", "c:1"] {
            machine.clocks.hear(
                machine.local(),
                question,
                ClockReading { address: address.into(), time_ms, error_ms: 0 },
            );
        }
        assert!(machine.is_in_doubt(), "these answers were on their way while it slept");
        assert!(machine.clocks.ask_again(machine.local(), question).is_some());
        machine.hears("b:1", 0);
        assert!(machine.is_right());
    }

    /// Guards against a server that heard the others just before their clocks were corrected, and refuses their certificates
    /// by that time for good.
    #[test]
    fn a_server_that_hears_no_majority_any_more_is_cut_off() {
        let mut machine = Machine::boot(0);
        machine.hears("b:1", -DAY_MS);
        machine.hears("c:1", -DAY_MS);
        assert!(!machine.clocks.is_cut_off(machine.local()));
        machine.steady_ms += REACHED_MS;
        machine.hears("b:1", -DAY_MS);
        assert!(machine.clocks.is_cut_off(machine.local()));
        machine.hears("c:1", -DAY_MS);
        assert!(!machine.clocks.is_cut_off(machine.local()));
        machine.ahead_ms = DAY_MS;
        assert!(!machine.clocks.is_cut_off(machine.local()), "answers are on their way");
    }

    /// Guards against a new node, or the only one, that never learns the time because it expects no other server.
    #[test]
    fn a_server_that_knows_no_others_is_cut_off() {
        assert!(Clocks::default().is_cut_off(LocalTime { calendar_ms: 0, steady_ms: REACHED_MS + 1 }));
    }

    /// Guards against a machine that has lost its disk, and takes its own earlier nodes for the other replicas.
    #[test]
    fn earlier_nodes_at_the_own_address_are_no_witnesses() {
        let mut view = View::new(ClusterId(1), PartitionCount::new(1).unwrap(), 3);
        for (id, address) in (1..).map(NodeId).zip(["a:1", "a:1", "b:1", "c:1", "a:1"]) {
            let node = NodeInfo {
                id,
                address: address.to_owned(),
                http_address: String::new(),
                zone: String::new(),
                weight: 100,
                incarnation: Incarnation(1),
                accepted_at: Epoch(1),
                alive: id == NodeId(5),
                duty: Duty::Active,
            };
            view.nodes.insert(id, node);
        }
        let mut machine = Machine::boot(DAY_MS);
        machine.clocks.follow_view(NodeId(5), &view);
        assert!(machine.is_in_doubt());
    }

    #[test]
    fn in_a_tie_keys_live_longer_and_nothing_waits() {
        let mut machine = Machine::boot(DAY_MS);
        machine.clocks.expect("a:1", ["b:1"]);
        machine.hears("b:1", 0);
        let (now_ms, latest_ms) = (machine.true_ms(), machine.local().calendar_ms);
        assert_eq!(machine.time(), Time { now_ms, earliest_ms: now_ms, latest_ms, is_settled: true });
    }

    #[test]
    fn a_slow_answer_does_not_make_a_right_clock_odd() {
        let mut machine = Machine::boot(0);
        let (question, time_ms) = (machine.clocks.ask(machine.local()), machine.true_ms());
        machine.steady_ms += ANSWER_MAX_MS;
        for address in ["b:1", "c:1"] {
            machine.clocks.hear(
                machine.local(),
                question,
                ClockReading { address: address.into(), time_ms, error_ms: 0 },
            );
        }
        assert!(machine.is_right());
    }
}
