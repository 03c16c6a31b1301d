//! The cluster's clients. They write keys, and create and remove namespaces.

use crate::backup::judge::Scene;
use crate::store::{Cluster, connect};
use crate::world::Shared;
use bytes::Bytes;
use etcd_front::{Name, Namespaces, Settings};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;
use types::{Condition, Edit, LeaseId, Lifetime, NewLifetime, Transaction, TransactionOperation};

pub(crate) const PREFIXES: [&str; 2] = ["a/", "b/"];

pub(crate) fn namespace_names() -> [Name; 2] {
    ["shop", "lab"].map(|name| name.parse().expect("it is a name"))
}

fn step(scene: &Scene) -> TransactionOperation {
    let world = &scene.world;
    let number = world.between(1, scene.plan.keys);
    let key = Bytes::from(format!("{}{number}", PREFIXES[number as usize % PREFIXES.len()]));
    // Some values repeat, so that a restore meets keys that differ only in their TTL.
    let length = if world.chance(30) { 600 } else { 40 };
    let value = match world.chance(300) {
        true => Bytes::from("same"),
        false => format!("{:-<width$}", world.number(), width = world.between(0, length) as usize).into(),
    };
    let lifetime = match world.between(0, 19) {
        0..=2 => return TransactionOperation::Delete { key },
        3..=5 => Lifetime::Milliseconds(world.between(1_000, 200_000)),
        6..=8 => Lifetime::Milliseconds(world.between(3_600_000, 400 * 86_400_000)),
        9 => Lifetime::Lease(LeaseId(7)),
        _ => return TransactionOperation::Put { key, value },
    };
    let edit = Edit::Set { value, lifetime: NewLifetime::Begins(lifetime) };
    TransactionOperation::Edit { key, condition: Condition::None, edit }
}

/// Transactions of up to three keys, all at this moment.
pub(crate) fn write(scene: &Scene, transactions: u64) {
    write_to(scene, &mut scene.cluster.lock(), transactions);
}

pub(crate) fn write_to(scene: &Scene, cluster: &mut Cluster, transactions: u64) {
    for _ in 0..transactions {
        let mut then: Vec<_> = (0..scene.world.between(1, 3)).map(|_| step(scene)).collect();
        then.retain(|step| cluster.partition_of(step.key()).0 >= scene.plan.cold_partitions);
        cluster.expire();
        cluster.transact(Transaction { then, ..Transaction::default() });
    }
}

/// Keys that never change.
pub(crate) fn write_cold_keys(scene: &Scene) {
    for number in 0..scene.plan.keys / 2 {
        let (key, value) = (format!("a/cold{number}").into(), format!("{:-<60}", scene.world.number()).into());
        let then = vec![TransactionOperation::Put { key, value }];
        scene.cluster.lock().transact(Transaction { then, ..Transaction::default() });
    }
}

pub(crate) async fn keep_writing(scene: &Scene) -> Infallible {
    let world = &scene.world;
    loop {
        world.wait_up_to(scene.plan.write_pause_max).await;
        if scene.cluster.lock().outages == 0 {
            write(scene, if world.chance(10) { world.between(10, 100) } else { 1 });
        }
        if world.chance(4) {
            world.wait_up_to(Duration::from_secs(150)).await;
        }
    }
}

pub(crate) async fn keep_changing_namespaces(scene: &Scene) -> Infallible {
    let world = &scene.world;
    let namespaces = Namespaces::new(connect(world, &scene.cluster, &Shared::default()));
    loop {
        sleep(world.time_up_to(Duration::from_secs(400))).await;
        let name = &namespace_names()[world.between(0, 1) as usize];
        let quota_bytes = world.between(1 << 20, 1 << 29);
        let _may_fail = match world.between(0, 3) {
            0 => namespaces.remove(name).await,
            1 => namespaces.configure(name, |settings| Settings { quota_bytes, ..settings }).await.map(drop),
            _ => namespaces.create(name, Settings { quota_bytes, ..Settings::default() }).await.map(drop),
        };
    }
}
