//! Every write gets its turn, however long it takes to evaluate.

use super::support::*;
use anyhow::{Result, ensure};
use e2e::dhtctl_commands::run;
use etcd_front::api::*;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

async fn keep_writing(front: &Etcd) -> Result<Infallible> {
    loop {
        front.put("quick", "").await?;
    }
}

async fn keep_renewing(front: &Etcd, lease: i64) -> Result<Infallible> {
    loop {
        ensure!(front.renew(lease).await?.ttl > 0, "the lease has ended");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Guards against a front that loses each race for the head, because the other one commits while it evaluates.
#[tokio::test]
#[ignore = "slow"]
async fn long_writes_succeed_beside_quick_ones() -> Result<()> {
    const KEYS: usize = 6000;
    let playground = small_playground(&[])?;
    let [slow, quick] = fronts(&playground)?;
    let (revoked, expiring) = (slow.put_for("revoked/", 1000).await?, slow.put_for("expiring/", 3).await?);
    let fill = async {
        slow.fill("deleted/", KEYS, 0).await?;
        slow.fill("revoked/", KEYS, revoked).await?;
        slow.fill("expiring/", KEYS, expiring).await
    };
    tokio::select! {
        filled = fill => filled?,
        Err(error) = keep_renewing(&slow, expiring) => return Err(error),
    };
    let (lease, range) = (quick.put_for("lock", 2).await?, DeleteRangeRequest::default());
    let long_writes = async {
        let delete = DeleteRangeRequest { key: "deleted/".into(), range_end: "deleted0".into(), ..range };
        ensure!(slow.kv().delete_range(delete).await?.into_inner().deleted == KEYS as i64);
        slow.leases().lease_revoke(LeaseRevokeRequest { id: revoked }).await?;
        eventually("the lease ends", async || slow.get("expiring/").await.is_ok_and(|it| it.is_none())).await?;
        slow.compact(slow.put("quick", "").await?).await?;
        anyhow::Ok(())
    };
    tokio::select! {
        done = timeout(PATIENCE, long_writes) => done??,
        Err(error) = keep_writing(&quick) => return Err(error),
        Err(error) = keep_writing(&slow) => return Err(error),
        Err(error) = keep_renewing(&quick, lease) => return Err(error),
    }
    ensure!(quick.range(all_keys()).await?.count == 2 && slow.range(all_keys()).await?.count == 2);
    Ok(())
}

/// The test stands in line like a front with an endless write, and then like one that has died. Guards against a renewal that waits
/// for that, against a write that doesn't, and against one that waits for good.
#[tokio::test]
#[ignore = "slow"]
async fn only_renewals_overtake_a_turn() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([first, second], leaders) = (fronts(&playground)?, playground.leaders()?);
    let store = client::Client::connect(&leaders, client::Options::default()).await?;
    let (lease, turns) = (first.put_for("lock", 1000).await?, "_etcd/{default}/turns");
    let beat = async |count: u32| store.put(turns, format!("[[1,{count}]]"), types::Condition::None).await;
    let stay = async {
        for count in 1.. {
            beat(count).await?;
        }
        anyhow::Ok(())
    };
    let renew = async {
        for front in [&first, &second, &first] {
            ensure!(front.renew(lease).await?.ttl == 1000);
        }
        Ok(())
    };
    beat(0).await?;
    let mut write = std::pin::pin!(first.put("a", ""));
    tokio::select! {
        written = &mut write => anyhow::bail!("a write has not waited: {written:?}"),
        failed = stay => failed?,
        renewed = renew => renewed?,
    }
    write.await?;
    eventually("the line is gone", async || store.get(turns).await.is_ok_and(|line| line.is_none())).await?;
    run(&leaders, &format!("setr {turns} garbage"), 0)?;
    second.put("a", "").await?;
    Ok(())
}
