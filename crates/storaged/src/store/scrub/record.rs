//! What the scrub remembers across restarts.

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use std::time::Duration;

/// The most attempts at a rebuild that kills the process. Without a limit, it would be repeated at every start.
const REBUILDS_MAX: u32 = 3;
/// A node whose engine keeps failing on the damage tries a failed repair again after this time.
const RETRY_AFTER_MS: u64 = 3_600_000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ScrubRecord {
    /// When the last pass ended, in milliseconds since 1970. 0: never.
    pub(crate) verified_at_ms: u64,
    /// The number of the last pass that has begun, and of the last one that has ended.
    pub(crate) begun_pass: u64,
    pub(crate) finished_pass: u64,
    pub(crate) running: Option<Pass>,
    /// The bytes that the last pass has read.
    pub(crate) read_bytes: u64,
    /// The last damage that was found.
    pub(crate) finding: Option<Finding>,
    /// P63 (honest repairs): as long as this is set, the node doesn't restart for damage in its store.
    #[serde(default)]
    pub(crate) failed_rebuild: Option<FailedRebuild>,
    /// Set while a rebuild waits for disk space: a message that says where the store's copy doesn't fit.
    #[serde(skip)]
    pub(crate) lack_of_room: Option<String>,
    #[serde(skip)]
    pub(crate) is_rebuilding: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailedRebuild {
    pub(crate) why: String,
    at_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pass {
    /// `None`: the node's own setting.
    pub(crate) bytes_per_second: Option<u64>,
    pub(crate) position: Position,
    /// Why the last step has failed.
    #[serde(skip)]
    pub(crate) problem: Option<String>,
}

/// What a pass reads next.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Position {
    Store(Vec<u8>),
    /// Segments of the write-ahead log. Those after `last` are younger than the pass.
    Log {
        next: u64,
        last: u64,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) pass: u64,
    pub(crate) at_ms: u64,
    /// One line for each damaged place.
    pub(crate) damage: Vec<String>,
    /// Whether the store still has to be rebuilt.
    pub(crate) in_store: bool,
    /// The last damaged segment, until the log has released it.
    pub(crate) in_segment: Option<u64>,
    pub(crate) repair: Repair,
    /// How often a rebuild has begun.
    #[serde(default)]
    rebuilds: u32,
    /// The copy is complete, but only the next start can put it in the store's place.
    #[serde(default)]
    pub(crate) is_unconfirmed: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Repair {
    Waiting(String),
    Running,
    Done(String),
    /// The repair is tried again when a pass that an operator has asked for finds the damage.
    Failed(String),
}

/// A damaged place.
#[derive(Debug)]
pub(crate) struct Damage {
    pub(crate) what: String,
    /// `None`: in the store.
    pub(crate) segment: Option<u64>,
}

impl ScrubRecord {
    /// JSON, followed by its SHA-1 as a checksum.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut stored = self.clone();
        // During a rebuild, the stored record is what the next start should find if this process dies.
        if let Some(finding) = stored.finding.as_mut().filter(|_| self.is_rebuilding) {
            finding.in_store = finding.rebuilds < REBUILDS_MAX;
            if !finding.in_store {
                let (why, at_ms) =
                    (format!("the node ended {REBUILDS_MAX} times while it copied its store"), finding.at_ms);
                stored.end_rebuild(Repair::Failed(why), at_ms);
            }
        }
        let json = serde_json::to_vec(&stored).expect("a record has no maps");
        [&json[..], &Sha1::digest(&json)[..]].concat()
    }

    pub(crate) fn decode(content: &[u8]) -> Option<ScrubRecord> {
        let (json, checksum) = content.split_last_chunk::<20>()?;
        serde_json::from_slice(json).ok().filter(|_| Sha1::digest(json)[..] == *checksum)
    }

    /// Whether a new pass should begin. If the last pass seems to have ended in the future, the distance counts as its age.
    /// Otherwise a clock that was once wrong would stop the scrub.
    pub(crate) fn is_due(&self, now_ms: u64, every: Duration) -> bool {
        let age = Duration::from_millis(now_ms.abs_diff(self.verified_at_ms));
        !every.is_zero() && self.running.is_none() && (self.verified_at_ms == 0 || age >= every)
    }

    /// Returns the number of the pass.
    pub(crate) fn begin_pass(&mut self, bytes_per_second: Option<u64>) -> u64 {
        self.running = Some(Pass { bytes_per_second, position: Position::Store(Vec::new()), problem: None });
        self.read_bytes = 0;
        self.begun_pass += 1;
        self.begun_pass
    }

    pub(crate) fn finish_pass(&mut self, now_ms: u64) {
        (self.running, self.finished_pass, self.verified_at_ms) = (None, self.begun_pass, now_ms);
        let earlier = self.finding.as_mut().filter(|finding| finding.pass < self.begun_pass);
        if let Some(finding) = earlier.filter(|finding| matches!(finding.repair, Repair::Failed(_))) {
            finding.repair = Repair::Done("the damaged place is no longer in use".to_owned());
            self.failed_rebuild = None;
        }
    }

    pub(crate) fn note_damage(&mut self, damage: Damage, now_ms: u64) {
        let earlier = self.finding.take();
        let rebuilds = earlier.as_ref().filter(|earlier| earlier.in_store).map_or(0, |earlier| earlier.rebuilds);
        let mut finding = Finding {
            pass: self.begun_pass,
            at_ms: now_ms,
            in_store: damage.segment.is_none() || earlier.as_ref().is_some_and(|earlier| earlier.in_store),
            in_segment: damage.segment.max(earlier.as_ref().and_then(|earlier| earlier.in_segment)),
            damage: earlier.filter(|earlier| earlier.pass == self.begun_pass).map_or(Vec::new(), |it| it.damage),
            repair: Repair::Running,
            rebuilds,
            is_unconfirmed: false,
        };
        if let Some(failed) = &self.failed_rebuild {
            (finding.in_store, finding.repair) = (false, Repair::Failed(failed.why.clone()));
        }
        finding.damage.push(damage.what);
        finding.damage.dedup();
        self.finding = Some(finding);
    }

    /// Notes that a rebuild begins. Returns false, and changes nothing, if the store needs none.
    pub(crate) fn begin_rebuild(&mut self) -> bool {
        let Some(finding) = self.finding.as_mut().filter(|finding| finding.in_store) else { return false };
        (finding.in_store, finding.repair, self.is_rebuilding) = (false, Repair::Running, true);
        finding.rebuilds += 1;
        true
    }

    pub(crate) fn end_rebuild(&mut self, outcome: Repair, now_ms: u64) {
        self.is_rebuilding = false;
        if let Repair::Failed(why) = &outcome {
            self.failed_rebuild = Some(FailedRebuild { why: why.clone(), at_ms: now_ms });
        }
        if let Some(finding) = &mut self.finding {
            (finding.in_store, finding.repair) = (false, outcome);
        }
    }

    /// Forgets a failed rebuild after [`RETRY_AFTER_MS`]. Called when the engine has failed, because the node then can't wait
    /// for an operator's request.
    pub(crate) fn forget_old_failure(&mut self, now_ms: u64) {
        self.failed_rebuild.take_if(|failed| now_ms.abs_diff(failed.at_ms) >= RETRY_AFTER_MS);
    }

    pub(crate) fn needs_rebuild(&self) -> bool {
        self.finding.as_ref().is_some_and(|finding| finding.in_store)
    }

    /// Whether the node will restart soon.
    pub(crate) fn awaits_rebuild(&self) -> bool {
        self.needs_rebuild() && self.lack_of_room.is_none()
    }

    /// P63 (honest repairs): why the store can't be repaired without an operator, and what to do. `dhtctl status` shows it.
    pub(crate) fn obstacle(&self) -> Option<String> {
        match (&self.failed_rebuild, &self.lack_of_room) {
            (Some(FailedRebuild { why, .. }), _) => Some(format!(
                "the repair of its damaged store has failed ({why}); remove the cause and run `dhtctl verify`, or replace the node"
            )),
            (None, Some(lack)) => Some(format!("it can't repair its damaged store: {lack}, or replace the node")),
            (None, None) => None,
        }
    }

    /// Whether damage was found and is still there.
    pub(crate) fn is_damaged(&self) -> bool {
        self.finding.as_ref().is_some_and(|finding| !matches!(finding.repair, Repair::Done(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    const DAY_MS: u64 = 86_400_000;

    fn restarted(record: &ScrubRecord) -> ScrubRecord {
        ScrubRecord::decode(&record.encode()).unwrap()
    }

    /// Guards against a flipped bit that makes the node believe in a verification or a damage that never was.
    #[test]
    fn a_damaged_record_is_ignored() {
        let whole = ScrubRecord { verified_at_ms: 1234, ..ScrubRecord::default() }.encode();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert!(ScrubRecord::decode(&flipped).is_none(), "byte {at}");
        }
    }

    /// Guards against a node that is never verified because it restarts often, or because its clock was wrong.
    #[test]
    fn a_pass_is_due_by_the_wall_clock() {
        let mut record = ScrubRecord::default();
        assert!(record.is_due(5, DAY) && !record.is_due(5, Duration::ZERO));
        record.begin_pass(None);
        record.running.as_mut().unwrap().position = Position::Store(vec![1, 2]);
        let mut record = restarted(&record);
        assert!(!record.is_due(100 * DAY_MS, DAY), "the running pass would begin again");
        assert_eq!(record.running.as_ref().unwrap().position, Position::Store(vec![1, 2]));
        record.finish_pass(100 * DAY_MS);
        let due =
            [100 * DAY_MS, 101 * DAY_MS - 1, 101 * DAY_MS, 50 * DAY_MS].map(|now| restarted(&record).is_due(now, DAY));
        assert_eq!(due, [false, false, true, true]);
    }

    /// Guards against a repair that a power cut ends for good, and against repeating one for ever that kills the node.
    #[test]
    fn an_interrupted_rebuild_is_repeated_a_few_times() {
        let repair = |record: &ScrubRecord| record.finding.clone().unwrap().repair;
        let mut record = ScrubRecord::default();
        assert!(!record.begin_rebuild());
        record.note_damage(Damage { what: "rot".to_owned(), segment: None }, 1);
        for _ in 0..REBUILDS_MAX {
            record = restarted(&record);
            assert!(record.begin_rebuild());
            assert_eq!(repair(&record), Repair::Running);
        }
        assert!(matches!(repair(&restarted(&record)), Repair::Failed(_)));
        assert!(!restarted(&record).begin_rebuild());
        record.end_rebuild(Repair::Done(String::new()), 1);
        assert!(!restarted(&record).is_damaged());
    }

    /// Guards against a new finding that makes the node forget a repair.
    #[test]
    fn repairs_add_up() {
        let mut record = ScrubRecord::default();
        for segment in [Some(7), None, Some(3)] {
            record.begin_pass(None);
            record.note_damage(Damage { what: format!("{segment:?}"), segment }, 1);
            record.finish_pass(2);
        }
        assert!(record.is_damaged());
        let finding = restarted(&record).finding.unwrap();
        assert_eq!((finding.in_store, finding.in_segment, finding.damage), (true, Some(7), vec!["Some(3)".to_owned()]));
    }

    /// P63 (honest repairs). Guards against a node that restarts and copies its store after every pass, although that has failed.
    #[test]
    fn a_failed_rebuild_is_not_repeated_by_itself() {
        let find_damage = |record: &mut ScrubRecord| {
            record.begin_pass(None);
            record.note_damage(Damage { what: "rot".to_owned(), segment: None }, 1);
            record.finish_pass(2);
        };
        let mut record = ScrubRecord::default();
        find_damage(&mut record);
        assert!(record.begin_rebuild());
        record.end_rebuild(Repair::Failed("no way".to_owned()), DAY_MS);
        let mut record = restarted(&record);
        record.forget_old_failure(DAY_MS + 1);
        find_damage(&mut record);
        assert!(!record.begin_rebuild() && record.is_damaged());
        assert!(record.obstacle().is_some_and(|what| what.contains("no way") && what.contains("dhtctl verify")));

        let mut after_engine_failure = record.clone();
        after_engine_failure.forget_old_failure(DAY_MS + RETRY_AFTER_MS);
        find_damage(&mut after_engine_failure);
        assert!(after_engine_failure.begin_rebuild());

        record.begin_pass(None);
        record.finish_pass(3);
        assert!(!record.is_damaged() && record.obstacle().is_none(), "a whole pass has found nothing");
    }
}
