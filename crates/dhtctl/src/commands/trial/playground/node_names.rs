//! Calls storage nodes as `dhtctl status` does.
//!
//! A node gets its ID, such as `n1`, only when it registers. Its directory and its log exist before that, under a name such as `s3`.
//! So `n1.log` is a link to `s3.log`.

use super::cluster_file::{ClusterFile, Process, Role};
use std::path::Path;
use types::{NodeId, View};

fn node_id(process: &Process, view: &View) -> Option<NodeId> {
    let at_its_address = view.nodes.values().filter(|node| node.address == process.grpc);
    at_its_address.map(|node| node.id).max().filter(|_| process.role == Role::Storaged)
}

pub(super) fn name_for_people(process: &Process, view: &View) -> String {
    match process.role {
        Role::Viewleader | Role::Etcd => process.name.clone(),
        Role::Storaged => node_id(process, view).map_or_else(|| process.grpc.clone(), |node| node.to_string()),
    }
}

/// The name of the process's log: the link, if there is one.
pub(super) fn log_name(process: &Process, view: &View, directory: &Path) -> String {
    let own = format!("{}.log", process.name);
    let link = node_id(process, view).map(|node| format!("{node}.log"));
    link.filter(|link| directory.join(link).read_link().is_ok_and(|target| target == Path::new(&own))).unwrap_or(own)
}

/// Gives each registered node its link. A link that exists stays: a new process at a removed node's address must not take it.
pub(super) fn link_logs(cluster: &ClusterFile, view: &View, directory: &Path) {
    for process in &cluster.processes {
        if let Some(node) = node_id(process, view) {
            let (log, link) = (format!("{}.log", process.name), directory.join(format!("{node}.log")));
            // On a file system without links, the table names the log itself.
            let _exists_or_unsupported = std::os::unix::fs::symlink(log, link);
        }
    }
}
