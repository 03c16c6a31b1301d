//! Busy fronts of one namespace, with a distance between the zones. Random runs judge their answers, but not how many they give.

use super::client::{Client, revision};
use super::operator::Operator;
use super::stage::Stage;
use crate::process::{Machine, Route};
use crate::store::connect;
use crate::world::{Shared, World};
use check::random::Random;
use etcd_front::{Credential, Namespaces, Recipient};
use futures::future::join_all;
use std::convert::Infallible;
use std::time::Duration;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, timeout};

/// The length of a run, in round trips between the zones.
const ROUND_TRIPS: u32 = 200;

/// A front in another zone than the namespace's primary. A commit takes two round trips from there.
pub(super) fn far(round_trip_ms: u64) -> Route {
    let round_trip = Duration::from_millis(round_trip_ms);
    Route {
        one_way: round_trip / 2,
        jitter: round_trip / 10,
        commit: round_trip,
        confirmation: Duration::ZERO,
        refuses_prefix_watches: false,
    }
}

/// Three fronts. Those without a route of their own get the first one.
pub(super) async fn stage(routes: &[Route]) -> Stage {
    let mut stages = (0..).map(|seed| Stage::new(World::new(Random::new(seed))));
    let stage = stages.find(|stage| stage.duties.memory_bytes.is_none() && stage.fronts() == 3).unwrap();
    (0..stage.fronts()).for_each(|front| stage.set_route(front, *routes.get(front).unwrap_or(&routes[0])));
    Operator::new(&stage).set_up().await;
    stage
}

/// Four clients for each entry of `fronts` write to that front. Returns the puts of each four.
async fn keep_putting(stage: &Stage, fronts: &[usize], round_trip: Duration) -> Vec<u32> {
    let tenant = &stage.tenants[0];
    let credentials = tenant.credentials.borrow()[0].clone();
    let mut clients = Vec::new();
    for front in fronts.iter().flat_map(|front| [*front; 4]) {
        clients.push(Client::at(stage, front, tenant, credentials.clone()).await.unwrap());
    }
    let end = Instant::now() + ROUND_TRIPS * round_trip;
    let count_puts = async |client: &Client<'_>| {
        let mut count = 0;
        while Instant::now() < end {
            client.put("key", "value".into(), 0).await.unwrap();
            count += 1;
            // Clients that pause for the same time would stay in one batch for ever, which real ones don't.
            sleep(Duration::from_millis(stage.world.between(0, round_trip.as_millis() as u64 * 2 / 3))).await;
        }
        count
    };
    join_all(clients.iter().map(count_puts)).await.chunks(4).map(|counts| counts.iter().sum()).collect()
}

/// Checks the mean time from one put of a client to its next one, in round trips, at the slowest front.
async fn assert_put_takes_at_most(round_trips: f64, routes: &[Route], fronts: &[usize]) {
    let run = async { keep_putting(&stage(routes).await, fronts, routes[0].commit).await };
    let puts = LocalSet::new().run_until(Box::pin(run)).await;
    let taken = f64::from(4 * ROUND_TRIPS) / f64::from(*puts.iter().min().unwrap());
    assert!(taken <= round_trips, "a put takes {taken:.1} round trips: {puts:?} puts at {fronts:?} with {routes:?}");
}

/// With two fronts, a put waits for the other front's commit, and then for its own. That is four round trips.
#[tokio::test(start_paused = true)]
async fn two_fronts_alternate_without_reading() {
    for route in [2, 20, 80].map(far) {
        assert_put_takes_at_most(3.2, &[route], &[0, 0]).await;
        assert_put_takes_at_most(4.7, &[route], &[0, 1]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_front_beside_the_primary_does_not_starve_a_distant_one() {
    for route in [2, 20, 80].map(far) {
        assert_put_takes_at_most(4.0, &[Route { one_way: Duration::ZERO, ..route }, route], &[0, 1]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn three_fronts_take_turns() {
    for route in [6, 20].map(far) {
        assert_put_takes_at_most(7.5, &[route], &[0, 1, 2]).await;
    }
}

/// Fronts of release 0.6 read each commit, too.
#[tokio::test(start_paused = true)]
async fn a_front_that_reads_the_log_gets_its_turn() {
    for route in [2, 20].map(far) {
        assert_put_takes_at_most(7.0, &[route, Route { refuses_prefix_watches: true, ..route }], &[0, 1]).await;
    }
}

/// Guards against a front that overlooks a revocation, because it no longer has to read the head.
#[tokio::test(start_paused = true)]
async fn fronts_that_alternate_close_revoked_connections() {
    let run = async {
        let route = far(20);
        let stage = &stage(&[route]).await;
        let tenant = &stage.tenants[0];
        let mut credentials = stage.valid_credentials(tenant).unwrap();
        credentials.holder.id = "idle".to_owned();
        let credential = Credential { id: "idle".to_owned(), user: "app".to_owned(), expires_s: u64::MAX };
        stage.namespaces.admit(&tenant.name, &credential).await.unwrap();
        let idle = join_all([0, 1].map(|front| Client::at(stage, front, tenant, credentials.clone()))).await;
        let revoke = async {
            sleep(ROUND_TRIPS / 2 * route.commit).await;
            stage.namespaces.revoke(&tenant.name, "idle").await.unwrap();
            let closed = join_all(idle.iter().map(|client| client.as_ref().unwrap().session.closed.clone()));
            timeout(20 * route.commit, closed).await.expect("both fronts close the connection");
        };
        futures::join!(keep_putting(stage, &[0, 1], route.commit), revoke);
    };
    LocalSet::new().run_until(Box::pin(run)).await;
}

/// At the first front, with hardly a pause.
async fn put_for_ever(stage: &Stage) -> Infallible {
    let tenant = &stage.tenants[0];
    let client = Client::at(stage, 0, tenant, stage.valid_credentials(tenant).unwrap()).await.unwrap();
    loop {
        let _may_be_removed = client.put("key", "value".into(), 0).await;
        sleep(Duration::from_millis(1)).await;
    }
}

/// A front that has met a rival pauses for about one of its own commits. A distant command needs longer from its read to its swap.
#[tokio::test(start_paused = true)]
async fn a_distant_operator_gets_its_turn() {
    let run = async {
        let near = far(2);
        let stage = &stage(&[near]).await;
        let machine = Shared::<Machine>::default();
        machine.lock().route = Some(Route { one_way: Duration::from_millis(40), ..near });
        let namespaces = Namespaces::new(connect(&stage.world, &stage.cluster, &machine));
        let tenant = &stage.tenants[0];
        let operate = async {
            sleep(Duration::from_millis(200)).await;
            let (name, patience) = (&tenant.name, Duration::from_secs(3));
            let credential = Credential { id: "brief".to_owned(), user: "app".to_owned(), expires_s: u64::MAX };
            timeout(patience, namespaces.admit(name, &credential)).await.expect("it is admitted").unwrap();
            timeout(patience, namespaces.revoke(name, "brief")).await.expect("it is revoked").unwrap();
            let (contents, _) = stage.contents(name).unwrap();
            timeout(patience, namespaces.rewind(name, &contents, Recipient::Owner))
                .await
                .expect("it is rewound")
                .unwrap();
            timeout(patience, namespaces.remove(name)).await.expect("it is removed").unwrap();
        };
        tokio::select! {
            biased;
            () = Box::pin(operate) => {}
            never = Box::pin(put_for_ever(stage)) => match never {},
        }
    };
    LocalSet::new().run_until(Box::pin(run)).await;
}

/// The store loses a write that only the distant front has seen. That front has to skip revisions before it serves again.
#[tokio::test(start_paused = true)]
async fn a_front_that_has_diverged_gets_its_turn() {
    let run = async {
        let near = far(2);
        let stage = &stage(&[near, Route { one_way: Duration::from_millis(40), ..near }]).await;
        let tenant = &stage.tenants[0];
        let distant = Client::at(stage, 1, tenant, stage.valid_credentials(tenant).unwrap()).await.unwrap();
        distant.put("key", "kept".into(), 0).await.unwrap();
        let copy = stage.cluster.lock().disks.clone();
        let lost = distant.put("key", "lost".into(), 0).await.unwrap();
        stage.set_cut_off(1, true);
        stage.cluster.lock().put_back(copy);
        let come_back = async {
            sleep(Duration::from_millis(200)).await;
            stage.set_cut_off(1, false);
            let answer = timeout(Duration::from_secs(3), distant.range("key")).await.expect("it serves again");
            assert!(revision(answer.unwrap().header.as_ref()) > lost + 1_000_000);
        };
        tokio::select! {
            biased;
            () = Box::pin(come_back) => {}
            never = Box::pin(put_for_ever(stage)) => match never {},
        }
    };
    LocalSet::new().run_until(Box::pin(run)).await;
}

/// The near front keeps committing while a report is on its way to the distant one.
#[tokio::test(start_paused = true)]
async fn a_write_that_changes_nothing_is_not_answered_from_a_report() {
    let run = async {
        let route = far(4);
        let stage = &stage(&[route, Route { one_way: Duration::from_millis(100), ..route }]).await;
        let tenant = &stage.tenants[0];
        let connect =
            async |front| Client::at(stage, front, tenant, stage.valid_credentials(tenant).unwrap()).await.unwrap();
        let (near, distant) = (connect(0).await, connect(1).await);
        let put = async |client: &Client<'_>| client.put("key", "".into(), 0).await.unwrap();
        let committed = || stage.head(&tenant.name).unwrap()["revision"].as_i64().unwrap();
        for _ in 0..5 {
            let overtake = async {
                // The distant front loses a race, so it watches the log and waits for its rival.
                let before = put(&near).await;
                while committed() == before {
                    sleep(Duration::from_millis(1)).await;
                }
                for _ in 0..25 {
                    put(&near).await;
                }
            };
            let ask = async {
                put(&distant).await;
                sleep(Duration::from_millis(50)).await;
                let committed = committed();
                let answered = revision(distant.range_as_write("key").await.unwrap().header.as_ref());
                assert!(answered >= committed, "the answer has revision {answered}, but {committed} was committed");
            };
            futures::join!(overtake, ask);
        }
    };
    LocalSet::new().run_until(Box::pin(run)).await;
}
