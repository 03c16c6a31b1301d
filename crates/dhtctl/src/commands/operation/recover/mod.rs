//! `recover`: lets partitions that have lost a majority of their replicas continue with the rest. It shows what may be
//! lost, and asks before it changes anything.

mod new_viewleader;

use crate::connection::admin::Admin;
use crate::connection::client_errors::namespace_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers::{self, NodeName};
use crate::terminal::output::{self, counted, node_list, partition_list, print};
use crate::terminal::question;
use clap::Args;
use client::{Moves, Operation, Stranded};
use daemon::{Exit, Failure};
use etcd_front::Namespaces;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use storaged::StaleCopy;
use types::{Epoch, NodeId, PartitionId};
use viewleader::{LastMember, Remains};

/// How often the command starts over because the cluster has changed meanwhile.
const ATTEMPTS_MAX: usize = 5;
const OTHER_WAYS: [&str; 5] = ["partitions", "on", "lost_changes", "last_viewleader", "stale_copy"];

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "A partition can't be read or written while a majority of its replicas is down. If you can, start their \
                  nodes again: then nothing is lost. Use this command if the nodes are gone for good.\n\n\
                  It lists the partitions and what may be lost, and asks before it changes anything."
)]
pub(crate) struct RecoverFlags {
    /// Recover only these partitions. [default: all that have lost their majority]
    #[arg(long = "partition", value_name = "PARTITION", value_parser = parsers::partition, num_args = 1..)]
    partitions: Vec<PartitionId>,
    /// Where to start partitions that have lost all replicas: empty, with one replica on each of these nodes.
    #[arg(long, value_name = "NODE")]
    on: Vec<NodeName>,
    /// Let the viewleaders continue after they have lost changes, because they were restored from an old backup.
    #[arg(long, conflicts_with_all = ["partitions", "on"])]
    lost_changes: bool,
    /// Let the last viewleader continue alone, if the others have lost their disks. Stop it, and name its data directory.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["partitions", "on", "lost_changes"])]
    last_viewleader: Option<PathBuf>,
    /// Let a storage node start on a stale copy of its data directory, if nothing newer exists. Name the directory.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["partitions", "on", "lost_changes", "last_viewleader"])]
    stale_copy: Option<PathBuf>,
    /// Found a new group in this empty directory, if all viewleaders have lost their disks. Stop all storage nodes first.
    #[arg(long, value_name = "DIR", requires_all = ["advertise", "from"], conflicts_with_all = OTHER_WAYS)]
    new_viewleader: Option<PathBuf>,
    /// Where others will reach the new viewleader.
    #[arg(long, value_name = "HOST:PORT", requires = "new_viewleader")]
    advertise: Option<String>,
    /// For the new viewleader: the data directory of each storage node, or its summary.
    #[arg(long, value_name = "PATH", num_args = 1.., requires = "new_viewleader")]
    from: Vec<PathBuf>,
    /// Print the summary of a stopped storage node, for --from on another machine. Name its data directory.
    #[arg(long, visible_alias = "summarize", value_name = "DIR", conflicts_with = "new_viewleader", conflicts_with_all = OTHER_WAYS)]
    summarise: Option<PathBuf>,
    /// Recover without asking.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Recovery {
    stranded: Stranded,
    /// The nodes that have a replica afterwards.
    continues_on: Vec<NodeId>,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: &RecoverFlags) -> Result<Exit, Failure> {
    if let Some(data_dir) = &flags.last_viewleader {
        return continue_alone(globals, data_dir, flags.yes).await;
    }
    if let Some(data_dir) = &flags.summarise {
        return new_viewleader::print_summary(data_dir);
    }
    if let Some((data_dir, address)) = flags.new_viewleader.as_ref().zip(flags.advertise.as_ref()) {
        return new_viewleader::found(globals, &flags.cluster, (data_dir, address), &flags.from, flags.yes).await;
    }
    let admin = Admin::new(globals, &flags.cluster)?;
    if flags.lost_changes {
        return accept_lost_changes(globals, &admin, flags.yes).await;
    }
    if let Some(data_dir) = &flags.stale_copy {
        return accept_stale_copy(globals, &admin, data_dir, flags.yes).await;
    }
    if let Some(highest) = flags.partitions.iter().max() {
        let count = admin.view().await?.partition_count.get();
        if highest.0 >= count {
            let message = format!("there is no {highest}; the cluster has {count} partitions, beginning with p0");
            return Err(Failure::usage(message));
        }
    }
    let mut on = Vec::new();
    for name in &flags.on {
        on.push(admin.node_id(name).await?);
    }
    let mut moves = admin.moves().await?;
    let mut confirmed: Option<Vec<Recovery>> = None;
    for attempts_left in (0..ATTEMPTS_MAX).rev() {
        let recoveries = choose(&moves, &flags.partitions, &on)?;
        if recoveries.is_empty() {
            return print_nothing_to_recover(globals, moves.epoch);
        }
        // If the list has changed, the user must confirm it again.
        if confirmed.as_ref() != Some(&recoveries) {
            output::note(&recoveries_table(&recoveries));
            if !flags.yes {
                question::confirm(
                    "What is lost stays lost, even if the nodes return. ",
                    &confirmation(recoveries.len()),
                    "recovered",
                )?;
            }
        }
        let survivors = recoveries.iter().map(|r| (r.stranded.partition, r.continues_on.clone())).collect();
        let recover = Operation::Recover { planned_on: moves.epoch, survivors };
        match admin.operate(&recover).await {
            Ok(epoch) => {
                if let Err(Failure { message, .. }) = skip_lost_revisions(globals, &flags.cluster, &recoveries).await {
                    output::note(&format!("warning: etcd namespaces may use lost revisions again: {message}"));
                }
                return print_recovered(globals, epoch, &recoveries);
            }
            Err(refused) if refused.exit == Exit::Denied && attempts_left > 0 => {
                let now = admin.moves().await?;
                if now.epoch == moves.epoch {
                    return Err(refused);
                }
                output::note(&format!(
                    "nothing was recovered, because the cluster changed from {} to {}",
                    moves.epoch, now.epoch
                ));
                moves = now;
                confirmed = Some(recoveries);
            }
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::unavailable("the cluster keeps changing; try again"))
}

/// P36 (etcd namespaces): a front that starts later can't tell that the log has lost its end.
async fn skip_lost_revisions(globals: &GlobalFlags, cluster: &ClusterFlags, all: &[Recovery]) -> Result<(), Failure> {
    let partitions: Vec<_> = all.iter().map(|recovery| recovery.stranded.partition).collect();
    Namespaces::new(globals.connect(cluster).await?).skip_revisions(&partitions).await.map_err(namespace_failure)
}

async fn continue_alone(globals: &GlobalFlags, data_dir: &Path, yes: bool) -> Result<Exit, Failure> {
    let to_failure = |error: viewleader::Error| Failure::new(error.exit(), error.to_string());
    let last = LastMember::examine(data_dir).await.map_err(to_failure)?;
    let known = last.remains().clone();
    output::note(&remains_text(&known));
    if known.lost.is_empty() {
        return Err(Failure::usage("this viewleader has no others; start it again"));
    }
    if !yes {
        question::confirm("What is lost stays lost, even if the nodes return. ", "continue alone", "recovered")?;
    }
    last.continue_alone().await.map_err(to_failure)?;
    let address = &known.address;
    print(
        globals.output,
        || {
            format!(
                "viewleader {} is the only one now: start it again. Then let new ones join, with empty data directories: \
                 dhtctl viewleader --join {address}",
                known.member
            )
        },
        || json!({ "member": known.member, "address": address, "epoch": known.epoch.0 }),
        || vec![known.member.to_string()],
    )
}

fn remains_text(known: &Remains) -> String {
    let (nodes, leases) = (counted(known.storage_nodes, "storage node"), counted(known.leases, "lease"));
    let locks = counted(known.locks, "lock");
    let lost = known.lost.iter().map(|(id, address)| format!("{id} at {address}")).collect::<Vec<_>>().join(", ");
    format!(
        "Viewleader {} at {} knows epoch {} of cluster {}, with {nodes}, {leases} and {locks}.\n\
         It will continue without {lost}.\n\n\
         If one of those can still be started, do that instead: with a majority, nothing is lost.\n\
         Otherwise, what only they knew is lost: changes of the last moments before they failed.\n\
         Never start them again with their old data. They would continue without this one.",
        known.member, known.address, known.epoch.0, known.cluster,
    )
}

async fn accept_lost_changes(globals: &GlobalFlags, admin: &Admin, yes: bool) -> Result<Exit, Failure> {
    output::note(
        "If you still have newer data directories of the viewleaders, restore them instead: then nothing is lost.\n\
         Otherwise the cluster continues as the viewleaders remember it. Replicas that have moved since are deleted, and \
         writes that only they have are lost. So are locks and leases granted since.",
    );
    if !yes {
        question::confirm("What is lost stays lost, even if the nodes return. ", "accept lost changes", "recovered")?;
    }
    let epoch = admin.operate(&Operation::ContinueAfterLoss).await?;
    print(
        globals.output,
        || "the viewleaders continue; check the partitions: dhtctl status".to_owned(),
        || json!({ "epoch": epoch.0 }),
        || vec![epoch.0.to_string()],
    )
}

/// P32 (stale copies): the copy counts only for partitions that have no other living replica.
async fn accept_stale_copy(globals: &GlobalFlags, admin: &Admin, data_dir: &Path, yes: bool) -> Result<Exit, Failure> {
    let copy = StaleCopy::open(data_dir)?;
    let ((cluster, node), stranded) = (copy.owner(), admin.moves().await?.stranded);
    let (view, shown) = (admin.view().await?, data_dir.display());
    let refuse = |why: String| Err(Failure::new(Exit::Denied, format!("{shown} can't be accepted: {why}")));
    let Some(info) = view.nodes.get(&node).filter(|_| cluster == view.cluster) else {
        return refuse(format!("it belongs to {node} of cluster {cluster}, which is no node here; check --leaders"));
    };
    if info.alive {
        return refuse(format!("{node} is running at {}, on a newer directory; keep that one", info.address));
    }
    let is_last = |stranded: &&Stranded| stranded.survivors.is_empty();
    let without_replica: BTreeSet<PartitionId> = stranded.iter().filter(is_last).map(|it| it.partition).collect();
    let stored = view.partition_count.ids().filter(|id| view.configuration(*id).is_some_and(|it| it.names(node)));
    let (kept, outdated): (Vec<_>, Vec<_>) = stored.partition(|id| without_replica.contains(id));
    if kept.is_empty() {
        return refuse(format!(
            "other nodes have all partitions of {node}; start it with an empty --data-dir, and see dhtctl status"
        ));
    }
    output::note(&format!(
        "{shown} becomes the data of {node} again. No living node has a replica of {} ({}).\n\
         Everything that was written to them after the copy was made is lost.\n\
         Partitions that have a living replica elsewhere are rebuilt from that one.\n\n\
         If a newer directory of {node} or of another replica exists, start that instead: then nothing is lost.",
        counted(kept.len(), "partition"),
        partition_list(&kept),
    ));
    if !yes {
        question::confirm("What is lost stays lost, even if the nodes return. ", "accept the stale copy", "recovered")?;
    }
    copy.accept(info.incarnation, &outdated)?;
    let numbers = |partitions: &[PartitionId]| partitions.iter().map(|partition| partition.0).collect::<Vec<_>>();
    print(
        globals.output,
        || format!("start {node} again. If its partitions still lack a majority then: dhtctl recover"),
        || json!({ "node": node.0, "kept": numbers(&kept), "rebuilt": numbers(&outdated) }),
        || vec![node.0.to_string()],
    )
}

fn choose(moves: &Moves, partitions: &[PartitionId], on: &[NodeId]) -> Result<Vec<Recovery>, Failure> {
    let is_selected = |stranded: &&Stranded| partitions.is_empty() || partitions.contains(&stranded.partition);
    let recovery = |stranded: &Stranded| {
        let continues_on = if stranded.survivors.is_empty() { on.to_vec() } else { stranded.survivors.clone() };
        Recovery { stranded: stranded.clone(), continues_on }
    };
    let mut recoveries: Vec<Recovery> = moves.stranded.iter().filter(is_selected).map(recovery).collect();
    recoveries.sort_by_key(|recovery| recovery.stranded.partition);
    let without_node: Vec<PartitionId> =
        recoveries.iter().filter(|r| r.continues_on.is_empty()).map(|r| r.stranded.partition).collect();
    if !without_node.is_empty() {
        let count = counted(without_node.len(), "partition");
        let names = partition_list(&without_node);
        return Err(Failure::usage(format!(
            "{count} ({names}) lost all replicas; start their nodes again, or let them start empty with --on NODE"
        )));
    }
    Ok(recoveries)
}

fn may_be_lost(stranded: &Stranded) -> String {
    if stranded.survivors.is_empty() {
        "everything".to_owned()
    } else if stranded.primary_survives {
        "nothing, the last primary survives".to_owned()
    } else {
        format!("writes that {} did not receive", node_list(&stranded.survivors))
    }
}

fn recoveries_table(recoveries: &[Recovery]) -> String {
    let row = |recovery: &Recovery| {
        let Recovery { stranded, continues_on } = recovery;
        let [replicas, survivors, continues_on] =
            [&stranded.members, &stranded.survivors, continues_on].map(|list| node_list(list));
        vec![stranded.partition.to_string(), replicas, survivors, continues_on, may_be_lost(stranded)]
    };
    let rows: Vec<_> = recoveries.iter().map(row).collect();
    output::table(&["partition", "replicas", "survivors", "continues on", "may be lost"], &rows)
}

/// What the user must type to confirm.
fn confirmation(count: usize) -> String {
    format!("recover {}", counted(count, "partition"))
}

fn print_nothing_to_recover(globals: &GlobalFlags, epoch: Epoch) -> Result<Exit, Failure> {
    print(
        globals.output,
        || "nothing to recover: no selected partition has lost its majority".to_owned(),
        || json!({ "epoch": epoch.0, "recovered": [] }),
        Vec::new,
    )
}

fn print_recovered(globals: &GlobalFlags, epoch: Epoch, recoveries: &[Recovery]) -> Result<Exit, Failure> {
    let partitions: Vec<PartitionId> = recoveries.iter().map(|recovery| recovery.stranded.partition).collect();
    print(
        globals.output,
        || {
            let (count, names) = (counted(partitions.len(), "partition"), partition_list(&partitions));
            format!("recovered {count} ({names}); lost replicas are being rebuilt: dhtctl rebalance status")
        },
        || json!({ "epoch": epoch.0, "recovered": recoveries.iter().map(recovery_json).collect::<Vec<_>>() }),
        || partitions.iter().map(|partition| partition.0.to_string()).collect(),
    )
}

fn recovery_json(recovery: &Recovery) -> Value {
    let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    json!({
        "partition": recovery.stranded.partition.0,
        "members": numbers(&recovery.stranded.members),
        "survivors": numbers(&recovery.stranded.survivors),
        "goes_on_with": numbers(&recovery.continues_on),
        "may_be_lost": may_be_lost(&recovery.stranded),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stranded(partition: u32, survivors: &[u64], primary_survives: bool) -> Stranded {
        Stranded {
            partition: PartitionId(partition),
            members: [1, 2, 3].map(NodeId).into(),
            survivors: survivors.iter().copied().map(NodeId).collect(),
            primary_survives,
        }
    }

    fn moves() -> Moves {
        let stranded = vec![stranded(7, &[], false), stranded(3, &[1], true), stranded(5, &[2], false)];
        Moves { stranded, ..Moves::default() }
    }

    #[test]
    fn the_table_shows_what_may_be_lost() {
        let recoveries = choose(&moves(), &[], &[NodeId(4), NodeId(5)]).unwrap();
        assert_eq!(
            recoveries_table(&recoveries),
            "  partition  replicas    survivors  continues on  may be lost
  p3         n1, n2, n3  n1         n1            nothing, the last primary survives
  p5         n1, n2, n3  n2         n2            writes that n2 did not receive
  p7         n1, n2, n3  –          n4, n5        everything"
        );
        assert_eq!(confirmation(recoveries.len()), "recover 3 partitions");
        assert_eq!(recovery_json(&recoveries[2])["goes_on_with"], json!([4, 5]));
    }

    /// Guards against partitions that start empty without `--on`, or that were not selected.
    #[test]
    fn only_selected_partitions_are_recovered() {
        let failure = choose(&moves(), &[], &[]).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("(p7)") && failure.message.contains("--on"), "{failure}");
        let only: Vec<_> = choose(&moves(), &[PartitionId(5), PartitionId(9)], &[NodeId(4)]).unwrap();
        assert_eq!(only.len(), 1);
        assert_eq!(only[0].continues_on, [NodeId(2)], "survivors take precedence over --on");
    }
}
