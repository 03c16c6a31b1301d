//! What the doctor finds wrong, and what to do about it.

use crate::terminal::output::counted;
use bytesize::ByteSize;
use client::{ClusterStatus, CompactReply, Examination, Examined};
use daemon::{Exit, Failure};
use std::collections::BTreeMap;
use types::NodeId;
use types::limits::PARTITIONS_MAX;

/// Clocks that differ by more cause refused requests.
const CLOCKS_APART_MAX_MS: i64 = 1_000;
/// A disk with less free space, in percent, is worth a remark, and with even less it is a problem.
const DISK_FREE_LOW: u64 = 10;
const DISK_FREE_MIN: u64 = 5;
/// A fresh store takes up to this many times its keys and values, with some bytes more for each key.
const STORE_TIMES_CONTENT: u64 = 3;
const KEY_OVERHEAD_BYTES: u64 = 64;
const UNUSED_BYTES_MIN: u64 = 64 << 20;
/// A good disk needs less than the first time, and every write of a client waits for it.
const FSYNC_SLOW_US: u32 = 20_000;
const FSYNC_MAX_US: u32 = 500_000;
/// Each client, peer and file of the storage engine needs one.
const OPEN_FILES_ENOUGH: u64 = 4_096;
/// Certificates are renewed after half of their time.
const CERTIFICATE_LEFT_MIN_PERCENT: u64 = 25;
/// With fewer partitions for each node, one more is a quarter more requests.
const PARTITIONS_PER_NODE_MIN: usize = 4;
const PARTITIONS_PER_NODE_GOOD: usize = 16;
const DAY_S: u64 = 24 * 3600;

pub(super) struct Facts {
    /// Or why the viewleaders don't know it.
    pub(super) status: Result<ClusterStatus, String>,
    pub(super) servers: Vec<Server>,
    /// Of the storage nodes that have told theirs.
    pub(super) stores: BTreeMap<NodeId, CompactReply>,
    pub(super) now_s: u64,
}

pub(super) struct Server {
    pub(super) name: String,
    pub(super) address: String,
    /// Or why there is no answer.
    pub(super) answer: Result<Examined, Failure>,
}

pub(super) struct Finding {
    pub(super) what: String,
    pub(super) advice: String,
    /// Otherwise it is a remark.
    pub(super) is_wrong: bool,
}

fn wrong(what: String, advice: impl Into<String>) -> Finding {
    Finding { what, advice: advice.into(), is_wrong: true }
}

pub(super) fn note(what: String, advice: impl Into<String>) -> Finding {
    Finding { what, advice: advice.into(), is_wrong: false }
}

pub(super) struct Check {
    /// Scripts rely on it.
    pub(super) name: &'static str,
    pub(super) summary: String,
    pub(super) findings: Vec<Finding>,
}

impl Check {
    pub(super) fn is_passed(&self) -> bool {
        !self.findings.iter().any(|finding| finding.is_wrong)
    }
}

pub(super) fn all(facts: &Facts) -> Vec<Check> {
    let answers: Vec<(&Server, &Examined)> =
        facts.servers.iter().filter_map(|server| Some((server, server.answer.as_ref().ok()?))).collect();
    let of_each = |check: fn(&Server, &Examination) -> Option<Finding>| {
        answers.iter().filter_map(|(server, examined)| check(server, &examined.examination)).collect()
    };
    let greatest = |number: fn(&Examination) -> u64| answers.iter().map(|(_, it)| number(&it.examination)).max();
    let slowest_ms = greatest(|it| it.fsync_us.into()).unwrap_or_default() as f64 / 1000.0;
    let least_free = answers.iter().filter_map(|(_, it)| free_percent(&it.examination)).min();
    vec![
        Check {
            name: "servers",
            summary: format!("{} of {} answer", answers.len(), counted(facts.servers.len(), "server")),
            findings: facts.servers.iter().filter_map(unanswered).collect(),
        },
        cluster(&facts.status),
        detours(&facts.servers, &answers),
        clocks(&answers),
        Check {
            name: "disk-space",
            summary: least_free.map_or("unknown".to_owned(), |free| format!("at least {free} % free")),
            findings: of_each(disk_space),
        },
        Check {
            name: "disk-speed",
            summary: format!("a small write takes up to {slowest_ms:.1} ms"),
            findings: of_each(disk_speed),
        },
        versions(&answers),
        certificates(&answers, facts.now_s),
        Check {
            name: "open-files",
            summary: format!("up to {} in use", greatest(|it| it.open_files).unwrap_or_default()),
            findings: of_each(open_files),
        },
        Check {
            name: "unused-space",
            summary: format!("the stores take {}", ByteSize(facts.stores.values().map(|it| it.store_bytes).sum())),
            findings: facts.stores.iter().filter_map(|(node, store)| unused_space(*node, store)).collect(),
        },
    ]
}

/// A compaction pays if it gives back half of the store, and more than a little.
fn unused_space(node: NodeId, store: &CompactReply) -> Option<Finding> {
    let needed = STORE_TIMES_CONTENT * (store.content_bytes + store.keys * KEY_OVERHEAD_BYTES);
    let (takes, content) = (ByteSize(store.store_bytes), ByteSize(store.content_bytes));
    let what = format!("the store of {node} takes {takes} for {content} of keys and values");
    let pays = store.store_bytes.saturating_sub(needed) > needed.max(UNUSED_BYTES_MIN);
    pays.then(|| note(what, format!("dhtctl node compact {node} gives most of that back")))
}

fn unanswered(server: &Server) -> Option<Finding> {
    let Failure { exit, message: why } = server.answer.as_ref().err()?;
    let what = format!("{} at {}: {why}", server.name, server.address);
    let advice = if *exit == Exit::Denied {
        "use the token of an operator, in DHT_TOKEN or with --context"
    } else {
        "start it, or check the network between this machine and that one"
    };
    Some(wrong(what, advice))
}

/// The viewleaders know best what is wrong with the cluster as a whole.
fn cluster(status: &Result<ClusterStatus, String>) -> Check {
    let (summary, findings) = match status {
        Err(why) => {
            let advice = "start viewleaders until more than half of them run. Until then, reads and writes continue, but no \
                          failed node is replaced";
            ("unknown".to_owned(), vec![wrong(why.clone(), advice)])
        }
        Ok(status) => {
            let verdict = Some(&status.verdict).filter(|verdict| verdict.level != "fine").map(|verdict| {
                let command =
                    if verdict.command.is_empty() { String::new() } else { format!(" `{}`.", verdict.command) };
                let advice = format!("{}{command} {}", verdict.advice, verdict.afterwards).trim_end().to_owned();
                wrong(format!("{} {}", verdict.sentence, verdict.meaning), advice)
            });
            let alarms = status.alarms.iter().map(|alarm| wrong(alarm.clone(), "see dhtctl status"));
            let notices = status.notices.iter().map(|notice| note(notice.clone(), "see dhtctl status"));
            let lost = status.without_quorum.len();
            let partitions = counted(status.partition_count as usize, "partition");
            let summary = match lost {
                0 if status.has_map => format!("all {partitions} have a majority"),
                0 => "partitions are not assigned yet".to_owned(),
                _ => format!("{lost} of {partitions} have lost their majority"),
            };
            (summary, verdict.into_iter().chain(alarms).chain(notices).chain(outgrown_partitions(status)).collect())
        }
    };
    Check { name: "cluster", summary, findings }
}

/// The number of partitions is fixed, so the only cure is a new cluster.
fn outgrown_partitions(status: &ClusterStatus) -> Option<Finding> {
    let nodes = status.nodes.iter().filter(|node| !node.info.duty.leaves()).count();
    let partitions = status.partition_count as usize;
    (nodes > status.replication as usize && partitions < PARTITIONS_PER_NODE_MIN * nodes).then(|| {
        let what = format!(
            "{nodes} nodes have outgrown {}: their shares of data and requests are uneven",
            counted(partitions, "partition")
        );
        let enough = (PARTITIONS_PER_NODE_GOOD * nodes).next_power_of_two().min(PARTITIONS_MAX as usize);
        note(what, format!("before you add nodes, restore a backup into a new cluster with --partitions {enough}"))
    })
}

/// Clients don't notice a partial network cut with a detour, so nothing else would make anyone repair it.
fn detours(servers: &[Server], answers: &[(&Server, &Examined)]) -> Check {
    let name = |address: &str| match servers.iter().find(|server| server.address == address) {
        Some(server) => format!("{} at {address}", server.name),
        None => address.to_owned(),
    };
    let mut findings = Vec::new();
    for (server, examined) in answers {
        findings.extend(examined.examination.detours.iter().map(|detour| {
            let what = format!("{} reaches {} only through {}", server.name, name(&detour.target), name(&detour.relay));
            wrong(what, "repair the network or the firewall between the first two")
        }));
    }
    let summary = match findings.len() {
        0 => "no connection takes a detour".to_owned(),
        count => format!("{} around a network cut", counted(count, "detour")),
    };
    Check { name: "detours", summary, findings }
}

fn clocks(answers: &[(&Server, &Examined)]) -> Check {
    // What is certain in spite of the time that the answers took.
    let earliest = answers.iter().min_by_key(|(_, it)| it.clock_ahead_ms + it.clock_error_ms);
    let latest = answers.iter().max_by_key(|(_, it)| it.clock_ahead_ms - it.clock_error_ms);
    let (mut apart_ms, mut findings) = (0, Vec::new());
    if let (Some((behind, early)), Some((ahead, late))) = (earliest, latest) {
        apart_ms = (late.clock_ahead_ms - late.clock_error_ms) - (early.clock_ahead_ms + early.clock_error_ms);
        if apart_ms > CLOCKS_APART_MAX_MS {
            findings.push(wrong(
                format!(
                    "the clock of {} is {:.1} s ahead of that of {}",
                    ahead.name,
                    apart_ms as f64 / 1000.0,
                    behind.name
                ),
                "synchronise the clocks, for example with chrony. Servers use the time of most hosts; if most are wrong, keys with a TTL expire early or late",
            ));
        }
        let here_ms = early.clock_ahead_ms.abs() - early.clock_error_ms;
        if findings.is_empty() && here_ms > CLOCKS_APART_MAX_MS {
            let what = format!("this machine's clock differs from the servers' by {:.1} s", here_ms as f64 / 1000.0);
            findings.push(note(what, "synchronise it, for example with chrony"));
        }
    }
    Check { name: "clocks", summary: format!("at most {} ms apart", apart_ms.max(0)), findings }
}

fn free_percent(examination: &Examination) -> Option<u64> {
    (examination.disk_bytes > 0).then(|| examination.disk_free_bytes.saturating_mul(100) / examination.disk_bytes)
}

fn disk_space(server: &Server, examination: &Examination) -> Option<Finding> {
    let percent = free_percent(examination).filter(|percent| *percent < DISK_FREE_LOW)?;
    let free = ByteSize(examination.disk_free_bytes);
    let what =
        format!("{}: {percent} % of the fullest disk under {} is free, {free}", server.name, examination.data_dir);
    let advice = "free some space there, or add a storage node: dhtctl add_server. A full node takes no new values";
    Some(if percent < DISK_FREE_MIN { wrong(what, advice) } else { note(what, advice) })
}

fn disk_speed(server: &Server, examination: &Examination) -> Option<Finding> {
    let (name, directory) = (&server.name, &examination.data_dir);
    if !examination.fsync_error.is_empty() {
        let what = format!("{name} cannot write to {directory}: {}", examination.fsync_error);
        return Some(wrong(what, "check the disk, its free space and the permissions of the directory"));
    }
    if examination.fsync_us <= FSYNC_SLOW_US {
        return None;
    }
    let what = format!("{name}: a small write to {directory} takes {:.0} ms", f64::from(examination.fsync_us) / 1000.0);
    let advice = "every write of a client waits for this: use an SSD, and keep other busy programs off that disk";
    Some(if examination.fsync_us > FSYNC_MAX_US { wrong(what, advice) } else { note(what, advice) })
}

fn versions(answers: &[(&Server, &Examined)]) -> Check {
    let mut by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (server, examined) in answers {
        by_version.entry(&examined.examination.version).or_default().push(&server.name);
    }
    let list = |(version, names): (&&str, &Vec<&str>)| format!("{version} on {}", names.join(", "));
    let findings = match by_version.len() {
        0 | 1 => Vec::new(),
        _ => {
            let versions: Vec<String> = by_version.iter().map(list).collect();
            vec![note(format!("the servers run different versions: {}", versions.join("; ")), "finish the upgrade")]
        }
    };
    Check { name: "versions", summary: by_version.keys().copied().collect::<Vec<_>>().join(", "), findings }
}

fn certificates(answers: &[(&Server, &Examined)], now_s: u64) -> Check {
    let expiring = answers.iter().filter(|(_, it)| it.examination.certificate_expires_s > 0);
    let left = |it: &Examination| it.certificate_expires_s.saturating_sub(now_s);
    let summary = match expiring.clone().map(|(_, it)| left(&it.examination)).min() {
        None => "connections are not encrypted".to_owned(),
        Some(left_s) => format!("valid for at least {}", counted((left_s / DAY_S) as usize, "day")),
    };
    let finding = |(server, it): &(&Server, &Examined)| {
        let (left_s, it) = (left(&it.examination), &it.examination);
        let whole_s = it.certificate_expires_s.saturating_sub(it.certificate_issued_s);
        (left_s * 100 < whole_s * CERTIFICATE_LEFT_MIN_PERCENT).then(|| {
            let left = counted((left_s / DAY_S) as usize, "day");
            wrong(
                format!("the certificate of {} expires in {left}, and was not renewed", server.name),
                "the server renews it by itself if it reaches the viewleaders: look into its log, and restart it",
            )
        })
    };
    Check { name: "certificates", summary, findings: expiring.filter_map(finding).collect() }
}

fn open_files(server: &Server, examination: &Examination) -> Option<Finding> {
    let Examination { open_files, open_files_max, .. } = *examination;
    let what = format!("{} has {open_files} files and connections open, and may have {open_files_max}", server.name);
    let advice = "raise the limit: LimitNOFILE=65536 in its systemd unit, or ulimit -n 65536 before it starts";
    if open_files_max == 0 {
        None
    } else if open_files.saturating_mul(10) > open_files_max.saturating_mul(7) {
        Some(wrong(what, advice))
    } else {
        (open_files_max < OPEN_FILES_ENOUGH).then(|| note(what, advice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::inspection::status::tests::status;

    fn healthy() -> Examination {
        Examination {
            program: "storaged".into(),
            version: "1.0.0".into(),
            data_dir: "/data".into(),
            disk_free_bytes: 50,
            disk_bytes: 100,
            fsync_us: 900,
            open_files: 90,
            open_files_max: 65_536,
            certificate_issued_s: 1_000,
            certificate_expires_s: 1_000 + 90 * DAY_S,
            ..Examination::default()
        }
    }

    fn server(name: &str, examination: Examination, clock_ahead_ms: i64) -> Server {
        let answer = Ok(Examined { examination, clock_ahead_ms, clock_error_ms: 5 });
        Server { name: name.into(), address: "h:1".into(), answer }
    }

    fn all_right() -> ClusterStatus {
        let verdict = client::Verdict { level: "fine".into(), ..Default::default() };
        ClusterStatus { verdict, alarms: vec![], ..status() }
    }

    fn wrong_checks(servers: Vec<Server>, now_s: u64) -> Vec<&'static str> {
        let status = all_right();
        let checks = all(&Facts { status: Ok(status), servers, stores: BTreeMap::new(), now_s });
        checks.into_iter().filter(|check| !check.is_passed()).map(|check| check.name).collect()
    }

    /// Guards against a doctor that is silent about a notice, or fails because of one.
    #[test]
    fn a_notice_is_a_remark() {
        let check = cluster(&Ok(ClusterStatus { notices: vec!["n4 has no zone".into()], ..all_right() }));
        assert!(check.is_passed() && check.findings.iter().any(|finding| finding.what == "n4 has no zone"));
    }

    /// Guards against advice to copy a store for nothing.
    #[test]
    fn a_compaction_is_advised_only_where_it_pays() {
        let pays = |store_mib: u64, content_mib: u64| {
            let (store_bytes, content_bytes) = (store_mib << 20, content_mib << 20);
            let store = CompactReply { store_bytes, content_bytes, keys: content_mib * 1_000, ..Default::default() };
            unused_space(NodeId(1), &store).is_some()
        };
        assert!(pays(178, 0) && pays(10_000, 1_000));
        assert!(!pays(30, 0) && !pays(4_000, 1_000));
    }

    /// Guards against a problem that the doctor misses, and against alarms about a healthy cluster.
    #[test]
    fn each_problem_is_found_by_its_check() {
        let one = |change: fn(&mut Examination)| {
            let mut examination = healthy();
            change(&mut examination);
            wrong_checks(vec![server("n1", healthy(), 0), server("n2", examination, 40)], 2_000)
        };
        assert_eq!(one(|_| {}), [""; 0]);
        assert_eq!(one(|it| it.disk_free_bytes = 4), ["disk-space"]);
        assert_eq!(one(|it| it.fsync_us = 600_000), ["disk-speed"]);
        assert_eq!(one(|it| it.fsync_error = "no space".into()), ["disk-speed"]);
        assert_eq!(one(|it| it.detours.push(Default::default())), ["detours"]);
        assert_eq!(one(|it| it.open_files = 60_000), ["open-files"]);
        assert_eq!(one(|it| it.version = "1.1.0".into()), [""; 0], "an upgrade is nothing wrong");
        assert_eq!(wrong_checks(vec![server("n1", healthy(), 0)], 80 * DAY_S), ["certificates"]);
        let clocks = vec![server("n1", healthy(), -700), server("n2", healthy(), 700)];
        assert_eq!(wrong_checks(clocks, 2_000), ["clocks"]);
        let silent = Server {
            name: "n3".into(),
            address: "h:3".into(),
            answer: Err(Failure::new(Exit::Unavailable, "connection refused")),
        };
        assert_eq!(wrong_checks(vec![silent], 2_000), ["servers"]);
        let without =
            all(&Facts { status: Err("no leader".into()), servers: vec![], stores: BTreeMap::new(), now_s: 0 });
        assert!(without.iter().any(|check| check.name == "cluster" && !check.is_passed()));
    }
}
