//! Each fault begins, lasts for a random time, and ends. They overlap freely.

use super::stage::Stage;
use crate::store::Cluster;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::time::Duration;
use tokio::time::sleep;

const LENGTH_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
enum Fault {
    StoreLate,
    StoreFlaky,
    StoreDown,
    StoreFull,
    ForgottenChanges,
    FrontKilled,
    FrontCutOff,
}

/// A run has only some kinds of faults, so that they don't hide each other.
pub(super) async fn storm(stage: &Stage, length: Duration) {
    use Fault::*;
    let world = &stage.world;
    let all = [StoreLate, StoreFlaky, StoreDown, StoreFull, ForgottenChanges, FrontKilled, FrontCutOff];
    let kinds: Vec<Fault> = all.into_iter().filter(|_| world.chance(450)).collect();
    let faults = (0..world.between(1, 12)).filter_map(|_| world.pick(&kinds)).map(|fault| async move {
        world.wait_up_to(length).await;
        inflict(stage, *fault).await;
    });
    faults.collect::<FuturesUnordered<_>>().count().await;
}

pub(super) async fn disturb(stage: &Stage, length: Duration, count: fn(&mut Cluster) -> &mut u32) {
    stage.disturb_store(|cluster| *count(cluster) += 1);
    sleep(length).await;
    stage.disturb_store(|cluster| *count(cluster) -= 1);
}

async fn inflict(stage: &Stage, fault: Fault) {
    let (length, front) = (stage.world.time_up_to(LENGTH_MAX), stage.any_front());
    stage.world.trace(format_args!("{fault:?} begins, for {length:?} at {front}"));
    match fault {
        Fault::StoreLate => disturb(stage, length, |cluster| &mut cluster.delays).await,
        Fault::StoreFlaky => disturb(stage, length, |cluster| &mut cluster.flakiness).await,
        Fault::StoreDown => disturb(stage, length, |cluster| &mut cluster.outages).await,
        Fault::StoreFull => disturb(stage, length, |cluster| &mut cluster.full_disks).await,
        Fault::ForgottenChanges => stage.cluster.lock().forget_changes(),
        Fault::FrontKilled => {
            stage.kill(front);
            sleep(length).await;
            stage.start(front);
        }
        Fault::FrontCutOff => {
            stage.set_cut_off(front, true);
            sleep(length).await;
            stage.set_cut_off(front, false);
        }
    }
    stage.world.trace(format_args!("{fault:?} ends"));
}
