//! The operations whose round trips `zones.py` counts. Each client has a few keys of its own, so none waits for another's keys, and a load
//! needs no filled store.

use super::clients::Clients;
use super::keyspace::Keyspace;
use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use futures::future::try_join_all;
use serde_json::Value;
use std::cell::Cell;
use tokio::sync::OnceCell;

/// The groups of all clients together. Each has a hash tag, so their primaries are spread over the nodes.
const GROUPS: usize = 96;
const GROUP_KEYS: usize = 10;

/// The README describes them.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Operation {
    Get,
    Put,
    CompareAndSet,
    TagList,
    Read,
    List,
    TagTransfer,
    Transfer,
    Lock,
}

struct Actor<K: Keyspace> {
    store: K,
    /// From the first operation, which doesn't count.
    locker: OnceCell<K::Locker>,
    /// The numbers of its groups. It uses them in turn.
    groups: Vec<usize>,
    turn: Cell<usize>,
}

fn tagged(group: usize, key: impl std::fmt::Display) -> Bytes {
    format!("{{trips-{group}}}/{key}").into()
}

fn untagged(group: usize, key: impl std::fmt::Display) -> Bytes {
    format!("trips/{group}/{key}").into()
}

impl Operation {
    fn keys(self, group: usize) -> Vec<Bytes> {
        match self {
            Operation::Get | Operation::Put | Operation::CompareAndSet | Operation::Lock => vec![tagged(group, 0)],
            Operation::TagList => (0..GROUP_KEYS).map(|key| tagged(group, key)).collect(),
            Operation::Read | Operation::List => (0..GROUP_KEYS).map(|key| untagged(group, key)).collect(),
            Operation::TagTransfer => vec![tagged(group, 0), tagged(group, 1)],
            Operation::Transfer => vec![untagged(group, 0), untagged(group, 1)],
        }
    }

    async fn run<K: Keyspace>(self, actor: &Actor<K>, value: &Bytes) -> Result<()> {
        let Actor { store, locker, groups, turn } = actor;
        let group = groups[turn.replace(turn.get() + 1) % groups.len()];
        let (keys, value) = (self.keys(group), value.clone());
        let key = keys[0].clone();
        let is_right = match self {
            Operation::Get => store.get(key).await? == Some(value),
            Operation::Put => store.put(key, value).await.map(|()| true)?,
            Operation::CompareAndSet => store.compare_and_set(key, value).await?,
            Operation::TagList => store.list(tagged(group, ""), None).await? == GROUP_KEYS,
            Operation::Read => store.read_together(&keys).await?.len() == GROUP_KEYS,
            Operation::List => store.list(untagged(group, ""), None).await? == GROUP_KEYS,
            Operation::TagTransfer | Operation::Transfer => {
                store.transfer(&[key, keys[1].clone()]).await.map(|()| true)?
            }
            Operation::Lock => {
                let locker = locker.get_or_try_init(|| store.locker()).await?;
                store.put_under_lock(locker, &format!("trips-{group}"), key, value).await.map(|()| true)?
            }
        };
        ensure!(is_right, "{self:?} has not found what was written to group {group}");
        Ok(())
    }
}

pub(super) async fn measure<K: Keyspace>(
    operation: Operation,
    clients: Clients<'_, K>,
    value: &Bytes,
) -> Result<Value> {
    let Clients { stores, duration, pids } = clients;
    let (count, groups) = (stores.len(), GROUPS.max(stores.len()));
    let is_transfer = matches!(operation, Operation::TagTransfer | Operation::Transfer);
    let value = &if is_transfer { Bytes::from("0") } else { value.clone() };
    let keys = (0..groups).flat_map(|group| operation.keys(group));
    try_join_all(keys.map(|key| stores[0].put(key, value.clone()))).await?;
    let actor = |(number, store)| Actor {
        store,
        locker: OnceCell::new(),
        groups: (number..groups).step_by(count).collect(),
        turn: Cell::new(0),
    };
    let actors = Clients { stores: stores.into_iter().enumerate().map(actor).collect(), duration, pids };
    actors.repeat(async |actor, _| Box::pin(operation.run(actor, value)).await).await
}
