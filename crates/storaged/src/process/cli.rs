//! The command line. `storaged --leaders HOST:PORT,…` is all that a node needs.

use crate::basics::config::{self, Config};
use crate::process::several_nodes::{self, SeveralNodes};
use crate::run;
use daemon::{CommonFlags, Environment, Exit, Failure, settings, shutdown};
use engine::EngineKind;
use futures::FutureExt;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A storage node: stores keys, and replicates them to other nodes.
#[derive(Clone, Debug, clap::Parser)]
#[command(
    name = "storaged",
    version,
    after_help = "Example:\n  dhtctl storaged --listen 10.0.0.2:38000 --leaders 10.0.0.1:39000 --token-file join.token"
)]
pub struct Flags {
    /// Addresses of viewleaders. The address of any storage node works too.
    #[arg(
        long,
        visible_alias = "join",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        default_value = "127.0.0.1:39000"
    )]
    pub leaders: Vec<String>,
    /// The node's own directory; created if it is missing.
    #[arg(long, value_name = "DIR", default_value = "storaged-data")]
    pub data_dir: PathBuf,
    /// Listen here for gRPC.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:38000")]
    pub listen: String,
    /// Where others reach this node, if not at --listen. The host is also used for --http if that listens everywhere.
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Listen here for HTTP: /kvs, /livez, /readyz, /metrics, /version.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:13800")]
    pub http: String,
    /// Listen here for Redis clients. They can read and write the cluster's keys through any node.
    #[arg(long, value_name = "HOST:PORT")]
    pub redis: Option<String>,
    /// Let Redis clients delete all keys of the cluster with FLUSHALL.
    #[arg(long, requires = "redis")]
    pub redis_flushall: bool,
    /// Connect through a third server if another one can't be reached.
    #[arg(long, value_name = "true|false", default_value_t = true, num_args = 0..=1, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new())]
    pub detours: bool,
    /// The node's zone: replicas of a partition are placed in different zones where possible. Without zones, on different hosts.
    #[arg(long, default_value = "")]
    pub zone: String,
    /// Share of the partitions relative to other nodes.
    #[arg(long, default_value_t = 100)]
    pub weight: u32,
    /// Make this node the primary of all partitions that it stores. Writes and Redis commands get faster in a small cluster.
    #[arg(long)]
    pub preferred_primary: bool,
    /// Start this many nodes, on the ports from --listen, --http and --redis on.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub count: u16,
    /// Tasks that share the node's partitions; by default half as many as cores.
    #[arg(long)]
    pub shards: Option<usize>,
    /// Memory for the whole process. What grows with the load shares it, and new writes are refused while it is full.
    #[arg(long, value_name = "SIZE", value_parser = settings::size_bytes, default_value = "256MiB")]
    pub memory: u64,
    /// Committed changes that may wait in memory for the state store, at most a quarter of --memory.
    #[arg(long, value_name = "SIZE", value_parser = settings::size_bytes, default_value = "32MiB")]
    pub unapplied_max: u64,
    /// Log requests that take longer than this, and where their time went. 0s logs none.
    #[arg(long, value_name = "TIME", value_parser = settings::duration, default_value = "500ms")]
    pub slow_request: Duration,
    /// Segment size of the write-ahead log.
    #[arg(long, value_name = "SIZE", value_parser = settings::size_bytes, default_value = "64MiB")]
    pub segment_size: u64,
    /// Take no new values while the disk has less free space than this. 0 never refuses any. [default: 5 % of the disk, at
    /// most 1 GiB, but enough for the log]
    #[arg(long, value_name = "SIZE", value_parser = settings::size_bytes)]
    pub disk_reserve: Option<u64>,
    /// Store the data with this engine: sled or redb. A data directory can't change its engine. [default: the one that
    /// the directory has, or sled]
    #[arg(long, value_name = "NAME")]
    pub engine: Option<EngineKind>,
    /// Read all data from the disk this often, to find and repair damage. 0s: only when `dhtctl verify` asks.
    #[arg(long, value_name = "TIME", value_parser = settings::duration, default_value = "24h")]
    pub verify_every: Duration,
    /// Bytes per second for that.
    #[arg(long, value_name = "SIZE", value_parser = settings::size_bytes, default_value = "4MiB")]
    pub verify_rate: u64,
    #[command(flatten)]
    pub common: CommonFlags,
}

impl Flags {
    fn shards(&self) -> usize {
        self.shards.unwrap_or_else(config::default_shards)
    }

    fn several_nodes(&self, arguments: Vec<OsString>) -> Result<SeveralNodes, Failure> {
        if self.advertise.is_some() {
            return Err(Failure::usage("--advertise names a single node, so it can't be used with --count"));
        }
        Ok(SeveralNodes {
            count: self.count,
            data_dir: self.data_dir.clone(),
            listen: self.listen.clone(),
            http: self.http.clone(),
            redis: self.redis.clone(),
            exit_with_parent: self.common.exit_with_parent,
            arguments,
        })
    }

    fn config(&self, environment: Environment) -> Config {
        let environment = self.common.applied_to(environment);
        Config {
            listen: self.listen.clone(),
            advertise: self.advertise.clone(),
            http: self.http.clone(),
            redis: self.redis.clone(),
            redis_flushall: self.redis_flushall,
            detours: self.detours,
            http_allow_hosts: self.common.http_allow_host.clone(),
            zone: self.zone.clone(),
            weight: self.weight,
            preferred_primary: self.preferred_primary,
            shards: self.shards(),
            memory_bytes: self.memory,
            unapplied_bytes_max: self.unapplied_max,
            slow_request: self.slow_request,
            segment_bytes: self.segment_size,
            disk_reserve_bytes: self.disk_reserve,
            engine_kind: self.engine,
            verify_every: self.verify_every,
            verify_bytes_per_second: self.verify_rate,
            insecure: self.common.insecure,
            environment,
            ..Config::new(self.leaders.clone(), self.data_dir.clone())
        }
    }
}

/// The whole program. Runs until it is told to stop.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    main_in(Environment::default(), arguments)
}

/// As [`main`], with another environment. Tests inject faults with it.
pub fn main_in(environment: Environment, arguments: Vec<OsString>) -> ExitCode {
    let flags = settings::parse::<Flags>(arguments.clone());
    // One thread per shard. A shard then mostly runs on the thread of the connections that it serves, and wakes no other.
    let threads = flags.as_ref().ok().map(Flags::shards);
    daemon::main_on("storaged", threads, async {
        let mut flags = flags?;
        flags.leaders = daemon::input::addresses("--leaders", &flags.leaders).map_err(Failure::usage)?;
        flags.common.init_logging()?;
        if flags.count > 1 {
            return several_nodes::run(&flags.several_nodes(arguments)?).await;
        }
        daemon::traces::start("storaged");
        let config = flags.config(Environment { flags: daemon::flags_to_repeat::<Flags>(&arguments), ..environment });
        config.validate()?;
        let exit_with_parent = flags.common.exit_with_parent;
        let (told_to_stop, restart) = (CancellationToken::new(), config.restart.clone());
        let tell = told_to_stop.clone();
        // A task of its own, so that it still listens while a restarting node rebuilds its store.
        tokio::spawn(async move {
            match shutdown::requested(exit_with_parent).await {
                Ok(reason) => tracing::info!(?reason, "stopping"),
                Err(error) => tracing::error!(%error, "cannot listen for signals; stopping"),
            }
            tell.cancel();
        });
        let reasons = [&told_to_stop, &restart].map(|reason| Box::pin(reason.clone().cancelled_owned()));
        let stop = futures::future::select_all(reasons).map(drop);
        run(config, Box::pin(stop)).await.map_err(Failure::from)?;
        if restart.is_cancelled() && !told_to_stop.is_cancelled() {
            return Err(start_again());
        }
        Ok(Exit::Done)
    })
}

/// Replaces this process with a new run of the same command. Its ID stays, so a service manager notices nothing. Returns
/// only if that fails.
fn start_again() -> Failure {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = std::env::current_exe()
        .map_or_else(|error| error, |program| Command::new(program).arg0(name).args(arguments).exec());
    Failure::new(Exit::Unavailable, format!("cannot restart after rebuilding the store: {error}; start the node again"))
}
