//! The flags of `bench`, and the workloads.

use crate::connection::global_flags::ClusterFlags;
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use types::limits::VALUE_BYTES_MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Workload {
    /// Write single keys.
    Put,
    /// Read single keys.
    Get,
    /// Read and write single keys, half of each.
    Mixed,
    /// Write single keys, each in a transaction.
    Txn,
    /// Write two keys of the same partition in a transaction.
    Txn1,
    /// Write two keys of different partitions in a transaction.
    Txn2,
    /// Read two keys of different partitions together.
    Read2,
}

impl Workload {
    pub(super) fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Get => "get",
            Workload::Mixed => "mixed",
            Workload::Txn => "txn",
            Workload::Txn1 => "txn1",
            Workload::Txn2 => "txn2",
            Workload::Read2 => "read2",
        }
    }

    /// Whether all keys must exist before the measurement.
    pub(super) fn reads(self) -> bool {
        matches!(self, Workload::Get | Workload::Mixed | Workload::Read2)
    }
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each client sends its next request when the last one was answered. A gap is a time without any success: \
                  it shows how long a failure interrupts the service.\n\n\
                  The keys are called bench-00000000 and so on, and stay afterwards. Keys that another program has written under such \
                  names are left alone."
)]
pub(crate) struct BenchFlags {
    /// What the clients do.
    #[arg(value_enum, default_value = "put")]
    pub(crate) workload: Workload,
    /// How many clients send requests at the same time.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) clients: u32,
    /// How many threads the clients share. Use more if the benchmark itself keeps a core busy.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) threads: u8,
    /// The size of each value.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u32).range(..=VALUE_BYTES_MAX as i64))]
    pub(crate) value_bytes: u32,
    /// How many different keys to use.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Don't write the keys before reading them: an earlier run has done that.
    #[arg(long)]
    pub(crate) reuse_keys: bool,
    /// How long to measure.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seconds: u64,
    /// Also measure the CPU time of the servers in this playground's cluster.json.
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
}
