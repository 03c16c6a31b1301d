//! P57 (etcd's locks): impatient clients compete for one lock during a storm of faults. They give calls up, and repeat them at any front.

use super::client::Client;
use super::faults;
use super::operator::Operator;
use super::stage::Stage;
use crate::world::World;
use check::random::Random;
use etcd_front::api::lock::{LockRequest, LockResponse};
use etcd_front::api::{LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse};
use prost::Message;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

const STORM: Duration = Duration::from_secs(60);
/// No lease ends by itself.
const TTL_S: i64 = 100_000;
const CLIENTS: usize = 4;

/// Repeats the call until it succeeds, or has this error.
async fn insist<A: Message + Default + 'static>(stage: &Stage, method: &str, request: impl Message + Clone, or: Code) {
    loop {
        let call = async {
            let client = Client::connect(stage, &stage.tenants[0]).await?;
            Some(client.call::<A>(method, request.clone()).await)
        };
        // Some calls are given up while they are on their way, and some after waiting.
        let longest = Duration::from_millis(if stage.world.chance(500) { 40 } else { 8_000 });
        match timeout(stage.world.time_up_to(longest), call).await {
            Ok(Some(Ok(_))) => return,
            Ok(Some(Err(why))) if why.code() == or => return,
            Ok(_) => sleep(Duration::from_millis(200)).await,
            Err(_) => {}
        }
    }
}

async fn take_turn(stage: &Stage, holder: &Cell<Option<i64>>) {
    let id = 1 + stage.serial().cast_signed();
    let grant = LeaseGrantRequest { id, ttl: TTL_S };
    insist::<LeaseGrantResponse>(stage, "Lease/LeaseGrant", grant, Code::FailedPrecondition).await;
    insist::<LockResponse>(stage, "Lock/Lock", LockRequest { name: "l".into(), lease: id }, Code::Ok).await;
    assert_eq!(holder.replace(Some(id)), None, "lease {id} has got a lock that is held");
    stage.world.wait_up_to(Duration::from_secs(2)).await;
    assert!(stage.has_key(&stage.tenants[0].name, &format!("l/{id:x}")), "lease {id} has lost its lock");
    holder.set(None);
    insist::<LeaseRevokeResponse>(stage, "Lease/LeaseRevoke", LeaseRevokeRequest { id }, Code::NotFound).await;
}

/// Returns the number of turns.
async fn compete(seed: u64) -> usize {
    let stage = &Stage::new(World::new(Random::new(seed)));
    Operator::new(stage).set_up().await;
    let (holder, end) = (&Cell::new(None), Instant::now() + STORM);
    let client = |_| async move {
        let mut turns = 0;
        while Instant::now() < end {
            take_turn(stage, holder).await;
            turns += 1;
        }
        turns
    };
    let clients = timeout(10 * STORM, futures::future::join_all((0..CLIENTS).map(client)));
    let (turns, ()) = futures::join!(clients, faults::storm(stage, STORM));
    assert!(stage.world.outcome().1.is_empty(), "{:?}", stage.world.outcome().1);
    turns.expect("each client gets its turn").into_iter().sum()
}

#[test]
#[ignore = "slow"]
fn a_lock_is_never_held_twice() {
    let run = |seed| {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, Box::pin(compete(seed)))
    };
    let turns: usize = (0..24).map(run).sum();
    assert!(turns > 500, "only {turns} turns");
}
