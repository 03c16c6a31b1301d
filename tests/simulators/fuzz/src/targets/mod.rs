//! One file for each target. The name of a target is the name of its file.

mod client_requests;
mod etcd_heads;
mod etcd_json;
mod etcd_logs;
mod etcd_snapshots;
mod hidden_records;
mod http_requests;
mod local_files;
mod log_replay;
mod peer_messages;
mod raft_messages;
mod redis_requests;
mod server_answers;
mod store_files;
mod stored_values;
mod transaction_files;
mod viewleader_commands;
mod viewleader_requests;
mod viewleader_snapshots;
mod views;
mod write_ahead_log;

use crate::Target;

/// All targets, ordered by name.
pub const TARGETS: &[Target] = &[
    client_requests::TARGET,
    etcd_heads::TARGET,
    etcd_json::TARGET,
    etcd_logs::TARGET,
    etcd_snapshots::TARGET,
    hidden_records::TARGET,
    http_requests::TARGET,
    local_files::TARGET,
    log_replay::TARGET,
    peer_messages::TARGET,
    raft_messages::TARGET,
    redis_requests::TARGET,
    server_answers::TARGET,
    store_files::TARGET,
    stored_values::TARGET,
    transaction_files::TARGET,
    viewleader_commands::TARGET,
    viewleader_requests::TARGET,
    viewleader_snapshots::TARGET,
    views::TARGET,
    write_ahead_log::TARGET,
];
