//! The flags of `playground`.

use clap::Args;
use daemon::settings::size_bytes;
use std::path::PathBuf;
use storaged::EngineKind;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each process has its own data directory and log. The directory also contains cluster.json, which lists \
                  all processes for scripts."
)]
pub(crate) struct PlaygroundFlags {
    /// How many viewleaders to start: 1, 3 or 5.
    #[arg(long = "leaders", id = "viewleaders", value_name = "N", default_value_t = 3, value_parser = viewleader_count)]
    pub(crate) leaders: u16,
    /// How many storage nodes to start.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) storage: u16,
    /// Keep data and logs in this directory, and continue with them the next time. [default: a temporary directory,
    /// which Ctrl-C deletes]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The first port to use. [default: the usual ports, or the next free ones]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1024..=64_000))]
    pub(crate) port_base: Option<u16>,
    /// Memory of each storage node, for example 64MiB. [default: that of storaged]
    #[arg(long, value_name = "SIZE", value_parser = size_bytes)]
    pub(crate) memory: Option<u64>,
    /// Store data with these engines, sled or redb: the first node with the first one, and so on, in turn. [default:
    /// sled, or what the nodes already have]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub(crate) engine: Vec<EngineKind>,
    /// Make the first storage node the primary of all its partitions. Writes and Redis commands get faster.
    #[arg(long)]
    pub(crate) preferred_primary: bool,
    /// Encrypt all connections, as on a shared network.
    #[arg(long)]
    pub(crate) secure: bool,
    /// Also start two fronts that serve etcd's API, for the namespace `default` and for tenants. With --secure, only for tenants.
    #[arg(long)]
    pub(crate) etcd: bool,
    /// Also keep a continuous backup in this directory. [default: backup, in --data-dir]
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    #[allow(clippy::option_option, reason = "a flag whose value may be left out")]
    pub(crate) backup: Option<Option<PathBuf>>,
    /// Restart processes that end.
    #[arg(long)]
    pub(crate) restart: bool,
}

fn viewleader_count(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(count @ (1 | 3 | 5)) => Ok(count),
        _ => Err("there can be 1, 3 or 5 viewleaders".to_owned()),
    }
}
