//! Replaces the pods of the servers after an upgrade.
//!
//! The servers need each other to become ready, so their StatefulSets start pods in parallel. With that policy, Kubernetes would
//! replace the last pod while the first is down, and take the majority away. So the chart leaves the replacing to this job.

use super::api::Api;
use crate::terminal::output;
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::time::Duration;

/// In the order of an upgrade.
const STATEFUL_SETS: [&str; 2] = ["viewleader", "storaged"];
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct Servers {
    name: &'static str,
    replicas: u64,
    /// How many pods have been ready for `minReadySeconds`.
    available: u64,
    /// Without those that are ending.
    pods: Vec<Pod>,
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
    let is_lasting = |pod: &&Value| {
        let metadata = &pod["metadata"];
        metadata["ownerReferences"][0]["uid"] == set["metadata"]["uid"] && metadata["deletionTimestamp"].is_null()
    };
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
        pods: pods["items"].as_array()?.iter().filter(is_lasting).map(read_pod).collect::<Option<_>>()?,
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
        [] => Step::Wait(format!("waiting until all pods of {} have been ready for a while", servers.name)),
        _ => {
            let names: Vec<&str> = unready.iter().map(|pod| pod.name.as_str()).collect();
            Step::Wait(format!("waiting for {}", names.join(", ")))
        }
    }
}

fn path_of(api: &Api, name: &str) -> String {
    format!("{}/{name}", api.path("apis/apps/v1", "statefulsets"))
}

/// Helm can't change this in place, because it doesn't own the default of `rollingUpdate`.
pub(super) async fn hold(api: &Api) -> Result<(), Failure> {
    let on_delete = json!({ "spec": { "updateStrategy": { "type": "OnDelete", "rollingUpdate": null } } });
    for name in STATEFUL_SETS {
        api.patch(&path_of(api, name), &on_delete).await?;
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

/// Returns what it has done or waits for, or `None` if nothing is left.
async fn take_step(api: &Api) -> Result<Option<String>, Failure> {
    let pods_path = api.path("api/v1", "pods");
    for name in STATEFUL_SETS {
        let set = api.get(&path_of(api, name)).await?;
        let pods = api.get(&format!("{pods_path}?labelSelector=app.kubernetes.io/component={name}")).await?;
        let Some(servers) = set.zip(pods).and_then(|(set, pods)| read_servers(name, &set, &pods)) else {
            return Ok(Some(format!("waiting for the StatefulSet {name}")));
        };
        match next_step(&servers) {
            Step::Done => {}
            Step::Wait(why) => return Ok(Some(why)),
            Step::Replace(pod) => {
                // An eviction obeys the disruption budget, so it can't coincide with the drain of a machine.
                let eviction = json!({
                    "apiVersion": "policy/v1",
                    "kind": "Eviction",
                    "metadata": { "name": pod.name },
                    "deleteOptions": { "preconditions": { "uid": pod.uid } },
                });
                api.create(&format!("{pods_path}/{}/eviction", pod.name), &eviction).await?;
                return Ok(Some(format!("replacing {}", pod.name)));
            }
        }
    }
    Ok(None)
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
            all.extend((0..=3).map(|available| Servers { name: "pod", replicas: 3, available, pods: pods.clone() }));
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
                Step::Wait(_) => assert!(!is_whole, "{servers:?}"),
            }
        }
        assert_eq!(replaced, 7 + 3 * 4, "all are ready and some outdated, or one outdated pod is down");
    }
}
