//! Real fronts without their sockets, with tenants, intruders and an operator.
//!
//! ```text
//! registers, leases, hoards, intruders ──► client ──► fronts ──► store: a simulated cluster ◄── operator
//! faults break the store and the fronts; each kind of client judges its own answers
//! ```

#[cfg(test)]
mod alternation;
mod chains;
mod client;
mod club;
mod faults;
mod floods;
mod hoards;
mod intruders;
mod leases;
mod locks;
#[cfg(test)]
mod lost_checkpoints;
mod operator;
#[cfg(test)]
mod overlaps;
mod races;
mod registers;
#[cfg(test)]
mod reused_versions;
#[cfg(test)]
mod revocations;
mod session;
mod stage;
mod truth;

use crate::world::{Moment, World};
use check::random::Random;
use client::Client;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, select_all};
use operator::Operator;
use registers::Register;
use stage::Stage;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

const STORM: Duration = Duration::from_secs(240);
/// Long enough for the last lease.
const CALM: Duration = Duration::from_secs(60);
const READINESS_DELAY_MAX: Duration = Duration::from_secs(15);

pub(crate) async fn run(random: Random) -> World {
    let world = World::new(random);
    Box::pin(serve_tenants(&Stage::new(world.clone()))).await;
    if world.chance(500) {
        Box::pin(locks::run(&Stage::new(world.clone()))).await;
    }
    if world.chance(500) {
        Box::pin(races::run(&Stage::new(world.clone()))).await;
    }
    if world.chance(500) {
        Box::pin(chains::run(&Stage::new(world.clone()))).await;
    }
    world
}

/// A storm of faults and commands, and a calm in which everything must work again.
async fn serve_tenants(stage: &Stage) {
    let operator = Operator::new(stage);
    operator.set_up().await;
    intruders::set_up(stage).await;
    let registers: Vec<Register<'_>> = stage.tenants.iter().map(|tenant| Register::new(stage, tenant)).collect();
    let mut clients: Vec<LocalBoxFuture<'_, Infallible>> = vec![
        intruders::keep_forging(stage).boxed_local(),
        intruders::keep_using_old_tokens(stage).boxed_local(),
        keep_asking_for_readiness(stage).boxed_local(),
    ];
    for (tenant, register) in stage.tenants.iter().zip(&registers) {
        clients.extend([
            register.keep_using().boxed_local(),
            register.keep_using().boxed_local(),
            register.keep_watching().boxed_local(),
            leases::keep_leasing(stage, tenant).boxed_local(),
            hoards::keep_hoarding(stage, tenant).boxed_local(),
            intruders::keep_using_old_credentials(stage, tenant).boxed_local(),
        ]);
    }
    let story = async {
        futures::join!(faults::storm(stage, STORM), operator.work(STORM));
        stage.world.trace("the storm is over");
        sleep(CALM).await;
    };
    tokio::select! {
        biased;
        () = Box::pin(story) => {}
        (never, ..) = select_all(clients) => match never {},
    }
    registers.iter().for_each(Register::judge_history);
    Box::pin(visit_everybody(stage)).await;
    hoards::judge_warning(stage).await;
    if stage.world.chance(250) {
        Box::pin(floods::flood(stage)).await;
    }
}

/// All stay connected, so each front has to hold all namespaces.
async fn visit_everybody(stage: &Stage) {
    let mut clients = Vec::new();
    for (tenant, front) in stage.tenants.iter().flat_map(|tenant| (0..stage.fronts()).map(move |it| (tenant, it))) {
        let Some(credentials) = stage.valid_credentials(tenant) else { continue };
        let visit = async {
            let client = Client::at(stage, front, tenant, credentials).await?;
            client.range("/").await.map(|_| client)
        };
        match visit.await {
            Ok(client) => clients.push(client),
            Err(why) => stage.world.violate("P53: a front recovers", format_args!("{} at {front}: {why}", tenant.name)),
        }
    }
}

async fn keep_asking_for_readiness(stage: &Stage) -> Infallible {
    loop {
        sleep(Duration::from_secs(1)).await;
        for front in 0..stage.fronts() {
            let Some(is_ready) = stage.front_core(front).map(|front_core| front_core.is_ready()) else { continue };
            match (is_ready, stage.cut_off_for(front) > READINESS_DELAY_MAX) {
                (true, true) => stage.world.violate("P53: a front that is cut off isn't ready", front),
                (false, true) => stage.world.count(Moment::NotReady),
                (false, false) if stage.calm_for(front) > READINESS_DELAY_MAX => {
                    stage.world.violate("P53: a front recovers", format_args!("{front} isn't ready"));
                }
                _ => {}
            }
        }
    }
}
