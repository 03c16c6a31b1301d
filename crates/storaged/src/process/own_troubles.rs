//! P37 (sick servers): the troubles that only storage nodes can have. [`daemon::health`] watches the rest.

use crate::store::memory_account::MemoryAccount;
use daemon::AgreedClock;
use daemon::health::{Health, Source};
use replcore::MemoryBudget;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::Time;
use types::clocks::ODD_MS;
use types::health::{Severity, Trouble};
use wire::routes::Routes;

const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Works until the node ends.
pub(super) async fn watch(health: Health, agreed_clock: AgreedClock, routes: Routes, memory: Arc<MemoryAccount>) {
    loop {
        health.set(Source::Time, doubtful(agreed_clock.time()));
        health.set(Source::Detours, detour(&routes.relays()));
        health.set(Source::Memory, beyond_the_budget(memory.lease_timers(), memory.budget()));
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// P30 (agreed time): reports that the time is unknown or disputed. No host is named, because it is unknown whose clock is wrong.
fn doubtful(time: Time) -> Option<Trouble> {
    if !time.is_settled {
        let what = "it can't tell the time, and refuses requests that depend on a TTL; start the missing servers, or compare \
                    all clocks with a good one";
        return Some(Severity::Failure.because(what));
    }
    let what = "half of the hosts disagree with the others about the time, so keys with a TTL live too long; compare all \
                clocks with a good one";
    (time.latest_ms.saturating_sub(time.earliest_ms) > ODD_MS).then(|| Severity::Warning.because(what))
}

/// Warns of a detour: if the relay fails, this node can't reach the target any more.
fn detour(relays: &BTreeMap<String, String>) -> Option<Trouble> {
    let (target, relay) = relays.first_key_value()?;
    Some(
        Severity::Warning
            .because(format!("it reaches {target} only through {relay}; repair the network between the two")),
    )
}

/// Reports timers of leases for which the replicas can't make room. Refusing such keys would not bound them: a failover brings
/// more. An alarm would block the rolling restart that cures this.
fn beyond_the_budget(lease_timers: usize, budget: MemoryBudget) -> Option<Trouble> {
    let what = "its keys with a lease take more memory than its budget allows; give it more with --memory";
    (lease_timers > budget.pinned_max()).then(|| Severity::Notice.because(what))
}
