//! What a member knows about leases after it has lost power.

use crate::support::cuttable_links::Links;
use crate::support::{Cluster, Member, soon};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use viewcore::coordination::lease_clock::MARGIN_MS;
use wire::v1;
use wire::v1::coordination_client::CoordinationClient;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// Repeats a request until the member answers it as the leader.
async fn ask(member: &Member, request: Request) -> Reply {
    let channel = Channel::from_shared(format!("http://{}", member.config.advertise)).unwrap().connect_lazy();
    soon("an answer", async {
        loop {
            let request = v1::CoordinationRequest { number: 1, request: Some(request.clone()) };
            let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
            if let Ok(replies) = CoordinationClient::new(channel.clone()).coordinate(requests).await
                && let Ok(Some(v1::CoordinationReply { reply: Some(reply), .. })) = replies.into_inner().message().await
                && !matches!(reply, Reply::NotLeader(_) | Reply::Error(_))
            {
                return reply;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
}

async fn grant(member: &Member, counter: u64, ttl_ms: u64) -> u64 {
    match ask(member, Request::Grant(v1::GrantLease { client: 1, counter, ttl_ms, ..Default::default() })).await {
        Reply::Granted(granted) => granted.lease,
        other => panic!("{other:?}"),
    }
}

/// The time that the lease has left; `None` if it has ended.
async fn remaining_ms(member: &Member, lease: u64) -> Option<u64> {
    match ask(member, Request::ListLeases(v1::ListLeases { lease })).await {
        Reply::Leases(page) => page.leases.first().map(|lease| lease.remaining_ms),
        other => panic!("{other:?}"),
    }
}

/// Removes the last records that say which entries are committed. Nothing waits for their fsync.
fn lose_commit_records(member: &Member) {
    const COMMITTED: [u8; 2] = [1, 4];
    let path = member.config.data_dir.join("log");
    let options = || wal::WalOptions { segment_bytes: 8 << 20, first_segment_bytes: 1 << 20, ..Default::default() };
    let mut records = Vec::new();
    let mut read = |_, record: bytes::Bytes| {
        records.push(record);
        Ok(())
    };
    wal::Wal::open(Arc::new(wal::RealFiles), &path, options(), &mut read).unwrap().close().unwrap();
    // More than one, because the leader may have committed something of its own after the test's last request.
    for _ in 0..5 {
        records.remove(records.iter().rposition(|record| record.starts_with(&COMMITTED)).unwrap());
    }
    std::fs::remove_dir_all(&path).unwrap();
    let mut log = wal::Wal::open(Arc::new(wal::RealFiles), &path, options(), &mut |_, _| Ok(())).unwrap();
    let mut kept = wal::Records::new();
    records.iter().for_each(|record| kept.push(record));
    log.append(&kept).unwrap();
    log.close().unwrap();
}

/// Guards against a restarted leader that says that a lease does not exist although it has granted it. The only follower is
/// behind and slow, so it confirms the leadership long before it lets the leader commit anything.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_reads_everything_that_it_has_acknowledged() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // It may take part only once it has heard from the group.
    crate::support::Watcher::new(&cluster.members[behind]).await.view_where(|_| true).await;
    cluster.members[behind].kill().await;
    let mut lease = 0;
    for counter in 1..=150 {
        lease = grant(&cluster.members[leader], counter, 600_000).await;
    }
    cluster.members[leader].kill().await;
    cluster.members[other].kill().await;
    lose_commit_records(&cluster.members[leader]);

    let addresses: Vec<String> = cluster.members.iter().map(|member| member.config.advertise.clone()).collect();
    let links = Links::new(&addresses, Duration::from_millis(100)).await;
    cluster.members[leader].network = Arc::new(links.network_of(leader, &addresses));
    cluster.members[behind].start();
    cluster.members[leader].start();
    assert!(remaining_ms(&cluster.members[leader], lease).await.is_some(), "lease {lease} is gone");
}

/// Guards against a lease that gets its full TTL again when the group restarts, and against counting the time in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_keeps_its_age_when_the_whole_group_restarts() {
    const TTL_MS: u64 = 600_000;
    let mut cluster = Cluster::started(1);
    cluster.leader().await;
    let member = &mut cluster.members[0];
    let began = Instant::now();
    let lease = grant(member, 1, TTL_MS).await;
    soon("the lease to age", async {
        while remaining_ms(member, lease).await.unwrap() > TTL_MS - 3000 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    member.kill().await;
    let down = Duration::from_millis(1500);
    tokio::time::sleep(down).await;
    member.start();
    let age_ms = TTL_MS - remaining_ms(member, lease).await.unwrap();
    let up_ms = (began.elapsed() - down).as_millis() as u64;
    assert!((3000 - MARGIN_MS..=up_ms).contains(&age_ms), "{age_ms} ms old after {up_ms} ms with a leader");
}
