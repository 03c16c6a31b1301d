//! After a loss of writes, a head gets a version that the front has seen before. Random runs seldom hit the very same one.

use super::client::Client;
use super::operator::Operator;
use super::stage::Stage;
use crate::world::World;
use check::random::Random;
use etcd_front::Credential;

#[tokio::test(start_paused = true)]
async fn a_revocation_counts_whichever_writes_were_lost_before_it() {
    for seed in 0..4 {
        for (admissions, puts) in (0..3).flat_map(|admissions| (0..3).map(move |puts| (admissions, puts))) {
            tokio::task::LocalSet::new().run_until(Box::pin(revoke_after_a_loss(seed, admissions, puts))).await;
        }
    }
}

async fn revoke_after_a_loss(seed: u64, lost_admissions: u32, lost_puts: u32) {
    let stage = &Stage::new(World::new(Random::new(seed)));
    Operator::new(stage).set_up().await;
    let name = &stage.tenants[0].name;
    let client = Client::connect(stage, &stage.tenants[0]).await.unwrap();
    client.put("/secret", "kept".into(), 0).await.unwrap();
    let copy = stage.cluster.lock().disks.clone();
    for number in 0..lost_admissions {
        let credential = Credential { id: format!("lost {number}"), user: "app".to_owned(), expires_s: u64::MAX };
        stage.namespaces.admit(name, &credential).await.unwrap();
    }
    for _ in 0..lost_puts {
        client.put("/secret", "lost".into(), 0).await.unwrap();
    }
    stage.cluster.lock().put_back(copy);
    stage.namespaces.revoke(name, &client.credentials.holder.id).await.unwrap();
    let answer = client.range("/").await;
    assert!(answer.is_err(), "after {lost_admissions} lost admissions and {lost_puts} lost puts: {answer:?}");
}

#[tokio::test(start_paused = true)]
async fn credentials_that_come_back_work() {
    for seed in 0..4 {
        for puts in 0..3 {
            tokio::task::LocalSet::new().run_until(Box::pin(lose_a_revocation(seed, puts))).await;
        }
    }
}

/// The front commits on top of a revocation. The store loses both, and an admission gets the version that the revocation had.
async fn lose_a_revocation(seed: u64, lost_puts: u32) {
    let stage = &Stage::new(World::new(Random::new(seed)));
    Operator::new(stage).set_up().await;
    let (tenant, name) = (&stage.tenants[0], &stage.tenants[0].name);
    let credential = |id: &str| Credential { id: id.to_owned(), user: "app".to_owned(), expires_s: u64::MAX };
    let client = Client::connect(stage, tenant).await.unwrap();
    let mut others = client.credentials.clone();
    others.holder.id = "writer".to_owned();
    stage.namespaces.admit(name, &credential("writer")).await.unwrap();
    let writer = Client::at(stage, client.front, tenant, others).await.unwrap();
    writer.put("/key", "kept".into(), 0).await.unwrap();

    let copy = stage.cluster.lock().disks.clone();
    stage.namespaces.revoke(name, &client.credentials.holder.id).await.unwrap();
    for _ in 0..lost_puts {
        writer.put("/key", "lost".into(), 0).await.unwrap();
    }
    stage.cluster.lock().put_back(copy);
    stage.namespaces.admit(name, &credential("later")).await.unwrap();

    let client = Client::at(stage, client.front, tenant, client.credentials.clone()).await.unwrap();
    let answer = client.range("/key").await.unwrap();
    assert_eq!(answer.kvs[0].value, "kept", "after {lost_puts} lost puts");
}

#[tokio::test(start_paused = true)]
async fn a_lost_write_is_not_read() {
    for seed in 0..4 {
        for puts in 1..4 {
            tokio::task::LocalSet::new().run_until(Box::pin(read_after_a_loss(seed, puts))).await;
        }
    }
}

/// If one put is lost, the store has the very head that the front's last commit has replaced.
async fn read_after_a_loss(seed: u64, lost_puts: u32) {
    let stage = &Stage::new(World::new(Random::new(seed)));
    Operator::new(stage).set_up().await;
    let client = Client::connect(stage, &stage.tenants[0]).await.unwrap();
    client.put("/key", "kept".into(), 0).await.unwrap();
    let copy = stage.cluster.lock().disks.clone();
    for _ in 0..lost_puts {
        client.put("/key", "lost".into(), 0).await.unwrap();
    }
    stage.cluster.lock().put_back(copy);
    let answer = client.range("/key").await.unwrap();
    assert_eq!(answer.kvs[0].value, "kept", "after {lost_puts} lost puts");
}
