//! Keeps an open session going: sends heartbeats and reports, and notices when the viewleader falls silent.

use super::Session;
use super::search::{Search, Step};
use super::stream::{Open, SessionEnd, next_message, send, spare_room};
use crate::control::silence::Silence;
use crate::messaging::reports::Reports;
use crate::store::disk_space::Room;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use types::limits::HEARTBEAT_EVERY;
use wire::convert::nodes_to_wire;
use wire::health::troubles_to_wire;
use wire::timing::{PATIENT_SESSION_SILENCE_MAX, SESSION_SILENCE_MAX};
use wire::v1;
use wire::v1::leader_message::Message as Down;
use wire::v1::node_message::Message as Up;

/// For this long after a session has timed out, new sessions get a longer timeout, because the whole machine may be slow.
const PATIENT_FOR: Duration = Duration::from_secs(10);
/// How often the viewleader is asked which grants of locks have ended, at most.
const ENDED_GRANTS_EVERY: Duration = Duration::from_secs(2);

/// Resolves when a report should not wait for the next regular heartbeat. Never, if the queue has no spare room now.
async fn early_heartbeat(reports: &Reports, up: &mpsc::Sender<v1::NodeMessage>) {
    match spare_room(up) {
        0 => std::future::pending().await,
        _ => reports.hurry.notified().await,
    }
}

/// Those that don't fit into the queue now go with the next heartbeat.
fn send_incidents(reports: &Reports, up: &mpsc::Sender<v1::NodeMessage>) -> Result<(), SessionEnd> {
    reports.incidents.take(spare_room(up)).into_iter().try_for_each(|message| send(up, message))
}

impl Session {
    /// Sends heartbeats and reports, and handles the viewleader's messages, until the session ends or is replaced.
    ///
    /// P107 (replacements): `search` runs while the viewleader is silent, or the route to it is no longer that of the session.
    pub(super) async fn talk(&mut self, open: &mut Open, search: &mut Search) -> Result<Open, SessionEnd> {
        let mut is_silent = false;
        let ended = self.exchange(open, search, &mut is_silent).await;
        if is_silent {
            self.last_silence = Some(Instant::now());
        }
        ended
    }

    async fn exchange(
        &mut self,
        open: &mut Open,
        search: &mut Search,
        is_silent: &mut bool,
    ) -> Result<Open, SessionEnd> {
        let mut heartbeats = tokio::time::interval(HEARTBEAT_EVERY);
        heartbeats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (reports, routes) = (self.reports.clone(), self.routes.clone());
        let (address, relay, up) = (&open.address.clone(), open.relay.clone(), &open.up.clone());
        // The way that was last noticed.
        let mut route = relay.clone();
        let mut round_trip_us = 0;
        let mut silence = Silence::begin(Instant::now());
        let mut asked: Option<Instant> = None;
        let mut asked_for_grants: Option<Instant> = None;
        loop {
            let wants_replacement = *is_silent || route != relay;
            tokio::select! {
                message = next_message(&mut open.down) => {
                    silence = Silence::begin(Instant::now());
                    let message = message?;
                    if matches!(message, Down::Heartbeat(_)) && let Some(asked) = asked.take() {
                        round_trip_us = u32::try_from(asked.elapsed().as_micros()).unwrap_or(u32::MAX);
                    }
                    self.on_message(message, address).await?;
                    if std::mem::take(is_silent) {
                        tracing::info!(address, "the viewleader answers again");
                        self.viewleaders.note_heard(address);
                        self.show_session(Some(open));
                    }
                    continue;
                }
                () = routes.changed_from(address, route.as_deref()) => {
                    route = routes.relay_to(address);
                    self.follow_route(address, relay.as_deref());
                    continue;
                }
                step = search.next_step(wants_replacement) => {
                    let is_in_vain = !wants_replacement && matches!(step, Step::Connected(_));
                    if !is_in_vain && let Some(replacement) = self.advance(search, step).await? {
                        return Ok(replacement);
                    }
                    continue;
                }
                _ = heartbeats.tick() => {}
                () = early_heartbeat(&reports, up) => {}
            }
            if !wants_replacement {
                search.call_off();
            }
            let is_patient = self.last_silence.is_some_and(|at| at.elapsed() < PATIENT_FOR);
            let silent_for = silence.length(Instant::now());
            let silence_max = if is_patient { PATIENT_SESSION_SILENCE_MAX } else { SESSION_SILENCE_MAX };
            if silent_for > silence_max && !std::mem::replace(is_silent, true) {
                tracing::warn!(address, "the viewleader is silent; the node goes on serving, and tries the others");
                self.viewleaders.note_silent(address);
                self.show_session(None);
            }
            send_incidents(&reports, up)?;
            let mut heartbeat = self.heartbeat(round_trip_us);
            self.clocks.add_to(&mut heartbeat);
            let unanswered = asked.get_or_insert_with(Instant::now).elapsed().min(silent_for);
            if unanswered > HEARTBEAT_EVERY * 3 / 4 {
                self.routes.suspect(address);
            }
            heartbeat.unanswered_ms = unanswered.as_millis().try_into().unwrap_or(u32::MAX);
            if self.fencing_tokens.wants_ended_grants()
                && asked_for_grants.is_none_or(|asked| asked.elapsed() > ENDED_GRANTS_EVERY)
            {
                heartbeat.wants_ended_grants = true;
                asked_for_grants = Some(Instant::now());
            }
            send(up, Up::Heartbeat(heartbeat))?;
        }
    }

    fn heartbeat(&self, round_trip_us: u32) -> v1::Heartbeat {
        let storage = self.storage_report.take();
        let compaction = self.storage_report.compactor.last();
        let (token_question, unknown_token) = self.fencing_tokens.open_question().unwrap_or_default();
        v1::Heartbeat {
            token_question,
            unknown_token,
            epoch: self.epoch().0,
            serving: self.reports.serving.take(),
            round_trip_us,
            filled_bytes: storage.sent_bytes,
            verified_at_ms: storage.verified_at_ms,
            damaged: storage.is_damaged,
            wants_compaction: compaction.is_wanted,
            compacting: compaction.is_running,
            write_ms: self.reports.write_ms.load(Relaxed),
            starting: !storage.has_caught_up,
            surplus: storage.surplus,
            surplus_at: storage.surplus_at.0,
            sizes: storage.sizes,
            doubts: self.reports.doubts.some(),
            leases: self.reports.leases.take(),
            low_space: self.disk_space.borrow().here != Room::Enough,
            room_bytes: Some(self.disk_space.borrow().volumes.room_for_replicas()),
            reusable_bytes: storage.contents.unwrap_or_default().reusable_bytes,
            data_bytes: storage.contents.unwrap_or_default().data_bytes,
            estimated_bytes: storage.contents.map(|contents| contents.estimated_bytes),
            preferred_primary: self.description.preferred_primary,
            served_for_ms: self.reports.serving.served_for_ms(),
            round_trips: self.reports.round_trips.take(),
            traffic: self.reports.requests.take(),
            silent_peers: nodes_to_wire(&*self.reports.silent_peers.borrow()),
            trust_generation: self.certificate.generation(),
            certificate_expires_s: self.certificate.expires_s(),
            synced: self.inquiry.history.position.get(),
            troubles: troubles_to_wire(self.health.troubles()),
            unreachable_peers: nodes_to_wire(&*self.reports.unreachable_peers.borrow()),
            stuck_followers: nodes_to_wire(&self.reports.serving.stuck_followers(Instant::now())),
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::stream::QUEUE_LENGTH;
    use super::*;
    use futures::FutureExt;
    use types::{PartitionId, Term};

    /// Guards against a node whose partitions are all damaged, and that loses each session before it hears an answer.
    #[test]
    fn no_burst_of_reports_fills_the_queue_before_the_viewleader_counts_as_silent() {
        let regular_heartbeats = PATIENT_SESSION_SILENCE_MAX.div_duration_f64(HEARTBEAT_EVERY).ceil() as u32;
        for burst in [1, 2, 100, 255, 256, 257, 4096] {
            let (reports, (up, mut unread)) = (Reports::new(), mpsc::channel(QUEUE_LENGTH));
            let beat =
                || send_incidents(&reports, &up).is_ok() && send(&up, Up::Heartbeat(v1::Heartbeat::default())).is_ok();
            for partition in 1..=4096 {
                reports.incidents.damaged(PartitionId(partition), Term(1));
                if partition % burst == 0 && early_heartbeat(&reports, &up).now_or_never().is_some() {
                    assert!(beat(), "at partition {partition}, in bursts of {burst}");
                }
            }
            assert!((0..regular_heartbeats).all(|_| beat()), "after bursts of {burst}");
            let mut heard = 0;
            for _ in 0..20 {
                let messages = std::iter::from_fn(|| unread.try_recv().ok()?.message);
                heard += messages.filter(|message| matches!(message, Up::Damaged(_))).count();
                assert!(beat());
            }
            assert_eq!(heard, 4096);
        }
    }
}
