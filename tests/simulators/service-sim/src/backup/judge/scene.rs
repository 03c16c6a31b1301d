//! What the judge, the operator and the faults share.

use super::known::Points;
use crate::backup::bucket::{self, Bucket};
use crate::backup::plan::Plan;
use crate::store::Cluster;
use crate::world::{Shared, World};
use types::health::{Task, Trouble};

/// Everything that the operator and the faults act on.
#[derive(Clone)]
pub(crate) struct Scene {
    pub(crate) world: World,
    pub(crate) plan: Plan,
    pub(crate) cluster: Shared<Cluster>,
    /// It writes to the same bucket.
    pub(crate) clone: Shared<Option<Shared<Cluster>>>,
    pub(crate) bucket: Shared<Bucket>,
    pub(crate) points: Shared<Points>,
}

impl Scene {
    pub(crate) fn new(world: World, plan: Plan) -> Scene {
        let cluster = Shared::new(Cluster::new(&world, plan.partitions, plan.viewleaders));
        Scene {
            points: Shared::new(Points::new(plan.keep)),
            world,
            plan,
            cluster,
            clone: Shared::default(),
            bucket: Shared::default(),
        }
    }

    /// The backup, as `dhtctl status` shows it.
    pub(crate) fn status(&self) -> Option<Task> {
        self.cluster.lock().tasks().into_iter().find(|task| task.kind == Task::BACKUP && task.name == bucket::NAME)
    }

    pub(crate) fn trouble(&self) -> Option<Trouble> {
        self.status()?.trouble
    }

    /// Judges a message about the archive, from any program.
    pub(crate) fn hear(&self, message: &str) {
        let is_alarm = message.contains("is missing") || message.contains("is damaged");
        let is_right = |bucket: &Bucket| bucket.may_lack_objects(self.world.now_ms()) || bucket.losses.explain(message);
        if is_alarm && !is_right(&self.bucket.lock()) {
            self.world.violate("P46: no false alarm", message);
        }
        if message.contains("with the same ID") && self.clone.lock().is_none() {
            self.world.violate("P69: one cluster is not taken for two", message);
        }
    }
}
