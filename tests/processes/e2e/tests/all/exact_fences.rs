//! P86 (exact fences), P89 (keys of leases), P90 (a holder's name is a label), with real processes.

use anyhow::{Context, Result, ensure};
use client::{Client, Coordination, Error, LockRequest, Options, PutOutcome};
use e2e::dhtctl_commands::exit_code::{DENIED, NOT_FOUND};
use e2e::dhtctl_commands::{feed, run};
use e2e::playground::signal;
use e2e::{Playground, Role};
use std::time::Duration;
use types::{Condition, Fence, LeaseId};

const PATIENCE: Duration = Duration::from_secs(30);
const LONG_TTL: Duration = Duration::from_secs(600);

/// Guards against a former holder or owner who still writes, keys that outlast their revoked lease, and fenced writers who keep
/// others from their keys while no viewleader answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn grants_and_leases_end_at_all_keys() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], e2e::FEW_PARTITIONS)?;
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options { timeout: PATIENCE }).await?;
    let coordination = Coordination::new(&leaders, PATIENCE)?;
    let steps = async {
        end_a_grant(&leaders, &client, &coordination).await?;
        end_a_lease(&client, &coordination).await?;
        silence_the_leader(&playground, &client, &coordination).await
    };
    steps.await.with_context(|| playground.log_tails())
}

async fn hold(coordination: &Coordination, name: &str) -> Result<(Fence, LeaseId)> {
    let mut lease = coordination.grant(LONG_TTL).await?;
    lease.detach();
    let request = LockRequest { client: "worker".into(), ends_with_lease: true, value: "".into(), wait: None };
    Ok((Fence::new(name.to_owned(), coordination.lock(name, &lease, request).await?.token), lease.id()))
}

async fn end_a_grant(leaders: &[String], client: &Client, coordination: &Coordination) -> Result<()> {
    let ((outer, lease), (inner, _)) = (hold(coordination, "outer").await?, hold(coordination, "inner").await?);
    run(leaders, "lock_get --try --ttl 60s outer worker", NOT_FOUND)?;
    let both = inner.clone().and(&outer);
    client.put_fenced("held", "x", Condition::None, Some(both.clone())).await?;
    let transaction = format!("fence outer:{}\nset a x\nset b x\nset c x\nset d x\n", outer.token.0);
    feed(leaders, "txn -", &transaction, 0)?;
    coordination.revoke(lease).await?;
    feed(leaders, "txn -", transaction.replace(" x", " late"), DENIED)?;
    for (number, fence) in [outer, both].into_iter().cycle().take(20).enumerate() {
        let late = client.put_fenced(format!("shard/{number}"), "late", Condition::None, Some(fence)).await;
        ensure!(matches!(late, Err(Error::Fenced { .. })), "shard {number}: {late:?}");
    }
    ensure!(client.get("d").await?.context("d is missing")?.value == "x", "the late transaction has written");
    client.put_fenced("held", "y", Condition::None, Some(inner)).await?;
    Ok(())
}

async fn end_a_lease(client: &Client, coordination: &Coordination) -> Result<()> {
    let put = |key: String, lease| client.put_with_lease(key, "up", lease, Condition::None, None);
    let successor = coordination.grant_without_renewal(LONG_TTL).await?;
    for round in 0..5 {
        let lease = coordination.grant_without_renewal(LONG_TTL).await?;
        let keys = || (0..4).map(|number| format!("workers/{round}/{number}"));
        futures::future::try_join_all(keys().map(|key| put(key, lease))).await?;
        ensure!(coordination.revoke(lease).await?, "the lease had ended");
        for key in keys() {
            ensure!(client.get(key.clone()).await?.is_none(), "{key} has outlasted its lease");
        }
        let PutOutcome::Done(written) = put("primary".into(), successor).await? else { anyhow::bail!("no condition") };
        let late = put("primary".into(), lease).await;
        ensure!(matches!(late, Err(Error::LeaseGone { .. })), "{late:?}");
        ensure!(
            client.get("primary").await?.map(|found| found.version) == Some(written.version),
            "the key has changed"
        );
    }
    Ok(())
}

async fn silence_the_leader(playground: &Playground, client: &Client, coordination: &Coordination) -> Result<()> {
    let (fence, _) = hold(coordination, "busy").await?;
    let impatient = Client::connect(&playground.leaders()?, Options { timeout: Duration::from_secs(3) }).await?;
    client.put_fenced("busy", "first", Condition::None, Some(fence.clone())).await?;
    let leader = playground.of(Role::Viewleader)?.remove(0);
    signal(leader.pid, "STOP")?;
    let plain = async {
        for number in 0..10 {
            client.put("busy", number.to_string(), Condition::None).await?;
            ensure!(client.get("busy").await?.context("the key is missing")?.value == number.to_string());
        }
        Ok(())
    };
    let (fenced, plain) =
        tokio::join!(impatient.put_fenced("busy", "unconfirmed", Condition::None, Some(fence.clone())), plain);
    signal(leader.pid, "CONT")?;
    plain?;
    // An attempt whose answer takes long is repeated, and then the client can't tell.
    ensure!(matches!(fenced, Err(Error::NotDone { .. } | Error::Unknown { .. })), "{fenced:?}");
    client.put_fenced("busy", "confirmed", Condition::None, Some(fence)).await?;
    Ok(())
}
