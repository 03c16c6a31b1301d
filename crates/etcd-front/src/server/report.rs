//! P38 (tasks): what a front tells the viewleaders about its namespaces.

use super::service::Service;
use crate::refusal::Refusal;
use crate::storage::{Error, Head, Name};
use types::health::{Severity, Task, Trouble};

/// From this percentage of its quota, a namespace is nearly full.
const NEARLY_FULL_PERCENT: u64 = 80;

/// `service` is `None` while the front is loading the namespace.
pub(super) fn task(name: &Name, service: Option<&Service>) -> Task {
    let task = Task::new(Task::NAMESPACE, name.to_string());
    let Some(namespace) = service.map(|service| &service.namespace) else { return task };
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

/// It concerns one tenant, and must not hold up work on the cluster.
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
