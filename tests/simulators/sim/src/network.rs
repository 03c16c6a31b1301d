//! The network: messages are delayed, lost, duplicated and reordered, and links can be cut in one direction.
//!
//! A message that was sent before a cut still arrives. Connections of clients and viewleaders may break or be slow, but
//! never duplicate a message. If links have a bandwidth, a message between nodes waits for those before it.

use crate::event_queue::{MS, Micros};
use crate::plan::LinkQuality;
use crate::random::Random;
use replcore::RecentDelay;
use std::collections::{BTreeMap, BTreeSet};

/// One end of a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Endpoint {
    Node(usize),
    Viewleaders,
    Clients,
}

#[derive(Debug)]
pub(crate) struct Network {
    between_nodes: LinkQuality,
    streams: LinkQuality,
    /// By sender and receiver.
    cut: BTreeSet<(Endpoint, Endpoint)>,
    /// Extra delay of links that are slow.
    lagging: BTreeMap<(Endpoint, Endpoint), Micros>,
    /// Until when each link is busy with earlier messages.
    busy_until: BTreeMap<(Endpoint, Endpoint), Micros>,
    /// Links to these receivers have so many times less bandwidth.
    narrowed: BTreeMap<Endpoint, u64>,
    /// A value of this size takes this long on all links between nodes. Short messages stay quick: they are not scaled down as values are.
    thin: Option<(usize, Micros)>,
    thin_values: u64,
    /// A machine to which all others share one line, with its bytes per second; and until when that line is busy.
    shared: Option<(usize, u64)>,
    shared_until: Micros,
    /// P109 (refills): counts the bytes and pings that each link was given.
    marks: BTreeMap<(Endpoint, Endpoint), u64>,
    /// A machine that is, or was, far from the others, and its extra delay in each direction.
    far: Option<(usize, Micros)>,
    /// A machine whose lines lose packets. TCP repeats them, so the ends of such a line are only silent for moments.
    pub(crate) lossy: Option<usize>,
    /// P78 (slow is not dead): what a node's pings would show about the line to each peer.
    slow: BTreeMap<(Endpoint, Endpoint), RecentDelay>,
}

/// A message that would have to wait longer for its link is dropped, as by a full queue.
const BACKLOG_MAX: Micros = 3_000 * MS;

impl Network {
    pub(crate) fn new(between_nodes: LinkQuality) -> Network {
        let streams = LinkQuality {
            delay_max: between_nodes.delay_max.min(5 * MS),
            loss_permille: between_nodes.loss_permille.min(20),
            duplicate_permille: 0,
            straggle_permille: between_nodes.straggle_permille.min(20),
            ..between_nodes
        };
        let (cut, lagging, busy_until, narrowed, slow) = Default::default();
        Network {
            between_nodes,
            streams,
            cut,
            lagging,
            busy_until,
            narrowed,
            thin: None,
            thin_values: 0,
            shared: None,
            shared_until: 0,
            marks: BTreeMap::new(),
            far: None,
            lossy: None,
            slow,
        }
    }

    /// The delay of a message on a link with this bandwidth. `None` if it is lost.
    pub(crate) fn transmit(
        &mut self,
        now: Micros,
        link: (Endpoint, Endpoint),
        bytes: usize,
        bandwidth: u64,
    ) -> Option<Micros> {
        let backlog = self.backlog(now, link);
        if self.cut.contains(&link) || backlog > BACKLOG_MAX {
            return None;
        }
        let narrowed = self.narrowed.get(&link.1).copied().unwrap_or(1);
        let (values, value_takes) =
            self.thin.map_or((0, 0), |(value_bytes, takes)| ((bytes / value_bytes) as u64, takes));
        self.thin_values += values;
        let shared = self.shared_bandwidth(link);
        let takes = bytes as u64 * narrowed * 1_000 * MS / shared.unwrap_or(bandwidth);
        let sent_after = backlog + values * value_takes + takes;
        if shared.is_some() {
            self.shared_until = now + sent_after;
        }
        *self.marks.entry(link).or_default() += bytes as u64;
        self.busy_until.insert(link, now + sent_after);
        let (back, distance) = ((link.1, link.0), self.distance(link));
        if sent_after + distance > MS {
            let round_trip_ms = (sent_after + self.backlog(now, back) + 2 * distance) / MS;
            [link, back].into_iter().for_each(|it| self.slow.entry(it).or_default().note(now / MS, round_trip_ms));
        }
        Some(sent_after + distance + self.between_nodes.delay_max)
    }

    pub(crate) fn mark(&self, link: (Endpoint, Endpoint)) -> u64 {
        self.marks.get(&link).copied().unwrap_or(0)
    }

    /// The mark of a ping that follows all messages on this link, and the time until its answer.
    pub(crate) fn ping(&mut self, now: Micros, link: (Endpoint, Endpoint)) -> (u64, Micros) {
        *self.marks.entry(link).or_default() += 1;
        let one_way = self.distance(link) + self.between_nodes.delay_max;
        (self.mark(link), self.backlog(now, link) + self.backlog(now, (link.1, link.0)) + 2 * one_way)
    }

    /// From now on, all links to this machine share one line with so many bytes per second. `None` ends that.
    pub(crate) fn share_line(&mut self, line: Option<(usize, u64)>) {
        self.shared = line;
    }

    fn shared_bandwidth(&self, (_, to): (Endpoint, Endpoint)) -> Option<u64> {
        self.shared.filter(|(machine, _)| to == Endpoint::Node(*machine)).map(|(_, bandwidth)| bandwidth)
    }

    /// For how long the shared line is busy with earlier messages.
    pub(crate) fn shared_backlog(&self, now: Micros) -> Micros {
        self.shared_until.saturating_sub(now)
    }

    /// The machines whose lines to this one are slow and not cut, each with its delay in milliseconds.
    pub(crate) fn slow_peers(&self, now: Micros, machine: usize) -> impl Iterator<Item = (usize, u64)> {
        let here = Endpoint::Node(machine);
        let lines = self.slow.range((here, Endpoint::Node(0))..(here, Endpoint::Viewleaders));
        lines.filter_map(move |((_, there), delay)| match (*there, delay.ms(now / MS)) {
            (Endpoint::Node(peer), ms @ 1..) if !self.is_cut(here, *there) && !self.is_cut(*there, here) => {
                Some((peer, ms))
            }
            _ => None,
        })
    }

    /// From now on, a value of this size takes this long on each link between nodes. `None` ends that.
    pub(crate) fn thin_out(&mut self, value: Option<(usize, Micros)>) {
        self.thin = value;
    }

    /// How many values have crossed thin links.
    pub(crate) fn thin_values(&self) -> u64 {
        self.thin_values
    }

    /// From now on, messages between this machine and other nodes take this much longer.
    pub(crate) fn move_away(&mut self, machine: usize, one_way: Micros) {
        self.far = Some((machine, one_way));
    }

    /// Whether any machine has been moved away.
    pub(crate) fn has_distances(&self) -> bool {
        self.far.is_some()
    }

    /// The extra delay of a link between two nodes.
    pub(crate) fn distance(&self, (from, to): (Endpoint, Endpoint)) -> Micros {
        self.far.filter(|(machine, _)| [from, to].contains(&Endpoint::Node(*machine))).map_or(0, |(_, one_way)| one_way)
    }

    /// For how long the link is busy with earlier messages.
    pub(crate) fn backlog(&self, now: Micros, link: (Endpoint, Endpoint)) -> Micros {
        let shared = self.shared_bandwidth(link).map_or(0, |_| self.shared_backlog(now));
        self.busy_until.get(&link).map_or(0, |until| until.saturating_sub(now)).max(shared)
    }

    /// Divides the bandwidth of all links to this receiver from now on. 1 ends that.
    pub(crate) fn narrow(&mut self, receiver: Endpoint, divisor: u64) {
        self.narrowed.insert(receiver, divisor);
    }

    /// The delays after which a message arrives: none if it is lost, two if it is duplicated.
    pub(crate) fn delays(&self, random: &mut Random, from: Endpoint, to: Endpoint) -> [Option<Micros>; 2] {
        if self.cut.contains(&(from, to)) {
            return [None, None];
        }
        let quality = match (from, to) {
            (Endpoint::Node(_), Endpoint::Node(_)) => self.between_nodes,
            _ => self.streams,
        };
        if random.chance(quality.loss_permille) {
            return [None, None];
        }
        let again = random.chance(quality.duplicate_permille);
        let lag = self.lagging.get(&(from, to)).copied().unwrap_or(0);
        let mut delay = || {
            let straggles = random.chance(quality.straggle_permille);
            let most = if straggles { quality.straggle_max } else { quality.delay_max };
            random.between(quality.delay_min, most) + random.between(lag / 2, lag)
        };
        [Some(delay()), again.then(delay)]
    }

    pub(crate) fn cut(&mut self, from: Endpoint, to: Endpoint) {
        self.cut.insert((from, to));
    }

    pub(crate) fn mend(&mut self, from: Endpoint, to: Endpoint) {
        self.cut.remove(&(from, to));
    }

    /// Delays messages by up to `lag` from now on. 0 ends that.
    pub(crate) fn lag(&mut self, from: Endpoint, to: Endpoint, lag: Micros) {
        self.lagging.insert((from, to), lag);
    }

    pub(crate) fn is_cut(&self, from: Endpoint, to: Endpoint) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Ends all faults. Messages that are on their way may still arrive twice.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.lagging.clear();
        self.narrowed.clear();
        for quality in [&mut self.between_nodes, &mut self.streams] {
            *quality = LinkQuality { delay_min: quality.delay_min, delay_max: quality.delay_max, ..Default::default() };
        }
    }
}
