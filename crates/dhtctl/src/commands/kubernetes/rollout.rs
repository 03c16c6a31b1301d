//! Replaces the pods of the servers after an upgrade.
//!
//! The servers need each other to become ready, so their StatefulSets start pods in parallel. With that policy, Kubernetes would
//! replace the last pod while the first is down, and take the majority away. So the chart leaves the replacing to a controller. A job does
//! the same once for each revision, so that Helm can wait for it. Both choose the same pod, and name it by its UID, so they can't take two.

use super::api::Api;
use crate::terminal::output;
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// In the order of an upgrade.
const STATEFUL_SETS: [&str; 2] = ["viewleader", "storaged"];
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The controller's pause while all pods are current.
const IDLE_PAUSE: Duration = Duration::from_secs(3);
/// An upgrade changes one StatefulSet after the other. So a pod is replaced only if it is still the next one after this time.
const SECOND_LOOK_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
struct Servers {
    name: &'static str,
    replicas: u64,
    /// How many pods have been ready for `minReadySeconds`.
    available: u64,
    /// Without those that are ending.
    pods: Vec<Pod>,
    /// The names of the pods that are ending.
    ending: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
struct Pod {
    name: String,
    uid: String,
    is_ready: bool,
    is_current: bool,
}

#[derive(Debug, PartialEq)]
enum Step<'a> {
    Replace(&'a Pod),
    /// With the reason.
    Wait(String),
    Done,
}

/// Returns `None` while the controller has not seen the newest specification.
fn read_servers(name: &'static str, set: &Value, pods: &Value) -> Option<Servers> {
    let status = &set["status"];
    if status["observedGeneration"] != set["metadata"]["generation"] {
        return None;
    }
    let is_own = |pod: &&Value| pod["metadata"]["ownerReferences"][0]["uid"] == set["metadata"]["uid"];
    let (lasting, ending): (Vec<&Value>, Vec<&Value>) =
        pods["items"].as_array()?.iter().filter(is_own).partition(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    let read_pod = |pod: &Value| {
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        Some(Pod {
            name: pod["metadata"]["name"].as_str()?.to_owned(),
            uid: pod["metadata"]["uid"].as_str()?.to_owned(),
            is_ready: conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True"),
            is_current: pod["metadata"]["labels"]["controller-revision-hash"] == status["updateRevision"],
        })
    };
    Some(Servers {
        name,
        replicas: set["spec"]["replicas"].as_u64()?,
        available: status["availableReplicas"].as_u64().unwrap_or(0),
        pods: lasting.into_iter().map(read_pod).collect::<Option<_>>()?,
        ending: ending.into_iter().filter_map(read_pod).map(|pod| pod.name).collect(),
    })
}

fn next_step(servers: &Servers) -> Step<'_> {
    let ready = servers.pods.iter().filter(|pod| pod.is_ready).count() as u64;
    let is_settled = servers.pods.len() as u64 == servers.replicas && servers.available == ready;
    let unready: Vec<&Pod> = servers.pods.iter().filter(|pod| !pod.is_ready).collect();
    match unready[..] {
        [] if is_settled => servers.pods.iter().rfind(|pod| !pod.is_current).map_or(Step::Done, Step::Replace),
        // It is down anyway, and the upgrade may be its cure.
        [down] if is_settled && !down.is_current => Step::Replace(down),
        _ => Step::Wait(describe_wait(servers)),
    }
}

fn describe_wait(servers: &Servers) -> String {
    let describe = |number| {
        let name = format!("{}-{number}", servers.name);
        match servers.pods.iter().find(|pod| pod.name == name) {
            Some(pod) => (!pod.is_ready).then_some(name),
            None if servers.ending.contains(&name) => {
                Some(format!("{name} to end (if its machine is off for good: kubectl delete pod {name} --force)"))
            }
            None => Some(format!("{name} to be created")),
        }
    };
    match Vec::from_iter((0..servers.replicas).filter_map(describe))[..] {
        [] => format!("waiting until all pods of {} have been ready for a while", servers.name),
        ref awaited => format!("waiting for {}", awaited.join(", ")),
    }
}

fn path_of(api: &Api, name: &str) -> String {
    format!("{}/{name}", api.path("apis/apps/v1", "statefulsets"))
}

/// Helm can't change this in place, because it doesn't own the default of `rollingUpdate`.
pub(super) async fn hold(api: &Api) -> Result<(), Failure> {
    let on_delete = json!({ "spec": { "updateStrategy": { "type": "OnDelete", "rollingUpdate": null } } });
    for name in STATEFUL_SETS {
        let set = api.patch(&path_of(api, name), &on_delete).await?;
        // As an owner of that field, this job would keep it from changing when `jobs.rollout` is switched off again.
        let is_this_job = |owner: &&Value| {
            let fields = owner["fieldsV1"]["f:spec"].as_object();
            fields.is_some_and(|fields| fields.keys().eq(["f:updateStrategy"]))
        };
        let Value::Array(owners) = &set["metadata"]["managedFields"] else { continue };
        let others = Vec::from_iter(owners.iter().filter(|owner| !is_this_job(owner)));
        let metadata = json!({ "managedFields": others, "resourceVersion": set["metadata"]["resourceVersion"] });
        api.patch(&path_of(api, name), &json!({ "metadata": metadata })).await?;
    }
    Ok(())
}

/// Returns when all pods are current and ready. It waits as long as that takes.
pub(super) async fn roll(api: &Api) -> Result<(), Failure> {
    let mut said = String::new();
    loop {
        let news = match take_step(api).await {
            Ok(None) => return output::text("all servers are current and ready"),
            Ok(Some(news)) => news,
            Err(failure) if failure.exit == Exit::Denied => return Err(failure),
            Err(failure) => failure.message,
        };
        if news != said {
            output::text(&news)?;
            said = news;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// It acts on the state, so it misses no change, however that was made.
pub(super) async fn control(api: &Api) -> Result<(), Failure> {
    let work = async {
        loop {
            while matches!(first_unfinished(api).await, Ok(None)) {
                tokio::time::sleep(IDLE_PAUSE).await;
            }
            roll(api).await?;
        }
    };
    // As the first process of a container, it gets no default action for that signal.
    let mut terminated = signal(SignalKind::terminate()).map_err(|error| Failure::bug(error.to_string()))?;
    tokio::select! {
        failed = work => failed,
        _ = terminated.recv() => Ok(()),
    }
}

/// The first kind of servers that is not all current and ready.
async fn first_unfinished(api: &Api) -> Result<Option<Servers>, Failure> {
    for name in STATEFUL_SETS {
        let set = api.get(&path_of(api, name)).await?;
        let pods = format!("{}?labelSelector=app.kubernetes.io/component={name}", api.path("api/v1", "pods"));
        let servers = set.zip(api.get(&pods).await?).and_then(|(set, pods)| read_servers(name, &set, &pods));
        let unseen = || Failure::new(Exit::Unavailable, format!("waiting for the StatefulSet {name}"));
        let servers = servers.ok_or_else(unseen)?;
        if next_step(&servers) != Step::Done {
            return Ok(Some(servers));
        }
    }
    Ok(None)
}

/// Returns what it has done or waits for, or `None` if nothing is left.
async fn take_step(api: &Api) -> Result<Option<String>, Failure> {
    let Some(servers) = first_unfinished(api).await? else { return Ok(None) };
    Ok(match next_step(&servers) {
        Step::Done => None,
        Step::Wait(why) => Some(why),
        Step::Replace(pod) => {
            tokio::time::sleep(SECOND_LOOK_AFTER).await;
            if first_unfinished(api).await?.is_some_and(|servers| next_step(&servers) == Step::Replace(pod)) {
                replace(api, pod).await?;
                Some(format!("replacing {}", pod.name))
            } else {
                Some(format!("{} is no longer the next to be replaced", pod.name))
            }
        }
    })
}

async fn replace(api: &Api, pod: &Pod) -> Result<(), Failure> {
    let path = format!("{}/{}", api.path("api/v1", "pods"), pod.name);
    let options = json!({ "preconditions": { "uid": pod.uid } });
    // Kubernetes refuses to evict a pod that is down if it is the only one.
    if !pod.is_ready {
        return api.delete(&path, &options).await.map(drop);
    }
    // An eviction obeys the disruption budget, so it can't coincide with the drain of a machine.
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": { "name": pod.name },
        "deleteOptions": options,
    });
    api.create(&format!("{path}/eviction"), &eviction).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All states of three pods: each is missing, or has any readiness and age. Any number of them may count as available.
    fn all_states() -> Vec<Servers> {
        let pod = |state: u32, number: u32| {
            let kind = state / 5_u32.pow(number) % 5;
            let name = format!("pod-{number}");
            (kind < 4).then(|| Pod { uid: name.clone(), name, is_ready: kind % 2 == 1, is_current: kind / 2 == 1 })
        };
        let mut all = Vec::new();
        for state in 0..125 {
            let pods: Vec<Pod> = (0..3).filter_map(|number| pod(state, number)).collect();
            let servers = Servers { name: "pod", replicas: 3, available: 0, pods, ending: vec!["pod-0".to_owned()] };
            all.extend((0..=3).map(|available| Servers { available, ..servers.clone() }));
        }
        all
    }

    #[test]
    fn a_pod_is_replaced_only_while_all_others_are_available() {
        let mut replaced = 0;
        for servers in all_states() {
            let is_whole = servers.available == 3 && servers.pods.iter().filter(|pod| pod.is_ready).count() == 3;
            match next_step(&servers) {
                Step::Replace(pod) => {
                    let others = servers.pods.iter().filter(|other| other.is_ready && *other != pod).count();
                    assert!(others == 2 && servers.available == 2 + u64::from(pod.is_ready), "{servers:?}");
                    assert!(!pod.is_current, "{servers:?}");
                    replaced += 1;
                }
                Step::Done => assert!(is_whole && servers.pods.iter().all(|pod| pod.is_current), "{servers:?}"),
                Step::Wait(why) => {
                    assert!(!is_whole, "{servers:?}");
                    for name in ["pod-0", "pod-1", "pod-2"] {
                        let is_ready = servers.pods.iter().any(|pod| pod.name == name && pod.is_ready);
                        assert_eq!(why.contains(name), !is_ready, "{why}");
                    }
                }
            }
        }
        assert_eq!(replaced, 7 + 3 * 4, "all are ready and some outdated, or one outdated pod is down");
    }
}
