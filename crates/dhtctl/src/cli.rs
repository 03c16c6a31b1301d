//! The command line: which commands there are, and which function runs each.

use crate::commands::access::{cert, context, user};
use crate::commands::coordination::{lease, lock_exec, locks};
use crate::commands::etcd::{front, namespace};
use crate::commands::help::{completion, examples, groups, man};
use crate::commands::inspection::{doctor, leaders, nodes, partitions, ring, status, top, verify};
use crate::commands::keys::{batch, incr, list, prefixes, range, scan, scratch, single_key, ttl, txn, watch};
use crate::commands::kubernetes;
use crate::commands::operation::{cluster_settings, node, rebalance, recover, servers};
use crate::commands::transfer::{backup, export, import, restore};
use crate::commands::trial::{bench, playground};
use crate::connection::global_flags::{self, ClusterFlags, GlobalFlags};
use crate::terminal::{output, waiting};
use clap::{Parser, Subcommand};
use daemon::{Exit, Failure};
use std::ffi::OsString;

/// Reads and writes keys in a Ringleader cluster, gives each tenant an etcd, undoes mistakes, and manages the cluster.
#[derive(Debug, Parser)]
#[command(
    name = "dhtctl",
    version,
    arg_required_else_help = true,
    mut_subcommands = examples::add,
    mut_args = |flag| flag.help_heading(global_flags::HEADING),
    help_template = groups::template(&Command::augment_subcommands(clap::Command::new("dhtctl"))),
    after_help = "Examples:\n  dhtctl playground\n  dhtctl setr hello world\n  dhtctl status\n\n\
                  Exit codes: 0 done, 1 not found or condition false, 2 wrong usage, 3 unavailable, 4 outcome unknown, \
                  5 denied, 70 bug.\n\n\
                  This program also contains the servers: dhtctl viewleader --help, dhtctl storaged --help."
)]
struct Cli {
    #[command(flatten)]
    globals: GlobalFlags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
enum Command {
    /// Write a key.
    #[command(visible_aliases = ["put", "insert"])]
    Setr(single_key::SetrFlags),
    /// Read a key.
    #[command(visible_alias = "search")]
    Getr(single_key::GetrFlags),
    /// Delete a key, or all keys with a prefix.
    #[command(visible_aliases = ["del", "delete"], alias = "rm")]
    Delr(single_key::DelrFlags),
    /// Count all keys, or those with a prefix.
    Count(prefixes::CountFlags),
    /// Show or change how long a key lives.
    Ttl(ttl::TtlFlags),
    /// Add to a number. It counts once, unless you run the command again.
    Incr(incr::IncrFlags),
    /// Change several keys together, or none of them.
    Txn(txn::TxnFlags),
    /// Read and write many keys, as a file says.
    Batch(batch::BatchFlags),
    /// Write the keys 0 to N, each with itself as its value.
    RangeInsert(range::RangeFlags),
    /// Check that the keys 0 to N have the values of range_insert.
    RangeSearch(range::RangeFlags),
    /// List all keys, or those with a prefix, in order.
    Scan(scan::ScanFlags),
    /// List the names of all keys, or of those with a prefix.
    Ls(scan::LsFlags),
    /// List the keys with a prefix as they were at one instant.
    List(list::ListFlags),
    /// Write all keys, or those with a prefix, as lines of JSON.
    Export(export::ExportFlags),
    /// Bring keys from an export, a spreadsheet, etcd, Consul or Redis.
    Import(import::ImportFlags),
    /// Back up into a directory or a bucket, once or continuously.
    Backup(backup::BackupFlags),
    /// Undo: bring a tenant, a prefix or the whole cluster back to an earlier time.
    Restore(restore::RestoreFlags),
    /// Print changes of keys as they happen.
    Watch(watch::WatchFlags),
    /// List the addresses of the storage nodes.
    QueryServers(ClusterFlags),
    /// Show whether the cluster is healthy.
    Status(ClusterFlags),
    /// Check every server, and say what to do about each finding.
    #[command(after_help = doctor::HELP)]
    Doctor(ClusterFlags),
    /// Check the data on every node's disk, and repair what is damaged.
    #[command(after_help = verify::HELP)]
    Verify(verify::VerifyFlags),
    /// Show tenants, nodes, requests and moves, live.
    #[command(after_help = top::HELP)]
    Top(top::TopFlags),
    /// List the viewleaders, or remove one.
    Leaders(leaders::LeadersFlags),
    /// List the storage nodes, and how much each of them stores.
    Nodes(ClusterFlags),
    /// Start a storage node on this machine, and wait until it has its share of the data.
    AddServer(servers::AddServerFlags),
    /// Move all data off a storage node, and remove it.
    RmServer(servers::RmServerFlags),
    /// Drain, remove, cordon, uncordon or reweight a storage node.
    #[command(subcommand)]
    Node(node::NodeAction),
    /// Show or change the cluster's settings.
    #[command(subcommand)]
    Cluster(cluster_settings::ClusterAction),
    /// Show how data moves between storage nodes; plan, pause, resume or abort that.
    #[command(subcommand)]
    Rebalance(rebalance::RebalanceAction),
    /// Say who may use the cluster, and for what.
    #[command(subcommand)]
    User(user::UserAction),
    /// Remember clusters, and your tokens for them.
    #[command(subcommand)]
    Context(context::ContextAction),
    /// Continue without lost replicas if a partition has lost the majority of them.
    Recover(recover::RecoverFlags),
    /// Acquire a lock, and keep it after this command ends.
    LockGet(locks::LockGetFlags),
    /// Release a lock.
    LockRelease(locks::LockReleaseFlags),
    /// List the locks that are held.
    Locks(ClusterFlags),
    /// Run a command while holding a lock.
    Lock(lock_exec::LockFlags),
    /// Stand for election, and run a command while elected.
    Elect(lock_exec::ElectFlags),
    /// Print the holder of a lock or the winner of an election, and each change.
    Observe(locks::ObserveFlags),
    /// Create, renew, end and list leases.
    #[command(subcommand)]
    Lease(lease::LeaseAction),
    /// List the partitions and their replicas.
    Partitions(partitions::PartitionsFlags),
    /// Show which node follows which on the ring of keys.
    Ring(ClusterFlags),
    /// Show where a key is stored.
    Route(partitions::RouteFlags),
    /// Write words into the log of one storage node (--server).
    Print(scratch::PrintFlags),
    /// Set a name in the scratch memory of one storage node (--server). For keys of the cluster, see setr.
    Set(scratch::SetFlags),
    /// Read a name from the scratch memory of one storage node (--server). For keys of the cluster, see getr.
    Get(scratch::GetFlags),
    /// List the scratch memory of one storage node (--server).
    QueryAllKeys,
    /// Create, show, replace and revoke the certificates of an encrypted cluster.
    #[command(subcommand)]
    Cert(cert::CertAction),
    /// Create tokens that let new hosts join an encrypted cluster.
    #[command(subcommand)]
    Token(cert::JoinTokenAction),
    /// Serve etcd's API, for Kubernetes, Patroni, etcdctl and other clients of etcd.
    Etcd(front::EtcdFlags),
    /// Give tenants an etcd each: create, show, change and remove namespaces.
    #[command(subcommand)]
    Namespace(namespace::NamespaceAction),
    /// Measure throughput and latency.
    Bench(bench::BenchFlags),
    /// Start a cluster on this machine, to try things out.
    Playground(playground::PlaygroundFlags),
    /// Do a job of the Helm chart, from within a pod.
    #[command(subcommand)]
    Kubernetes(kubernetes::KubernetesAction),
    /// Print a completion script for your shell.
    Completion(completion::CompletionFlags),
    /// Write manual pages for all commands.
    Man(man::ManFlags),
    /// Print the version of this program.
    Version,
}

/// All commands with their flags, for completion.
pub(crate) fn commands() -> clap::Command {
    let mut commands = daemon::settings::command_of::<Cli>();
    commands.build();
    commands
}

/// The flags that a command has without arguments: from variables and settings files.
pub(crate) fn default_flags() -> Result<GlobalFlags, Failure> {
    Ok(daemon::settings::parse::<Cli>(["dhtctl", "status"])?.globals)
}

/// Parses the arguments and runs the command. The program's name comes first.
pub(crate) fn main(arguments: Vec<OsString>) -> std::process::ExitCode {
    let cli = daemon::settings::parse::<Cli>(arguments);
    let threads = match &cli {
        Ok(Cli { command: Command::Bench(flags), .. }) => Some(usize::from(flags.threads)),
        _ => None,
    };
    daemon::main_on("dhtctl", threads, async { run(cli?).await })
}

async fn run(Cli { mut globals, command }: Cli) -> Result<Exit, Failure> {
    if globals.json {
        globals.output = output::Format::Json;
    }
    if std::env::var_os("RUST_LOG").is_some() && !matches!(command, Command::Etcd(_)) {
        daemon::logging::init(None, daemon::logging::LogFormat::Text)?;
    }
    let reason = match command {
        Command::LockGet(_) | Command::Lock(_) | Command::Elect(_) => "the lock",
        _ => "the cluster",
    };
    let outcome = waiting::show_during(reason, Box::pin(run_command(&globals, command))).await;
    if outcome.is_ok()
        && let Err(failure) = globals.renew_certificate().await
    {
        output::note(&format!("your certificate expires soon, and can't be renewed: {failure}"));
    }
    outcome.map_err(|failure| globals.explain_expired_certificate(failure))
}

async fn run_command(globals: &GlobalFlags, command: Command) -> Result<Exit, Failure> {
    match command {
        Command::Setr(flags) => single_key::setr(globals, flags).await,
        Command::Getr(flags) => single_key::getr(globals, flags).await,
        Command::Delr(flags) => single_key::delr(globals, flags).await,
        Command::Count(flags) => prefixes::count(globals, flags).await,
        Command::Ttl(flags) => ttl::run(globals, flags).await,
        Command::Incr(flags) => incr::run(globals, flags).await,
        Command::Txn(flags) => txn::run(globals, flags).await,
        Command::Batch(flags) => batch::run(globals, flags).await,
        Command::RangeInsert(flags) => range::insert(globals, flags).await,
        Command::RangeSearch(flags) => range::search(globals, flags).await,
        Command::Scan(flags) => scan::run(globals, flags).await,
        Command::Ls(flags) => scan::run(globals, flags.into()).await,
        Command::List(flags) => list::run(globals, flags).await,
        Command::Export(flags) => export::run(globals, flags).await,
        Command::Import(flags) => import::run(globals, flags).await,
        Command::Backup(flags) => backup::run(globals, flags).await,
        Command::Restore(flags) => restore::run(globals, flags).await,
        Command::Watch(flags) => watch::run(globals, flags).await,
        Command::QueryServers(flags) => nodes::query_servers(globals, &flags).await,
        Command::Status(flags) => status::run(globals, &flags).await,
        Command::Doctor(flags) => doctor::run(globals, &flags).await,
        Command::Verify(flags) => verify::run(globals, &flags).await,
        Command::Top(flags) => top::run(globals, &flags).await,
        Command::Leaders(flags) => leaders::run(globals, &flags).await,
        Command::Nodes(flags) => nodes::nodes(globals, &flags).await,
        Command::AddServer(flags) => servers::add(globals, flags).await,
        Command::RmServer(flags) => servers::remove(globals, flags).await,
        Command::Node(action) => node::run(globals, action).await,
        Command::Cluster(action) => cluster_settings::run(globals, action).await,
        Command::Rebalance(action) => rebalance::run(globals, action).await,
        Command::User(action) => user::run(globals, action).await,
        Command::Context(action) => context::run(globals, action),
        Command::Recover(flags) => recover::run(globals, &flags).await,
        Command::LockGet(flags) => locks::lock_get(globals, flags).await,
        Command::LockRelease(flags) => locks::lock_release(globals, flags).await,
        Command::Locks(flags) => locks::locks(globals, &flags).await,
        Command::Lock(flags) => lock_exec::lock(globals, flags).await,
        Command::Elect(flags) => lock_exec::elect(globals, flags).await,
        Command::Observe(flags) => locks::observe(globals, &flags).await,
        Command::Lease(action) => lease::run(globals, action).await,
        Command::Partitions(flags) => partitions::partitions(globals, &flags).await,
        Command::Ring(flags) => ring::run(globals, &flags).await,
        Command::Route(flags) => partitions::route(globals, &flags).await,
        Command::Print(flags) => scratch::print(globals, flags).await,
        Command::Set(flags) => scratch::set(globals, flags).await,
        Command::Get(flags) => scratch::get(globals, flags).await,
        Command::QueryAllKeys => scratch::query_all_keys(globals).await,
        Command::Cert(action) => cert::cert(globals, action).await,
        Command::Token(action) => cert::token(globals, action).await,
        Command::Etcd(flags) => front::run(globals, flags).await,
        Command::Namespace(action) => namespace::run(globals, action).await,
        Command::Bench(flags) => bench::run(globals, flags).await,
        Command::Playground(flags) => playground::run(&flags).await,
        Command::Kubernetes(action) => kubernetes::run(globals, action).await,
        Command::Man(flags) => man::run(globals.output, &flags, daemon::settings::command_of::<Cli>()),
        Command::Version => {
            let version = env!("CARGO_PKG_VERSION");
            let json = || serde_json::json!({ "version": version });
            output::print(globals.output, || format!("dhtctl {version}"), json, || vec![version.to_owned()])
        }
        Command::Completion(flags) => completion::run(&flags, &mut daemon::settings::command_of::<Cli>()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::output::Format;

    fn parse(line: &str) -> Result<Cli, Failure> {
        daemon::settings::parse(line.split_whitespace())
    }

    /// Guards against mistakes in flags that clap otherwise reports only when the command is used.
    #[test]
    fn clap_accepts_all_flags() {
        daemon::settings::command_of::<Cli>().debug_assert();
    }

    /// Guards against a new command without an example, and against an example with a flag that no longer exists.
    #[test]
    fn every_command_has_an_example_that_is_accepted() {
        let dhtctl = daemon::settings::command_of::<Cli>();
        let mut open = vec![("dhtctl".to_owned(), &dhtctl)];
        while let Some((name, command)) = open.pop() {
            let help = command.get_after_help().unwrap_or_default().to_string();
            let examples = help.split("\n\n").next().unwrap();
            assert!(examples.starts_with("Example") && examples.contains(&name), "add `{name}` to examples.txt");
            open.extend(command.get_subcommands().map(|below| (format!("{name} {}", below.get_name()), below)));
        }
        for example in examples::ALL.lines() {
            let words = std::iter::once("dhtctl").chain(examples::arguments(example));
            if let Err(error) = dhtctl.clone().try_get_matches_from(words) {
                panic!("{example}: {error}");
            }
        }
    }

    #[test]
    fn every_command_is_in_one_group() {
        let dhtctl = daemon::settings::command_of::<Cli>();
        let mut commands: Vec<_> = dhtctl.get_subcommands().map(clap::Command::get_name).collect();
        let mut grouped: Vec<_> = groups::ALL.iter().flat_map(|(_, names)| names.split(' ')).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    /// Guards against a shell for which the script can't be generated.
    #[test]
    fn every_shell_has_a_completion_script() {
        for shell in <clap_complete::Shell as clap::ValueEnum>::value_variants() {
            let script = completion::script(*shell, &mut daemon::settings::command_of::<Cli>());
            assert!(String::from_utf8(script).unwrap().contains("query_servers"), "{shell}");
        }
    }

    /// `--leaders` is a number for the playground only.
    #[test]
    fn leaders_is_a_list_of_addresses_or_a_count() {
        let Cli { globals, command } = parse("dhtctl --leaders a:1,b:2 query_servers").unwrap();
        let Command::QueryServers(flags) = command else { panic!("{command:?}") };
        assert_eq!(globals.addresses(&flags).unwrap(), ["a:1", "b:2"]);
        let Cli { globals, command } = parse("dhtctl --leaders a:1 status --leaders c:3 --output json").unwrap();
        let Command::Status(flags) = command else { panic!("{command:?}") };
        assert_eq!(globals.addresses(&flags).unwrap(), ["c:3"]);
        assert_eq!(globals.output, Format::Json);
        let Command::Playground(flags) = parse("dhtctl playground --leaders 5 --storage 4").unwrap().command else {
            panic!("another command")
        };
        assert_eq!((flags.leaders, flags.storage), (5, 4));
    }

    /// Guards against documented commands that no longer work.
    #[test]
    fn commands_for_operators_are_accepted() {
        for line in [
            "dhtctl node drain n3 --dry-run",
            "dhtctl node drain 127.0.0.1:38000 --wait --leaders a:1",
            "dhtctl node remove 3",
            "dhtctl node cordon n3",
            "dhtctl node uncordon n3",
            "dhtctl node weight n3 200",
            "dhtctl cluster show --output json",
            "dhtctl cluster set replication 5 --leaders a:1",
            "dhtctl cluster set replace-after 10m",
            "dhtctl cluster set rebalance-rate 64MiB",
            "dhtctl cluster set rebalance-rate 0",
            "dhtctl cluster set moves-per-node 4",
            "dhtctl rebalance plan",
            "dhtctl rebalance plan --weight n3=50",
            "dhtctl rebalance status --watch",
            "dhtctl rebalance abort",
            "dhtctl cert init",
            "dhtctl cert init --running --leaders a:1",
            "dhtctl cert rotate",
            "dhtctl cert revoke node/7",
            "dhtctl token create --join --ttl 1h --uses 2 --leaders a:1",
            "dhtctl recover --partition 3 p4 --partition 5 --yes --on n1 --on n2",
            "dhtctl recover --last-viewleader /var/lib/ringleader/viewleader",
            "dhtctl user add ann --allow read,write:app/ --allow operate",
            "dhtctl user list --output json --leaders a:1",
            "dhtctl user allow ann read:logs/ lock",
            "dhtctl user deny ann write:app/",
            "dhtctl user token ann --keep-last",
            "dhtctl user remove ann",
            "dhtctl context add prod --leaders a:1,b:1 --token-file -",
            "dhtctl context use prod",
            "dhtctl context list",
            "dhtctl getr key --context prod",
        ] {
            if let Err(failure) = parse(line) {
                panic!("{line}: {failure}");
            }
        }
    }

    /// Guards against documented commands that no longer work.
    #[test]
    fn commands_for_leases_and_locks_are_accepted() {
        for line in [
            "dhtctl lock_get jobs ann",
            "dhtctl lock_get jobs ann --ttl 30s --wait 5s --output json",
            "dhtctl lock_get jobs ann --try --leaders a:1",
            "dhtctl lock_release jobs ann",
            "dhtctl locks",
            "dhtctl lock jobs -- make all",
            "dhtctl lock jobs --ttl 30s --grace 1s --client ann --try -- sh -c true",
            "dhtctl elect boss host:1",
            "dhtctl elect boss host:1 --ttl 5s -- serve --port 1",
            "dhtctl observe boss --once",
            "dhtctl lease grant 30s",
            "dhtctl lease keep-alive l7",
            "dhtctl lease keep-alive 7 --once",
            "dhtctl lease revoke l7",
            "dhtctl lease ttl l7",
            "dhtctl lease list --output json",
            "dhtctl setr key value --fence jobs:7",
            "dhtctl setr key value --lease l7 --if-absent",
            "dhtctl delr key --fence a:b:7",
        ] {
            if let Err(failure) = parse(line) {
                panic!("{line}: {failure}");
            }
        }
    }

    #[test]
    fn usage_errors_have_one_line_and_exit_code_2() {
        for line in [
            "dhtctl setr",
            "dhtctl setr key",
            "dhtctl setr key value --if-absent --if-version 3",
            "dhtctl setr key value --value-file f",
            "dhtctl setr key value --if-version x",
            "dhtctl getr",
            "dhtctl delr",
            "dhtctl delr key --dry-run",
            "dhtctl delr key --prefix p",
            "dhtctl delr --prefix p --if-value v",
            "dhtctl ttl key 5s --remove",
            "dhtctl frobnicate",
            "dhtctl watch",
            "dhtctl watch key --prefix p",
            "dhtctl watch --prefix p --from 3",
            "dhtctl watch key --from 3 --with-current",
            "dhtctl watch --view --with-current",
            "dhtctl scan p --prefix q",
            "dhtctl list",
            "dhtctl list p --limit many",
            "dhtctl setr key value --ttl soon",
            "dhtctl setr key value --ttl 3s --lease l7",
            "dhtctl setr key value --lease jobs",
            "dhtctl status --timeout soon",
            "dhtctl status --output xml",
            "dhtctl bench put --clients 0",
            "dhtctl bench push",
            "dhtctl leaders remove",
            "dhtctl leaders add x:1",
            "dhtctl node drain",
            "dhtctl node drain n0",
            "dhtctl node drain bob",
            "dhtctl node weight n1",
            "dhtctl node weight n1 0",
            "dhtctl cluster set replication 0",
            "dhtctl cluster set replication 10",
            "dhtctl cluster set replace-after soon",
            "dhtctl cluster set rebalance-rate fast",
            "dhtctl rebalance plan --drain n1 --remove n2",
            "dhtctl rebalance plan --weight n1",
            "dhtctl recover --partition many",
            "dhtctl user add ann",
            "dhtctl user add ann --allow reed:app/",
            "dhtctl user add ann --allow read:app/*",
            "dhtctl user add ann --allow operate:app/",
            "dhtctl user allow ann",
            "dhtctl context add prod",
            "dhtctl lock jobs",
            "dhtctl lock_get jobs",
            "dhtctl lock_get jobs ann --try --wait 1s",
            "dhtctl lease ttl jobs",
            "dhtctl setr key value --fence jobs",
            "dhtctl setr key value --fence jobs:0",
            "dhtctl cert revoke bob",
            "dhtctl token create --join --uses 0",
            "dhtctl playground --leaders 2",
            "dhtctl playground --storage 0",
        ] {
            let failure = parse(line).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage, "{line}: {failure}");
            assert!(!failure.message.is_empty() && !failure.message.contains('\n'), "{line}: {failure}");
        }
    }
}
