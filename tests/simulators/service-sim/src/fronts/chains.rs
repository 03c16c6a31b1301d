//! P112 (chains of commits): one distant front gets bursts of calls, so its commits and its reads overlap, and overtake each other.
//!
//! Now and then, another front gets the first write of a burst too. Both fronts then make the same change to the same head.

use super::client::Client;
use super::faults;
use super::operator::Operator;
use super::registers::{Call, Register};
use super::stage::Stage;
use crate::process::Route;
use crate::world::Moment;
use etcd_front::api::{PutRequest, PutResponse};
use futures::future::join_all;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const STORM: Duration = Duration::from_secs(40);
const CALM: Duration = Duration::from_secs(5);
const BUSY: usize = 0;
const RIVAL: usize = 1;

pub(super) async fn run(stage: &Stage) {
    let milliseconds = |low, high| Duration::from_millis(stage.world.between(low, high));
    let route = Route {
        one_way: milliseconds(10, 40),
        jitter: stage.world.time_up_to(Duration::from_millis(60)),
        commit: milliseconds(5, 40),
        confirmation: milliseconds(0, 60),
        refuses_prefix_watches: false,
    };
    for front in 0..stage.fronts() {
        stage.set_route(front, if front == BUSY { route } else { Route { one_way: milliseconds(1, 5), ..route } });
    }
    let operator = Operator::new(stage);
    operator.set_up().await;
    let register = Register::new(stage, &stage.tenants[0]);
    let story = async {
        futures::join!(faults::storm(stage, STORM), operator.work(STORM));
        sleep(CALM).await;
    };
    tokio::select! {
        biased;
        () = Box::pin(story) => {}
        never = Box::pin(keep_bursting(stage, &register, route)) => match never {},
        never = Box::pin(register.keep_watching()) => match never {},
    }
    register.judge_history();
}

async fn keep_bursting(stage: &Stage, register: &Register<'_>, route: Route) -> Infallible {
    let (world, tenant) = (&stage.world, &stage.tenants[0]);
    let connect = async |front| Client::at(stage, front, tenant, stage.valid_credentials(tenant)?).await.ok();
    let commit_time = 2 * route.one_way + route.commit;
    loop {
        world.wait_up_to(Duration::from_secs(2)).await;
        let Some(busy) = &connect(BUSY).await else { continue };
        let rival = if world.chance(300) { connect(RIVAL).await } else { None };
        let same_puts = join_all(rival.iter().flat_map(|rival| [busy, rival]).map(|it| it.put("/same", "".into(), 0)));
        let rival_call = async {
            let rival = rival.as_ref()?;
            world.wait_up_to(2 * commit_time).await;
            register.operate(rival, Call::Put).await
        };
        let call = async |_| {
            world.wait_up_to(3 * commit_time).await;
            match world.pick([None, None, Some(Call::Put), Some(Call::Range), Some(Call::RangeAsWrite)]).flatten() {
                Some(call) => register.operate(busy, call).await.and(None),
                None => put_new_key(stage, busy).await,
            }
        };
        // The storm seldom loses an answer in the middle of a chain.
        let lose_answers = async {
            if world.chance(200) {
                faults::disturb(stage, 3 * commit_time, |cluster| &mut cluster.flakiness).await;
            }
        };
        let (.., ends) =
            futures::join!(same_puts, rival_call, lose_answers, join_all((0..world.between(4, 24)).map(call)));
        let ends = Vec::from_iter(ends.into_iter().flatten());
        // Commits that follow each other end at least one commit's time apart.
        if ends.iter().any(|end| ends.iter().any(|later| end < later && *later < *end + commit_time)) {
            world.count(Moment::CommitsOverlapped);
        }
    }
}

/// Returns when the put was acknowledged.
async fn put_new_key(stage: &Stage, client: &Client<'_>) -> Option<Instant> {
    let key = format!("/once/{}", stage.serial());
    let request = PutRequest { key: key.clone().into(), prev_kv: true, ..PutRequest::default() };
    let PutResponse { prev_kv, .. } = client.call("KV/Put", request).await.ok()?;
    if prev_kv.is_some() {
        stage.world.violate("P112: a write takes effect once", key);
    }
    Some(Instant::now())
}
