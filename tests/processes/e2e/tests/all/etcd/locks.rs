//! P57 (etcd's locks): the Lock and Election services, and the small calls of jobs and probes.

use super::same_answers::without_ids;
use super::support::*;
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use e2e::Role;
use e2e::http_client::ask;
use e2e::other_store::OtherStore;
use e2e::playground::signal;
use etcd_front::api::election::election_client::ElectionClient;
use etcd_front::api::election::*;
use etcd_front::api::health::HealthCheckRequest;
use etcd_front::api::health::health_check_response::ServingStatus;
use etcd_front::api::health::health_client::HealthClient;
use etcd_front::api::lock::lock_client::LockClient;
use etcd_front::api::lock::{LockRequest, LockResponse, UnlockRequest};
use etcd_front::api::maintenance_client::MaintenanceClient;
use etcd_front::api::*;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;

async fn grant(etcd: &Etcd, ids: impl IntoIterator<Item = i64>) -> Result<()> {
    for id in ids {
        etcd.leases().lease_grant(LeaseGrantRequest { id, ttl: 600 }).await?;
    }
    Ok(())
}

async fn await_key(etcd: &Etcd, key: &str, exists: bool) -> Result<()> {
    eventually(&format!("{key} exists: {exists}"), async || etcd.get(key).await.is_ok_and(|it| it.is_some() == exists))
        .await
}

/// Returns when the lease stands in the queue of the lock `l`.
async fn queue_up(etcd: &Etcd, lease: i64) -> Result<JoinHandle<Result<LockResponse, Status>>> {
    let mut client = LockClient::new(etcd.channel.clone());
    let call =
        tokio::spawn(async move { Ok(client.lock(LockRequest { name: "l".into(), lease }).await?.into_inner()) });
    await_key(etcd, &format!("l/{lease:x}"), true).await.map(|()| call)
}

async fn granted(call: JoinHandle<Result<LockResponse, Status>>) -> Result<String> {
    Ok(format!("{:?}", timeout(PATIENCE, call).await???.key))
}

/// Callers wait at `first`. After `disturb`, they all go on at `second`. Returns what they have heard.
async fn take_turns(first: &Etcd, second: &Etcd, disturb: impl FnOnce() -> Result<bool>) -> Result<Vec<String>> {
    grant(first, 10..=16).await?;
    let mut heard = vec![granted(queue_up(first, 10).await?).await?];
    let (impatient, mut next) = (queue_up(first, 11).await?, queue_up(first, 12).await?);
    let last = queue_up(second, 13).await?;
    impatient.abort();
    await_key(second, "l/b", false).await?;

    let mut elections = ElectionClient::new(second.channel.clone());
    let campaign = |etcd: &Etcd, lease: i64| {
        let mut client = ElectionClient::new(etcd.channel.clone());
        let request = CampaignRequest { name: "e".into(), lease, value: lease.to_string().into() };
        tokio::spawn(async move { client.campaign(request).await.map(|it| it.into_inner().leader) })
    };
    let leader = campaign(first, 14).await??;
    let mut observed = elections.observe(LeaderRequest { name: "e".into() }).await?.into_inner();
    let mut observe = async || {
        anyhow::Ok(format!(
            "{:?}",
            timeout(PATIENCE, observed.message()).await??.and_then(|it| it.kv).map(|kv| (
                kv.key,
                kv.value,
                kv.create_revision
            ))
        ))
    };
    heard.push(observe().await?);
    let mut rival = campaign(first, 15);
    await_key(second, "e/f", true).await?;

    if disturb()? {
        ensure!(next.await?.is_err() && rival.await?.is_err());
        (next, rival) = (queue_up(second, 12).await?, campaign(second, 15));
    }
    elections.proclaim(ProclaimRequest { leader: leader.clone(), value: "news".into() }).await?;
    heard.push(observe().await?);
    ensure!(!next.is_finished() && !last.is_finished() && !rival.is_finished(), "two have the turn");
    elections.resign(ResignRequest { leader }).await?;
    heard.extend([format!("{:?}", timeout(PATIENCE, rival).await???), observe().await?]);

    LockClient::new(second.channel.clone()).unlock(UnlockRequest { key: "l/a".into() }).await?;
    heard.push(granted(next).await?);
    ensure!(!last.is_finished(), "two hold the lock");
    second.leases().lease_revoke(LeaseRevokeRequest { id: 12 }).await?;
    heard.push(granted(last).await?);
    Ok(heard)
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn callers_take_turns_as_in_etcd_although_their_front_is_killed() -> Result<()> {
    let (playground, real) = (small_playground(&[])?, OtherStore::etcd()?);
    let ([first, second], real) = (fronts(&playground)?, Etcd::at(&real.address)?);
    eventually("etcd serves", async || real.get("a").await.is_ok()).await?;
    let theirs = take_turns(&real, &real, || Ok(false)).await?;
    let ours = take_turns(&first, &second, || playground.kill(&playground.of(Role::Etcd)?[0]).map(|()| true)).await?;
    ensure!(theirs == ours, "etcd:  {theirs:#?}\nfront: {ours:#?}");

    for etcd in [&real, &second] {
        let mut health = HealthClient::new(etcd.channel.clone());
        ensure!(health.check(HealthCheckRequest::default()).await?.into_inner().status() == ServingStatus::Serving);
        let unknown = HealthCheckRequest { service: "other".to_owned() };
        ensure_refused(&health.check(unknown.clone()).await, "unknown service")?;
        let watched = health.watch(unknown).await?.into_inner().message().await?;
        ensure!(watched.is_some_and(|it| it.status() == ServingStatus::ServiceUnknown));
        MaintenanceClient::new(etcd.channel.clone()).defragment(DefragmentRequest {}).await?;
    }
    Ok(())
}

/// A route of the JSON gateway and its request, for a lease of the queue `q`. `None` if the call would wait.
async fn draw(random: &mut fastrand::Rng, real: &Etcd) -> Result<Option<(&'static str, Value)>> {
    let queue = real.range(RangeRequest { key: "q/".into(), range_end: "q0".into(), ..Default::default() }).await?.kvs;
    let lease = *random.choice(&[-26, 1, 26, 27]).context("no lease")?;
    let own = queue.iter().find(|kv| kv.lease == lease);
    let key = BASE64_STANDARD.encode(format!("q/{}{:x}", if lease < 0 { "-" } else { "" }, lease.abs()));
    let (name, value) = (BASE64_STANDARD.encode("q"), BASE64_STANDARD.encode([random.u8(..3)]));
    let rev = own.map_or(1, |own| own.create_revision) + i64::from(random.u8(..5) == 0);
    let leader = (random.u8(..20) > 0).then(|| json!({ "name": name, "key": key, "rev": rev, "lease": lease }));
    let would_wait = queue.iter().any(|kv| kv.lease != lease);
    Ok(match random.u8(..16) {
        0..4 if would_wait => None,
        0..2 => Some(("lock/lock", json!({ "name": name, "lease": lease }))),
        2..4 => Some(("election/campaign", json!({ "name": name, "lease": lease, "value": value }))),
        4 => Some(("lock/unlock", json!({ "key": key }))),
        5..9 => Some(("election/proclaim", json!({ "leader": leader, "value": value }))),
        9 => Some(("election/resign", json!({ "leader": leader }))),
        10 | 11 => Some(("election/leader", json!({ "name": name }))),
        12 | 13 => Some(("lease/grant", json!({ "ID": lease, "TTL": 600 }))),
        14 => Some(("lease/revoke", json!({ "ID": lease }))),
        _ => Some(("maintenance/defragment", json!({}))).filter(|_| random.u8(..8) == 0),
    })
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn random_calls_of_locks_and_elections_get_the_json_of_etcd() -> Result<()> {
    let (playground, real) = (small_playground(&[])?, OtherStore::etcd()?);
    let (fronts, real) = (fronts(&playground)?, Etcd::at(&real.address)?);
    eventually("etcd serves", async || real.get("a").await.is_ok()).await?;
    let (mut random, mut outcomes) = (fastrand::Rng::with_seed(1), std::collections::BTreeSet::new());
    for turn in 0..600 {
        let Some((route, body)) = draw(&mut random, &real).await? else { continue };
        let mut answers = Vec::new();
        for etcd in [&real, &fronts[turn % 2]] {
            let answer = ask(&etcd.address, "POST", &format!("/v3/{route}"), &[], &body.to_string()).await?;
            let mut fields = without_ids(answer.json()?);
            // etcd names the revision before it has written a new value of a candidate.
            if route == "election/campaign" {
                fields["header"] = Value::Null;
            }
            answers.push((answer.status, fields));
        }
        ensure!(answers[0] == answers[1], "call {turn}, {route} {body}: {answers:#?}");
        outcomes.insert((route, answers[0].0 == 200));
    }
    ensure!(outcomes.len() >= 15, "the calls prove too little: {outcomes:?}");
    Ok(())
}

/// etcd elects a candidate whose lease has ended, so that two lead.
#[tokio::test]
#[ignore = "slow"]
async fn a_candidate_whose_lease_ends_is_not_elected() -> Result<()> {
    let playground = small_playground(&[])?;
    let [front, other] = fronts(&playground)?;
    let mut elections = ElectionClient::new(front.channel.clone());
    let request = |lease| CampaignRequest { name: "e".into(), lease, value: "v".into() };
    let leader = elections.campaign(request(0)).await?.into_inner().leader.context("no leader")?;
    ensure!(front.renew(leader.lease).await?.ttl == 60);
    grant(&front, [1]).await?;
    let rival = tokio::spawn(async move { elections.campaign(request(1)).await });
    await_key(&other, "e/1", true).await?;
    other.leases().lease_revoke(LeaseRevokeRequest { id: 1 }).await?;
    ensure_refused(&timeout(PATIENCE, rival).await??, "session is expired")
}

#[tokio::test]
#[ignore = "slow"]
async fn health_follows_the_store() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([front, _], node) = (fronts(&playground)?, playground.of(Role::Storaged)?.remove(0));
    front.put("a", "1").await?;
    let mut health = HealthClient::new(front.channel.clone());
    let mut watch = health.watch(HealthCheckRequest::default()).await?.into_inner();
    for (then, expected) in [("STOP", ServingStatus::Serving), ("CONT", ServingStatus::NotServing)] {
        ensure!(timeout(PATIENCE, watch.message()).await??.is_some_and(|it| it.status() == expected));
        ensure!(health.check(HealthCheckRequest::default()).await?.into_inner().status() == expected);
        signal(node.pid, then)?;
    }
    ensure!(timeout(PATIENCE, watch.message()).await??.is_some_and(|it| it.status() == ServingStatus::Serving));
    Ok(())
}
