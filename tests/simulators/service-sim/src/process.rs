//! A program of the product. It can be killed at any await, paused, or cut off from the cluster.

use crate::world::Shared;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::task::JoinHandle;

/// How a machine reaches the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    /// To the primary, or back.
    pub(crate) one_way: Duration,
    /// Each way takes up to this much longer, so calls can overtake each other.
    pub(crate) jitter: Duration,
    /// The primary's wait for a majority. Only writes need it.
    pub(crate) commit: Duration,
    /// The primary's wait for a majority after it has read a key. Later writes can be answered meanwhile.
    pub(crate) confirmation: Duration,
    /// As a node does that has too many watches.
    pub(crate) refuses_prefix_watches: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(crate) is_cut_off: bool,
    /// With a route, watches report each change at once. Without one, calls take random times, and watches are slow.
    pub(crate) route: Option<Route>,
    /// How far its wall clock is ahead.
    pub(crate) clock_error_ms: i64,
    /// The requests that are under way wait, and no restore renews its lease. So it is for a process that is stopped or killed.
    pub(crate) holds_back_requests: bool,
    is_paused: bool,
    /// Of the processes that wait for the end of the pause. One may be ending while the next has begun.
    wakers: Vec<Waker>,
}

impl Machine {
    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        for waker in self.wakers.drain(..) {
            waker.wake();
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        !self.is_paused && !self.is_cut_off
    }
}

/// Dropping it kills it.
pub(crate) struct Process<T>(JoinHandle<T>);

impl<T: 'static> Process<T> {
    pub(crate) fn start(machine: &Shared<Machine>, program: impl Future<Output = T> + 'static) -> Process<T> {
        let machine = machine.clone();
        let program = Box::pin(program);
        Process(tokio::task::spawn_local(async move {
            let mut program = pin!(program);
            std::future::poll_fn(|context| {
                let mut machine = machine.lock();
                if machine.is_paused {
                    machine.wakers.push(context.waker().clone());
                    return Poll::Pending;
                }
                drop(machine);
                program.as_mut().poll(context)
            })
            .await
        }))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.is_finished()
    }

    pub(crate) async fn outcome(mut self) -> T {
        (&mut self.0).await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

impl<T> Drop for Process<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
