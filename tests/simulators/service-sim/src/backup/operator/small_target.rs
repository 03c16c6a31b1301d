//! A target fills up at any age of its archive, and the operator shortens `--keep`: P44 (history is kept).
//!
//! Each pack has a few changes of a partition that seldom gets a new base. So no pack can be deleted before its rest is written anew.

use super::archivers::archiver;
use crate::backup::bucket;
use crate::backup::judge::Scene;
use crate::backup::plan::{LONG_KEEP, Plan};
use crate::store::connect;
use crate::world::{Moment, Shared, World};
use archive::{Archiver, Reader};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::{Transaction, TransactionOperation};

const BLOCK_BYTES: usize = 64 << 10;
const WRITE_EVERY: Duration = Duration::from_millis(500);
/// How long the operator waits for a point, beyond the new `--keep`.
const WAIT_MAX: Duration = Duration::from_secs(120);
const CURRENT_AGE_MAX: Duration = Duration::from_secs(2);

fn archiver_with(scene: &Scene, keep: Duration) -> Archiver {
    let Scene { world, plan, cluster, bucket, .. } = scene;
    let (store, target) = (connect(world, cluster, &Shared::default()), bucket::target(world, bucket, plan, true));
    Archiver { keep: Some(keep), ..archiver(store, target, plan) }
}

/// Changes a large value in one partition, and a small one in the other.
async fn write_for(scene: &Scene, time: Duration) {
    for _ in 0..time.div_duration_f64(WRITE_EVERY) as u64 {
        for (partition, bytes) in [(0, BLOCK_BYTES / 8), (1, BLOCK_BYTES / 256)] {
            let cluster = &mut *scene.cluster.lock();
            let mut keys = (0u32..).map(|number| Bytes::from(number.to_string()));
            let key = keys.find(|key| cluster.partition_of(key).0 == partition).unwrap_or_default();
            let then = vec![TransactionOperation::Put { key, value: vec![7; bytes].into() }];
            cluster.transact(Transaction { then, ..Transaction::default() });
        }
        sleep(WRITE_EVERY).await;
    }
}

pub(crate) async fn fill_a_small_target(world: &World, plan: &Plan) {
    let plan = Plan { partitions: 2, block_bytes: BLOCK_BYTES, every: Duration::from_secs(1), ..plan.clone() };
    let scene = &Scene::new(world.clone(), plan);
    let fill = async {
        write_for(scene, Duration::from_secs(world.between(25, 80))).await;
        let capacity_bytes = scene.bucket.lock().bytes() + world.between(0, 200);
        world.trace(format_args!("a small target is full, with {capacity_bytes} bytes"));
        scene.bucket.lock().capacity_bytes = Some(capacity_bytes);
        write_for(scene, Duration::from_secs(3)).await;
    };
    let _has_no_last_point = Box::pin(archiver_with(scene, LONG_KEEP).follow(fill)).await;

    // It may be longer than the archive's whole history.
    let keep = Duration::from_secs(world.between(4, 90));
    let archiver = archiver_with(scene, keep);
    let mut progress = archiver.progress.subscribe();
    // The first point may have waited for long, so it doesn't make the backup current.
    let current = progress.wait_for(|now| now.current_at.is_some_and(|at| at.elapsed() < CURRENT_AGE_MAX));
    let is_current = tokio::select! {
        biased;
        waited = timeout(keep + WAIT_MAX, current) => waited.is_ok(),
        _ = Box::pin(archiver.follow(std::future::pending())) => false,
    };
    if !is_current {
        let what = format!("with {keep:?}: {:?}", archiver.progress.borrow().trouble());
        return world.violate("P44: a shorter --keep works on a full target", what);
    }
    let reader = Reader::open(bucket::frozen(&scene.bucket, &scene.plan)).await.expect("a frozen bucket answers");
    if !reader.restorable().await.is_ok_and(|points| points.iter().all(|(_, is_whole)| *is_whole)) {
        world.violate("P44: making room costs no kept point", format_args!("with {keep:?}"));
    }
    world.count(Moment::SmallTargetFreed);
}
