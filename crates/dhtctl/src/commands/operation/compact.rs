//! `node compact`: makes one storage node give the disk space of deleted keys back, and waits until it serves again.

use crate::connection::admin::Admin;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers::NodeName;
use crate::terminal::output::{self, print};
use client::{CompactReply, Leaders};
use daemon::{Exit, Failure};
use serde_json::json;
use std::time::{Duration, Instant};
use types::NodeInfo;

pub(crate) const HELP: &str = "The node stops, copies its store, and starts again under the same process ID. It needs free space for \
    the copy. The other replicas serve meanwhile, and the command refuses if they could not. With fewer than three replicas, \
    the node's keys are unavailable for that time.\n\n\
    If the node ends halfway, nothing is lost. dhtctl doctor says when a compaction would pay.";

const ASK_EVERY: Duration = Duration::from_millis(100);
/// The node may be away for a minute, and for as long as a slow disk takes to copy its store.
const AWAY_MIN: Duration = Duration::from_secs(60);
const COPIED_BYTES_PER_SECOND: u64 = 1 << 20;

pub(crate) async fn run(globals: &GlobalFlags, name: &NodeName, cluster: &ClusterFlags) -> Result<Exit, Failure> {
    let (admin, leaders) = (Admin::new(globals, cluster)?, globals.leaders(cluster)?);
    let (node, status) = (admin.node_id(name).await?, admin.status().await?);
    let info = status.nodes.iter().map(|it| &it.info).find(|info| info.id == node);
    let info = info.ok_or_else(|| Failure::usage(format!("there is no node {node}; dhtctl nodes lists them")))?;
    if status.replication < 3 {
        output::note(&format!("with fewer than three replicas, the keys of {node} are unavailable until it is back"));
    }
    let before = leaders.compact(info, true, globals.timeout).await.map_err(|error| {
        let Failure { exit, message } = to_failure(error);
        Failure::new(exit, format!("{node} was not compacted: {message}"))
    })?;
    let after = follow(&leaders, info, &before, globals.timeout).await?;
    let (before, after) = (before.store_bytes, after.store_bytes);
    print(
        globals.output,
        || format!("compacted {node}: its store takes {} instead of {}", output::bytes(after), output::bytes(before)),
        || json!({ "node": node.0, "bytes_before": before, "bytes_after": after }),
        || vec![after.to_string()],
    )
}

/// Waits until the node is back and has caught up, so that the next one can be compacted.
async fn follow(
    leaders: &Leaders,
    info: &NodeInfo,
    begun: &CompactReply,
    timeout: Duration,
) -> Result<CompactReply, Failure> {
    let patience = AWAY_MIN + Duration::from_secs(begun.store_bytes / COPIED_BYTES_PER_SECOND);
    let (node, started) = (info.id, Instant::now());
    let failed = |why: &str| Err(Failure::unavailable(format!("{node} was not compacted: {why}")));
    while started.elapsed() < patience {
        tokio::time::sleep(ASK_EVERY).await;
        // The node may have another port after its restart.
        let moved = leaders.view().await.ok().and_then(|view| view.nodes.get(&node).cloned());
        match leaders.compact(moved.as_ref().unwrap_or(info), false, timeout).await {
            Ok(reply) if reply.number < begun.number => return failed("it has restarted before it began; try again"),
            Ok(reply) if !reply.problem.is_empty() => return failed(&reply.problem),
            Ok(reply) if !reply.running && reply.caught_up => return Ok(reply),
            Ok(_) | Err(_) => {}
        }
    }
    let why = format!("{node} is not back and up to date after {}; see its log", output::whole_seconds(patience));
    Err(Failure::new(Exit::Unknown, why))
}
