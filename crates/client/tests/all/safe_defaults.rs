//! What the obvious calls send: the fences of a lock's client, whole transactions, and nothing from inside a function.

use crate::fake_servers::*;
use crate::outcomes::client;
use bytes::Bytes;
use client::{Client, Error, HeldLock, ScanOptions, WatchFrom, WatchTarget};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use types::{
    Condition, Edit, ErrorCode, Fence, FencingToken, LeaseId, ProtocolLevel, Transaction, TransactionOperation,
};
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Wire;

const LONG: Duration = Duration::from_secs(60);

fn answer(result: Wire) -> Act {
    Act::Answer(v1::Response { result: Some(result), ..Default::default() })
}

fn fence_of(request: &v1::Request) -> Option<v1::Fence> {
    match request.operation.clone()? {
        Operation::Put(put) => put.fence,
        Operation::Delete(delete) => delete.fence,
        Operation::Transact(transact) | Operation::TransactAllOrNothing(transact) => transact.fence,
        _ => None,
    }
}

/// A cluster with one partition, in which each grant has ended. It has the key `k`, and refuses transactions without a fence.
async fn cluster(level: ProtocolLevel) -> (Client, StorageNode, impl Sized) {
    let node = storage_node(1, |request| match &request.operation {
        _ if fence_of(request).is_some() => answer(Wire::Fenced(v1::WriteFenced { newest: 99 })),
        Some(Operation::Get(_)) => found(b"1"),
        Some(Operation::Collect(_)) => {
            let found = Some(v1::collected_key::Found::Value(v1::Found { value: "1".into(), version: 1 }));
            answer(Wire::Collected(v1::Collected { keys: vec![v1::CollectedKey { found }] }))
        }
        Some(Operation::ReadRange(_)) => {
            let item = types::PageItem { name: "k".into(), seq: types::Seq(1), value: None, lifetime: None };
            let page = types::Page { items: vec![item], ..Default::default() };
            let parts = vec![types::RangePart::new(types::PartitionId(0), page).into()];
            answer(Wire::RangeParts(v1::RangeParts { parts }))
        }
        Some(Operation::Put(_)) => written(2),
        _ => refused(ErrorCode::Refused),
    });
    let mut view = view(1, &[(1, node.address())]);
    view.level = level;
    let (views, _) = watch::channel(view);
    let (client, leader) = client(&views, LONG).await;
    (client, node, (views, leader))
}

fn lock(name: &str, token: u64) -> HeldLock {
    HeldLock { name: name.to_owned(), client: "ann".to_owned(), token: FencingToken(token) }
}

fn increments() -> Vec<TransactionOperation> {
    let add =
        |key| TransactionOperation::Edit { key: Bytes::from(key), condition: Condition::None, edit: Edit::Add(1) };
    vec![add("k"), add("text")]
}

/// The error of each call that writes.
async fn write_in_each_way(client: &Client) -> Vec<Option<Error>> {
    vec![
        client.put("k", "v", Condition::None).await.err(),
        client.put_with_ttl("k", "v", LONG, Condition::None, None).await.err(),
        client.put_with_lease("k", "v", LeaseId(1), Condition::None, None).await.err(),
        client.delete("k", Condition::None).await.err(),
        client.increment("k", 1).await.err(),
        client.set_ttl("k", None).await.err(),
        client.transaction().if_absent("k").otherwise().delete("k").commit().await.err(),
        client.transact_partially(Transaction { then: increments(), ..Transaction::default() }).await.err(),
        Box::pin(client.update(&["k".into()], |_| Some(increments()))).await.err(),
        Box::pin(client.run_transaction(|tx| async move { tx.put("k", "v") })).await.err(),
        Box::pin(client.delete_prefix("k")).await.err(),
    ]
}

/// Guards against a way to write that forgets a lock.
#[tokio::test]
async fn each_write_of_a_locks_client_carries_all_its_fences() {
    let (client, node, _servers) = cluster(ProtocolLevel::V0_8).await;
    let holder = lock("inner", 3).fenced(&lock("outer", 7).fenced(&client));
    let errors = Box::pin(write_in_each_way(&holder)).await;
    assert!(errors.iter().all(|error| matches!(error, Some(Error::Fenced { .. }))), "{errors:?}");
    let nested = v1::Fence { name: "inner".to_owned(), token: 3, others: vec![7] };
    assert_eq!(Vec::from_iter(node.requests().iter().filter_map(fence_of)), vec![nested; errors.len()]);

    // Servers of version 0.7 check only the name and the token.
    holder.put_fenced("k", "v", Condition::None, Some(Fence::new("named", FencingToken(5)))).await.unwrap_err();
    let named = v1::Fence { name: "named".to_owned(), token: 5, others: vec![3, 7] };
    assert_eq!(fence_of(node.requests().last().unwrap()), Some(named));
    client.put("k", "v", Condition::None).await.unwrap();
}

/// Guards against reads that cost as much as writes, and against a former holder's write after a read during an upgrade.
#[tokio::test]
async fn its_reads_carry_the_fence_only_until_fences_are_exact() {
    for (level, is_fenced) in [(ProtocolLevel::V0_7, true), (ProtocolLevel::V0_8, false)] {
        let (client, _node, _servers) = cluster(level).await;
        let holder = lock("jobs", 3).fenced(&client);
        assert_eq!(holder.get("k").await.is_err(), is_fenced);
        assert_eq!(holder.read_together(&["k".into()]).await.is_err(), is_fenced);
    }
}

/// Guards against a transfer that debits one account, and fails at the other.
#[tokio::test]
async fn a_transaction_is_partial_only_on_request() {
    let (client, node, _servers) = cluster(ProtocolLevel::V0_8).await;
    let transaction = Transaction { then: increments(), ..Transaction::default() };
    let was_whole = || matches!(node.requests().pop().unwrap().operation, Some(Operation::TransactAllOrNothing(_)));
    client.transact(transaction.clone()).await.unwrap_err();
    assert!(was_whole());
    Box::pin(client.update(&["k".into()], |_| Some(increments()))).await.unwrap_err();
    assert!(was_whole());
    client.transact_partially(transaction).await.unwrap_err();
    assert!(!was_whole());
}

/// Guards against a write that is made once for each run, and against a read that the commit doesn't check.
#[tokio::test]
async fn a_function_cannot_use_its_client_for_keys() {
    let (client, node, _servers) = cluster(ProtocolLevel::V0_8).await;
    let (other, _other_node, _other_servers) = cluster(ProtocolLevel::V0_8).await;
    let (clone, other) = (&lock("jobs", 3).fenced(&client), &other);
    let function = |tx: client::Tx| async move {
        let mut errors = Box::pin(write_in_each_way(clone)).await;
        errors.extend([
            clone.get("k").await.err(),
            clone.ttl("k").await.err(),
            clone.count("k").await.err(),
            Box::pin(clone.list("k")).await.err(),
            clone.scan(ScanOptions::default()).next().await.err(),
            clone.watch(WatchTarget::Key("k".into()), WatchFrom::Current).err(),
            Box::pin(other.run_transaction(|_| clone.get("k"))).await.err(),
        ]);
        other.put("k", "v", Condition::None).await?;
        assert_eq!(tx.get("k").await?, Some("1".into()));
        Ok::<_, Error>(errors)
    };
    let errors = Box::pin(client.run_transaction(function)).await.unwrap();
    assert!(
        errors.iter().all(|error| matches!(error, Some(Error::Usage(why)) if why.contains("tx.put"))),
        "{errors:?}"
    );
    assert_eq!(node.requests().len(), 1);
}

#[tokio::test]
async fn other_futures_and_tasks_go_on_beside_a_function() {
    let (client, _node, _servers) = cluster(ProtocolLevel::V0_8).await;
    let (client, is_written) = (&client, &Notify::new());
    let function = |_| async move {
        is_written.notified().await;
        let client = client.clone();
        tokio::spawn(async move { client.put("k", "v", Condition::None).await }).await.unwrap()
    };
    let beside = async {
        client.put("k", "v", Condition::None).await.unwrap();
        is_written.notify_one();
    };
    tokio::join!(biased; Box::pin(client.run_transaction(function)), beside).0.unwrap();
}
