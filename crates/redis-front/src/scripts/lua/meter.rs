//! Measures the time of the script on this thread, and ends it.

use crate::reply::Reply;
use std::cell::RefCell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// A script that runs longer is slow. After each such slice, it leaves the other slow ones their share of one core.
const SLICE: Duration = Duration::from_millis(5);
const NO_TIME: &str = "ERR the script had no effect: it ran for more than a second; split its work";
const NODE_ENDS: &str = "UNAVAILABLE nothing was done: this node is stopping; try another one";

static SLOW_SCRIPTS: AtomicU32 = AtomicU32::new(0);

/// Whether other scripts wait for this one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Shared,
    Alone,
}

struct Meter {
    deadline: Instant,
    slice_end: Instant,
    is_slow: bool,
    /// Why the script must end. From then on every check fails, so the script can't catch the error.
    halted: Option<Reply>,
}

thread_local! {
    static METER: RefCell<Option<Meter>> = const { RefCell::new(None) };
}

fn with_meter<T>(action: impl FnOnce(&mut Meter) -> T) -> Option<T> {
    METER.with_borrow_mut(|meter| meter.as_mut().map(action))
}

/// # Errors
/// Why the script was halted.
pub(super) fn measure<T>(mode: Mode, script: impl FnOnce() -> T) -> Result<T, Reply> {
    let (now, time) = (Instant::now(), Duration::from_millis(if mode == Mode::Alone { 1_000 } else { 20 }));
    METER.set(Some(Meter { deadline: now + time, slice_end: now + SLICE, is_slow: false, halted: None }));
    let result = script();
    let Some(meter) = METER.take() else { return Ok(result) };
    SLOW_SCRIPTS.fetch_sub(meter.is_slow.into(), Ordering::Relaxed);
    meter.halted.map_or(Ok(result), Err)
}

/// Ends the script without effect. Returns the error to raise in Lua.
pub(super) fn halt(why: Reply) -> mlua::Error {
    with_meter(|meter| meter.halted = meter.halted.take().or(Some(why)));
    mlua::Error::runtime("halted")
}

/// As [`halt`], for a limit.
pub(super) fn refuse(why: &str) -> mlua::Error {
    halt(Reply::error(format!("ERR the script had no effect: {why}")))
}

/// Every loop that a script controls must call this.
pub(super) fn check() -> mlua::Result<()> {
    let must_end = with_meter(|meter| {
        let now = Instant::now();
        let must_end = meter.halted.is_some() || now > meter.deadline;
        if now > meter.slice_end && !must_end {
            let is_new = u32::from(!std::mem::replace(&mut meter.is_slow, true));
            let others = SLOW_SCRIPTS.fetch_add(is_new, Ordering::Relaxed) + is_new - 1;
            std::thread::sleep((SLICE * others).min(meter.deadline - now));
            meter.slice_end = Instant::now() + SLICE;
        }
        must_end
    });
    if must_end == Some(true) { Err(halt(Reply::error(NO_TIME))) } else { Ok(()) }
}

/// Waits for the cluster. That does not count as the script's time.
///
/// # Errors
/// If the node ends meanwhile.
pub(crate) fn wait<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> Result<T, Reply> {
    let (began, runtime) = (Instant::now(), tokio::runtime::Handle::current());
    // A runtime that ends drops its tasks. On this thread, the future would go on, and its timers would panic.
    let result = runtime.block_on(runtime.spawn(future)).map_err(|_| Reply::error(NODE_ENDS));
    let waited = began.elapsed();
    with_meter(|meter| (meter.deadline, meter.slice_end) = (meter.deadline + waited, meter.slice_end + waited));
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::runtime::Builder;

    /// Guards against a node that reports a bug, instead of its own reason, if it ends during a script.
    #[test]
    fn a_wait_fails_when_the_node_ends() {
        for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
            let runtime = builder.enable_time().build().unwrap();
            let (handle, (begins, has_begun)) = (runtime.handle().clone(), tokio::sync::oneshot::channel());
            let script = std::thread::spawn(move || {
                let _in_node = handle.enter();
                wait(async {
                    begins.send(()).unwrap();
                    tokio::time::sleep(Duration::from_secs(3600)).await;
                })
            });
            runtime.block_on(has_begun).unwrap();
            drop(runtime);
            assert_eq!(script.join().unwrap(), Err(Reply::error(NODE_ENDS)));
        }
    }
}
