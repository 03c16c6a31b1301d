//! Members join and leave a running group, and return with empty data directories.

use crate::support::{Cluster, Node, Watcher, soon};
use std::time::Duration;
use types::{ErrorCode, View};
use viewleader::{Error, LastMember};
use wire::v1;
use wire::v1::leader_message::Message as ToNode;
use wire::v1::node_message::Message as FromNode;

/// The members in the leader's status, once `wanted` is true for them.
async fn members_where(cluster: &Cluster, what: &str, wanted: impl Fn(&[v1::Member]) -> bool) -> Vec<v1::Member> {
    soon(what, async {
        loop {
            let leader = cluster.leader().await;
            if let Ok(status) = cluster.members[leader].client().status(v1::StatusRequest {}).await {
                let status = status.into_inner();
                if status.error.is_none() && wanted(&status.members) {
                    return status.members;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
}

/// Waits until exactly `ids` are members, and all of them vote.
async fn voting(cluster: &Cluster, ids: &[u64]) -> Vec<v1::Member> {
    let vote = |member: &v1::Member| matches!(member.role.as_str(), "leader" | "follower" | "candidate");
    let wanted = |members: &[v1::Member]| {
        members.iter().map(|member| member.id).eq(ids.iter().copied()) && members.iter().all(vote)
    };
    members_where(cluster, &format!("{ids:?} to vote"), wanted).await
}

/// A group that begins with one member and grows to `count`, one member after the other.
async fn grown_to(count: usize) -> Cluster {
    let mut cluster = Cluster::new(count);
    let founder = cluster.members[0].config.advertise.clone();
    cluster.members[0].config.peers = vec![founder.clone()];
    cluster.members[0].start();
    for place in 1..count {
        cluster.joins(place, &[0]);
        cluster.members[place].start();
        let ids: Vec<u64> = (1..=place as u64 + 1).collect();
        voting(&cluster, &ids).await;
    }
    cluster
}

/// Asks the leader to remove a member, and returns its error.
async fn remove(cluster: &Cluster, member: u64) -> Option<v1::Error> {
    soon("a removal", async {
        loop {
            let leader = cluster.leader().await;
            let request = v1::RemoveMemberRequest { member };
            let reply = cluster.members[leader].client().remove_member(request).await;
            match reply.map(|reply| reply.into_inner().error) {
                Ok(Some(error)) if error.code != ErrorCode::Refused.number() => {}
                Ok(outcome) => return outcome,
                Err(_) => {}
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
}

/// Checks that the group still commits changes, and that the member at `place` gets them.
async fn still_works(cluster: &Cluster, node: &mut Node, place: usize) {
    let session = node.join(cluster).await;
    let epoch = session.view.as_ref().unwrap().epoch;
    Watcher::new(&cluster.members[place]).await.view_where(|view: &View| view.epoch >= epoch).await;
}

/// Guards against new members that never vote: the group has to survive the death of its founder and of another leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_group_grows_to_five_members_and_survives_the_loss_of_two() {
    let mut cluster = grown_to(3).await;
    let mut node = Node::new(1).await;
    still_works(&cluster, &mut node, 2).await;
    // Any member forwards the request to the leader.
    for (place, asked) in [(3, [1]), (4, [2])] {
        cluster.add();
        cluster.joins(place, &asked);
        cluster.members[place].start();
    }
    let members = voting(&cluster, &[1, 2, 3, 4, 5]).await;
    assert_eq!(members.iter().filter(|member| member.role == "leader").count(), 1);
    let mut second = Node::new(2).await;
    still_works(&cluster, &mut second, 4).await;
    for _ in 0..2 {
        let leader = cluster.leader().await;
        cluster.members[leader].kill().await;
        let place = cluster.leader().await;
        still_works(&cluster, &mut second, place).await;
    }
}

/// Guards against a member that can only restart with its original flags, or only while the members that it joined are
/// running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_restarts_with_its_original_flags_or_without_them() {
    let mut cluster = grown_to(3).await;
    cluster.members[2].kill().await;
    cluster.members[2].start();
    voting(&cluster, &[1, 2, 3]).await;
    // All members restart at the same time, so none can ask the others first. One has lost its --peers, another one its
    // --join.
    cluster.members[0].config.peers = Vec::new();
    cluster.members[1].config.join = Vec::new();
    for place in 0..3 {
        cluster.members[place].kill().await;
    }
    cluster.members.iter_mut().for_each(crate::support::Member::start);
    voting(&cluster, &[1, 2, 3]).await;
    let mut node = Node::new(1).await;
    still_works(&cluster, &mut node, 2).await;
    // If the founder gets --peers again, they must be the original ones.
    cluster.members[0].stop().await.unwrap();
    cluster.members[0].config.peers =
        cluster.members.iter().map(|member| member.config.advertise.clone()).collect::<Vec<_>>();
    cluster.members[0].start();
    assert!(matches!(cluster.members[0].ended().await, Error::PeersChanged { .. }));
    cluster.members[0].config.peers = vec![cluster.members[0].config.advertise.clone()];
    cluster.members[0].start();
    voting(&cluster, &[1, 2, 3]).await;
}

/// Guards against a removed member that continues, disturbs the others, or returns with its old ID.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_ends_and_its_data_directory_is_refused() {
    let mut cluster = Cluster::started(3);
    let mut node = Node::new(1).await;
    still_works(&cluster, &mut node, 0).await;
    let leader = cluster.leader().await;
    let gone = (leader + 1) % 3;
    let id = cluster.id_of(gone).await;
    assert_eq!(remove(&cluster, id).await, None);
    let error = cluster.members[gone].ended().await;
    assert!(matches!(error, Error::Removed { member, .. } if member == id), "{error}");
    // Removing it again succeeds. Removing an unknown member fails.
    assert_eq!(remove(&cluster, id).await, None);
    let error = remove(&cluster, 99).await.unwrap();
    assert!(error.message.contains("no member 99"), "{}", error.message);
    cluster.members[gone].start();
    assert!(matches!(cluster.members[gone].ended().await, Error::Removed { .. }));
    // The directory is refused with --join too.
    let own_list = std::mem::take(&mut cluster.members[gone].config.peers);
    cluster.joins(gone, &[leader]);
    cluster.members[gone].start();
    assert!(matches!(cluster.members[gone].ended().await, Error::Removed { .. }));
    // With an empty directory and --peers it would be the old member, so it is refused. With --join it is a new member.
    std::fs::remove_dir_all(cluster.data_dir(gone)).unwrap();
    cluster.members[gone].config.join = Vec::new();
    cluster.members[gone].config.peers = own_list;
    cluster.members[gone].start();
    assert!(matches!(cluster.members[gone].ended().await, Error::Removed { .. }));
    std::fs::remove_dir_all(cluster.data_dir(gone)).unwrap();
    cluster.members[gone].config.peers = Vec::new();
    cluster.joins(gone, &[leader]);
    cluster.members[gone].start();
    let mut ids: Vec<u64> = (1..=4).filter(|other| *other != id).collect();
    ids.sort_unstable();
    voting(&cluster, &ids).await;
    still_works(&cluster, &mut node, gone).await;
}

/// Guards against a member that was removed while it was down and never learns of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_removed_while_it_was_down_ends_after_its_next_start() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    let gone = (leader + 1) % 3;
    let id = cluster.id_of(gone).await;
    Watcher::new(&cluster.members[gone]).await.view_where(|_| true).await;
    cluster.members[gone].kill().await;
    assert_eq!(remove(&cluster, id).await, None);
    cluster.members[gone].start();
    let error = cluster.members[gone].ended().await;
    assert!(matches!(error, Error::Removed { .. }), "{error}");
}

/// Guards against a group that can't continue after a majority has lost its disks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_member_continues_alone() {
    let mut cluster = Cluster::started(3);
    let mut node = Node::new(1).await;
    let epoch = node.join(&cluster).await.view.unwrap().epoch;
    Watcher::new(&cluster.members[0]).await.view_where(|view| view.epoch >= epoch).await;
    let running = LastMember::examine(&cluster.data_dir(0)).await.err().unwrap();
    assert!(running.to_string().contains("in use"), "{running}");
    for member in &mut cluster.members {
        member.kill().await;
    }
    let last = LastMember::examine(&cluster.data_dir(0)).await.unwrap();
    assert_eq!((last.remains().epoch, last.remains().storage_nodes), (epoch, 1));
    assert_eq!(last.remains().lost.keys().copied().collect::<Vec<_>>(), [2, 3]);
    last.continue_alone().await.unwrap();

    cluster.members[0].start();
    voting(&cluster, &[1]).await;
    still_works(&cluster, &mut node, 0).await;
    // A lost member that returns after all learns that it is out.
    cluster.members[1].start();
    let error = cluster.members[1].ended().await;
    assert!(matches!(error, Error::Removed { member: 2, .. }), "{error}");
    cluster.add();
    cluster.joins(3, &[0]);
    cluster.members[3].start();
    voting(&cluster, &[1, 4]).await;
    still_works(&cluster, &mut node, 3).await;
}

/// Guards against a leader that can't be removed or continues to lead, and against a group that stops with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_can_remove_itself() {
    let mut cluster = Cluster::started(3);
    let mut node = Node::new(1).await;
    still_works(&cluster, &mut node, 0).await;
    let old = cluster.leader().await;
    let id = cluster.id_of(old).await;
    assert_eq!(remove(&cluster, id).await, None);
    let error = cluster.members[old].ended().await;
    assert!(matches!(error, Error::Removed { member, .. } if member == id), "{error}");
    let ids: Vec<u64> = (1..=3).filter(|other| *other != id).collect();
    voting(&cluster, &ids).await;
    let place = cluster.leader().await;
    still_works(&cluster, &mut node, place).await;
}

/// Guards against a removal that leaves the group without a majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_stop_the_group_is_refused() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    let (down, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (down_id, other_id) = (cluster.id_of(down).await, cluster.id_of(other).await);
    Watcher::new(&cluster.members[other]).await.view_where(|_| true).await;
    cluster.members[down].kill().await;
    let error = remove(&cluster, other_id).await.unwrap();
    let silent = format!("start {down_id} at {}", cluster.members[down].config.advertise);
    assert!(error.message.contains(&silent), "{}", error.message);
    // The member that is down can be removed. Then one of the two others can be removed too, but not the last one.
    assert_eq!(remove(&cluster, down_id).await, None);
    assert_eq!(remove(&cluster, other_id).await, None);
    let last = cluster.id_of(leader).await;
    let error = remove(&cluster, last).await.unwrap();
    assert!(error.message.contains("the only one"), "{}", error.message);
    assert!(matches!(cluster.members[other].ended().await, Error::Removed { .. }));
}

/// Guards against a member that has lost its data directory and votes again with its old ID, can't return, or needs a
/// larger majority on its way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_empty_directory_replaces_its_old_self() {
    let mut cluster = Cluster::started(3);
    let mut node = Node::new(1).await;
    let wiped = (cluster.leader().await + 1) % 3;
    let other = (wiped + 1) % 3;
    let id = cluster.id_of(wiped).await;
    still_works(&cluster, &mut node, wiped).await;
    // While the old member is running, no other one can replace it.
    cluster.add();
    cluster.members[3].config.advertise = cluster.members[wiped].config.advertise.clone();
    cluster.joins(3, &[other]);
    cluster.members[3].start();
    let error = cluster.members[3].ended().await;
    assert!(matches!(&error, Error::JoinRefused(why) if why.contains("is running at")), "{error}");

    cluster.members[wiped].stop().await.unwrap();
    std::fs::remove_dir_all(cluster.data_dir(wiped)).unwrap();
    cluster.members[wiped].start();
    let error = cluster.members[wiped].ended().await;
    assert!(matches!(error, Error::DirectoryReplaced { .. }), "{error}");
    assert!(error.to_string().contains(&format!("dhtctl leaders remove {id}")), "{error}");
    std::fs::remove_dir_all(cluster.data_dir(wiped)).unwrap();
    cluster.members[wiped].config.peers = Vec::new();
    cluster.joins(wiped, &[other]);
    cluster.members[wiped].start();
    let ids: Vec<u64> = (1..=4).filter(|other| *other != id).collect();
    voting(&cluster, &ids).await;
    still_works(&cluster, &mut node, wiped).await;
    // The same again, but now the old member is removed first. Its ID 4 is not reused.
    cluster.members[wiped].kill().await;
    std::fs::remove_dir_all(cluster.data_dir(wiped)).unwrap();
    assert_eq!(remove(&cluster, 4).await, None);
    cluster.members[wiped].start();
    let ids: Vec<u64> = (1..=5).filter(|other| ![id, 4].contains(other)).collect();
    voting(&cluster, &ids).await;
    // The new member votes: together with one other member it can elect a leader.
    let leader = cluster.leader().await;
    let victim = if leader == wiped { other } else { leader };
    cluster.members[victim].kill().await;
    let place = cluster.leader().await;
    still_works(&cluster, &mut node, place).await;
}

/// Guards against a data directory of one cluster that joins another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_cluster_is_not_admitted() {
    let mut ours = Cluster::started(1);
    let mut theirs = Cluster::started(1);
    Watcher::new(&ours.members[0]).await.view_where(|_| true).await;
    Watcher::new(&theirs.members[0]).await.view_where(|_| true).await;
    theirs.members[0].stop().await.unwrap();
    theirs.members[0].config.peers = Vec::new();
    theirs.members[0].config.join = vec![ours.members[0].config.advertise.clone()];
    theirs.members[0].start();
    let error = theirs.members[0].ended().await;
    assert!(matches!(error, Error::OtherGroup { .. }), "{error}");
    assert_eq!(voting(&ours, &[1]).await.len(), 1);
    // Without --join, it continues in its own cluster.
    theirs.members[0].config.join = Vec::new();
    theirs.members[0].start();
    voting(&theirs, &[1]).await;
    ours.members[0].stop().await.unwrap();
}

/// Guards against a change of the members that stays half done, or is done twice, because the leader died meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_next_leader_finishes_an_interrupted_change() {
    let mut cluster = Cluster::started(3);
    let mut node = Node::new(1).await;
    still_works(&cluster, &mut node, 0).await;
    for round in 0..3 {
        let id = 4 + round;
        let place = cluster.members.len();
        cluster.add();
        cluster.joins(place, &[0, 1, 2]);
        cluster.members[place].start();
        // It may be a learner or already vote.
        members_where(&cluster, "the new member", |members| members.iter().any(|member| member.id == id)).await;
        crash_leader(&mut cluster).await;
        voting(&cluster, &[1, 2, 3, id]).await;
        let leader = cluster.leader().await;
        let mut client = cluster.members[leader].client();
        let removal = tokio::spawn(async move { client.remove_member(v1::RemoveMemberRequest { member: id }).await });
        // The leader dies at another point of the removal in each round.
        tokio::time::sleep(Duration::from_millis(2 * round)).await;
        crash_leader(&mut cluster).await;
        removal.await.unwrap().ok();
        assert_eq!(remove(&cluster, id).await, None);
        voting(&cluster, &[1, 2, 3]).await;
        assert!(matches!(cluster.members[place].ended().await, Error::Removed { .. }));
    }
    still_works(&cluster, &mut node, 0).await;
}

/// Kills the leader and starts it again, if it is one of the first three members.
async fn crash_leader(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    if leader < 3 {
        cluster.members[leader].kill().await;
        cluster.members[leader].start();
    }
}

/// Guards against a new member that can't catch up because old log entries are purged, and against forgetting used
/// member IDs with them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_new_member_catches_up_from_a_snapshot() {
    let mut cluster = grown_to(1).await;
    voting(&cluster, &[1]).await;
    let mut node = Node::new(1).await;
    let mut session = node.join(&cluster).await;
    let never = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let request =
        v1::JoinRequest { directory: 7, address: never.local_addr().unwrap().to_string(), ..Default::default() };
    assert_eq!(cluster.members[0].client().join(request).await.unwrap().into_inner().member, 2);
    assert_eq!(remove(&cluster, 2).await, None);
    // Commit more entries than the log keeps after a snapshot.
    for round in 0..3 * 1000u64 {
        session.send(FromNode::Activated(v1::Activated { partition: 0, term: 1 + round })).await;
        assert!(matches!(session.next().await, Some(ToNode::Activated(_))));
    }
    for (place, ids) in [(1, &[1, 3][..]), (2, &[1, 3, 4])] {
        cluster.add();
        cluster.joins(place, &[0]);
        cluster.members[place].start();
        voting(&cluster, ids).await;
    }
    for place in 0..3 {
        cluster.members[place].kill().await;
    }
    cluster.members.iter_mut().for_each(crate::support::Member::start);
    voting(&cluster, &[1, 3, 4]).await;
    assert_eq!(remove(&cluster, 4).await, None);
    assert!(matches!(cluster.members[2].ended().await, Error::Removed { .. }));
    cluster.add();
    cluster.joins(3, &[1]);
    cluster.members[3].start();
    voting(&cluster, &[1, 3, 5]).await;
    still_works(&cluster, &mut node, 3).await;
}

/// Guards against a repeated request to join that gets a second ID, and against reusing the IDs of removed members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_data_directory_gets_one_id_and_no_id_is_reused() {
    let cluster = Cluster::started(1);
    voting(&cluster, &[1]).await;
    let listeners: Vec<_> = (0..3).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let at = |n: usize| listeners[n].local_addr().unwrap().to_string();
    let join = async |directory: u64, address: String| {
        let request = v1::JoinRequest { directory, address, ..Default::default() };
        soon("an answer", async {
            loop {
                let reply = cluster.members[0].client().join(request.clone()).await.unwrap().into_inner();
                match &reply.error {
                    Some(error) if error.code == ErrorCode::NotBootstrapped.number() => {}
                    _ => return reply,
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await
    };
    let first = join(7, at(0)).await;
    assert_eq!((first.error, first.member), (None, 2));
    assert_eq!(join(7, at(0)).await.member, 2);
    let elsewhere = join(7, at(1)).await.error.unwrap();
    assert!(elsewhere.message.contains("--advertise"), "{}", elsewhere.message);
    assert_eq!(join(8, at(1)).await.member, 3);
    // No process is running behind these addresses, so the new members never vote and can be removed.
    assert_eq!(remove(&cluster, 3).await, None);
    assert_eq!(join(8, at(1)).await.member, 4);
    // Another directory at the address of member 2 replaces it.
    assert_eq!(join(9, at(0)).await.member, 5);
    let members = members_where(&cluster, "the members", |members| members.len() == 3).await;
    assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [1, 4, 5]);
    assert!(members[1..].iter().all(|member| member.role == "unreachable"), "{members:?}");
    for invalid in ["", "nowhere", "a b:1", ":1"] {
        let error = join(10, invalid.to_owned()).await.error.unwrap();
        assert_eq!(error.code, ErrorCode::Invalid.number(), "{invalid}");
    }
    assert_eq!(join(0, at(2)).await.error.unwrap().code, ErrorCode::Invalid.number());
    let unreachable = join(11, "127.0.0.1:1".to_owned()).await.error.unwrap();
    assert!(unreachable.message.contains("no server listens"), "{}", unreachable.message);
}
