//! One busy front, far from the store. Its calls to the store overlap, and that must neither add a wait nor starve other work.

use super::alternation::{far, stage};
use super::client::Client;
use super::stage::Stage;
use crate::process::Route;
use etcd_front::Settings;
use etcd_front::api::lock::{LockRequest, LockResponse};
use etcd_front::api::{CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse};
use futures::future::join_all;
use std::convert::Infallible;
use std::time::Duration;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, timeout};

const CLIENTS: usize = 16;
/// What a read or a write of the store takes on [`route`].
const REQUEST: Duration = Duration::from_millis(80);

fn route() -> Route {
    let route = far(40);
    Route { jitter: Duration::ZERO, confirmation: route.commit, ..route }
}

async fn connect(stage: &Stage, front: usize) -> Client<'_> {
    let tenant = &stage.tenants[0];
    Client::at(stage, front, tenant, stage.valid_credentials(tenant).unwrap()).await.unwrap()
}

async fn put(client: &Client<'_>) {
    client.put("key", "value".into(), 0).await.unwrap();
}

async fn list(client: &Client<'_>) {
    client.range("key").await.unwrap();
}

/// The mean time of a call while many clients make it, in requests to the store.
async fn mean_time(stage: &Stage, call: impl AsyncFn(&Client<'_>)) -> f64 {
    const CALLS: u32 = 30;
    let client = &connect(stage, 0).await;
    call(client).await;
    let time_calls = async |_| {
        let mut took = Duration::ZERO;
        for _ in 0..CALLS {
            stage.world.wait_up_to(REQUEST / 2).await;
            let began = Instant::now();
            call(client).await;
            took += began.elapsed();
        }
        took / CALLS
    };
    let took: Duration = join_all((0..CLIENTS).map(time_calls)).await.into_iter().sum();
    took.div_duration_f64(REQUEST) / CLIENTS as f64
}

/// Runs `story` while the first front's chain of commits never ends by itself.
async fn beside_endless_chain(story: impl AsyncFnOnce(&Stage)) {
    let run = async {
        let stage = &stage(&[route()]).await;
        let client = &connect(stage, 0).await;
        let keep_putting = async |_| -> Infallible {
            loop {
                stage.world.wait_up_to(REQUEST / 2).await;
                put(client).await;
            }
        };
        let story = async {
            sleep(10 * REQUEST).await;
            story(stage).await;
        };
        tokio::select! {
            biased;
            () = story => {}
            _ = join_all((0..CLIENTS).map(keep_putting)) => {}
        }
    };
    LocalSet::new().run_until(Box::pin(run)).await;
}

#[tokio::test(start_paused = true)]
async fn puts_and_lists_take_one_request_to_the_store() {
    let run = async {
        let stage = &stage(&[route()]).await;
        let alone = (mean_time(stage, put).await, mean_time(stage, list).await);
        let together = futures::join!(mean_time(stage, put), mean_time(stage, list));
        let times = [alone.0, alone.1, together.0, together.1];
        assert!(times.iter().all(|time| *time <= 1.08), "puts and lists, alone and together, take {times:.2?}");
    };
    LocalSet::new().run_until(Box::pin(run)).await;
}

#[tokio::test(start_paused = true)]
async fn a_free_lock_takes_one_request_to_the_store() {
    let run = async {
        let stage = &stage(&[route()]).await;
        let client = connect(stage, 0).await;
        let _: LeaseGrantResponse =
            client.call("Lease/LeaseGrant", LeaseGrantRequest { id: 1, ttl: 60 }).await.unwrap();
        let began = Instant::now();
        let _: LockResponse = client.call("Lock/Lock", LockRequest { name: "l".into(), lease: 1 }).await.unwrap();
        assert_eq!(began.elapsed(), REQUEST);
    };
    LocalSet::new().run_until(Box::pin(run)).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_write_does_not_fail_with_a_stuck_commit() {
    let run = async {
        let stage = &stage(&[route()]).await;
        let client = &connect(stage, 0).await;
        let mut judged = 0;
        for _ in 0..10 {
            put(client).await;
            stage.disturb_store(|cluster| cluster.outages += 1);
            let began = Instant::now();
            let stuck = async {
                client.put("key", "stuck".into(), 0).await.unwrap_err();
                stage.disturb_store(|cluster| cluster.outages -= 1);
                began.elapsed()
            };
            let late = async {
                sleep(Duration::from_secs(1)).await;
                client.put("key", "late".into(), 0).await
            };
            let (outage, late) = futures::join!(stuck, late);
            // After a longer outage, the late write has timed out by itself.
            if (1..6).contains(&outage.as_secs()) {
                late.unwrap();
                judged += 1;
            }
            sleep(Duration::from_secs(15)).await;
        }
        assert!(judged > 0);
    };
    LocalSet::new().run_until(Box::pin(run)).await;
}

#[tokio::test(start_paused = true)]
async fn a_chain_lets_other_writers_commit() {
    beside_endless_chain(async |stage| {
        let other = connect(stage, 1).await;
        for _ in 0..10 {
            timeout(10 * REQUEST, put(&other)).await.expect("the other front commits");
            stage.world.wait_up_to(50 * REQUEST).await;
        }
        let configure = stage.namespaces.configure(&stage.tenants[0].name, |old| Settings { keep_revisions: 9, ..old });
        timeout(10 * REQUEST, configure).await.expect("the operator commits").unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn leases_end_and_checkpoints_count_during_a_chain() {
    beside_endless_chain(async |stage| {
        let (client, name) = (connect(stage, 0).await, &stage.tenants[0].name);
        let _: LeaseGrantResponse = client.call("Lease/LeaseGrant", LeaseGrantRequest { id: 1, ttl: 2 }).await.unwrap();
        client.put("leased", "".into(), 1).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        assert!(!stage.has_key(name, "leased"));

        for _ in 0..40 {
            let revision = client.put("large", vec![0; 256 << 10].into(), 0).await.unwrap();
            let _: CompactionResponse =
                client.call("KV/Compact", CompactionRequest { revision, physical: false }).await.unwrap();
        }
        sleep(20 * REQUEST).await;
        assert_ne!(stage.head(name).unwrap()["checkpoint"]["at"]["slot"], 0);
    })
    .await;
}
