//! P83 (protocol level) between members. Each message and each answer announces the level of its sender.

use crate::identity::MemberId;
use daemon::DataDirectory;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use types::ProtocolLevel;
use viewcore::protocol_level::check_admits;
use viewcore::{ClusterState, Refusal};

/// How long an answer counts, unless a later call fails. The leader gets many answers to its heartbeats within this time.
const HEARD_FOR: Duration = Duration::from_secs(1);

type Answers = BTreeMap<MemberId, (ProtocolLevel, Instant)>;

/// This member's level, and those that the others have announced in their answers. Clones share it.
#[derive(Clone)]
pub(super) struct Levels {
    directory: Arc<DataDirectory>,
    hold: Option<ProtocolLevel>,
    state: watch::Receiver<Arc<ClusterState>>,
    answers: Arc<Mutex<Answers>>,
}

impl Levels {
    pub(super) fn new(
        directory: Arc<DataDirectory>,
        hold: Option<ProtocolLevel>,
        state: watch::Receiver<Arc<ClusterState>>,
    ) -> Levels {
        Levels { directory, hold, state, answers: Arc::default() }
    }

    /// The level that this member announces.
    pub(super) fn own(&self) -> ProtocolLevel {
        self.directory.level_to_announce(self.hold)
    }

    /// Refuses a member that announces a lower level than the cluster has.
    pub(super) fn check(&self, announced: ProtocolLevel) -> Result<(), Refusal> {
        check_admits(self.state.borrow().level(), announced)
    }

    pub(super) fn answered(&self, member: MemberId, level: ProtocolLevel) {
        self.answers.lock().insert(member, (level, Instant::now()));
    }

    pub(super) fn did_not_answer(&self, member: MemberId) {
        self.answers.lock().remove(&member);
    }

    /// The level of another member, if it is heard now.
    pub(super) fn heard(&self, member: MemberId) -> Option<ProtocolLevel> {
        self.answers.lock().get(&member).filter(|(_, at)| at.elapsed() < HEARD_FOR).map(|(level, _)| *level)
    }
}
