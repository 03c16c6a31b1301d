//! Tests of how a leadership ends: P37 (sick servers) and P58 (proposals end).

use super::member_list::MemberNode;
use super::{Group, GroupOptions, NotChanged, NotDone, found_or_join, heartbeats};
use crate::Network;
use crate::identity::of_stopped;
use daemon::DataDirectory;
use daemon::health::{Health, Source};
use doubles::simulated_disk::SimulatedDisk;
use openraft::ChangeMembers;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use types::health::Severity;
use viewcore::Command;

struct NoNetwork;

impl Network for NoNetwork {
    fn channel(&self, address: &str) -> Result<Channel, String> {
        Err(format!("there is no way to {address}"))
    }

    fn log_has_thread(&self) -> bool {
        false
    }
}

async fn only_member(path: &Path, health: Health) -> Group {
    let directory = Arc::new(DataDirectory::open(path).unwrap());
    let identity = r#"{"format": 1, "member": 1, "directory": 1, "peers": ["a:1"], "begun": false, "met": {}}"#;
    directory.write_small("member.json", identity.as_bytes()).unwrap();
    let options = GroupOptions {
        identity: of_stopped(directory.clone()).unwrap(),
        directory,
        name: "a".into(),
        log_files: Arc::new(SimulatedDisk::new()),
        network: Arc::new(NoNetwork),
        health,
        hold_protocol_level: None,
    };
    let group = Group::open(options).await.unwrap();
    tokio::spawn(heartbeats::send_heartbeats(group.clone()));
    found_or_join(&group, false).await.unwrap();
    group.leadership().wait_for(|now| now.leads).await.unwrap();
    group.read_barrier().await.unwrap();
    group
}

/// Guards against callers that wait for a leader without a majority, and against telling them that nothing has happened
/// although the entry may be in the log.
#[tokio::test(start_paused = true)]
async fn calls_end_with_the_leadership() {
    let directory = tempfile::tempdir().unwrap();
    let group = only_member(directory.path(), Health::default()).await;
    group.change_members(ChangeMembers::AddNodes([(2, MemberNode::founder("b:1"))].into())).await.unwrap();
    let later = || sleep(Duration::from_millis(10));
    let calls = async {
        tokio::join!(
            // From here on, a majority needs member 2.
            group.change_members(ChangeMembers::ReplaceAllVoters([1, 2].into())),
            async {
                later().await;
                group.propose(Command::Activate(Vec::new())).await
            },
            async {
                later().await;
                group.read_barrier().await
            },
        )
    };
    let (changed, proposed, read) = timeout(Duration::from_secs(3), calls).await.expect("a call still waits");
    assert_eq!(changed.unwrap_err(), NotChanged::NotLeader);
    assert_eq!(proposed.unwrap_err(), NotDone::Deposed);
    assert_eq!(read, Err(NotDone::NotLeader));

    let last = group.log.last_id();
    assert_eq!(group.propose(Command::Activate(Vec::new())).await.unwrap_err(), NotDone::NotLeader);
    assert_eq!(group.log.last_id(), last, "a refused proposal is in the log");
}

async fn await_leading(group: &Group, leads: bool) {
    let mut leadership = group.leadership();
    let changed = timeout(Duration::from_secs(1), leadership.wait_for(|now| now.leads == leads)).await;
    drop(changed.expect("the leadership is unchanged").unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_disabled_member_does_not_lead() {
    let (directory, health) = (tempfile::tempdir().unwrap(), Health::default());
    let group = only_member(directory.path(), health.clone()).await;
    health.set(Source::Disk, Some(Severity::Disabling.because("its disk hangs")));
    await_leading(&group, false).await;
    health.set(Source::Disk, None);
    await_leading(&group, true).await;
}

/// openraft has not handled the newer leader's entries, so it still calls this member the leader.
#[tokio::test(start_paused = true)]
async fn a_member_that_hears_of_a_newer_leader_does_not_lead() {
    let directory = tempfile::tempdir().unwrap();
    let group = only_member(directory.path(), Health::default()).await;
    sleep(Duration::from_millis(1)).await;
    let term = group.leadership().borrow().raft_term;
    group.service().newer_leader.send_replace(Some((term + 1, 2)));
    await_leading(&group, false).await;
}
