//! What the viewleaders have told this node besides the view. Only the session has the [`SessionStateWriter`].

use parking_lot::Mutex;
use replcore::VersionOffset;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct SessionState {
    has_session: AtomicBool,
    version_offset: AtomicU64,
    sickness: Mutex<String>,
}

impl SessionState {
    /// Without a session, this node may not know the latest view or users.
    pub(crate) fn has_session(&self) -> bool {
        self.has_session.load(Ordering::Relaxed)
    }

    /// P34 (versions after a restore): the offset between the seqs of entries and the versions that clients see.
    pub(crate) fn version_offset(&self) -> VersionOffset {
        VersionOffset(self.version_offset.load(Ordering::Acquire))
    }

    /// P37 (sick servers): why the viewleader doesn't rely on this node.
    pub(crate) fn sickness(&self) -> Option<String> {
        Some(self.sickness.lock().clone()).filter(|why| !why.is_empty())
    }
}

pub(crate) struct SessionStateWriter(Arc<SessionState>);

impl SessionStateWriter {
    pub(crate) fn new() -> (SessionStateWriter, Arc<SessionState>) {
        let session_state = Arc::new(SessionState::default());
        (SessionStateWriter(session_state.clone()), session_state)
    }

    pub(crate) fn set_has_session(&self, has: bool) {
        self.0.has_session.store(has, Ordering::Relaxed);
    }

    pub(crate) fn set_version_offset(&self, offset: VersionOffset) {
        self.0.version_offset.store(offset.0, Ordering::Release);
    }

    /// `why` is empty if the node is healthy.
    pub(crate) fn set_sickness(&self, why: String) {
        *self.0.sickness.lock() = why;
    }
}
