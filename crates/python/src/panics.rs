//! Keeps the messages of panics, which may contain keys and values, out of the program's output.

use pyo3::panic::PanicException;
use pyo3::prelude::*;
use std::io::Write;

/// The extension has its own copy of Rust's standard library and of [`PanicException`], so other extensions are not affected.
pub(crate) fn hide_messages(python: Python<'_>) -> PyResult<()> {
    std::panic::set_hook(Box::new(|panic| {
        let _nowhere_to_report = writeln!(std::io::stderr(), "ringleader: {}", types::panic_text(panic));
    }));
    // On a thread of the interpreter, a panic also becomes this exception, which has the message.
    let (exception, text) = (python.get_type::<PanicException>(), wrap_pyfunction!(exception_text, python)?);
    exception.setattr("__str__", &text)?;
    exception.setattr("__repr__", &text)
}

#[pyfunction]
fn exception_text() -> &'static str {
    "ringleader has met a bug; please report it, with the line that it has written to stderr"
}
