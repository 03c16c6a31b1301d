//! All fronts write to one namespace without a pause, so they race for its head and alternate.
//!
//! The fronts have [routes](Route) here, so their watches are as prompt as real ones. In the other stories, a front has read a
//! commit long before its watch reports it.

use super::faults;
use super::operator::Operator;
use super::registers::Register;
use super::stage::Stage;
use crate::process::Route;
use futures::FutureExt;
use futures::future::select_all;
use std::time::Duration;
use tokio::time::sleep;

const STORM: Duration = Duration::from_secs(30);
const CALM: Duration = Duration::from_secs(5);

pub(super) async fn run(stage: &Stage) {
    let milliseconds = |low, high| Duration::from_millis(stage.world.between(low, high));
    let commit = milliseconds(30, 60);
    for front in 0..stage.fronts() {
        let route = Route {
            one_way: milliseconds(1, 30),
            jitter: milliseconds(0, 20),
            commit,
            confirmation: Duration::ZERO,
            refuses_prefix_watches: stage.world.chance(100),
        };
        stage.set_route(front, route);
    }
    let operator = Operator::new(stage);
    operator.set_up().await;
    let register = Register::new(stage, &stage.tenants[0]);
    let mut clients = vec![register.keep_watching().boxed_local()];
    clients.extend((0..2 * stage.fronts()).map(|client| register.keep_racing(client / 2).boxed_local()));
    let story = async {
        futures::join!(faults::storm(stage, STORM), operator.work(STORM));
        sleep(CALM).await;
    };
    tokio::select! {
        biased;
        () = Box::pin(story) => {}
        (never, ..) = select_all(clients) => match never {},
    }
    register.judge_history();
}
