//! What the web console shows, apart from the partitions, which every member knows. The leader knows all of it. Another member
//! asks the leader, and shows what it knows itself if there is none.
//!
//! The page in `console/page` reads these fields. Times are milliseconds of the [`HistoryKeeper`]'s clock.
//!
//! [`HistoryKeeper`]: crate::history_keeper::HistoryKeeper

use super::facts::{Assessment, alarms_and_notices};
use super::status::known_members;
use super::{LeadersService, no_leader, partition_sizes};
use crate::leader_task::LeaderMemory;
use crate::raft::LockTable;
use serde_json::{Map, Value, json};
use std::time::Duration;
use tonic::{Request, Response, Status};
use types::health::{Program, Task};
use types::limits::MESSAGE_BYTES_MAX;
use types::{Duty, LeaseId, PartitionId};
use viewcore::coordination::Lock;
use viewcore::verdict::Facts;
use viewcore::{ClusterState, partition_health, rebalance_progress, verdict};
use wire::foreign_servers::for_cluster;
use wire::v1;
use wire::v1::console_client::ConsoleClient;
use wire::v1::console_server::Console;

/// How long the leader may take to send its overview.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);
/// The most locks that are shown, and clients that wait for one of them.
const LOCKS_MAX: usize = 20;
const WAITING_MAX: usize = 5;
/// The most namespaces that are named for a front.
const NAMESPACES_MAX: usize = 50;
/// The most servers that are named for holding the protocol level back.
const HOLDERS_MAX: usize = 6;
/// The most partitions whose problem is explained.
const STUCK_MAX: usize = 5;

pub(crate) type Overview = Map<String, Value>;

impl LeadersService {
    /// The leader's overview, or what this member knows if no leader answers.
    pub(crate) async fn newest_overview(&self) -> Overview {
        let asked = match self.leader_address() {
            Some(leader) if leader != self.group.address() => self.ask_for_overview(&leader).await,
            _ => None,
        };
        match asked {
            Some(overview) => overview,
            None => self.own_overview(self.leader_memory_now().await.as_ref()),
        }
    }

    async fn ask_for_overview(&self, leader: &str) -> Option<Overview> {
        let client = ConsoleClient::new(self.channels.channel(leader).ok()?);
        let mut client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
        let asking = client.overview(for_cluster(self.group.cluster(), Request::new(v1::OverviewRequest {})));
        let reply = tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok()?.ok()?.into_inner();
        serde_json::from_slice(&reply.json).ok()
    }

    fn own_overview(&self, memory: Option<&LeaderMemory>) -> Overview {
        let Assessment { state, overdue, facts, programs, tasks, .. } =
            self.assess(memory, &known_members(&self.introductions));
        let (alarms, mut notices) = alarms_and_notices(&facts);
        notices.extend(memory.and_then(|memory| held_level(&state, memory)));
        let now_ms = self.history.now_ms();
        let overview = json!({
            "time": now_ms,
            "verdict": verdict_json(&verdict(&facts)),
            "cluster": state.cluster().to_string(),
            "epoch": state.epoch().0,
            "replication": facts.replication,
            "may_fail": verdict::may_fail(&facts).words_with_hosts(verdict::host_may_fail(&facts)),
            "hash_tags": state.view().is_some_and(|view| view.partition_count.has_hash_tags()),
            "nodes": nodes(&state, memory, &facts, now_ms),
            "alarms": alarms,
            "notices": notices,
            "fronts": programs.iter().filter(|program| program.kind == Program::FRONT).map(front).collect::<Vec<_>>(),
            "tenants": tenants(&tasks),
            "backups": tasks.iter().filter(|task| task.kind == Task::BACKUP).map(|task| backup(task, now_ms)).collect::<Vec<_>>(),
            "stuck": stuck(&state, memory, &overdue),
            "history": self.history_json(),
            "traffic": memory.map(traffic).unwrap_or_default(),
            "locks": self.locks(now_ms),
            // A member without a leader may be cut off, and know less than the others.
            "is_alone": memory.is_none(),
            "leases": self.group.lock_table().read().leases().len(),
        });
        match overview {
            Value::Object(overview) => overview,
            _ => Map::new(),
        }
    }

    fn history_json(&self) -> Vec<Value> {
        let history = self.history.lock();
        let entry = |entry: &viewcore::history::Entry| {
            json!({
                "first": entry.first.0, "last": entry.last.0, "at": entry.ended_ms, "text": entry.to_string(),
                "trouble": entry.what.is_trouble(),
            })
        };
        history.entries().map(entry).collect()
    }

    /// The locks for which most clients wait, then the others by name.
    fn locks(&self, now_ms: u64) -> Value {
        let table = self.group.lock_table();
        let (shown, held) = most_contended(table);
        let lease_expiry = self.leader.borrow().as_ref().map(|leader| leader.lease_expiry.clone());
        let lease_ends = |lease: Option<LeaseId>| {
            let remaining_ms = lease_expiry.as_ref()?.remaining_ms(&self.group, lease?);
            Some(rounded(now_ms + remaining_ms))
        };
        let lock = |(name, lock): (String, Lock)| {
            let claim = &lock.holder.claim;
            json!({
                "name": name, "client": claim.client, "token": lock.holder.token.0, "waiting_count": lock.queue.len(),
                "waiting": lock.queue.iter().take(WAITING_MAX).map(|claim| &claim.client).collect::<Vec<_>>(),
                "lease_ends": lease_ends(claim.bound.then_some(claim.lease)),
            })
        };
        json!({ "held": held, "shown": shown.into_iter().map(lock).collect::<Vec<_>>() })
    }
}

/// The locks with the most waiting clients, with their names, and the number of all locks that are held.
fn most_contended(table: &LockTable) -> (Vec<(String, Lock)>, usize) {
    let table = table.read();
    let (mut shown, mut held): (Vec<(&str, &Lock)>, usize) = (Vec::new(), 0);
    for (name, lock) in table.locks().iter() {
        held += 1;
        let place = shown.partition_point(|(_, other)| other.queue.len() >= lock.queue.len());
        if place < LOCKS_MAX {
            shown.insert(place, (name, lock));
            shown.truncate(LOCKS_MAX);
        }
    }
    (shown.into_iter().map(|(name, lock)| (name.to_owned(), lock.clone())).collect(), held)
}

fn verdict_json(verdict: &viewcore::Verdict) -> Value {
    let v1::Verdict { level, sentence, meaning, advice, command, afterwards } = super::status::verdict_to_wire(verdict);
    json!({
        "level": level, "sentence": sentence, "meaning": meaning, "advice": advice, "command": command,
        "afterwards": afterwards,
    })
}

/// P83 (protocol level): the notice that names the servers that hold the level back, if there are any.
fn held_level(state: &ClusterState, memory: &LeaderMemory) -> Option<String> {
    let holders = memory.leader.holding_level_back(state);
    let named = Vec::from_iter(holders.iter().take(HOLDERS_MAX).map(ToString::to_string)).join(", ");
    let rest = match holders.len() {
        0 => return None,
        1..=HOLDERS_MAX => String::new(),
        count => format!(" and {} more", count - HOLDERS_MAX),
    };
    Some(format!("the protocol level is held back at {}: {named}{rest}", state.level()))
}

/// Why partitions have not been served for some time.
fn stuck(state: &ClusterState, memory: Option<&LeaderMemory>, overdue: &[PartitionId]) -> Vec<String> {
    let Some(memory) = memory else { return Vec::new() };
    let why = |partition: &PartitionId| {
        let configuration = state.view()?.configuration(*partition)?;
        rebalance_progress::blocked(state, memory.leader.heartbeats(), *partition, configuration)
    };
    let mut lines: Vec<String> = overdue.iter().filter_map(why).take(STUCK_MAX).collect();
    if overdue.len() > lines.len() {
        lines.push(format!("{} more partitions: dhtctl partitions --lacking", overdue.len() - lines.len()));
    }
    lines
}

/// Sizes and requests are null without a leader. So is the size of a dead node: its partitions grow without it.
fn nodes(state: &ClusterState, memory: Option<&LeaderMemory>, facts: &Facts, now_ms: u64) -> Vec<Value> {
    let loads = partition_health::loads(state);
    let stored = memory.map(|memory| partition_sizes::reported(state, memory));
    let node = |(info, known): (&types::NodeInfo, &verdict::Node)| {
        let load = loads.get(&info.id).copied().unwrap_or_default();
        let size =
            stored.as_ref().filter(|_| info.alive).map(|stored| stored.get(&info.id).copied().unwrap_or_default());
        let silent_ms =
            memory.and_then(|memory| memory.leader.silent_for_ms(info.id, memory.now_ms)).or(known.dead_for_ms);
        let report = memory.filter(|_| info.alive).and_then(|memory| memory.leader.heartbeats().report(info.id));
        let duty = match info.duty {
            Duty::Active => "active",
            Duty::Cordoned => "cordoned",
            Duty::Draining => "draining",
            Duty::Removed => "removed",
        };
        json!({
            "id": info.id.0, "address": info.address, "zone": info.zone, "weight": info.weight, "alive": info.alive,
            "is_silent": known.is_silent, "duty": duty, "low_space": known.low_space, "sickness": known.sickness.as_ref().map(ToString::to_string),
            "silent_since": silent_ms.filter(|_| !info.alive).map(|silent_ms| rounded(now_ms.saturating_sub(silent_ms))),
            "partitions": load.replicas, "primaries": if info.alive { load.primaries } else { 0 },
            "arriving": known.arriving, "group": known.group,
            "keys": size.map(|size| size.keys), "bytes": size.map(|size| size.bytes),
            "room_bytes": report.and_then(|report| report.room_bytes),
            "requests": memory.map(|memory| memory.traffic.requests(info.id)),
        })
    };
    state.nodes().zip(&facts.nodes).map(node).collect()
}

fn front(front: &Program) -> Value {
    let names: Vec<_> = front.tasks.iter().take(NAMESPACES_MAX).map(|task| &task.name).collect();
    json!({ "address": front.address, "namespaces": names, "count": front.tasks.len(), "usage": front.usage() })
}

/// Lists all tenants, because the page filters and sorts them. After the first message, the page gets only those that have changed.
fn tenants(tasks: &[Task]) -> Vec<Value> {
    let tenant =
        |task: &Task| json!({ "name": task.name, "usage": task.usage.unwrap_or_default(), "absence": task.absence() });
    tasks.iter().filter(|task| task.is_namespace()).map(tenant).collect()
}

/// `current_at` is signed, because it can lie before the beginning of the console's clock.
fn backup(task: &Task, now_ms: u64) -> Value {
    let current_at = task.age_ms.map(|age_ms| rounded(now_ms).cast_signed() - rounded(age_ms).cast_signed());
    json!({ "target": task.name, "current_at": current_at, "is_behind": task.trouble.is_some() })
}

fn traffic(memory: &LeaderMemory) -> Vec<Value> {
    let second = |second: &viewcore::traffic::Second| {
        json!({
            "second": second.at_ms / 1000, "reads": second.reads, "writes": second.writes, "p50_us": second.p50_us,
            "p99_us": second.p99_us,
        })
    };
    memory.traffic.seconds().map(second).collect()
}

/// Rounds to a whole second, so that a time that is recomputed for each update does not look like a change.
fn rounded(ms: u64) -> u64 {
    (ms + 500) / 1000 * 1000
}

#[tonic::async_trait]
impl Console for LeadersService {
    async fn introduce(&self, request: Request<v1::IntroduceRequest>) -> Result<Response<v1::Introduction>, Status> {
        Ok(Response::new(self.introductions.answer(request.into_inner())))
    }

    async fn overview(&self, _: Request<v1::OverviewRequest>) -> Result<Response<v1::OverviewReply>, Status> {
        let reply = match self.leader_memory_now().await {
            Some(memory) => {
                let json = serde_json::to_vec(&self.own_overview(Some(&memory)));
                let json = json.map_err(|error| Status::internal(error.to_string()))?;
                v1::OverviewReply { error: None, json: json.into() }
            }
            None => v1::OverviewReply { error: Some(no_leader()), json: bytes::Bytes::new() },
        };
        Ok(Response::new(reply))
    }
}
