//! What clients for Redis Cluster ask. Every node serves all keys, so each one says that it has all slots. It names the others as
//! its replicas: a client that loses it asks one of them, and hears the same from that one.

use crate::arguments::{Arguments, Refusal, unknown_subcommand};
use crate::gateway::Gateway;
use crate::reply::Reply;
use dispatcher::Status;

const SLOTS: i64 = 16_384;
/// Some clients connect to every node that they hear of.
const MEMBERS_MAX: usize = 9;

struct Member {
    /// 40 digits, as clients expect.
    id: String,
    /// The host that the node advertises. ioredis ignores nodes without one.
    host: String,
    port: u16,
    is_own: bool,
}

/// This node, and then the living ones that follow it and have a Redis port.
fn members(gateway: &Gateway, Status { node: own, view, .. }: &Status) -> Vec<Member> {
    let mut peers = gateway.peers();
    peers.retain(|peer| view.nodes.get(&peer.node).is_some_and(|node| node.alive));
    peers.sort_by_key(|peer| (peer.node < *own, peer.node));
    let others = peers.into_iter().filter_map(|peer| Some((peer.node, peer.redis_port?)));
    let members = [(*own, gateway.settings.port)].into_iter().chain(others).map(|(node, port)| {
        let address = view.nodes.get(&node).map_or("", |node| &node.address);
        let host = address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']'])).to_owned();
        Member { id: format!("{:032x}{:08x}", view.cluster.0, node.0), host, port, is_own: node == *own }
    });
    members.take(MEMBERS_MAX).collect()
}

/// `library` is the name that the client has given with `CLIENT SETINFO`.
pub(crate) fn cluster(gateway: &Gateway, library: &[u8], mut arguments: Arguments) -> Result<Reply, Refusal> {
    if let Err(denied) = gateway.check_user() {
        return Ok(denied);
    }
    // StackExchange.Redis asks every server, and after any answer it refuses commands over several slots.
    if library.starts_with(b"SE.Redis") {
        return Err("ERR This instance has cluster support disabled".into());
    }
    let status = match gateway.status() {
        Ok(status) => status,
        Err(error) => return Ok(error),
    };
    let (members, epoch) = (members(gateway, &status), status.view.epoch.0);
    let (own_id, known) = (&members[0].id, members.len());
    let slots = vec![Reply::Integer(0), Reply::Integer(SLOTS - 1)];
    let word = arguments.option().unwrap_or_default();
    Ok(match word.as_str() {
        "MYID" => Reply::text(own_id),
        "INFO" => Reply::text(format!(
            "cluster_enabled:1\r\ncluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{known}\r\ncluster_size:1\r\n\
             cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n"
        )),
        "NODES" => {
            let line = |Member { id, host, port, is_own }: &Member| match is_own {
                true => format!("{id} {host}:{port}@{port} myself,master - 0 0 {epoch} connected 0-{}\n", SLOTS - 1),
                false => format!("{id} {host}:{port}@{port} slave {own_id} 0 0 {epoch} connected\n"),
            };
            Reply::text(members.iter().map(line).collect::<String>())
        }
        "SLOTS" => Reply::List(vec![Reply::List(slots.into_iter().chain(members.iter().map(place)).collect())]),
        "SHARDS" => {
            let nodes = Reply::List(members.iter().map(description).collect());
            Reply::List(vec![Reply::Map(vec![("slots", Reply::List(slots)), ("nodes", nodes)])])
        }
        _ => return Err(unknown_subcommand(&word, "CLUSTER")),
    })
}

fn place(Member { id, host, port, .. }: &Member) -> Reply {
    Reply::List(vec![Reply::text(host), Reply::Integer((*port).into()), Reply::text(id), Reply::List(Vec::new())])
}

fn description(member: &Member) -> Reply {
    Reply::Map(vec![
        ("id", Reply::text(&member.id)),
        ("port", Reply::Integer(member.port.into())),
        ("ip", Reply::text(&member.host)),
        ("endpoint", Reply::text(&member.host)),
        ("role", Reply::text(if member.is_own { "master" } else { "replica" })),
        ("replication-offset", Reply::Integer(0)),
        ("health", Reply::text("online")),
    ])
}
