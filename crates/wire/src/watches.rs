//! P77 (shared watch streams): how both ends of a stream count what one watch has in flight.

use crate::v1;

/// A node sends a watch no more changes while its client has not handled this many bytes.
pub const WINDOW_BYTES: usize = 512 << 10;

/// The size of a change without its key and value.
const OVERHEAD_BYTES: usize = 32;

/// What a part counts toward [`WINDOW_BYTES`].
pub fn window_bytes(part: &v1::WatchPart) -> usize {
    let bytes = |it: &v1::WatchedChange| OVERHEAD_BYTES + it.key.len() + it.value.as_ref().map_or(0, |it| it.len());
    part.changes.iter().map(bytes).sum()
}
