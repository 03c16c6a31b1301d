//! The store loses its last writes at any step of a checkpoint. Random runs seldom hit those few milliseconds.

use super::client::Client;
use super::operator::Operator;
use super::stage::Stage;
use crate::world::World;
use check::random::Random;
use etcd_front::Recipient;
use std::time::Duration;

const KEYS: usize = 4;

#[tokio::test(start_paused = true)]
async fn a_namespace_stays_whole_whichever_step_is_lost() {
    tokio::task::LocalSet::new().run_until(Box::pin(rewind_while_writes_are_lost())).await;
}

async fn rewind_while_writes_are_lost() {
    let mut stages = (0..).map(|seed| Stage::new(World::new(Random::new(seed))));
    let stage = &stages.find(|stage| stage.duties.memory_bytes.is_none()).unwrap();
    Operator::new(stage).set_up().await;
    let name = &stage.tenants[0].name;
    let client = Client::connect(stage, &stage.tenants[0]).await.unwrap();
    for key in 0..KEYS {
        client.put(&key.to_string(), vec![1; 260 << 10].into(), 0).await.unwrap();
    }
    (0..stage.fronts()).for_each(|front| stage.kill(front));
    let (contents, _) = stage.contents(name).unwrap();
    let rewind = || stage.namespaces.rewind(name, &contents, Recipient::Owner);
    let mut interrupted = 0;
    for round in 0..300 {
        rewind().await.unwrap();
        let loss = async {
            tokio::time::sleep(Duration::from_millis(round / 2)).await;
            stage.cluster.lock().lose_up_to(4);
        };
        let (outcome, ()) = futures::join!(rewind(), loss);
        interrupted += u32::from(outcome.is_err());
        let found = stage.namespaces.contents(name).await.unwrap();
        assert_eq!(found.map(|found| found.keys().count()), Some(KEYS), "round {round}");
    }
    assert!(interrupted > 10, "only {interrupted} losses were noticed");
}
