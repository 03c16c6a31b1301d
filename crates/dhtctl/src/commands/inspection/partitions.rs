//! `partitions` and `route`: which nodes store what.

use crate::commands::inspection::nodes::alive_or_dead;
use crate::connection::admin::Admin;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, print};
use clap::Args;
use client::{ClusterStatus, Route};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use types::{NodeId, PartitionId, View};

#[derive(Clone, Debug, Args)]
pub(crate) struct PartitionsFlags {
    /// List only partitions that have a problem.
    #[arg(long)]
    lacking: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RouteFlags {
    /// The key; it need not exist.
    key: OsString,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn partitions(globals: &GlobalFlags, flags: &PartitionsFlags) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, &flags.cluster)?;
    let (view, status) = (admin.view().await?, admin.status().await?);
    let rows = partition_rows(&view, &status, flags.lacking);
    print(
        globals.output,
        || partitions_table(&rows),
        || rows.iter().map(PartitionRow::json).collect(),
        || rows.iter().map(|row| row.partition.0.to_string()).collect(),
    )
}

pub(crate) async fn route(globals: &GlobalFlags, flags: &RouteFlags) -> Result<Exit, Failure> {
    let key = flags.key.as_bytes();
    let route = globals.connect(&flags.cluster).await?.route(key).map_err(to_failure)?;
    print(
        globals.output,
        || route_text(key, &route),
        || route_json(key, &route),
        || route.replicas.iter().map(|(_, address, _)| address.clone()).collect(),
    )
}

/// What a partition may lack.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Problem {
    NoQuorum,
    NotServing,
    TooFewReplicas,
}

impl Problem {
    fn text(self) -> &'static str {
        match self {
            Problem::NoQuorum => "no quorum",
            Problem::NotServing => "not serving",
            Problem::TooFewReplicas => "too few replicas",
        }
    }

    /// What is missing, as JSON results name it.
    fn json(self) -> &'static str {
        match self {
            Problem::NoQuorum => "quorum",
            Problem::NotServing => "service",
            Problem::TooFewReplicas => "replicas",
        }
    }
}

#[derive(Debug)]
struct PartitionRow {
    partition: PartitionId,
    term: u64,
    replicas: Vec<NodeId>,
    problems: Vec<Problem>,
}

impl PartitionRow {
    fn json(&self) -> Value {
        json!({
            "partition": self.partition.0,
            "term": self.term,
            "replicas": self.replicas.iter().map(|node| node.0).collect::<Vec<_>>(),
            "lacks": self.problems.iter().map(|problem| problem.json()).collect::<Vec<_>>(),
        })
    }
}

fn partition_rows(view: &View, status: &ClusterStatus, only_problems: bool) -> Vec<PartitionRow> {
    let problems = [
        (Problem::NoQuorum, &status.without_quorum),
        (Problem::NotServing, &status.not_serving),
        (Problem::TooFewReplicas, &status.under_replicated),
    ]
    .map(|(problem, partitions)| (problem, partitions.iter().copied().collect::<BTreeSet<_>>()));
    let rows = view.partition_count.ids().zip(&view.configurations).map(|(partition, configuration)| PartitionRow {
        partition,
        term: configuration.term.0,
        replicas: configuration.replicas.clone(),
        problems: problems.iter().filter(|(_, set)| set.contains(&partition)).map(|(problem, _)| *problem).collect(),
    });
    rows.filter(|row| !only_problems || !row.problems.is_empty()).collect()
}

fn partitions_table(rows: &[PartitionRow]) -> String {
    let row = |row: &PartitionRow| {
        let primary = row.replicas.first().map_or("–".to_owned(), ToString::to_string);
        let others = output::node_list(row.replicas.get(1..).unwrap_or_default());
        let problems: Vec<&str> = row.problems.iter().map(|problem| problem.text()).collect();
        let problems = if problems.is_empty() { "–".to_owned() } else { problems.join(", ") };
        vec![row.partition.to_string(), row.term.to_string(), primary, others, problems]
    };
    let rows: Vec<_> = rows.iter().map(row).collect();
    output::table(&["partition", "term", "primary", "other replicas", "problems"], &rows)
}

fn route_text(key: &[u8], route: &Route) -> String {
    let row = |(index, (node, address, alive)): (usize, &(NodeId, String, bool))| {
        let role = if index == 0 { "primary" } else { "follower" };
        vec![role.to_owned(), node.to_string(), address.clone(), alive_or_dead(*alive).to_owned()]
    };
    let rows: Vec<_> = route.replicas.iter().enumerate().map(row).collect();
    format!(
        "{}: partition {}, term {}, SHA-1 {}\n\n{}",
        output::text_bytes(key),
        route.partition,
        route.term.0,
        route.position,
        output::table(&["role", "node", "address", "state"], &rows)
    )
}

fn route_json(key: &[u8], route: &Route) -> Value {
    let replica =
        |(node, address, alive): &(NodeId, String, bool)| json!({ "node": node.0, "address": address, "alive": alive });
    json!({
        "key": output::json_bytes(key),
        "position": route.position,
        "partition": route.partition.0,
        "term": route.term.0,
        "replicas": route.replicas.iter().map(replica).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::inspection::status::tests::status;
    use std::sync::Arc;
    use types::{ClusterId, Configuration, PartitionCount, Term};

    #[test]
    fn only_partitions_with_problems_are_listed_on_request() {
        let mut view = View::new(ClusterId(0xabc), PartitionCount::new(2).unwrap(), 2);
        let configuration = |nodes: [u64; 2]| {
            Arc::new(Configuration { term: Term(9), replicas: nodes.map(NodeId).into(), ..Default::default() })
        };
        view.configurations = vec![configuration([1, 2]), configuration([2, 1])].into();
        let only_second = ClusterStatus { under_replicated: vec![PartitionId(1)], ..status() };
        assert_eq!(partition_rows(&view, &only_second, false).len(), 2);
        let rows = partition_rows(&view, &only_second, true);
        assert_eq!(
            partitions_table(&rows),
            "  partition  term  primary  other replicas  problems\n  \
             p1            9  n2       n1              too few replicas"
        );
        assert_eq!(rows[0].json()["lacks"], json!(["replicas"]));
    }

    #[test]
    fn a_route_shows_the_primary_first() {
        let replicas = vec![(NodeId(2), "h:2".to_owned(), true), (NodeId(1), "h:1".to_owned(), false)];
        let route = Route { position: "ab12".into(), partition: PartitionId(7), term: Term(9), replicas };
        assert_eq!(
            route_text(b"hello", &route),
            "hello: partition p7, term 9, SHA-1 ab12\n\n  role      node  address  state\n  \
             primary   n2    h:2      alive\n  follower  n1    h:1      dead"
        );
    }
}
