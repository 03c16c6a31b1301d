//! What a forked process must leave alone.

use crate::errors::ForkError;
use pyo3::PyResult;

/// A value that only the process that has created it uses or drops. A child has none of the threads that serve it, and its locks may
/// be taken for ever. Dropping a lease or a socket there would act on the parent's.
pub(crate) struct Unforked<T> {
    process: u32,
    value: Option<T>,
}

impl<T> Unforked<T> {
    pub(crate) fn new(value: T) -> Unforked<T> {
        Unforked { process: std::process::id(), value: Some(value) }
    }

    pub(crate) fn get(&self) -> PyResult<&T> {
        let inherited = || ForkError::new_err("this belongs to the parent process; open it again after the fork");
        self.value.as_ref().filter(|_| self.process == std::process::id()).ok_or_else(inherited)
    }
}

impl<T> Drop for Unforked<T> {
    fn drop(&mut self) {
        if self.process != std::process::id() {
            std::mem::forget(self.value.take());
        }
    }
}
