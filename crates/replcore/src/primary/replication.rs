//! Replication: sends entries to the followers, counts their votes, commits, and repeats what gets lost.

use super::Primary;
use super::filling::is_log_overlong;
use super::follower_progress::{Filling, FollowerProgress, InFlight, sent_bytes};
use crate::delays::Delays;
use crate::effect::Effect;
use crate::local_replica::LocalReplica;
use crate::message::Body;
use crate::wal_record::PersistRecord;
use types::{EntryId, NodeId, Seq};

/// The approximate size of a log record. A single entry may be longer.
const RECORD_BYTES_MAX: usize = 8 << 20;

impl Primary {
    /// Passes everything appended since the last flush to the disk and the followers, and begins a round for new reads.
    pub(crate) fn flush(&mut self, local: &mut LocalReplica) {
        let last = local.data.log.last().seq;
        let mut from = self.flushed.next();
        self.flushed = self.flushed.max(last);
        // Many entries may have been appended at once, after a lock was released. The log limits the size of a record.
        while from <= last {
            let entries = local.data.log.range(from, last, RECORD_BYTES_MAX);
            from = Seq(from.0 + entries.len() as u64);
            local.outbox.persist(PersistRecord::Append { entries, committed: local.data.committed });
        }
        self.replicate(local);
        self.advance_snapshots(local);
        self.ask_for_turns(local);
        self.begin_round(local);
    }

    /// P7 (log matching): sends each follower the entries after those it has, as far as its window allows.
    pub(super) fn replicate(&mut self, local: &mut LocalReplica) {
        self.update_held_by_all(local);
        let (settings, data) = (local.settings, &local.data);
        let (committed, held_by_all) = (data.committed, data.held_by_all);
        for follower in &mut self.followers {
            let mut turn_bytes = std::mem::take(&mut follower.turn_bytes);
            if follower.snapshot.is_some() || local.peers_down.contains(&follower.node) {
                continue;
            }
            // A follower that lacks trimmed entries will answer `Mismatch`.
            follower.next = follower.next.max(data.log.trim().seq.next());
            let mut in_flight_bytes = follower.in_flight_bytes();
            follower.is_refilling |= settings.takes_turns && follower.in_flight.is_empty();
            // P11 (one content per term and seq): entries that are not flushed may still be taken back.
            while follower.next <= self.flushed && in_flight_bytes < settings.window_bytes_max {
                let prev = data.log.id_at(follower.next.before()).expect("the log contains a follower's next entry");
                let mut bytes_max = settings.message_bytes_max;
                if follower.needs_turn_for_entries(committed) {
                    // P109 (refills).
                    if data.log.get(follower.next).is_none_or(|entry| sent_bytes(entry) > turn_bytes) {
                        break;
                    }
                    bytes_max = bytes_max.min(turn_bytes);
                }
                let entries = data.log.range(follower.next, self.flushed, bytes_max);
                let bytes: usize = entries.iter().map(sent_bytes).sum();
                turn_bytes = turn_bytes.saturating_sub(bytes);
                let end = Seq(prev.seq.0 + entries.len() as u64);
                in_flight_bytes += bytes;
                follower.in_flight.push_back(InFlight { first: follower.next, end, bytes });
                follower.next = end.next();
                (follower.told_committed, follower.told_held_by_all) = (committed, held_by_all);
                follower.quiet_ticks = 0;
                let body = Body::Append { prev, entries, committed, held_by_all };
                local.outbox.send(follower.node, self.term, body);
            }
            follower.is_refilling = follower.needs_turn_for_entries(committed);
        }
    }

    // ------------------------------------------------------------------------------------------ what others have

    /// Every replica and the learner have the log on disk up to here.
    pub(super) fn held_by_all(&self, local: &LocalReplica) -> Seq {
        if !self.is_activated {
            return local.data.held_by_all; // prior members may still need the log
        }
        let own = local.outbox.durable();
        let least = self.followers.iter().map(FollowerProgress::needs_after).min().unwrap_or(own).min(own);
        local.data.held_by_all.max(least)
    }

    fn update_held_by_all(&self, local: &mut LocalReplica) {
        local.data.held_by_all = self.held_by_all(local);
    }

    /// A log that has become too long is trimmed, but only up to here: followers that are keeping up, and those that
    /// are being filled, need the rest. If the log is much too long, or the node needs room, only the latter count.
    pub(crate) fn needed_by_followers(&self, local: &LocalReplica, make_room: bool) -> Seq {
        let only_filling = make_room || local.data.log.bytes() / 2 > local.settings.log_bytes_max;
        let needs_log = |follower: &&FollowerProgress| {
            // P60 (moves end): a snapshot is in vain unless the entries after it arrive too.
            let is_being_filled = follower.snapshot.is_some() || follower.filling.is_some() && !is_log_overlong(local);
            local.is_up(follower.node) && follower.needs_after() > Seq(0) && (is_being_filled || !only_filling)
        };
        self.followers.iter().filter(needs_log).map(FollowerProgress::needs_after).min().unwrap_or(Seq(u64::MAX))
    }

    // ------------------------------------------------------------------------------------------ answers

    /// A follower's log on disk equals this one up to `seq`.
    pub(super) fn on_appended(&mut self, local: &mut LocalReplica, from: NodeId, seq: Seq) {
        if seq > self.flushed {
            return;
        }
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.node == from) else { return };
        if seq <= follower.matched {
            if seq == follower.matched && follower.in_flight.is_empty() {
                // The answer to a probe: later entries were lost.
                follower.next = seq.next();
            }
            return;
        }
        // If its log reaches beyond the start of the snapshot, it no longer needs one.
        follower.snapshot.take_if(|snapshot| snapshot.start.seq <= seq);
        follower.note_progress();
        if follower.votes && follower.matched < local.data.committed {
            // P59 (known cures): it is catching up, and would have to do so for another primary too.
            self.stuck_ticks = 0;
        }
        if seq >= local.data.committed && follower.snapshot.is_none() {
            follower.filling = None;
        }
        follower.entries_timer.reset();
        follower.matched = seq;
        follower.next = follower.next.max(seq.next());
        while follower.in_flight.pop_front_if(|sent| sent.end <= seq).is_some() {}
        if follower.in_flight.is_empty() {
            follower.next = seq.next();
        }
        self.try_commit(local);
    }

    /// A follower's log does not contain the entry before those sent.
    pub(super) fn on_mismatch(&mut self, local: &mut LocalReplica, from: NodeId, last: EntryId, committed: Seq) {
        let (log, flushed) = (&local.data.log, self.flushed);
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.node == from) else { return };
        // P7 (log matching): continue after the end of its log if this log contains that entry, else after its last
        // committed entry, which is the same in every log.
        let shared = if log.contains(last) { last.seq } else { committed };
        if last.seq < follower.matched {
            if follower.votes {
                return; // a late answer: a replica does not lose what is on its disk
            }
            // P18 (terms and members): a learner that was removed and added again within the term begins anew.
            (follower.matched, follower.snapshot_start) = (shared, Seq(0));
        }
        if let Some(snapshot) = &follower.snapshot {
            if shared < snapshot.first_start {
                return; // said before the snapshot began
            }
            follower.snapshot = None;
        } else {
            // An empty learner gets the state, unless the log that led to it is short.
            let is_empty = !follower.votes && last == EntryId::ZERO && local.data.applied.seq > Seq(0);
            let is_long = log.bytes() > local.settings.chunk_bytes_max;
            if shared.max(follower.matched) < log.trim().seq || is_empty && is_long {
                return self.begin_snapshot(local, from);
            }
        }
        let next = shared.max(follower.matched).max(log.trim().seq).min(flushed).next();
        if follower.in_flight.front().is_some_and(|oldest| oldest.first == next) {
            return; // each message after a lost one causes this answer again
        }
        follower.entries_timer.reset();
        follower.in_flight.clear();
        follower.next = next;
    }

    /// P9 (commit by majority): an entry is committed when a majority of the replicas has it on disk, and with it
    /// everything before.
    pub(crate) fn try_commit(&mut self, local: &mut LocalReplica) {
        // P8 (the primary obeys its own promise).
        assert!(local.promised == self.term, "{}: {} has promised {}", local.partition, self.term, local.promised);
        let mut on_disk: Vec<Seq> = self.followers.iter().filter(|f| f.votes).map(|f| f.matched).collect();
        on_disk.push(local.outbox.durable());
        on_disk.sort_unstable_by(|a, b| b.cmp(a));
        let by_majority = on_disk[self.majority() as usize - 1];
        // P16 (starting a term): entries of earlier terms are committed only together with the first one of this term.
        if by_majority < self.start {
            return;
        }
        // While there are prior members, the viewleaders decide, not this majority.
        if !self.is_activated {
            local.outbox.push(Effect::ReportActivated { term: self.term });
            return;
        }
        if by_majority <= local.data.committed {
            return;
        }
        let newly_committed = local.data.committed.next().max(self.start).0..=by_majority.0;
        let freed = newly_committed.filter_map(|seq| local.data.log.get(Seq(seq))).map(|entry| entry.payload.len());
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(freed.sum());
        (self.stuck_ticks, self.waiting_ticks) = (0, 0);
        let begins_to_serve = !std::mem::replace(&mut self.is_serving, true);
        if begins_to_serve {
            local.outbox.push(Effect::Serving { term: Some(self.term) });
        }
        self.key_expiry.on_commit(by_majority, &mut local.outbox);
        while let Some(write) = self.writes.pop_front_if(|write| write.seq <= by_majority) {
            let durable_on = on_disk.iter().filter(|seq| **seq >= write.seq).count() as u32;
            local.outbox.reply(write.handle, write.outcome.into_answer(durable_on, self.term));
        }
        local.data.commit_through(by_majority);
        self.names.on_commit(&local.data, local.settings.names_bytes_max);
        self.on_transactions_committed(local);
        if begins_to_serve {
            self.list_expiring_keys(local);
        }
    }

    // ------------------------------------------------------------------------------------------ repetition

    /// There is a new stream to a follower. What was sent over the old one may be lost.
    pub(crate) fn on_peer_up(&mut self, local: &mut LocalReplica, peer: NodeId) {
        let (term, open_round) = (self.term, self.reads.open_round());
        let Some(follower) = self.follower_mut(peer) else { return };
        follower.entries_timer.reset();
        follower.round_timer.reset();
        // P60 (moves end): what was lost while it was away says nothing about the speed of the copy.
        follower.filling = follower.filling.take().filter(|_| follower.snapshot.is_some()).map(|_| Filling::default());
        follower.rewind();
        follower.wish = None;
        (follower.told_committed, follower.told_held_by_all) = (Seq(0), Seq(0));
        if let Some(round) = open_round.filter(|round| follower.votes && follower.confirmed_round < *round) {
            local.outbox.send(peer, term, Body::Confirm { nonce: round });
        }
        if let Some(snapshot) = &mut follower.snapshot {
            snapshot.on_peer_up(local);
        }
        self.replicate(local);
        self.probe_before_turn(local, peer);
    }

    pub(crate) fn on_tick(&mut self, local: &mut LocalReplica, delays: &Delays) {
        self.update_held_by_all(local);
        self.repeat_entries(local, delays);
        self.check_progress(local, delays);
        self.repeat_round(local, delays);
        self.tick_fillings(local, delays);
        if self.is_serving {
            self.tick_transactions(local, delays);
            self.tick_pauses(local);
        }
        self.replicate(local);
    }

    /// Repeats entries that followers have not answered, and tells them what they do not know yet.
    fn repeat_entries(&mut self, local: &mut LocalReplica, delays: &Delays) {
        let flushed = self.flushed;
        let (committed, held_by_all) = (local.data.committed, local.data.held_by_all);
        for follower in self.followers.iter_mut().filter(|follower| !local.peers_down.contains(&follower.node)) {
            let mut is_probe = false;
            let grace = delays.grace(follower.node);
            let owes_answer = follower.matched < flushed && !follower.only_waits_for_turn();
            if follower.snapshot.is_none() && owes_answer && follower.entries_timer.tick(grace) {
                follower.rewind();
                is_probe = follower.next > flushed;
            }
            // P10 (commit index): a follower must also learn of the last commit, and of the last entry that it may
            // trim.
            let is_news = follower.told_committed < committed || follower.told_held_by_all < held_by_all;
            let is_idle = follower.matched >= flushed && is_news && follower.snapshot.is_none();
            let quiet_ticks = local.settings.quiet_ticks;
            follower.quiet_ticks = if is_idle { quiet_ticks.min(follower.quiet_ticks + 1) } else { 0 };
            if (is_idle && follower.quiet_ticks == quiet_ticks || is_probe)
                && let Some(prev) = local.data.log.id_at(follower.matched.max(local.data.log.trim().seq))
            {
                (follower.told_committed, follower.told_held_by_all) = (committed, held_by_all);
                follower.quiet_ticks = 0;
                let body = Body::Append { prev, entries: Vec::new(), committed, held_by_all };
                local.outbox.send(follower.node, self.term, body);
            }
        }
    }

    /// Repeats the last round of reads to replicas that have not answered it.
    fn repeat_round(&mut self, local: &mut LocalReplica, delays: &Delays) {
        let Some(round) = self.reads.open_round() else { return };
        for follower in self.followers.iter_mut().filter(|f| f.votes && f.confirmed_round < round) {
            if local.is_up(follower.node) && follower.round_timer.tick(delays.grace(follower.node)) {
                local.outbox.send(follower.node, self.term, Body::Confirm { nonce: round });
            }
        }
    }

    /// P19 (failover): reports this primary if something has waited too long.
    fn check_progress(&mut self, local: &mut LocalReplica, delays: &Delays) {
        let settings = local.settings;
        let entries_wait = !self.is_serving || local.data.committed < self.flushed;
        self.waiting_ticks = if entries_wait { settings.resend_ticks.min(self.waiting_ticks + 1) } else { 0 };
        let voters = self.followers.iter().filter(|follower| follower.votes).map(|follower| follower.node);
        self.commit_lag.tick(local.data.committed, self.flushed, delays.commit_ticks_max(voters, &settings));
        for follower in &mut self.followers {
            follower.lag.tick(follower.matched, local.data.committed, settings.stuck_ticks);
        }
        let waits = entries_wait || self.reads.needs_tick();
        self.stuck_ticks = if waits && !self.awaits_busy_line(delays) { self.stuck_ticks + 1 } else { 0 };
        let open_round = self.reads.open_round();
        let is_silent = |follower: &&FollowerProgress| {
            let owes_round = open_round.is_some_and(|round| follower.confirmed_round < round);
            follower.votes && (follower.matched < self.flushed || owes_round)
        };
        let awaited = self.followers.iter().filter(is_silent).map(|follower| follower.node);
        if self.patience.is_over(self.stuck_ticks, awaited.clone(), delays, &settings) {
            let unreachable = awaited.collect();
            local.outbox.push(Effect::ReportStuck {
                term: self.term,
                unreachable,
                holder: None,
                waited_ticks: self.stuck_ticks,
            });
        }
        if !self.is_activated && self.stuck_ticks.is_multiple_of(settings.resend_ticks) {
            self.try_commit(local);
        }
    }
}
