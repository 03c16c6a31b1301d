//! A task on the runtime, and the two ways in which Python waits for it.

use crate::errors::UnknownOutcomeError;
use crate::unforked::Unforked;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// How soon Ctrl-C ends a wait.
const SIGNALS_EVERY: Duration = Duration::from_millis(50);

/// Makes the Python object, on a thread of the interpreter.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Slot {
    state: Mutex<State>,
    done: Condvar,
}

#[derive(Default)]
struct State {
    is_done: bool,
    outcome: Option<Outcome>,
    /// Gets this number when the call is done.
    listener: Option<(Arc<Queue>, u64)>,
}

impl Slot {
    /// Only the first outcome counts.
    fn finish(&self, outcome: Outcome) {
        let mut state = lock(&self.state);
        if !std::mem::replace(&mut state.is_done, true) {
            state.outcome = Some(outcome);
            let listener = state.listener.take();
            drop(state);
            self.done.notify_all();
            if let Some((queue, number)) = listener {
                queue.push(number);
            }
        }
    }
}

fn unknown() -> Outcome {
    let why = "outcome unknown: the call was cancelled, its client was closed, or it has met a bug";
    Box::new(move |_| Err(UnknownOutcomeError::new_err(why)))
}

/// Finishes the call even if its task panics, or its runtime ends.
struct Finisher(Arc<Slot>);

impl Drop for Finisher {
    fn drop(&mut self) {
        self.0.finish(unknown());
    }
}

struct Task {
    slot: Arc<Slot>,
    handle: AbortHandle,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

#[pyclass(frozen, generic, module = "ringleader._native")]
pub(crate) struct Call(Unforked<Task>);

impl Call {
    pub(crate) fn start<T>(runtime: &Handle, work: impl Future<Output = PyResult<T>> + Send + 'static) -> Call
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let slot = Arc::<Slot>::default();
        let finisher = Finisher(slot.clone());
        let task = runtime.spawn(async move {
            let (finisher, result) = (finisher, work.await);
            finisher.0.finish(Box::new(|python| result?.into_py_any(python)));
        });
        Call(Unforked::new(Task { slot, handle: task.abort_handle() }))
    }
}

#[pymethods]
impl Call {
    /// Returns whether it is done. Other threads run meanwhile.
    fn wait(&self, python: Python<'_>, seconds: Option<f64>) -> PyResult<bool> {
        let slot = &self.0.get()?.slot;
        let end = seconds.and_then(|seconds| Instant::now().checked_add(Duration::try_from_secs_f64(seconds).ok()?));
        loop {
            let left =
                end.map_or(SIGNALS_EVERY, |end| end.saturating_duration_since(Instant::now()).min(SIGNALS_EVERY));
            let is_done = python.detach(|| {
                let waited = slot.done.wait_timeout_while(lock(&slot.state), left, |state| !state.is_done);
                waited.unwrap_or_else(PoisonError::into_inner).0.is_done
            });
            if is_done || left.is_zero() {
                return Ok(is_done);
            }
            python.check_signals()?;
        }
    }

    /// The inbox gets the number when the call is done.
    fn notify(&self, inbox: &Inbox, number: u64) -> PyResult<()> {
        let (mut state, queue) = (lock(&self.0.get()?.slot.state), inbox.0.get()?);
        if state.is_done {
            queue.push(number);
        } else {
            state.listener = Some((queue.clone(), number));
        }
        Ok(())
    }

    fn result(&self, python: Python<'_>) -> PyResult<Py<PyAny>> {
        let outcome = lock(&self.0.get()?.slot.state).outcome.take();
        outcome.ok_or_else(|| PyRuntimeError::new_err("another thread or task has taken this result"))?(python)
    }

    /// Also drops a result that has arrived, which releases a lock that the caller will never get.
    fn cancel(&self) {
        let Ok(Task { slot, handle }) = self.0.get() else { return };
        handle.abort();
        slot.finish(unknown());
        let arrived = lock(&slot.state).outcome.replace(unknown());
        drop(arrived);
    }
}

struct Queue {
    numbers: Mutex<Vec<u64>>,
    /// It is readable while there are numbers.
    reader: UnixStream,
    writer: UnixStream,
}

impl Queue {
    fn push(&self, number: u64) {
        let mut numbers = lock(&self.numbers);
        numbers.push(number);
        if numbers.len() == 1 {
            let _has_room = (&self.writer).write(&[0]);
        }
    }
}

/// Tells an event loop which calls are done. Calls that end together wake it once.
#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Inbox(Unforked<Arc<Queue>>);

#[pymethods]
impl Inbox {
    #[new]
    fn new() -> PyResult<Inbox> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        Ok(Inbox(Unforked::new(Arc::new(Queue { numbers: Mutex::default(), reader, writer }))))
    }

    fn fileno(&self) -> PyResult<i32> {
        Ok(self.0.get()?.reader.as_raw_fd())
    }

    fn take(&self) -> PyResult<Vec<u64>> {
        let queue = self.0.get()?;
        let mut numbers = lock(&queue.numbers);
        let _may_be_empty = (&queue.reader).read(&mut [0]);
        Ok(std::mem::take(&mut *numbers))
    }
}
