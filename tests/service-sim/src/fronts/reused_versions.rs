//! After a loss of writes, a revocation gets a version that the front has seen before. Random runs seldom hit the very same one.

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
