//! `recover --new-viewleader`: founds a new group from the disks of the storage nodes. P33 (a new group).

use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::connection::tokens::fingerprint_text;
use crate::terminal::output::{self, counted, node_list, partition_list, print};
use crate::terminal::question;
use daemon::{Exit, Failure, new_authority};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use storaged::StoppedNode;
use types::access::{ANYONE, Permission, Users};
use types::{ClusterId, ProtocolLevel};
use viewleader::{NewGroup, NodeSummary, Refounding, ReplicaSummary};

const FORMAT: u32 = ProtocolLevel::NEWEST.format();
/// Far more than the largest view and all users.
const SUMMARY_BYTES_MAX: u64 = 256 << 20;
const LIVING_GROUP_ANSWER_MAX: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct SummaryFile {
    /// Also says which protocol level the summary's view has.
    format: u32,
    is_encrypted: bool,
    summary: NodeSummary,
    /// Of the fields before it.
    crc32c: u32,
}

impl SummaryFile {
    fn new(summary: NodeSummary, is_encrypted: bool) -> SummaryFile {
        let file = SummaryFile { format: summary.view.level.format(), is_encrypted, summary, crc32c: 0 };
        SummaryFile { crc32c: file.checksum(), ..file }
    }

    fn of_directory(path: &Path) -> Result<SummaryFile, Failure> {
        let stopped = StoppedNode::open(path)?;
        if stopped.is_stale {
            let why = format!(
                "{} is a stale copy of {}; name its newest directory, or leave it out",
                path.display(),
                stopped.node
            );
            return Err(Failure::new(Exit::Denied, why));
        }
        let replicas = stopped.replicas().map(|it| {
            (
                it.partition,
                ReplicaSummary { last: it.last, is_damaged: it.damage.is_some(), damage_noted: it.damage.flatten() },
            )
        });
        let (version_offset, tokens_retired) = stopped.first_numbers()?;
        let summary = NodeSummary {
            node: stopped.node,
            incarnation: stopped.last_start,
            key: stopped.key,
            view: stopped.view.as_ref().clone(),
            users: stopped.users()?,
            version_offset,
            tokens_retired,
            replicas: replicas.collect(),
        };
        Ok(SummaryFile::new(summary, stopped.is_encrypted))
    }

    fn read(path: &Path) -> Result<SummaryFile, Failure> {
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        if path.is_dir() {
            return SummaryFile::of_directory(path);
        }
        let (shown, mut text) = (path.display(), Vec::new());
        let read = std::fs::File::open(path).and_then(|file| file.take(SUMMARY_BYTES_MAX).read_to_end(&mut text));
        read.map_err(|error| Failure::usage(format!("cannot read {shown}: {error}; check --from")))?;
        if serde_json::from_slice(&text).is_ok_and(|Format { format }| format > FORMAT) {
            return Err(Failure::usage(format!("{shown} was written by a newer dhtctl; use that one")));
        }
        let file = serde_json::from_slice::<SummaryFile>(&text).ok().filter(|file| file.checksum() == file.crc32c);
        let mut file = file.ok_or_else(|| {
            Failure::usage(format!("{shown} is no complete summary; write it with dhtctl recover --summarise"))
        })?;
        file.summary.view.level = ProtocolLevel::of_format(file.format);
        Ok(file)
    }

    fn checksum(&self) -> u32 {
        let content = serde_json::to_vec(&(self.is_encrypted, &self.summary)).unwrap_or_default();
        crc32c::crc32c_append(ProtocolLevel::of_format(self.format).0, &content)
    }
}

pub(super) fn print_summary(data_dir: &Path) -> Result<Exit, Failure> {
    let text = serde_json::to_string(&SummaryFile::of_directory(data_dir)?);
    output::line(&text.map_err(|error| Failure::bug(error.to_string()))?)?;
    Ok(Exit::Done)
}

pub(super) async fn found(
    globals: &GlobalFlags,
    flags: &ClusterFlags,
    (data_dir, address): (&Path, &str),
    from: &[PathBuf],
    yes: bool,
) -> Result<Exit, Failure> {
    let to_failure = |error: viewleader::Error| Failure::new(error.exit(), error.to_string());
    let files = from.iter().map(|path| SummaryFile::read(path)).collect::<Result<Vec<_>, _>>()?;
    let is_encrypted = files.iter().any(|file| file.is_encrypted);
    let summaries: Vec<NodeSummary> = files.into_iter().map(|file| file.summary).collect();
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let refounding = Refounding::new(&summaries, now_ms).map_err(|why| Failure::usage(format!("--from: {why}")))?;
    let cluster = refounding.state.cluster();
    check_group_is_gone(globals, flags, cluster).await?;
    let group = NewGroup::prepare(data_dir, address).map_err(to_failure)?;
    output::note(&consequences(&refounding, summaries.len(), is_encrypted));
    if !yes {
        question::confirm(
            "What is lost stays lost, even if the nodes return. ",
            if refounding.at_risk.is_empty() { "found a new group" } else { "accept lost writes" },
            "recovered",
        )?;
    }

    let (mut authority, mut about_authority) = (None, String::new());
    if is_encrypted {
        let (directory, operator) = (globals.identity_directory()?, operator(&refounding.state.users));
        let created = new_authority::create_for(&directory, cluster, operator).await?;
        about_authority = format!(
            "\nthe new authority is in {}, with certificates for this host and for the user {operator}; every storage node \
             needs a new certificate, see docs/operate/operations.md\n\
             in every token, also those of etcd fronts, replace the part after the dot by {}",
            directory.path().display(),
            fingerprint_text(tls::fingerprint(created.certificate()))
        );
        authority = Some(created);
    }
    let (epoch, missing, at_risk) = (refounding.state.epoch(), refounding.missing.clone(), refounding.at_risk.clone());
    let member = group.found(refounding, authority.as_ref()).await.map_err(to_failure)?;
    print(
        globals.output,
        || {
            format!(
                "founded a new group in {}: start a viewleader there with --advertise {address} and without --peers, then the \
                 storage nodes, then more viewleaders with --join{about_authority}",
                data_dir.display()
            )
        },
        || {
            json!({
                "member": member, "address": address, "epoch": epoch.0, "encrypted": is_encrypted,
                "missing": missing.iter().map(|node| node.0).collect::<Vec<_>>(),
                "may_be_lost": at_risk.iter().map(|partition| partition.0).collect::<Vec<_>>(),
            })
        },
        || vec![member.to_string()],
    )
}

/// Two groups of one cluster would both name primaries. No answer proves nothing, so the operator has to confirm it, too.
async fn check_group_is_gone(globals: &GlobalFlags, flags: &ClusterFlags, cluster: ClusterId) -> Result<(), Failure> {
    let Ok(leaders) = globals.leaders(flags) else { return Ok(()) };
    match tokio::time::timeout(LIVING_GROUP_ANSWER_MAX, leaders.status_without_majority()).await {
        Ok(Ok(status)) if status.cluster == cluster && !status.members.is_empty() => Err(Failure::new(
            Exit::Denied,
            "a viewleader of this cluster is still running; if it has no majority, stop it and use --last-viewleader",
        )),
        _ => Ok(()),
    }
}

/// Who gets the first certificate.
fn operator(users: &Users) -> &str {
    let operators = users.iter().filter(|user| user.name != ANYONE && user.permissions.allow(Permission::Operate, b""));
    operators.min_by_key(|user| user.name != "admin").map_or("admin", |user| &user.name)
}

fn consequences(refounding: &Refounding, nodes: usize, is_encrypted: bool) -> String {
    let Refounding { state, found, missing, at_risk, .. } = refounding;
    let writes = match (&missing[..], &at_risk[..]) {
        ([], []) => "No storage node is missing, so every acknowledged write is kept.".to_owned(),
        (_, []) => format!(
            "Missing: {}. The others have every acknowledged write, but may lack the last changes of users and nodes.",
            node_list(missing)
        ),
        _ => format!(
            "Missing: {}. Acknowledged writes to {} ({}) may be only there, and may be LOST even if the nodes return.\n\
             Add them to --from if you can.",
            node_list(missing),
            counted(at_risk.len(), "partition"),
            partition_list(at_risk)
        ),
    };
    let certificates = if is_encrypted { "\nThe cluster gets a new authority, so all certificates end." } else { "" };
    format!(
        "The disks of {} know epoch {} of cluster {}, with {}.\n{writes}\n\n\
         All leases and locks end, and keys that depend on a lease are deleted.\n\
         replace-after, moves-per-node, group-size and the weights set with dhtctl return to their defaults, and paused moves go on.{certificates}\n\n\
         If any viewleader still has its disk, use --last-viewleader instead. Never start an old one after this.",
        counted(nodes, "storage node"),
        found.0,
        state.cluster(),
        counted(state.users.iter().len(), "user"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{DirectoryKey, FencingToken, Incarnation, NodeId, PartitionCount, View};

    /// Guards against a new group that loses the protocol level, because the JSON of a view doesn't contain it.
    #[test]
    fn a_summary_keeps_the_protocol_level() {
        let path = tempfile::NamedTempFile::new().unwrap();
        for level in [ProtocolLevel::V0_7, ProtocolLevel::V0_8] {
            let summary = NodeSummary {
                node: NodeId(1),
                incarnation: Incarnation(1),
                key: DirectoryKey(1),
                view: View { level, ..View::new(ClusterId(7), PartitionCount::new(1).unwrap(), 1) },
                users: Users::default(),
                version_offset: 0,
                tokens_retired: FencingToken(0),
                replicas: Default::default(),
            };
            std::fs::write(&path, serde_json::to_vec(&SummaryFile::new(summary.clone(), false)).unwrap()).unwrap();
            assert_eq!(SummaryFile::read(path.path()).unwrap().summary, summary);
        }
    }
}
