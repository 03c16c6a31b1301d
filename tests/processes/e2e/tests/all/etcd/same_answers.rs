//! Sends the same requests to a real etcd and to two fronts in turn, and compares all answers and events.

use super::random_requests::Requests;
use super::support::{Etcd, Watch, all_keys, eventually, fronts, small_playground};
use anyhow::{Context, Result, ensure};
use e2e::http_client::ask;
use e2e::other_store::OtherStore;
use etcd_front::api::watch_request::RequestUnion;
use etcd_front::api::*;
use serde_json::Value;
use std::collections::BTreeMap;
use tonic::Status;

const REQUESTS_PER_ROUND: usize = 200;
const WATCHES_PER_ROUND: usize = 8;

#[derive(Clone, Debug)]
enum Request {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Transact(TxnRequest),
    Compact(i64),
    Grant(LeaseGrantRequest),
    Revoke(i64),
    Renew(i64),
    TimeToLive(LeaseTimeToLiveRequest),
    Leases,
}

/// `ETCD_SEED` chooses other requests.
#[tokio::test]
#[ignore = "needs etcd"]
async fn random_requests_get_the_answers_of_etcd() -> Result<()> {
    let (playground, real) = (small_playground(&[])?, OtherStore::etcd()?);
    let (fronts, real) = (fronts(&playground)?, Etcd::at(&real.address)?);
    eventually("etcd serves", async || real.get("a").await.is_ok()).await?;
    let seed = std::env::var("ETCD_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let mut requests =
        Requests { random: fastrand::Rng::with_seed(seed), revision: 1, compacted: -1, deletes_to_the_end: false };
    let (mut refused, mut events, count) = (0, 0, if e2e::is_long_run() { 100_000 } else { 3_000 });
    for round in 0..count / REQUESTS_PER_ROUND {
        let creates: Vec<_> = (0..WATCHES_PER_ROUND).map(|_| requests.watch()).collect();
        let (mut theirs, mut ours) =
            (Heard::begin(&real, &creates).await?, Heard::begin(&fronts[round % 2], &creates).await?);
        for _ in 0..REQUESTS_PER_ROUND {
            let request = draw(&mut requests);
            refused += usize::from(!compare(&real, &fronts, &request, &mut requests).await?);
        }
        ours.hear_all(requests.revision).await?;
        theirs.hear_as_much_as(&ours).await.with_context(|| format!("{creates:?}"))?;
        for (id, (theirs, ours)) in
            theirs.by_id.keys().chain(ours.by_id.keys()).map(|id| (id, (theirs.by_id.get(id), ours.by_id.get(id))))
        {
            let difference = theirs.into_iter().flatten().zip(ours.into_iter().flatten()).find(|(a, b)| a != b);
            ensure!(theirs == ours, "seed {seed}, watcher {id} of {creates:?}: {difference:#?}");
        }
        events += ours.by_id.values().map(Vec::len).sum::<usize>();
        // Only between watches: etcd may cancel one that is catching up.
        for _ in 0..requests.random.u8(..3) {
            let revision = requests.some_revision();
            if compare(&real, &fronts, &Request::Compact(revision), &mut requests).await? {
                requests.compacted = revision;
            }
        }
    }
    println!("{count} requests, {refused} of them refused; {} revisions, {events} events", requests.revision);
    ensure!((count / 20..count / 2).contains(&refused) && events > count / 2, "the requests prove too little");
    Ok(())
}

fn draw(requests: &mut Requests) -> Request {
    requests.deletes_to_the_end = requests.chance(30);
    match requests.random.u8(..100) {
        0..25 => Request::Range(requests.range()),
        25..50 => Request::Put(requests.put()),
        50..56 => Request::Delete(requests.delete()),
        56..88 => Request::Transact(requests.transaction(0)),
        88..93 => {
            let ttl = if requests.chance(10) { 9_000_000_001 } else { requests.random.i64(100_000..200_000) };
            Request::Grant(LeaseGrantRequest { id: requests.lease(), ttl })
        }
        93..95 => Request::Revoke(requests.lease()),
        95 => Request::Renew(requests.lease()),
        96..99 => Request::TimeToLive(LeaseTimeToLiveRequest { id: requests.lease(), keys: requests.chance(70) }),
        _ => Request::Leases,
    }
}

/// Returns whether the request has succeeded.
async fn compare(real: &Etcd, fronts: &[Etcd; 2], request: &Request, requests: &mut Requests) -> Result<bool> {
    let front = &fronts[requests.random.usize(..2)];
    let (theirs, ours) = tokio::join!(answer(real, request.clone()), answer(front, request.clone()));
    let [theirs, ours] =
        [theirs, ours].map(|answer| answer.map_err(|status| (status.code(), status.message().to_owned())));
    ensure!(theirs == ours, "{:.3000}\netcd:  {theirs:?}\nfront: {ours:?}", format!("{request:?}"));
    requests.revision = theirs.as_ref().map_or(requests.revision, |(revision, _)| *revision);
    Ok(theirs.is_ok())
}

/// The revision, and all else but IDs and terms.
async fn answer(etcd: &Etcd, request: Request) -> Result<(i64, String), Status> {
    macro_rules! shown {
        ($response:expr) => {{
            let mut response = $response;
            (response.header.take().unwrap_or_default().revision, format!("{response:?}"))
        }};
    }
    Ok(match request {
        Request::Range(request) => shown!(etcd.range(request).await?),
        Request::Put(request) => shown!(etcd.kv().put(request).await?.into_inner()),
        Request::Delete(request) => shown!(etcd.kv().delete_range(request).await?.into_inner()),
        Request::Transact(request) => shown!(etcd.kv().txn(request).await?.into_inner()),
        Request::Compact(revision) => shown!(etcd.compact(revision).await?),
        Request::Grant(request) => shown!(etcd.leases().lease_grant(request).await?.into_inner()),
        Request::Revoke(id) => shown!(etcd.leases().lease_revoke(LeaseRevokeRequest { id }).await?.into_inner()),
        Request::Renew(id) => shown!(etcd.renew(id).await?),
        // etcd lists keys and leases in no particular order, and time passes.
        Request::TimeToLive(request) => {
            let mut response = etcd.leases().lease_time_to_live(request).await?.into_inner();
            response.keys.sort();
            if (0..1000).contains(&(response.granted_ttl - response.ttl)) && response.ttl > 0 {
                response.ttl = response.granted_ttl;
            }
            shown!(response)
        }
        Request::Leases => {
            let mut response = etcd.leases().lease_leases(LeaseLeasesRequest {}).await?.into_inner();
            response.leases.sort_by_key(|lease| lease.id);
            shown!(response)
        }
    })
}

/// What the watchers of one stream have heard, however it was divided into responses.
struct Heard {
    watch: Watch,
    by_id: BTreeMap<i64, Vec<String>>,
}

impl Heard {
    async fn begin(etcd: &Etcd, creates: &[WatchCreateRequest]) -> Result<Heard> {
        let mut requests = creates.iter().cloned().map(RequestUnion::CreateRequest);
        let mut heard =
            Heard { watch: etcd.watch(requests.next().context("no watch")?).await?, by_id: BTreeMap::new() };
        // One at a time, so that both choose the same IDs.
        loop {
            while !heard.hear().await?.created {}
            let Some(request) = requests.next() else { return Ok(heard) };
            heard.watch.send(request)?;
        }
    }

    async fn hear(&mut self) -> Result<WatchResponse> {
        let mut response = self.watch.next().await?;
        let (events, revision) = (std::mem::take(&mut response.events), response.header.unwrap_or_default().revision);
        let mut lines: Vec<String> = events.iter().map(|event| format!("{event:?}")).collect();
        if response.created || response.canceled {
            lines.push(format!("{revision} {:?}", WatchResponse { header: None, ..response.clone() }));
        }
        if !lines.is_empty() {
            self.by_id.entry(response.watch_id).or_default().extend(lines);
        }
        Ok(response)
    }

    /// A front reports progress only after all events.
    async fn hear_all(&mut self, revision: i64) -> Result<()> {
        self.watch.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
        loop {
            let response = self.hear().await?;
            if response.watch_id == -1 && response.header.unwrap_or_default().revision == revision {
                return Ok(());
            }
        }
    }

    /// Also takes what etcd has sent before it answers a progress request, which may overtake its events.
    async fn hear_as_much_as(&mut self, other: &Heard) -> Result<()> {
        while let Some((id, _)) =
            other.by_id.iter().find(|(id, lines)| self.by_id.get(id).map_or(0, Vec::len) < lines.len())
        {
            let heard = self.hear().await;
            heard.with_context(|| {
                format!("watcher {id}\netcd:  {:#?}\nfront: {:#?}", self.by_id.get(id), other.by_id[id])
            })?;
        }
        self.watch.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
        while self.hear().await?.watch_id != -1 {}
        Ok(())
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn limits_and_json_are_those_of_etcd() -> Result<()> {
    let (playground, real) = (small_playground(&[])?, OtherStore::etcd()?);
    let ([front, _], real) = (fronts(&playground)?, Etcd::at(&real.address)?);
    eventually("etcd serves", async || real.range(all_keys()).await.is_ok()).await?;
    for bytes in [(3 << 19) - 40, (3 << 19) - 20, (2 << 20) - 20, 2 << 20] {
        let put = Request::Put(PutRequest { key: "large".into(), value: vec![1; bytes].into(), ..Default::default() });
        let [theirs, ours] = [answer(&real, put.clone()).await, answer(&front, put).await]
            .map(|it| it.map_err(|it| (it.code(), it.message().to_owned())));
        ensure!(theirs == ours, "{bytes} bytes: {theirs:?} and {ours:?}");
    }
    for (route, body) in [
        ("v3/lease/grant", r#"{"TTL": 1, "ID": "5"}"#),
        ("v3/kv/lease/revoke", r#"{"ID": 5}"#),
        ("v3/lease/revoke", r#"{"ID": 5}"#),
        ("v3/lease/grant", r#"{"TTL": "900", "ID": 6}"#),
        ("v3/lease/grant", r#"{"TTL": "900", "ID": 6}"#),
        ("v3/lease/keepalive", r#"{"ID": "6"}"#),
        ("v3/lease/keepalive", r#"{"ID": "7"}"#),
        ("v3/lease/timetolive", r#"{"ID": "7"}"#),
        ("v3/lease/leases", ""),
        ("v3beta/kv/put", r#"{"key": "YQ==", "value": "/+8=", "lease": "6", "unknown": [1]}"#),
        ("v3/kv/put", r#"{"key": "YQ==", "prevKv": true, "lease": null}"#),
        ("v3/kv/put", "{}"),
        (
            "v3/kv/range",
            r#"{"key": "AA==", "range_end": "AA==", "keys_only": true, "sort_order": "DESCEND", "sort_target": 3}"#,
        ),
        ("v3/kv/range", r#"{"key": "YQ==", "revision": 99}"#),
        (
            "v3/kv/txn",
            r#"{"compare": [{"key": "Yg==", "target": "CREATE", "create_revision": "0"}], "success": [{"request_put": {"key": "Yg=="}}, {"requestTxn": {}}]}"#,
        ),
        ("v3/kv/deleterange", r#"{"key": "YQ==", "prev_kv": true}"#),
        ("v3/kv/compaction", r#"{"revision": 3}"#),
        ("v3/auth/authenticate", r#"{"name": "ann", "password": "x"}"#),
    ] {
        let mut answers = Vec::new();
        for etcd in [&real, &front] {
            let answer = ask(&etcd.address, "POST", &format!("/{route}"), &[], body).await?;
            answers.push((answer.status, without_ids(answer.json()?)));
        }
        ensure!(answers[0] == answers[1], "{route} {body}: {answers:#?}");
    }
    Ok(())
}

pub(super) fn without_ids(value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let fields =
        fields.into_iter().filter(|(name, _)| !["cluster_id", "member_id", "raft_term"].contains(&name.as_str()));
    fields.map(|(name, value)| (name, without_ids(value))).collect()
}
