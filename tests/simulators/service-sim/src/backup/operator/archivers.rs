//! The archivers, and the service manager that restarts them.

use crate::backup::bucket;
use crate::backup::judge::{Scene, audit};
use crate::backup::plan::{KEEP_BY_DEFAULT, Plan};
use crate::process::{Machine, Process};
use crate::store::connect;
use crate::world::{Moment, Shared};
use archive::{Archiver, Error, Target};
use futures::FutureExt;
use restore::Setup;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::time::Duration;
use store::Store;
use tokio::sync::oneshot;
use tokio::time::sleep;

const RESTART_PAUSE_MAX: Duration = Duration::from_secs(8);
/// For how long the operator waits until a new `--keep` has taken effect.
const KEEP_WAIT_MAX: Duration = Duration::from_secs(120);

struct Running {
    process: Process<Result<(), Error>>,
    stop: oneshot::Sender<()>,
}

#[derive(Default)]
struct Host {
    machine: Shared<Machine>,
    running: RefCell<Option<Running>>,
    is_enabled: Cell<bool>,
}

pub(crate) struct Archivers<'a> {
    scene: &'a Scene,
    hosts: [Host; 2],
    /// The `--keep` that the operator wants.
    keep: Cell<Duration>,
    /// An archiver with that flag has written a point. So others may leave it out.
    is_keep_stored: Cell<bool>,
    is_changing_keep: Cell<bool>,
    /// The archivers have refused their target for good.
    pub(crate) refusal: RefCell<Option<Error>>,
}

/// Without `--keep`.
pub(crate) fn archiver(store: Store, target: Target, plan: &Plan) -> Archiver {
    let setup = |store: Store| async move { Ok(Setup::of_cluster(&store).await?.text()) }.boxed_local();
    Archiver {
        store,
        target,
        setup,
        keep: None,
        keep_by_default: KEEP_BY_DEFAULT,
        every: plan.every,
        read_back_every: Some(plan.read_back_every),
        progress: Default::default(),
    }
}

impl<'a> Archivers<'a> {
    pub(crate) fn new(scene: &'a Scene) -> Archivers<'a> {
        let archivers = Archivers {
            scene,
            hosts: Default::default(),
            keep: Cell::new(scene.plan.keep),
            is_keep_stored: Cell::new(false),
            is_changing_keep: Cell::new(false),
            refusal: RefCell::default(),
        };
        archivers.set_enabled(0, true);
        archivers
    }

    pub(crate) fn keep(&self) -> Duration {
        self.keep.get()
    }

    pub(crate) fn machine(&self, host: usize) -> &Shared<Machine> {
        &self.hosts[host].machine
    }

    /// Whether the service manager starts an archiver there.
    pub(crate) fn set_enabled(&self, host: usize, is_enabled: bool) {
        self.hosts[host].is_enabled.set(is_enabled);
    }

    fn start(&self, host: usize) -> Running {
        let Scene { world, plan, cluster, bucket, .. } = self.scene;
        // An archive that has lost objects may have lost its memory with them.
        let may_forget = self.is_keep_stored.get() && !bucket.lock().has_lost_something();
        let keep = Some(self.keep()).filter(|_| !may_forget || world.chance(400));
        world.trace(format_args!("archiver {host} starts with --keep {keep:?}"));
        let (store, target) = (connect(world, cluster, self.machine(host)), bucket::target(world, bucket, plan, true));
        let archiver = Archiver { keep, ..archiver(store, target, plan) };
        let (stop, stopped) = oneshot::channel();
        let stopped = async {
            if stopped.await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        Running { process: Process::start(self.machine(host), async move { archiver.follow(stopped).await }), stop }
    }

    pub(crate) async fn keep_running(&self) -> Infallible {
        loop {
            for (index, host) in self.hosts.iter().enumerate() {
                let ended = host.running.borrow_mut().take_if(|running| running.process.has_ended());
                if let Some(ended) = ended
                    && let Err(error) = ended.process.outcome().await
                {
                    self.scene.world.trace(format_args!("archiver {index} has ended: {error}"));
                    self.scene.hear(&error.to_string());
                    if error.is_final() {
                        self.refusal.replace(Some(error));
                    }
                }
                if host.is_enabled.get() && host.running.borrow().is_none() {
                    host.running.replace(Some(self.start(index)));
                }
            }
            self.scene.world.wait_up_to(RESTART_PAUSE_MAX).await;
        }
    }

    pub(crate) fn kill(&self, host: usize) {
        self.hosts[host].running.take();
    }

    /// Sends SIGTERM. Returns whether the archiver has written its last point, or `None` if none was running.
    pub(crate) async fn stop(&self, host: usize) -> Option<bool> {
        let Running { process, stop } = self.hosts[host].running.borrow_mut().take_if(|it| !it.process.has_ended())?;
        let world = &self.scene.world;
        let stopped_ms = world.now_ms();
        let _ended_already = stop.send(());
        // Another process would share its machine, and so its pauses.
        let was_enabled = self.hosts[host].is_enabled.replace(false);
        let outcome = process.outcome().await;
        self.set_enabled(host, was_enabled || host == 0);
        world.trace(format_args!("archiver {host} has stopped: {outcome:?}"));
        audit(self.scene).await;
        let may_lack = self.scene.points.lock().show_a_loss;
        if outcome.is_ok() && !may_lack && !self.scene.points.lock().has_point_since(stopped_ms) {
            world.violate("P47: an archiver that is stopped writes a last point", "it has said nothing");
        }
        world.count(if outcome.is_ok() { Moment::LastPointWritten } else { Moment::LastPointMissed });
        Some(outcome.is_ok())
    }

    /// Restarts all archivers with another `--keep`. Returns whether one has written a point then.
    pub(crate) async fn change_keep(&self, keep: Duration) -> bool {
        if self.is_changing_keep.replace(true) {
            return false;
        }
        let Scene { world, points, .. } = self.scene;
        world.trace(format_args!("operator: --keep {keep:?}"));
        audit(self.scene).await;
        {
            let bucket = &mut *self.scene.bucket.lock();
            // With a longer time, the archive would never say that those points have expired.
            if bucket.incomplete_until_ms == u64::MAX {
                bucket.losses.add([], world.now_ms());
            }
            bucket.awaits_room |= keep < self.keep();
        }
        let shortest = points.lock().keep.min(keep);
        points.lock().set_keep(shortest, world.now_ms());
        self.keep.set(keep);
        self.is_keep_stored.set(false);
        self.kill(0);
        self.kill(1);
        let has_point = self.until_keep_is_stored().await;
        self.is_changing_keep.set(false);
        has_point
    }

    /// Waits for a point of the present archivers, and until each listing shows it.
    pub(crate) async fn until_keep_is_stored(&self) -> bool {
        let Scene { world, points, .. } = self.scene;
        // An archiver that was being stopped may have written one of the next points.
        sleep(Duration::from_secs(30)).await;
        let has_point = until_point(self.scene, KEEP_WAIT_MAX).await;
        if has_point {
            sleep(bucket::LISTING_LAG_MAX).await;
            audit(self.scene).await;
            self.is_keep_stored.set(true);
            self.scene.bucket.lock().awaits_room = false;
            points.lock().set_keep(self.keep(), world.now_ms());
        }
        has_point
    }
}

/// Waits for a point that has everything up to now. Returns whether it has come in time.
pub(crate) async fn until_point(scene: &Scene, most: Duration) -> bool {
    let since_ms = scene.world.now_ms();
    while scene.world.now_ms() < since_ms + most.as_millis() as u64 {
        sleep(Duration::from_secs(10)).await;
        audit(scene).await;
        if scene.points.lock().has_point_since(since_ms) {
            return true;
        }
    }
    false
}
