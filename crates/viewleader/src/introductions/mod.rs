//! Once a second, each viewleader asks all members for an *introduction*: their role, progress, troubles, clock and roster of tasks.
//!
//! The status, the web console and the readiness check use the answers. Raft does not depend on them, but a leader may give way
//! because of them.
//!
//! - [`own`]: what this member answers.
//! - [`polling`]: asks the others.
//! - [`dialling`]: whether new connections reach the others, and this member.
//! - [`known_member`]: what is known about one member.
//! - [`readiness`]: whether this member has caught up with the leader.

mod dialling;
mod known_member;
mod own;
mod polling;
mod readiness;

pub(crate) use known_member::KnownMember;

use crate::identity::MemberId;
use crate::leader_task::LeaderHandle;
use crate::member_channels::MemberChannels;
use crate::raft::Group;
use crate::task_keeper::TaskKeeper;
use daemon::Environment;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use types::StartedBy;

/// What this member knows about all members. Clones share it.
#[derive(Clone)]
pub(crate) struct Introductions {
    group: Group,
    leader: watch::Receiver<Option<LeaderHandle>>,
    channels: MemberChannels,
    http_addresses: Arc<[String]>,
    started_by: StartedBy,
    zone: String,
    /// As given with `--replication`.
    replication: Option<u8>,
    environment: Environment,
    tasks: TaskKeeper,
    known: Arc<watch::Sender<BTreeMap<MemberId, KnownMember>>>,
    /// P110 (dialling): the members to which the last new connection has failed.
    undialled: Arc<Mutex<Vec<MemberId>>>,
}

impl Introductions {
    /// `http_addresses` are those of this member.
    pub(crate) fn new(
        group: Group,
        leader: watch::Receiver<Option<LeaderHandle>>,
        http_addresses: Vec<String>,
        (started_by, zone, replication): (StartedBy, String, Option<u8>),
        environment: Environment,
        tasks: TaskKeeper,
    ) -> Introductions {
        let channels = MemberChannels::new(group.network().clone());
        let (http_addresses, known) = (http_addresses.into(), Arc::default());
        Introductions {
            group,
            leader,
            channels,
            http_addresses,
            started_by,
            zone,
            replication,
            environment,
            tasks,
            known,
            undialled: Arc::default(),
        }
    }

    pub(crate) fn channels(&self) -> &MemberChannels {
        &self.channels
    }

    pub(crate) fn tasks(&self) -> &TaskKeeper {
        &self.tasks
    }

    /// All members. Empty until [`Introductions::collect`] has asked them for the first time.
    pub(crate) fn members(&self) -> BTreeMap<MemberId, KnownMember> {
        self.known.borrow().clone()
    }
}
