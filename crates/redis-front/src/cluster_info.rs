//! What clients for Redis Cluster ask. Every node serves all keys, so each one says that it has all slots.

use crate::arguments::{Arguments, Refusal, unknown_subcommand};
use crate::gateway::Gateway;
use crate::reply::Reply;

const SLOTS: i64 = 16_384;

pub(crate) fn cluster(gateway: &Gateway, mut arguments: Arguments) -> Result<Reply, Refusal> {
    if let Err(denied) = gateway.check_user() {
        return Ok(denied);
    }
    let Ok(status) = gateway.status() else {
        return Err("CLUSTERDOWN no viewleader has accepted this node yet".into());
    };
    let (port, epoch) = (gateway.port(), status.view.epoch.0);
    // The host that the node advertises. ioredis ignores nodes without one.
    let address = status.address().unwrap_or_default();
    let host = address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
    // 40 digits, as clients expect.
    let id = format!("{:032x}{:08x}", status.view.cluster.0, status.node.0);
    let slots = || vec![Reply::Integer(0), Reply::Integer(SLOTS - 1)];
    let word = arguments.option().unwrap_or_default();
    Ok(match word.as_str() {
        "MYID" => Reply::text(id),
        "INFO" => Reply::text(format!(
            "cluster_enabled:1\r\ncluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:1\r\ncluster_size:1\r\n\
             cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n"
        )),
        "NODES" => {
            Reply::text(format!("{id} {host}:{port}@{port} myself,master - 0 0 {epoch} connected 0-{}\n", SLOTS - 1))
        }
        "SLOTS" => {
            let place = vec![Reply::text(host), Reply::Integer(port.into()), Reply::text(id), Reply::List(Vec::new())];
            Reply::List(vec![Reply::List([slots(), vec![Reply::List(place)]].concat())])
        }
        "SHARDS" => {
            let node = Reply::Map(vec![
                ("id", Reply::text(id)),
                ("port", Reply::Integer(port.into())),
                ("ip", Reply::text(host)),
                ("endpoint", Reply::text(host)),
                ("role", Reply::text("master")),
                ("replication-offset", Reply::Integer(0)),
                ("health", Reply::text("online")),
            ]);
            Reply::List(vec![Reply::Map(vec![("slots", Reply::List(slots())), ("nodes", Reply::List(vec![node]))])])
        }
        _ => return Err(unknown_subcommand(&word, "CLUSTER")),
    })
}
