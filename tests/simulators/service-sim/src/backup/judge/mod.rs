//! Keeps the truth, and judges by the promises of docs/internals/protocol.md.
//!
//! The simulated cluster notes its keys and its true time whenever a program asks for an instant. The judge compares what the
//! archive gives back with those notes.

mod absences;
mod known;
mod points;
mod scene;
mod states;

pub(crate) use known::KnownPoint;
pub(crate) use points::{audit, keys_at};
pub(crate) use scene::Scene;
pub(crate) use states::{CLOCK_TOLERANCE_MS, Restored, difference};

use crate::backup::operator::ask_for_the_newest;
use std::convert::Infallible;
use std::time::Duration;

const AUDIT_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Checks what must never happen.
pub(crate) async fn keep_judging(scene: &Scene) -> Infallible {
    loop {
        scene.world.wait_up_to(AUDIT_PAUSE_MAX).await;
        audit(scene).await;
        ask_for_the_newest(scene).await;
        if let Some(trouble) = scene.trouble() {
            scene.hear(&trouble.what);
        }
        let bucket = scene.bucket.lock();
        // Each archiver may have a merge under way.
        if bucket.bytes() > 2 * bucket.fresh_bytes + 40 * scene.plan.block_bytes as u64 {
            let what =
                format!("it has {} bytes, of which {} came from the cluster", bucket.bytes(), bucket.fresh_bytes);
            scene.world.violate("P46: the archive doesn't multiply", what);
        }
    }
}
