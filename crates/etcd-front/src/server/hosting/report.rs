//! P38 (tasks): what a front tells the viewleaders about its namespaces.

use crate::refusal::Refusal;
use crate::server::services::service::Service;
use crate::storage::{Error, Head, Name};
use types::health::{Severity, Task, Trouble, Usage};

/// From this percentage of its quota, a namespace is nearly full.
const NEARLY_FULL_PERCENT: u64 = 80;

pub(crate) fn loading(name: &Name) -> Task {
    Task::new(Task::NAMESPACE, name.to_string())
}

fn sizes(head: &Head) -> Usage {
    Usage { used_bytes: head.used_bytes, quota_bytes: head.settings.quota_bytes, ..Usage::default() }
}

pub(crate) fn unloaded(name: &Name, head: &Head) -> Task {
    Task { trouble: fullness(name, head), usage: Some(sizes(head)), ..loading(name) }
}

pub(crate) fn unserved(name: &Name, head: &Head) -> Task {
    Task { usage: Some(sizes(head)), ..Task::new(Task::UNSERVED, name.to_string()).done() }
}

pub(crate) fn loaded(name: &Name, Service { namespace, counters, .. }: &Service) -> Task {
    let sizes = namespace.published().map(|snapshot| sizes(&snapshot.head)).unwrap_or_default();
    let task = Task { usage: Some(counters.usage().and(sizes)), ..loading(name) };
    let trouble = match namespace.published() {
        Err(refusal) if refusal == Refusal::from(&Error::Missing(name.clone())) => return task.done(),
        Err(Refusal::Unusable(why)) => Some(Severity::Disabling.because(why)),
        _ if namespace.has_outage() && !namespace.is_reloading() => {
            Some(Severity::Disabling.because("the store doesn't answer the front"))
        }
        _ if namespace.is_short_of_memory() => Some(
            Severity::Notice
                .because("a front has little or no memory left for it; compact it, or give the fronts more --memory"),
        ),
        published => published.ok().and_then(|snapshot| fullness(name, &snapshot.head)),
    };
    Task { trouble, ..task }
}

/// A full namespace is only a notice: it concerns one tenant, and must not hold up work on the cluster.
fn fullness(name: &Name, head: &Head) -> Option<Trouble> {
    let state = match head.used_bytes.saturating_mul(100) / head.settings.quota_bytes.max(1) {
        _ if head.is_full() => "it is full, and refuses new values",
        NEARLY_FULL_PERCENT.. => "it is nearly full",
        _ => return None,
    };
    Some(
        Severity::Notice.because(format!(
            "{state}; compact it, or raise its quota with `dhtctl namespace set {name} --quota SIZE`"
        )),
    )
}

/// P51 (memory).
pub(crate) fn shortage((stored_bytes, fitting_bytes): (u64, u64)) -> Trouble {
    let stored_mib = stored_bytes >> 20;
    let fitting_mib = fitting_bytes >> 20;
    Severity::Warning.because(format!(
        "its namespaces have {stored_mib} MiB, and it holds {fitting_mib} MiB, so they will soon refuse new values; give the fronts more --memory"
    ))
}
