//! The command line of the viewleader.

use crate::{ClusterSettings, Config};
use clap::Parser;
use daemon::settings::{duration, parse};
use daemon::{CommonFlags, Environment, Exit, Failure, main_with, shutdown};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use types::PartitionCount;
use types::limits::{EXPECTED_NODES_DEFAULT, PARTITIONS_DEFAULT};

/// Decide, as one of 1, 3 or 5 viewleaders, which storage nodes hold which data.
#[derive(Debug, Parser)]
#[command(
    name = "viewleader",
    version,
    after_help = "Example:\n  dhtctl viewleader --listen 10.0.0.2:39000 --join 10.0.0.1:39000 --token-file join.token"
)]
struct Flags {
    #[command(flatten)]
    common: CommonFlags,
    /// Name shown in the status [default: --advertise]
    #[arg(long)]
    name: Option<String>,
    /// The zone of this machine, named as for the storage nodes. The status needs it to say whether a zone may fail
    #[arg(long, default_value = "")]
    zone: String,
    /// Directory for this process's data; created if it does not exist
    #[arg(long, value_name = "DIR", default_value = "viewleader-data")]
    data_dir: PathBuf,
    /// Address where gRPC listens
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:39000")]
    listen: String,
    /// Address where others reach this viewleader [default: --listen]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Addresses of all members of a new group (1, 3 or 5), the same list on each [default: only --advertise]
    #[arg(long, value_name = "A,B,C", value_delimiter = ',')]
    peers: Vec<String>,
    /// Members of a running group to join with an empty --data-dir
    #[arg(long, value_name = "A,B,C", value_delimiter = ',')]
    join: Vec<String>,
    /// Continue with this --data-dir although the members have other addresses now; --peers or --join lists the new ones
    #[arg(long)]
    addresses_changed: bool,
    /// Address of the web console, and of /livez, /readyz, /metrics and /version
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:39080")]
    http: String,
    /// Partitions of a new cluster: a power of two up to 65536
    #[arg(long, default_value_t = PARTITIONS_DEFAULT)]
    partitions: u32,
    /// Replicas per partition in a new cluster. Later, `dhtctl cluster set` changes it [default: 3]
    #[arg(long)]
    replication: Option<u8>,
    /// Storage nodes that must register before a new cluster places its partitions
    #[arg(long, default_value_t = EXPECTED_NODES_DEFAULT)]
    expect_nodes: u32,
    /// How long a storage node may be silent before it counts as dead
    #[arg(long, value_parser = duration, default_value = "1500ms")]
    node_timeout: Duration,
    /// How long a storage node must be dead before its data is rebuilt on other nodes; `dhtctl cluster set` overrides
    /// this
    #[arg(long, value_parser = duration, default_value = "10m")]
    replace_after: Duration,
}

impl Flags {
    fn config(self, environment: Environment) -> Result<Config, Failure> {
        let environment = self.common.applied_to(environment);
        let advertise = self.advertise.unwrap_or_else(|| self.listen.clone());
        let partitions = PartitionCount::new(self.partitions).ok_or_else(|| {
            let why = "the number of partitions is a power of two from 1 to 65536";
            Failure::usage(format!("--partitions {}: {why}", self.partitions))
        })?;
        Ok(Config {
            name: self.name.unwrap_or_else(|| advertise.clone()),
            zone: self.zone,
            data_dir: self.data_dir,
            listen: self.listen,
            peers: daemon::input::addresses("--peers", &self.peers).map_err(Failure::usage)?,
            join: daemon::input::addresses("--join", &self.join).map_err(Failure::usage)?,
            addresses_changed: self.addresses_changed,
            advertise,
            http: Some(self.http),
            http_allow_hosts: self.common.http_allow_host,
            insecure: self.common.insecure,
            cluster: ClusterSettings { partitions, replication: self.replication, expect_nodes: self.expect_nodes },
            node_timeout: self.node_timeout,
            replace_after: self.replace_after,
            environment,
        })
    }
}

async fn start(environment: Environment, arguments: Vec<OsString>) -> Result<Exit, Failure> {
    let flags: Flags = parse(&arguments)?;
    let environment = Environment { flags: daemon::flags_to_repeat::<Flags>(&arguments), ..environment };
    init_logging(&flags.common)?;
    daemon::traces::start("viewleader");
    let exit_with_parent = flags.common.exit_with_parent;
    let config = flags.config(environment)?;
    let stopped = async move {
        match shutdown::requested(exit_with_parent).await {
            Ok(reason) => tracing::info!(?reason, "stopping"),
            Err(error) => tracing::error!(%error, "can't wait for signals; stopping"),
        }
    };
    match crate::run(config, Box::pin(stopped)).await {
        Ok(()) => Ok(Exit::Done),
        Err(error) => Err(Failure::new(error.exit(), error.to_string())),
    }
}

/// openraft logs every step of an election and every message to a member that is down. So its lines are hidden, unless
/// the user sets a filter. This crate logs or returns everything that matters.
fn init_logging(common: &CommonFlags) -> Result<(), Failure> {
    let has_filter = common.log.is_some() || std::env::var_os("RUST_LOG").is_some();
    let filter = if has_filter { common.log.as_deref() } else { Some("info,openraft=off") };
    Ok(daemon::logging::init(filter, common.log_format)?)
}

/// The flags, for the manual page.
pub fn command() -> clap::Command {
    daemon::settings::command_of::<Flags>()
}

/// Runs the whole program, and reports how it ended.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    main_in(Environment::default(), arguments)
}

/// Like [`main`], in another environment than this machine's. Tests inject faults with it.
pub fn main_in(environment: Environment, arguments: Vec<OsString>) -> ExitCode {
    main_with("viewleader", start(environment, arguments))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against the advice to list `0.0.0.0` in `--peers`, where no other machine could reach it.
    #[test]
    fn a_member_that_listens_everywhere_is_told_to_advertise_its_address() {
        let validate = |more: &[&str]| {
            let flags = ["viewleader", "--listen=0.0.0.0:39000", "--peers=a:39000,b:39000,c:39000"];
            Flags::parse_from(flags.iter().chain(more)).config(Environment::default()).unwrap().validated()
        };
        let error = validate(&[]).unwrap_err().to_string();
        assert!(error.contains("set --advertise to this member's address"), "{error}");
        assert_eq!(validate(&["--advertise=b:39000"]).unwrap().advertise, "b:39000");
    }
}
