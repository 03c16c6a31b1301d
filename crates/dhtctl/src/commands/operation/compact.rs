//! `node compact`: makes one storage node give the disk space of deleted keys back, and waits until it has.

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

pub(crate) const HELP: &str = "The node copies its keys into a new store while it serves, and needs free space for that. If it ends \
    halfway, nothing is lost. dhtctl doctor says when a compaction would pay.";

const ASK_EVERY: Duration = Duration::from_millis(100);
/// A node may be slow to answer while it opens the new store.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn run(globals: &GlobalFlags, name: &NodeName, cluster: &ClusterFlags) -> Result<Exit, Failure> {
    let (admin, leaders) = (Admin::new(globals, cluster)?, globals.leaders(cluster)?);
    let (node, status) = (admin.node_id(name).await?, admin.status().await?);
    let info = status.nodes.iter().map(|it| &it.info).find(|info| info.id == node);
    let info = info.ok_or_else(|| Failure::usage(format!("there is no node {node}; dhtctl nodes lists them")))?;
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

/// Waits until the compaction has ended.
async fn follow(
    leaders: &Leaders,
    info: &NodeInfo,
    begun: &CompactReply,
    timeout: Duration,
) -> Result<CompactReply, Failure> {
    let (node, mut heard_at) = (info.id, Instant::now());
    let failed = |why: &str| Err(Failure::unavailable(format!("{node} was not compacted: {why}")));
    while heard_at.elapsed() < SILENCE_MAX {
        tokio::time::sleep(ASK_EVERY).await;
        match leaders.compact(info, false, timeout).await {
            Ok(reply) if reply.number < begun.number => return failed("it has restarted; try again"),
            Ok(reply) if !reply.problem.is_empty() => return failed(&reply.problem),
            Ok(reply) if !reply.running => return Ok(reply),
            Ok(_) => heard_at = Instant::now(),
            Err(_) => {}
        }
    }
    Err(Failure::new(Exit::Unknown, format!("{node} no longer answers; see its log")))
}
