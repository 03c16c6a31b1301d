//! The workload `prefixes`: lists, counts, transactions and watches, with the Rust library and with etcd's API.

use crate::bulk::sample;
use crate::measurement::{Figure, Sample, VALUE_BYTES, bench_results, command_for};
use crate::stores::{Cluster, Store};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::ffi::OsString;
use std::path::Path;

const IDLE_WATCHES: &str = "idle-watches";
const REPORT: &str = "report";
/// A report needs some seconds.
const REPORT_TIME_FACTOR: u64 = 4;
/// Each load's name on the command line, and its heading in the report.
pub(crate) const LOADS: [(&str, &str); 15] = [
    ("tag-list", "with a tag: list 10"),
    ("tag-read", "with a tag: read 10 together"),
    ("tag-count", "with a tag: count 10,000"),
    ("count", "without a tag: count 10,000"),
    ("scan", "without a tag: scan 10"),
    ("list", "without a tag: list 10"),
    ("scan-first", "without a tag: scan the first 50 of 10,000"),
    ("list-first", "without a tag: list the first 50 of 10,000"),
    ("read", "without a tag: read 100 together"),
    ("tag-transfers", "with a tag: transfers among 10,000"),
    ("transfers", "without a tag: transfers among 10"),
    ("tag-watch", "with a tag: open a watch"),
    ("watch", "without a tag: open a watch"),
    (IDLE_WATCHES, "10,000 idle watches"),
    (REPORT, "a scan of 1,000,000 accounts"),
];

pub(crate) struct Prefixes<'a> {
    /// `compare-load`.
    pub(crate) program: &'a Path,
    /// Names from [`LOADS`]. Empty for all that every store has.
    pub(crate) loads: &'a [String],
    pub(crate) clients: u32,
    pub(crate) seconds: u64,
}

impl Prefixes<'_> {
    pub(crate) fn measure(&self, store: &Store, directory: &Path) -> Result<Vec<Sample>> {
        let is_chosen = |(name, _): &(&str, &str)| {
            (self.loads.is_empty() && *name != REPORT) || self.loads.iter().any(|it| it == name)
        };
        let chosen = || LOADS.into_iter().filter(is_chosen);
        let busy: Vec<_> = chosen().filter(|(name, _)| ![IDLE_WATCHES, REPORT].contains(name)).collect();
        let mut samples = Vec::new();
        let mut add = |heading: &str, figure, value: &Value| {
            let value = value.as_f64().with_context(|| format!("{heading}: the benchmark reports no {figure:?}"))?;
            samples.push(sample(heading, figure, value));
            anyhow::Ok(())
        };
        if !busy.is_empty() {
            let cluster = store.start(directory)?;
            self.run(store, &cluster, "fill")?;
            for (name, heading) in busy {
                let results = self.run(store, &cluster, name)?;
                let heading = &format!("{heading}, {} clients", self.clients);
                add(heading, Figure::PerSecond, &results["per_second"])?;
                add(heading, Figure::P99Ms, &results["latency_ms"]["p99"])?;
                add(heading, Figure::CpuUs, &results["servers_processor_us_per_operation"])?;
            }
        }
        // On a new cluster, because the watches could reuse memory that other loads have freed.
        for (name, heading) in chosen().filter(|(name, _)| *name == IDLE_WATCHES) {
            let results = self.run(store, &store.start(directory)?, name)?;
            add("no watches and no requests", Figure::Cores, &results["cores_without"])?;
            add("opening 10,000 watches", Figure::Ms, &results["opening_ms"])?;
            add(heading, Figure::Cores, &results["cores"])?;
            add(heading, Figure::AddedMemoryMib, &results["added_memory_mib"])?;
            let heading = &format!("puts beside them, {} clients", self.clients);
            add(heading, Figure::PerSecond, &results["puts_per_second"])?;
            add(heading, Figure::ShareOfRate, &results["puts_share"])?;
        }
        for (name, heading) in chosen().filter(|(name, _)| *name == REPORT) {
            let cluster = store.start(directory)?;
            ensure!(cluster.dhtctl.is_some(), "{} has no load {REPORT}; run that without --with", store.name);
            let results =
                Prefixes { seconds: REPORT_TIME_FACTOR * self.seconds, ..*self }.run(store, &cluster, name)?;
            add(heading, Figure::Ms, &results["report_ms"])?;
            let heading = &format!("transfers beside it, {} clients", self.clients);
            add(heading, Figure::PerSecond, &results["beside"]["per_second"])?;
            add(heading, Figure::ShareOfRate, &results["share"])?;
            add("the longest transfer beside it", Figure::Ms, &results["beside"]["latency_ms"]["max"])?;
            add("the longest transfer alone", Figure::Ms, &results["alone"]["latency_ms"]["max"])?;
        }
        Ok(samples)
    }

    fn run(&self, store: &Store, cluster: &Cluster, load: &str) -> Result<Value> {
        let mut command = command_for(&self.bench(cluster), ("prefixes", self.clients), VALUE_BYTES, self.seconds)?;
        bench_results(&command.args(["--load", load]).output()?)
            .with_context(|| format!("{}: {load}; the logs end with\n{}", store.name, cluster.ends_of_logs()))
    }

    /// The library takes the place of `dhtctl bench`.
    fn bench(&self, cluster: &Cluster) -> Vec<OsString> {
        let Some((_, leaders)) = cluster.dhtctl.as_ref().filter(|(dhtctl, _)| cluster.bench[0] == *dhtctl) else {
            return cluster.bench.clone();
        };
        let pids = cluster.data_pids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        let flags = ["library", "--servers", leaders, "--pids", &pids].map(OsString::from);
        [self.program.into()].into_iter().chain(flags).collect()
    }
}
