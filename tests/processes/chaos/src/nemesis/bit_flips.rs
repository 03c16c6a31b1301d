//! Flips bits in the files of a stopped server. The server must detect the damage and repair it from other replicas, or
//! refuse to start. In the second case it is replaced by a new node or member.

use super::{FaultContext, node_wipe, viewleader_wipe};
use crate::cluster::{ProcessState, ServerRole, reports_damage};
use crate::error::Error;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::{Incarnation, NodeId};

/// How many files of a storage node are damaged, and how many bytes in each.
const FILES: usize = 2;
const BYTES: usize = 4;
/// The last two frames: the mark of a clean shutdown and the frame before it.
const LAST_FRAMES: usize = 2;
/// How long a server may take to refuse its files, even on a busy machine.
const REFUSES_WITHIN: Duration = Duration::from_secs(60);
/// How long a server is watched after it has been accepted with the damaged files.
const WATCHED_FOR: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The identity that the server loses if it is replaced.
#[derive(Clone, Copy, Debug)]
enum FormerIdentity {
    Node(NodeId),
    Member(u64),
}

struct FlippedBits {
    /// Describes the change for the report.
    description: String,
    /// A flipped byte that the server must notice: it belongs to acknowledged data that is followed by more data.
    vital: Option<String>,
}

pub(super) async fn run(context: &mut FaultContext<'_>, role: ServerRole) -> Result<String, Error> {
    let target = context.choose(Some(role))?;
    let known = match role {
        ServerRole::Storaged => FormerIdentity::Node(node_wipe::await_node_id(context, target, None).await?),
        ServerRole::Viewleader => {
            FormerIdentity::Member(viewleader_wipe::await_member_id(context, target, None).await?)
        }
    };
    context.begin(context.name(target));
    // After a crash, damage at the end of a log could not be told apart from an interrupted write, so the server shuts
    // down cleanly.
    context.cluster.terminate(target).await?;
    context.cluster.expect_damage(target)?;
    let flipped = flip(context, target, role)?;
    let log_length_before = log_text(context, target).len();
    let before = match known {
        FormerIdentity::Node(node) => start_of(context, node).await,
        FormerIdentity::Member(_) => None,
    };
    context.cluster.start_at(target).await?;
    context.cluster.expect_down(&[target], true);
    let notices = |line: &&str| reports_damage(line);
    let what = match refusal(context, target, before).await? {
        None => match log_text(context, target)[log_length_before..].lines().filter(notices).count() {
            0 => match flipped.vital {
                Some(vital) => {
                    let name = context.name(target);
                    return Err(Error::Cluster(format!("{name} did not notice that {vital} was flipped")));
                }
                None => "the server did not need these bytes".to_owned(),
            },
            count => format!("the server noticed the damage ({count} log lines) and repaired it"),
        },
        Some(how) => match known {
            FormerIdentity::Node(old) => {
                format!("the node {how} and was replaced by {}", node_wipe::replace(context, target, old).await?)
            }
            FormerIdentity::Member(old) => {
                format!(
                    "the member {how} and was replaced by member {}",
                    viewleader_wipe::replace(context, target, old).await?
                )
            }
        },
    };
    context.cluster.expect_down(&[target], false);
    context.end();
    Ok(format!("{}; {what}", flipped.description))
}

/// The server's log so far.
fn log_text(context: &FaultContext<'_>, target: usize) -> String {
    // An unreadable log counts as empty.
    let text = std::fs::read(&context.cluster.slot(target).log).unwrap_or_default();
    String::from_utf8_lossy(&text).into_owned()
}

/// The latest start of this node that the viewleaders have accepted.
async fn start_of(context: &mut FaultContext<'_>, node: NodeId) -> Option<Incarnation> {
    let status = context.cluster.leaders().status().await.ok()?;
    status.nodes.iter().find(|there| there.info.id == node).map(|there| there.info.incarnation)
}

/// Waits until the server exits because of its files, and returns how. Returns `None` once the cluster has accepted the
/// server; for a storage node, this means a later start than `before`.
async fn refusal(
    context: &mut FaultContext<'_>,
    target: usize,
    before: Option<Incarnation>,
) -> Result<Option<String>, Error> {
    let began = Instant::now();
    let address = context.cluster.slot(target).address();
    let mut accepted = false;
    loop {
        if context.cluster.process(target)?.state() == ProcessState::Gone {
            return context.cluster.await_end(target, REFUSES_WITHIN).await.map(Some);
        }
        if let Ok(status) = context.cluster.leaders().status().await {
            let is_it = |info: &types::NodeInfo| info.address == address && info.alive;
            let is_node = status.nodes.iter().any(|node| is_it(&node.info) && Some(node.info.incarnation) > before);
            let is_there = |role: &str| role != "unreachable";
            let is_member = status.members.iter().any(|it| it.address == address && is_there(&it.role));
            accepted = is_node || is_member;
        }
        if accepted && began.elapsed() > WATCHED_FOR {
            return Ok(None);
        }
        if began.elapsed() > REFUSES_WITHIN {
            return Err(Error::Cluster(format!("{} neither becomes available nor exits", context.name(target))));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Flips bits in bytes that are in use. For a viewleader only one: two flips could look like an interrupted write at
/// the end of the log, and no other member could restore a lost vote.
fn flip(context: &mut FaultContext<'_>, target: usize, role: ServerRole) -> Result<FlippedBits, Error> {
    let directory = context.cluster.slot(target).data_dir.clone();
    let mut files = Vec::new();
    list(&directory, &mut files)?;
    files.sort();
    context.random.shuffle(&mut files);
    let (files_max, bytes) = match role {
        ServerRole::Storaged => (FILES, BYTES),
        ServerRole::Viewleader => (1, 1),
    };
    let mut flipped_files = Vec::new();
    let mut vital = None;
    for path in files {
        if flipped_files.len() == files_max {
            break;
        }
        let content = fs::read(&path).map_err(Error::file(&path))?;
        let name = path.strip_prefix(&directory).unwrap_or(&path).display().to_string();
        let needed = wal::frame_positions(&content).unwrap_or_default();
        // Small files have a checksum of their whole content.
        let is_checked_whole = content.starts_with(b"ringleader");
        // Zeros are mostly space that has not been used yet.
        let written: Vec<usize> = match (role, needed.is_empty()) {
            (ServerRole::Viewleader, false) => {
                needed.iter().cloned().flatten().filter(|at| content[*at] != 0).collect()
            }
            _ => (0..content.len()).filter(|at| content[*at] != 0).collect(),
        };
        if written.is_empty() {
            continue;
        }
        let file = OpenOptions::new().write(true).open(&path).map_err(Error::file(&path))?;
        for _ in 0..bytes {
            let at = written[context.random.below(written.len())];
            let flipped = content[at] ^ (1 << context.random.below(8));
            file.write_all_at(&[flipped], at as u64).map_err(Error::file(&path))?;
            // After the last frames there is no data that would reveal the damage.
            let is_followed = needed.iter().rev().skip(LAST_FRAMES).any(|frame| frame.contains(&at));
            if is_followed || is_checked_whole {
                vital = Some(format!("byte {at} of {name}"));
            }
        }
        flipped_files.push(format!("{bytes} of {} bytes in {name}", written.len()));
    }
    match flipped_files.is_empty() {
        true => Err(Error::NotLanded("the server had not written anything".to_owned())),
        false => Ok(FlippedBits { description: format!("flipped {}", flipped_files.join(" and ")), vital }),
    }
}

/// Lists all files that the server will read. This leaves out the lock, temporary files, recycled log segments, and
/// stores that were put aside or replaced because of damage.
fn list(directory: &Path, files: &mut Vec<PathBuf>) -> Result<(), Error> {
    for entry in fs::read_dir(directory).map_err(Error::file(directory))? {
        let path = entry.map_err(Error::file(directory))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == "LOCK"
            || name.contains(".quarantine-")
            || [".new", ".spare", ".replaced", "rebuilding", "previous"].iter().any(|end| name.ends_with(end))
        {
            continue;
        }
        if path.is_dir() {
            list(&path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
