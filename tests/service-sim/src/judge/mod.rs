//! Keeps the truth, and judges by the promises of docs/protocol.md.
//!
//! The simulated cluster notes its keys and its true time whenever a program asks for an instant. The judge compares what the
//! archive gives back with those notes.

mod points;
mod states;

pub(crate) use points::{KnownPoint, Points, audit};
pub(crate) use states::{CLOCK_TOLERANCE_MS, Restored, difference};

use crate::bucket::{self, Bucket};
use crate::plan::Plan;
use crate::store::Cluster;
use crate::world::{Shared, World};
use std::convert::Infallible;
use std::time::Duration;
use types::health::{Task, Trouble};

const AUDIT_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Everything that the operator and the faults act on.
#[derive(Clone)]
pub(crate) struct Scene {
    pub(crate) world: World,
    pub(crate) plan: Plan,
    pub(crate) cluster: Shared<Cluster>,
    pub(crate) bucket: Shared<Bucket>,
    pub(crate) points: Shared<Points>,
}

impl Scene {
    pub(crate) fn new(world: World, plan: Plan) -> Scene {
        let cluster = Shared::new(Cluster::new(&world, plan.partitions, plan.viewleaders));
        Scene { points: Shared::new(Points::new(plan.keep)), world, plan, cluster, bucket: Shared::default() }
    }

    /// The backup, as `dhtctl status` shows it.
    pub(crate) fn status(&self) -> Option<Task> {
        self.cluster.lock().tasks().into_iter().find(|task| task.name == bucket::NAME)
    }

    pub(crate) fn trouble(&self) -> Option<Trouble> {
        self.status()?.trouble
    }

    /// Judges a message about the archive, from any program.
    pub(crate) fn hear(&self, message: &str) {
        let is_alarm = message.contains("is missing") || message.contains("is damaged");
        if is_alarm && !self.bucket.lock().may_lack_objects(self.world.now_ms()) {
            self.world.violate("P46: no false alarm", message);
        }
    }
}

/// Checks what must never happen.
pub(crate) async fn keep_judging(scene: &Scene) -> Infallible {
    loop {
        scene.world.wait_up_to(AUDIT_PAUSE_MAX).await;
        audit(scene).await;
        if let Some(trouble) = scene.trouble() {
            scene.hear(&trouble.what);
        }
        let bucket = scene.bucket.lock();
        // Each follower may have a merge under way.
        if bucket.bytes() > 2 * bucket.fresh_bytes + 40 * scene.plan.block_bytes as u64 {
            let what =
                format!("it has {} bytes, of which {} came from the cluster", bucket.bytes(), bucket.fresh_bytes);
            scene.world.violate("P46: the archive doesn't multiply", what);
        }
    }
}
