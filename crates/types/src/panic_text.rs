//! What servers, `dhtctl` and the Python package say about a panic.

use std::panic::PanicHookInfo;

/// One line with the place of a panic in the source code, and with its message if that is a constant.
///
/// A message that was put together at run time can contain keys and values. Some of sled's contain the whole store.
pub fn panic_text(panic: &PanicHookInfo<'_>) -> String {
    let place = panic.location().map(|place| format!(" at {}:{}", place.file(), place.line())).unwrap_or_default();
    let constant = panic.payload().downcast_ref::<&'static str>().copied();
    let message = constant.unwrap_or("the details are left out, because they may contain stored data");
    format!("internal error{place}: {message}; please report this bug")
}
