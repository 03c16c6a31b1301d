//! Takes the steps of a [`Search`]: which viewleader is tried, with how much patience, and after which pause.

use super::Session;
use super::search::{Search, Step};
use super::stream::{Open, Patience, SessionEnd};
use daemon::logging::is_starting;
use std::time::Duration;
use tokio::time::Instant;
use wire::redials::LONG_OUTAGE;
use wire::v1::leader_message::Message as Down;

/// The pause after every address has failed.
const PAUSE: Duration = Duration::from_millis(100);
/// P108 (long outages): the pause after each attempt. A node must still find a new leader before that counts it as dead.
const LONG_PAUSE: Duration = Duration::from_millis(250);
/// The pause after the viewleader has said that this node is sick.
const KEPT_OUT_PAUSE: Duration = Duration::from_millis(300);

impl Session {
    /// Returns a session once a viewleader has accepted the node. Fails only with [`SessionEnd::ForGood`].
    pub(super) async fn advance(&mut self, search: &mut Search, step: Step) -> Result<Option<Open>, SessionEnd> {
        match self.take_step(search, step).await {
            Err(SessionEnd::Broken(why)) => {
                self.on_failed_attempt(search, &why);
                Ok(None)
            }
            outcome => outcome,
        }
    }

    async fn take_step(&mut self, search: &mut Search, step: Step) -> Result<Option<Open>, SessionEnd> {
        if let Step::Due = step {
            self.viewleaders.forget_silence(|address| self.routes.relay_to(address).is_some());
            let address = self.viewleaders.next();
            (search.target, search.paused_until) = ((address.clone(), self.routes.relay_to(&address)), None);
        }
        let (address, relay) = search.target.clone();
        let needs_patience = self.viewleaders.needs_patience(&address, search.failed_attempts + 1);
        let patience = if needs_patience { Patience::LONG } else { Patience::SHORT };
        match step {
            Step::Due => search.running = Some(self.connect(&address, patience)?),
            Step::Connected(channel) => search.running = Some(self.register(channel, address, relay, patience).await?),
            Step::Answered(open, first) => {
                if let Down::KeptOut(_) = first {
                    search.paused_until = Some(Instant::now() + KEPT_OUT_PAUSE);
                }
                self.on_first_answer(first, &address).await?;
                *search = Search::default();
                return Ok(Some(open));
            }
            Step::Late(why) => {
                self.viewleaders.note_silent(&address);
                return Err(SessionEnd::Broken(why.to_owned()));
            }
            Step::Failed(why) => return Err(SessionEnd::Broken(why)),
        }
        Ok(None)
    }

    fn on_failed_attempt(&mut self, search: &mut Search, why: &str) {
        let ((address, relay), count, now) = (&search.target, self.viewleaders.count(), Instant::now());
        self.follow_route(address, relay.as_deref());
        if search.failed_attempts == count && is_starting() {
            tracing::info!(address, why, "waiting for the viewleaders");
        } else if search.failed_attempts >= count && !search.has_warned && !is_starting() {
            search.has_warned = true;
            tracing::warn!(address, why, "no viewleader accepts this node; it keeps trying");
        } else {
            tracing::debug!(address, why, "no session with this viewleader");
        }
        search.failed_attempts += 1;
        let pause = if now - *search.failing_since.get_or_insert(now) >= LONG_OUTAGE {
            Some(if self.viewleaders.has_hint() { PAUSE } else { LONG_PAUSE })
        } else {
            // The node follows a hint about the leader at once, unless two members keep naming each other.
            (search.failed_attempts.is_multiple_of(count) || search.failed_attempts > 2 * count).then_some(PAUSE)
        };
        search.paused_until = search.paused_until.max(pause.map(|pause| now + pause));
    }

    /// If the route to a viewleader has changed, the same viewleader is tried again.
    pub(super) fn follow_route(&mut self, address: &str, relay: Option<&str>) {
        if self.routes.relay_to(address).as_deref() != relay {
            self.viewleaders.set_leader(address);
        }
    }
}
