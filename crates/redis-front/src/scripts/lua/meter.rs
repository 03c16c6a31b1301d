//! Measures the time of the script on this thread, and ends it.

use crate::reply::Reply;
use std::cell::RefCell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// A script that runs longer is slow. After each such slice, it leaves the other slow ones their share of one core.
const SLICE: Duration = Duration::from_millis(5);
const NO_TIME: &str = "ERR the script had no effect: it ran for more than a second; split its work";

static SLOW_SCRIPTS: AtomicU32 = AtomicU32::new(0);

/// Whether other scripts wait for this one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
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
pub(super) fn measure<T>(turn: Turn, script: impl FnOnce() -> T) -> Result<T, Reply> {
    let (now, time) = (Instant::now(), Duration::from_millis(if turn == Turn::Alone { 1_000 } else { 20 }));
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
pub(crate) fn wait<T>(future: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let result = tokio::runtime::Handle::current().block_on(future);
    let waited = began.elapsed();
    with_meter(|meter| (meter.deadline, meter.slice_end) = (meter.deadline + waited, meter.slice_end + waited));
    result
}
