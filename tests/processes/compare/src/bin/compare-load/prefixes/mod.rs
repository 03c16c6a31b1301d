//! Loads on groups of keys: lists, counts, transactions and watches. Each result is checked.
//!
//! - [`keyspace`]: what a store must do, with [`library`] for Ringleader, and [`etcd_api`] and [`etcd_watches`] for etcd
//! - [`keys`]: the data
//! - [`clients`], [`idle_watches`], [`operations`] and [`report`]: what is measured

mod clients;
mod etcd_api;
mod etcd_watches;
mod idle_watches;
mod keys;
mod keyspace;
mod library;
mod operations;
mod report;

pub(crate) use operations::Operation;

use crate::etcd::{CLIENTS_PER_CONNECTION, channels};
use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use clients::Clients;
use futures::future::try_join_all;
use keys::Groups::{Tagged, Untagged};
use keys::{ALL_GROUPS, GROUP_KEYS, GROUPS, SMALL_BANK, TAGGED_BANK};
use keyspace::Keyspace;
use serde_json::{Value, json};
use std::time::Duration;

/// The README describes them.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum PrefixLoad {
    /// Writes the keys that the others need.
    Fill,
    TagList,
    TagRead,
    TagTransfers,
    TagWatch,
    TagCount,
    Count,
    Scan,
    List,
    ScanFirst,
    ListFirst,
    Watch,
    Read,
    Transfers,
    IdleWatches,
    Report,
}

#[derive(Clone, Copy)]
pub(crate) enum Work {
    Load(PrefixLoad),
    Operation(Operation),
}

pub(crate) struct Plan {
    pub(crate) work: Work,
    pub(crate) clients: usize,
    pub(crate) value: Bytes,
    pub(crate) duration: Duration,
    /// The servers.
    pub(crate) pids: Vec<u32>,
}

impl Plan {
    pub(crate) async fn run_on_etcd(&self, servers: &[String]) -> Result<Value> {
        let shared: Vec<_> = channels(servers, self.clients).await?.into_iter().map(etcd_api::Etcd::new).collect();
        Box::pin(self.run(&shared)).await
    }

    /// As many clients share a `Client` as share a connection to etcd.
    pub(crate) async fn run_on_library(&self, leaders: &[String]) -> Result<Value> {
        let shared = (0..self.clients.div_ceil(CLIENTS_PER_CONNECTION)).map(|_| library::connect(leaders));
        let shared = try_join_all(shared).await?;
        match self.work {
            Work::Load(PrefixLoad::Report) => Box::pin(report::measure(&self.clients_of(&shared), leaders)).await,
            _ => Box::pin(self.run(&shared)).await,
        }
    }

    fn clients_of<K: Clone>(&self, shared: &[K]) -> Clients<'_, K> {
        let stores = shared.iter().cycle().take(self.clients).cloned().collect();
        Clients { stores, duration: self.duration, pids: &self.pids }
    }

    async fn run<K: Keyspace>(&self, shared: &[K]) -> Result<Value> {
        let clients = self.clients_of(shared);
        let load = match self.work {
            Work::Load(load) => load,
            Work::Operation(operation) => return Box::pin(operations::measure(operation, clients, &self.value)).await,
        };
        let results = match load {
            PrefixLoad::Fill => keys::fill(&shared[0], &self.value).await.map(|()| json!({ "errors": {} }))?,
            PrefixLoad::IdleWatches => Box::pin(idle_watches::measure(&clients, &self.value)).await?,
            load => clients.repeat(async |store, random| Box::pin(operate(load, store, random)).await).await?,
        };
        match load {
            PrefixLoad::TagTransfers => TAGGED_BANK.audit(&shared[0]).await?,
            PrefixLoad::Transfers => SMALL_BANK.audit(&shared[0]).await?,
            _ => {}
        }
        Ok(results)
    }
}

/// One operation of a load.
async fn operate(load: PrefixLoad, store: &impl Keyspace, random: usize) -> Result<()> {
    let group = random % GROUPS;
    let (found, expected) = match load {
        PrefixLoad::TagList => (store.list(Tagged.prefix(group).into(), None).await?, GROUP_KEYS),
        PrefixLoad::TagRead => (store.read_together(&Tagged.keys(group, GROUP_KEYS)).await?.len(), GROUP_KEYS),
        PrefixLoad::TagCount => (store.count(TAGGED_BANK.prefix.into()).await?, TAGGED_BANK.accounts),
        PrefixLoad::Count => (store.count(ALL_GROUPS.into()).await?, GROUPS * GROUP_KEYS),
        PrefixLoad::Scan => (store.scan(Untagged.prefix(group).into(), None).await?, GROUP_KEYS),
        PrefixLoad::List => (store.list(Untagged.prefix(group).into(), None).await?, GROUP_KEYS),
        PrefixLoad::ScanFirst => (store.scan(ALL_GROUPS.into(), Some(50)).await?, 50),
        PrefixLoad::ListFirst => (store.list(ALL_GROUPS.into(), Some(50)).await?, 50),
        PrefixLoad::Read => (store.read_together(&Untagged.keys(group, 100)).await?.len(), 100),
        PrefixLoad::TagTransfers => return store.transfer(&TAGGED_BANK.pair(random)).await,
        PrefixLoad::Transfers => return store.transfer(&SMALL_BANK.pair(random)).await,
        PrefixLoad::TagWatch => return store.watch(Tagged.prefix(group).into()).await.map(drop),
        PrefixLoad::Watch => return store.watch(Untagged.prefix(group).into()).await.map(drop),
        PrefixLoad::Fill | PrefixLoad::IdleWatches | PrefixLoad::Report => {
            anyhow::bail!("{load:?} repeats no operation")
        }
    };
    ensure!(found == expected, "found {found} keys instead of {expected}");
    Ok(())
}
