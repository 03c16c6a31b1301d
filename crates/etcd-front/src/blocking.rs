//! Long work on one namespace must not hold up the threads that serve all of them.

pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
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

/// Frees something large on another thread. It waits a moment, so that the calls that share it have let go.
pub(crate) fn free_later<T: Send + Sync + 'static>(large: std::sync::Arc<T>) {
    tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        run(move || drop(large)).await;
    });
}
