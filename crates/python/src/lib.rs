//! `ringleader._native`: the Rust client for the Python package in `python/`. Routing, retries and outcomes stay in the crate `client`.
//!
//! Each method starts a task and returns its [`call::Call`]. Python waits for that, with a thread or with an event loop. No thread of
//! the runtime ever enters the interpreter, so the interpreter can exit at any time.

#![cfg(feature = "extension")]

#[cfg(panic = "abort")]
compile_error!("a panic would end the interpreter; build with maturin, or with --profile python");

mod arguments;
mod cache;
mod call;
mod connection;
mod errors;
mod fences;
mod lease;
mod panics;
mod scan;
mod settings;
mod snapshot;
mod transaction;
mod unforked;
mod watch;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use crate::cache::Cache;
    #[pymodule_export]
    use crate::call::{Call, Inbox};
    #[pymodule_export]
    use crate::connection::Connection;
    #[pymodule_export]
    use crate::lease::Lease;
    #[pymodule_export]
    use crate::scan::Scan;
    #[pymodule_export]
    use crate::settings::{find_identity, find_leaders, find_timeout, find_token};
    #[pymodule_export]
    use crate::snapshot::Snapshot;
    #[pymodule_export]
    use crate::transaction::Run;
    #[pymodule_export]
    use crate::watch::Watch;
    use pyo3::prelude::*;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        crate::panics::hide_messages(module.py())
    }
}
