//! The trace of the run on this thread. The product's log lines go into it, too.

use std::cell::RefCell;
use std::io::Write;
use std::sync::Once;

thread_local! {
    static TRACE: RefCell<String> = const { RefCell::new(String::new()) };
}

struct Writer;

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        append(&format!("{:9} {}", "", String::from_utf8_lossy(bytes)));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

pub(crate) fn begin() {
    static SUBSCRIBED: Once = Once::new();
    SUBSCRIBED.call_once(|| tracing_subscriber::fmt().without_time().with_ansi(false).with_writer(|| Writer).init());
    TRACE.take();
}

pub(crate) fn append(text: &str) {
    TRACE.with_borrow_mut(|trace| trace.push_str(text));
}

/// A place in the trace, for [`has_since`].
pub(crate) fn position() -> usize {
    TRACE.with_borrow(String::len)
}

pub(crate) fn has_since(position: usize, words: &str) -> bool {
    TRACE.with_borrow(|trace| trace[position..].contains(words))
}

pub(crate) fn end() -> String {
    TRACE.take()
}
