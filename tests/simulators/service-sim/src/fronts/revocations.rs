//! Each long-lived call of a front ends when its user loses the right to it, whatever else the user does meanwhile.

use super::client::in_time;
use super::operator::Operator;
use super::session::Session;
use super::stage::{Stage, name};
use crate::world::World;
use check::random::Random;
use etcd_front::api::election::{CampaignRequest, CampaignResponse, LeaderRequest, ProclaimRequest, ResignRequest};
use etcd_front::api::lock::{LockRequest, LockResponse, UnlockRequest};
use etcd_front::api::*;
use etcd_front::{Credential, Settings};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use prost::Message;
use std::time::Duration;
use tls::Holder;
use tokio::time::{sleep, timeout};
use tonic::Status;

const NAMESPACE: &str = "shop";
/// More than a front commits at once.
const RENEWALS: usize = 20_000;

async fn connect(stage: &Stage, user: &str) -> Session {
    let credential = Credential { id: user.to_owned(), user: user.to_owned(), expires_s: u64::MAX };
    stage.namespaces.admit(&name(NAMESPACE), &credential).await.unwrap();
    let holder = Holder { user: user.to_owned(), namespace: NAMESPACE.to_owned(), id: user.to_owned() };
    Session::of_tenant(&stage.front_core(0).unwrap(), holder).await.unwrap()
}

async fn ask<A: Message + Default + 'static>(session: &Session, method: &str, request: impl Message) -> A {
    in_time(session.call(method, None, &request).next()).await.unwrap()
}

/// For each answer, whether it tells the client anything.
fn open(session: &Session, method: &str, requests: &[impl Message]) -> BoxStream<'static, Result<bool, Status>> {
    match method {
        "Watch/Watch" => session.stream(method, None, requests).map_ok(|it: WatchResponse| !it.canceled).boxed(),
        "Lease/LeaseKeepAlive" => {
            session.stream(method, None, requests).map_ok(|it: LeaseKeepAliveResponse| it.ttl > 0).boxed()
        }
        _ => session.stream(method, None, requests).map_ok(|(): ()| true).boxed(),
    }
}

#[tokio::test(start_paused = true)]
async fn every_stream_ends_with_its_permission() {
    for deletes_user in [false, true] {
        tokio::task::LocalSet::new().run_until(Box::pin(revoke_under_streams(deletes_user))).await;
    }
}

async fn revoke_under_streams(deletes_user: bool) {
    let mut stages = (0..).map(|seed| Stage::new(World::new(Random::new(seed))));
    let stage = &stages.find(|stage| stage.duties.memory_bytes.is_none()).unwrap();
    Operator::new(stage).set_up().await;
    stage.namespaces.create(&name(NAMESPACE), Settings::default()).await.unwrap();
    let (root, ann) = (&connect(stage, "root").await, &connect(stage, "ann").await);
    let role = || "root".to_owned();
    ask::<()>(root, "Auth/RoleAdd", AuthNameRequest { name: role() }).await;
    for user in ["root", "ann"] {
        let options = Some(UserAddOptions { no_password: true });
        ask::<()>(root, "Auth/UserAdd", AuthUserAddRequest { name: user.into(), password: String::new(), options })
            .await;
        ask::<()>(root, "Auth/UserGrantRole", AuthGrantRoleRequest { user: user.into(), role: role() }).await;
    }
    ask::<()>(root, "Auth/AuthEnable", AuthRequest {}).await;
    let put = async |key: String, bytes: usize, lease| {
        let request = PutRequest { key: key.into(), value: vec![0; bytes].into(), lease, ..Default::default() };
        ask::<()>(root, "KV/Put", request).await;
    };
    for number in 0..32 {
        put(format!("large/{number}"), 100_000, 0).await;
    }
    for id in [1, 2] {
        ask::<()>(root, "Lease/LeaseGrant", LeaseGrantRequest { id, ttl: 900 }).await;
    }
    put("leased".to_owned(), 1, 2).await;
    let LockResponse { key: held, .. } = ask(root, "Lock/Lock", LockRequest { name: "lock".into(), lease: 1 }).await;
    let campaign = |lease| CampaignRequest { name: "boss".into(), lease, value: "v".into() };
    let CampaignResponse { leader, .. } = ask(root, "Election/Campaign", campaign(1)).await;

    let create = WatchCreateRequest { key: "secret".into(), ..Default::default() };
    let watch = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let large = RangeRequest { key: "large/".into(), range_end: "large0".into(), ..Default::default() };
    let mut streams = Vec::from([
        ("Watch", open(ann, "Watch/Watch", std::slice::from_ref(&watch))),
        ("Observe", open(ann, "Election/Observe", &[LeaderRequest { name: "boss".into() }])),
        ("RangeStream", open(ann, "KV/RangeStream", &[large])),
        ("Snapshot", open(ann, "Maintenance/Snapshot", &[SnapshotRequest {}])),
        ("LeaseKeepAlive", open(ann, "Lease/LeaseKeepAlive", &vec![LeaseKeepAliveRequest { id: 2 }; RENEWALS])),
    ]);
    for (method, answers) in &mut streams {
        assert!(answers.next().await.unwrap().unwrap(), "{method}");
    }
    let mut waiters = [
        ("Lock", open(ann, "Lock/Lock", &[LockRequest { name: "lock".into(), lease: 2 }])),
        ("Campaign", open(ann, "Election/Campaign", &[campaign(2)])),
    ];
    for (method, answers) in &mut waiters {
        assert!(timeout(Duration::from_secs(5), answers.next()).await.is_err(), "{method} doesn't wait");
    }

    let revoke = async {
        if deletes_user {
            ask::<()>(root, "Auth/UserDelete", AuthNameRequest { name: "ann".into() }).await;
        } else {
            ask::<()>(root, "Auth/UserRevokeRole", AuthRevokeRoleRequest { name: "ann".into(), role: role() }).await;
        }
        put("secret".to_owned(), 1, 0).await;
        ask::<()>(root, "Election/Proclaim", ProclaimRequest { leader: leader.clone(), value: "secret".into() }).await;
        ask::<()>(root, "Election/Resign", ResignRequest { leader: leader.clone() }).await;
        ask::<()>(root, "Lock/Unlock", UnlockRequest { key: held }).await;
    };
    let other_calls = async {
        loop {
            drop(open(ann, "Watch/Watch", std::slice::from_ref(&watch)).next().await);
            sleep(Duration::from_millis(1)).await;
        }
    };
    futures::future::select(revoke.boxed_local(), other_calls.boxed_local()).await;

    // The front had made the first renewals before the change.
    let (_, renewals) = streams.pop().unwrap();
    let renewed = renewals.filter(|answer| std::future::ready(matches!(answer, Ok(true)))).count().await;
    assert!(renewed < RENEWALS - 1, "the lease is still renewed");
    for (method, mut answers) in streams.into_iter().chain(waiters) {
        let next = in_time(answers.next().map(|answer| answer.map(Ok))).await;
        assert!(matches!(next, Ok(Ok(false) | Err(_))), "{method} goes on: {next:?}");
    }
}
