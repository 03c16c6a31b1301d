//! Long work on one namespace must not hold up the threads that serve all of them.

use std::ops::Deref;
use tokio::runtime::{Handle, RuntimeFlavor};

/// Only the simulator runs a front on one thread. A second thread would make its runs nondeterministic.
fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() != RuntimeFlavor::CurrentThread)
}

pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if !has_threads() {
        tokio::task::yield_now().await;
        return work();
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The process is ending.
        Err(_) => std::future::pending().await,
    }
}

/// As [`run`] if the work `is_long`. Changing threads would cost more than short work.
pub(crate) async fn run_if<T: Send + 'static>(is_long: bool, work: impl FnOnce() -> T + Send + 'static) -> T {
    if is_long { run(work).await } else { work() }
}

/// Frees a large value on another thread. Waits a second first, so that calls have dropped their references.
pub(crate) fn free_later<T: Send + Sync + 'static>(large: std::sync::Arc<T>) {
    tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        run(move || drop(large)).await;
    });
}

/// Frees a large value on another thread when it is dropped. For a task that may be cancelled at any await.
pub(crate) struct FreedElsewhere<T: Send + 'static>(Option<T>);

impl<T: Send> FreedElsewhere<T> {
    pub(crate) fn new(large: T) -> FreedElsewhere<T> {
        FreedElsewhere(Some(large))
    }
}

impl<T: Send> Deref for FreedElsewhere<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only dropping takes it")
    }
}

impl<T: Send> Drop for FreedElsewhere<T> {
    fn drop(&mut self) {
        if let Some(large) = self.0.take()
            && has_threads()
        {
            tokio::task::spawn_blocking(move || drop(large));
        }
    }
}
