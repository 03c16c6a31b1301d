//! The state of the search for a viewleader that accepts this node. One attempt runs at a time.
//!
//! P107 (replacements): the search also runs beside a session whose viewleader is silent. So it is cut into steps.
//! [`Search::next_step`] only waits, and may be cancelled. [`attempts`](super::attempts) acts on what has happened.

use super::stream::Open;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep_until};
use tonic::transport::Channel;
use wire::v1::leader_message::Message as Down;

/// What an attempt has come to.
#[allow(clippy::large_enum_variant, reason = "there is one at a time, for a moment")]
pub(super) enum Step {
    Due,
    Connected(Channel),
    /// With the first answer to the registration.
    Answered(Open, Down),
    Late(&'static str),
    Failed(String),
}

#[derive(Default)]
pub(super) struct Search {
    /// Of the latest attempt: the address, and the relay that led to it at first.
    pub(super) target: (String, Option<String>),
    pub(super) running: Option<BoxFuture<'static, Step>>,
    pub(super) paused_until: Option<Instant>,
    /// Counted since a viewleader last accepted or answered the node.
    pub(super) failed_attempts: usize,
    pub(super) failing_since: Option<Instant>,
    pub(super) has_warned: bool,
}

impl Search {
    /// A new attempt is due only if one `is_wanted`. A running one always goes on: once a registration is sent, it may end the old session.
    pub(super) async fn next_step(&mut self, is_wanted: bool) -> Step {
        match (&mut self.running, self.paused_until) {
            (Some(running), _) => {
                let step = running.await;
                self.running = None;
                return step;
            }
            (None, _) if !is_wanted => std::future::pending().await,
            (None, Some(until)) => sleep_until(until).await,
            (None, None) => {}
        }
        Step::Due
    }

    /// The old session is well, so the failures so far must not slow down the next search.
    pub(super) fn call_off(&mut self) {
        *self = Search { target: std::mem::take(&mut self.target), running: self.running.take(), ..Search::default() };
    }
}
