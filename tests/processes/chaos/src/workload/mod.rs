//! The workloads: what clients do, and which answers are correct.
//!
//! The clients of a workload record every answer while faults are injected. After the cluster has recovered, the
//! workload reads the final state and checks its history. The outcome of an operation without an answer is *unknown*:
//! it may have taken effect, may still do so, or never will.
//!
//! To add a workload, write a file with a [`Workload`] and add it to `WORKLOADS`. Each request says what it
//! [needs](crate::waits::Needs), because only trouble there explains a long wait.

mod appends;
mod backups;
mod bank;
mod contract;
mod counters;
mod etcd;
mod http;
mod lists;
mod locks;
mod redis_commands;
mod registers;
mod request_outcome;
mod sets;
mod timed_request;
mod ttls;
mod watches;
mod workload_client;

pub(crate) use contract::Workload;
pub(crate) use redis_commands::connect_redis;
use std::sync::Arc;
pub(crate) use workload_client::{SharedLoad, WorkloadClient};

/// Creates a workload whose keys have this prefix.
type MakeWorkload = fn(prefix: &str) -> Arc<dyn Workload>;

/// All workloads with their names and descriptions.
pub(crate) const WORKLOADS: &[(&str, &str, MakeWorkload)] = &[
    ("registers", "read, write, delete and compare a few hot keys: each key is linearizable", registers::make),
    ("counters", "increment counters with compare-and-set: no increment is lost or applied twice", counters::make),
    ("sets", "add elements all over the key space: no acknowledged element is lost", sets::make),
    ("locks", "write under locks, sometimes with an expired lease: fencing tokens stop old holders", locks::make),
    ("watches", "write and watch a few keys: watchers receive every change once and in order", watches::make),
    ("bank", "transfer money in transactions: no money appears or disappears", bank::make),
    ("redis", "increment counters with a Redis client: no increment is lost or applied twice", redis_commands::make),
    ("appends", "append to lists with compare-and-set: strictly serializable", appends::make),
    (
        "bulk",
        "like counters, with values of 2 and 64 KiB: keeps the storage engines and the log busy",
        counters::make_bulk,
    ),
    ("ttls", "write keys with TTLs and read them: none ends early, is served late, or returns", ttls::make),
    ("etcd", "use etcd's API through two fronts that die: keys, watches and leases are right", etcd::make),
    ("backup", "keep a continuous backup with archivers that die: each point is one instant", backups::make),
    ("lists", "list moving jobs, watch from there, and share a semaphore: each list is one instant", lists::make),
    ("http", "take locks and repeat increments over HTTP, at any node: each takes effect once", http::make),
];
