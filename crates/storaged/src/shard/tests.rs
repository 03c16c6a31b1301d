//! What a shard does with requests, its log and its engine.

use super::test_bench::{Bench, FAR, ME, get};
use crate::basics::clock::Moment;
use crate::messaging::apply_scope::ApplyScope;
use crate::messaging::client_request::ClientRequest;
use crate::messaging::shard_inbox::{AppliedPositions, ShardInput};
use crate::store::disk_space::Room;
use bytes::Bytes;
use daemon::Environment;
use doubles::{EngineCall as Call, EngineFault};
use engine::{Engine, Keyspace};
use futures::FutureExt;
use futures::future::poll_fn;
use replcore::{Answer, Body, MemoryBudget, MemoryUse};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::sync::oneshot;
use types::{
    Condition, EntryId, ErrorCode, Fence, FencingToken, Generation, Mutation, MutationKind, NodeId, PartitionCount,
    PartitionId, RequestId, Seq, Stamp, Transaction, TransactionOperation,
};
use wal::SegmentNumber;
use wire::requests::ClientOperation;

pub(super) fn put(number: u64, partition: u32, key: &str, value: &'static str) -> ClientRequest {
    let kind = MutationKind::Put(Bytes::from_static(value.as_bytes()));
    let mutation =
        Mutation { key: Bytes::copy_from_slice(key.as_bytes()), kind, condition: Condition::None, fence: None };
    let operation = ClientOperation::Mutate(
        mutation,
        RequestId { client: 1, counter: number },
        Stamp(Environment::default().wall_clock_ms()),
    );
    ClientRequest::new(PartitionId(partition), operation, FAR)
}

/// Guards P2 (durable before answered) against an answer that leaves before its entry is on disk.
#[tokio::test]
async fn an_answer_waits_for_the_disk() {
    let bench = Bench::serving().await;
    bench.log.let_through(false);
    bench.send(vec![put(1, 0, "key", "value")]).await;
    let done = bench.log.held().await;
    // The shard has nothing more to do: an early answer would be here now.
    tokio::task::yield_now().await;
    let none = poll_fn(|context| std::task::Poll::Ready(bench.outbox.poll_answers(context).is_pending())).await;
    assert!(none);
    done(SegmentNumber(1));
    assert!(matches!(bench.answers().await[0], Answer::Written { .. }));
}

/// Guards against a log that fills the memory while it can't be trimmed, and against writes that stay refused afterwards. P28
/// (request IDs): a retry needs no memory, and must get its first answer.
#[tokio::test]
async fn writes_are_refused_while_the_memory_is_full() {
    let bench = Bench::serving_with(MemoryBudget::new(8 << 20)).await;
    let value = String::leak("v".repeat(256 << 10));
    let put = |number: u64| put(number, (number % 4) as u32, "key", value);
    let mut written = 0;
    let refused = loop {
        match bench.ask(put(written)).await {
            Answer::Written { .. } => written += 1,
            refused => break refused,
        }
    };
    assert_eq!(refused, Answer::Error(ErrorCode::Overloaded));
    assert_eq!(written, 16, "half of the budget is for the replicas");
    assert!(matches!(bench.ask(put(0)).await, Answer::Written { .. }));
    assert!(matches!(bench.ask(get(0, "key")).await, Answer::Found(_)));
    bench.trim().await;
    assert!(matches!(bench.ask(put(written)).await, Answer::Written { .. }));
}

/// Guards against writes that fill the memory while the engine is behind, against reads that wait with them, and against writes
/// that are forgotten while they wait.
#[tokio::test]
async fn writes_wait_while_they_outrun_a_trim() {
    let bench = Bench::serving().await;
    let nearly_all = MemoryUse { log: bench.memory.budget().replicas() - (1 << 20), ..MemoryUse::default() };
    bench.memory.trim_begins(ApplyScope::All);
    bench.memory.change(MemoryUse::default(), nearly_all);
    bench.log.let_through(false);
    bench.send(vec![put(1, 0, "key", "value"), get(1, "other")]).await;
    bench.end_of_burst().await;
    assert!(bench.log.held.lock().unwrap().waiting.is_empty(), "the write has reached the log");
    bench.log.let_through(true);
    assert!(matches!(bench.answers().await[0], Answer::NotFound));
    bench.memory.log_trimmed(ApplyScope::All);
    assert!(matches!(bench.answers().await[0], Answer::Written { .. }));
}

/// Guards against a client that fills the node's memory: a small request can have a large answer, and thousands of them arrive in
/// one batch. No request is lost, and other clients are served meanwhile.
#[tokio::test]
async fn values_are_read_only_for_clients_that_take_them() {
    const COUNT: u64 = 200;
    let mut bench = Bench::serving().await;
    let value = String::leak("v".repeat(1 << 20));
    for (partition, is_applied) in [(0, true), (1, false)] {
        assert!(matches!(bench.ask(put(partition.into(), partition, "large", value)).await, Answer::Written { .. }));
        if is_applied {
            bench.apply_committed().await;
        }
        bench.send((0..COUNT).map(|_| get(partition, "large")).collect()).await;
        let greedy = std::mem::take(&mut bench.outbox);
        assert!(matches!(bench.ask(get(partition, "large")).await, Answer::Found(_)), "another client is served");
        assert!(greedy.has_room().now_or_never().is_none());
        let mut numbers = Vec::new();
        while numbers.len() < COUNT as usize {
            let waiting = greedy.waiting_bytes();
            assert!(waiting < 24 << 20, "{waiting} bytes wait in memory");
            for (number, answer) in bench.answers_of(&greedy).await {
                assert!(matches!(answer, Answer::Found(_)));
                numbers.push(number);
            }
        }
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..COUNT), "each request has one answer");
    }
}

/// Guards against one fsync for each request.
#[tokio::test]
async fn a_burst_is_one_submission() {
    let bench = Bench::serving().await;
    let before = bench.log.submissions();
    bench.log.let_through(false);
    bench.send((0..100).map(|n| put(n, n as u32 % 4, &format!("key-{n}"), "value")).collect()).await;
    bench.log.held().await(SegmentNumber(1));
    let mut answered = 0;
    while answered < 100 {
        answered += bench.answers().await.len();
    }
    assert_eq!(bench.log.submissions(), before + 1);
}

/// Guards against an acknowledged write that a count of keys misses, because it still waits for a sync on the primary.
#[tokio::test]
async fn entries_that_wait_for_a_sync_are_applied_on_request() {
    let bench = Bench::start(MemoryBudget::new(1 << 30), vec![ME, NodeId(2), NodeId(3)]);
    bench.end_of_burst().await;
    bench.followers_say(Body::Sealed { last: EntryId::ZERO, committed: Seq(0) }).await;
    bench.end_of_burst().await;
    bench.followers_say(Body::Appended { seq: Seq(1) }).await;
    bench.end_of_burst().await;
    bench.log.let_through(false);
    bench.send(vec![put(1, 0, "key", "value")]).await;
    bench.end_of_burst().await;
    bench.followers_say(Body::Appended { seq: Seq(2) }).await;
    assert!(matches!(bench.answers().await[0], Answer::Written { .. }));
    let mut applied = std::pin::pin!(bench.apply_committed());
    assert!(applied.as_mut().now_or_never().is_none());
    bench.end_of_burst().await;
    bench.log.held().await(SegmentNumber(1));
    assert_eq!(applied.await[&PartitionId(0)].1, Seq(2));
}

/// Guards against a cluster that calls itself whole while a replica lacks entries: an upgrade would stop the next node.
#[tokio::test]
async fn an_absent_follower_is_reported_as_behind() {
    let bench = Bench::start(MemoryBudget::new(1 << 30), vec![ME, NodeId(2), NodeId(3)]);
    let say = async |from: NodeId, body: Body| {
        let messages = vec![(PartitionId(0), replcore::Message { term: types::Term(5), body })];
        bench.shard.send(ShardInput::PeerMessages { from, messages }).await;
        bench.end_of_burst().await;
    };
    let next_report = async || {
        for _ in 0..2000 {
            if let Some(serving) = bench.reports.serving.take().pop() {
                return serving.behind;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("nothing is reported");
    };
    bench.end_of_burst().await;
    say(NodeId(2), Body::Sealed { last: EntryId::ZERO, committed: Seq(0) }).await;
    say(NodeId(2), Body::Appended { seq: Seq(1) }).await;
    assert_eq!(next_report().await, [3]);
    say(NodeId(3), Body::Appended { seq: Seq(1) }).await;
    assert!(next_report().await.is_empty());

    bench.shard.send(ShardInput::PeerStreamChanged(NodeId(3))).await;
    bench.send(vec![put(1, 0, "key", "value")]).await;
    bench.end_of_burst().await;
    say(NodeId(2), Body::Appended { seq: Seq(2) }).await;
    assert_eq!(next_report().await, [3]);
}

/// Guards P29 (honest outcomes) against a request that waits forever, and against "not done" where an entry was appended.
#[tokio::test]
async fn a_deadline_after_the_append_makes_the_outcome_unknown() {
    let bench = Bench::serving().await;
    bench.log.let_through(false);
    bench.send(vec![ClientRequest { deadline: bench.clock.now().after_ms(3_000), ..put(1, 0, "key", "value") }]).await;
    let _not_on_disk = bench.log.held().await;
    assert_eq!(bench.answers().await[0], Answer::Error(ErrorCode::Unknown));
}

/// Guards against a log that is never trimmed, and against one that is trimmed before the engine has its entries.
#[tokio::test]
async fn segments_are_released_when_the_engine_has_their_entries() {
    let bench = Bench::serving().await;
    bench.ask(put(1, 2, "key", "first")).await;
    let keyspace = Keyspace { partition: PartitionId(2), generation: Generation(1) };
    bench.log.begin_segment(2);
    assert_eq!(bench.trim().await, None, "the engine has everything");
    assert_ne!(bench.engine.applied(keyspace).unwrap(), types::EntryId::ZERO);
    bench.ask(put(2, 2, "key", "second")).await;
    assert_eq!(bench.trim_to(AppliedPositions::new()).await, Some(SegmentNumber(2)), "the last write is not applied");
    assert_eq!(bench.trim().await, None);
    let found = bench.ask(get(2, "key")).await;
    assert!(matches!(found, Answer::Found(found) if found.value == "second"));
}

/// Guards against a segment that is released while it has the only copy of another group's entries, and against a partition
/// that never gets its turn.
#[tokio::test]
async fn a_segment_stays_until_every_partition_has_had_its_turn() {
    let bench = Bench::serving().await;
    for partition in 0..4 {
        bench.ask(put(partition.into(), partition, "key", "value")).await;
    }
    bench.log.begin_segment(2);
    let mut needed = Vec::new();
    // The first partition comes last.
    for group in 17..=32 {
        needed.push(bench.trim_to(bench.apply(ApplyScope::Group(group)).await).await);
    }
    assert_eq!(needed.pop(), Some(None));
    assert_eq!(needed, [Some(SegmentNumber(1)); 15]);
}

/// Guards P3 (damage) against a damaged partition that is still served, or takes others with it.
#[tokio::test]
async fn a_damaged_partition_goes_out_of_service_alone() {
    let bench = Bench::serving().await;
    bench.ask(put(1, 1, "key", "value")).await;
    bench.ask(put(2, 2, "key", "value")).await;
    bench.apply_committed().await;
    bench.engine.corrupt(Keyspace { partition: PartitionId(1), generation: Generation(1) });
    assert_eq!(bench.ask(get(1, "other")).await, Answer::Error(ErrorCode::Damaged));
    assert!(matches!(bench.ask(get(2, "key")).await, Answer::Found(_)));
    let expected = crate::messaging::reports::Reports::new();
    expected.incidents.damaged(PartitionId(1), types::Term(5));
    let told = bench.reports.incidents.take(usize::MAX);
    assert_eq!(told, expected.incidents.take(usize::MAX));
}

/// Guards P2 (durable before answered) against a failing disk that is taken for a damaged partition.
#[tokio::test]
async fn an_engine_that_fails_ends_the_node() {
    let bench = Bench::serving().await;
    let before = bench.log.submissions();
    bench.engine.fail(Call::Get, 0, EngineFault::Io(ErrorKind::Other));
    bench.send(vec![get(1, "other")]).await;
    let error = bench.failure.reported().await;
    assert!(matches!(error, crate::Error::Engine(_)), "{error}");
    bench.task.await.unwrap();
    assert_eq!(bench.log.submissions(), before, "the ending node writes nothing");
    assert!(bench.reports.incidents.take(usize::MAX).is_empty());
}

/// Guards against changes that are lost because applying them failed.
#[tokio::test]
async fn a_failed_apply_ends_the_node() {
    let bench = Bench::serving().await;
    bench.engine.fail(Call::Apply, 0, EngineFault::IoAfter(ErrorKind::StorageFull));
    bench.ask(put(1, 1, "key", "value")).await;
    let (done, applied) = oneshot::channel();
    bench.shard.send(ShardInput::ApplyCommitted(ApplyScope::All, done)).await;
    assert!(matches!(bench.failure.reported().await, crate::Error::Engine(_)));
    drop(applied);
}

/// Guards against a node that stops without answering pending requests, or that takes new ones while it stops.
#[tokio::test]
async fn a_stopping_shard_answers_pending_requests() {
    let bench = Bench::serving().await;
    bench.log.let_through(false);
    bench.send(vec![put(1, 0, "key", "value")]).await;
    let done = bench.log.held().await;
    bench.shard.send(ShardInput::Stop).await;
    assert_eq!(bench.ask(put(2, 0, "key", "value")).await, Answer::Error(ErrorCode::ShuttingDown));
    done(SegmentNumber(1));
    assert!(matches!(bench.answers().await[0], Answer::Written { .. }));
    bench.task.await.unwrap();
}

/// Guards against a full disk that stops reads, or the deletes that make room, and against a node that needs a restart to
/// take values again.
#[tokio::test]
async fn a_nearly_full_disk_takes_no_values() {
    let bench = Bench::serving().await;
    let delete = |number, key| {
        let mut request = put(number, 1, key, "");
        let ClientOperation::Mutate(mutation, ..) = &mut request.operation else { panic!("a put is a mutation") };
        mutation.kind = MutationKind::Delete;
        request
    };
    for (number, key) in [(1, "a"), (2, "b"), (3, "c")] {
        bench.ask(put(number, 1, key, "value")).await;
    }
    bench.disk_space.send_modify(|space| space.here = Room::Low);
    assert_eq!(bench.ask(put(4, 1, "d", "value")).await, Answer::Error(ErrorCode::DiskFull));
    let retried = bench.ask(put(3, 1, "c", "value")).await;
    assert!(matches!(retried, Answer::Written { .. }), "it was done before: {retried:?}");
    assert!(matches!(bench.ask(get(1, "a")).await, Answer::Found(_)));
    assert!(matches!(bench.ask(delete(5, "a")).await, Answer::Written { .. }));
    bench.disk_space.send_modify(|space| space.here = Room::NoneLeft);
    assert_eq!(bench.ask(delete(6, "b")).await, Answer::Error(ErrorCode::DiskFull));
    assert!(matches!(bench.ask(get(1, "b")).await, Answer::Found(_)));
    bench.disk_space.send_modify(|space| space.here = Room::Enough);
    assert!(matches!(bench.ask(put(7, 1, "d", "value")).await, Answer::Written { .. }));
}

/// P61 (large partitions). Guards against giving the engine a partition's whole backlog in one call.
#[tokio::test]
async fn a_large_backlog_reaches_the_engine_in_several_calls() {
    let bench = Bench::serving().await;
    bench.apply_committed().await;
    bench.engine.fail(Call::Apply, 1, EngineFault::Io(ErrorKind::Other));
    bench.send((0..600).map(|number| put(number, 1, &format!("key {number}"), "value")).collect()).await;
    let mut answered = 0;
    while answered < 600 {
        answered += bench.answers().await.len();
    }
    tokio::select! {
        _ = bench.apply_committed() => panic!("one call had all changes"),
        _ = bench.failure.reported() => {}
    }
    let keys: u64 = bench.engine.inner().statistics().keyspaces.values().map(|counts| counts.user_records).sum();
    assert!((1..600).contains(&keys), "{keys}");
}

/// P63 (honest repairs). Guards against a log that can never be trimmed once it has filled a volume of its own.
#[tokio::test]
async fn the_store_gets_changes_while_only_the_log_has_no_room() {
    let bench = Bench::serving().await;
    bench.ask(put(1, 1, "key", "value")).await;
    bench.disk_space.send_modify(|space| (space.here, space.is_only_log_full) = (Room::NoneLeft, true));
    assert_eq!(bench.ask(put(2, 1, "key", "value")).await, Answer::Error(ErrorCode::DiskFull));
    assert!(tokio::time::timeout(Duration::from_secs(10), bench.apply_committed()).await.is_ok());
}

/// Writes these two keys, in the partitions 0 and 2.
fn spanning_transaction() -> (ClientRequest, String, String) {
    let count = PartitionCount::new(4).unwrap();
    let key_of = |wanted| {
        let mut keys = (0..).map(|number| format!("k{number}"));
        keys.find(|key| count.partition_of(key.as_bytes()) == PartitionId(wanted)).unwrap()
    };
    let (home, other) = (key_of(0), key_of(2));
    let put = |key: &str| TransactionOperation::Put { key: key.to_owned().into(), value: Bytes::from_static(b"v") };
    let transaction = Transaction { then: vec![put(&home), put(&other)], ..Transaction::default() };
    let id = RequestId { client: 1, counter: 1 };
    let operation = ClientOperation::Transact(
        Box::new(transaction),
        types::OnFailure::Cancel,
        Default::default(),
        Vec::new(),
        None,
        id,
        Stamp(Environment::default().wall_clock_ms()),
    );
    (ClientRequest::new(PartitionId(0), operation, FAR), home, other)
}

/// Guards against transaction messages that are lost between partitions of one node.
#[tokio::test]
async fn a_transaction_spans_partitions_of_one_shard() {
    let (bench, (request, home, other)) = (Bench::serving().await, spanning_transaction());
    let Answer::Transacted { outcome: done, .. } = bench.ask(request).await else { panic!("it is done") };
    assert!(done.succeeded && done.results.len() == 2);
    for (partition, key) in [(0, &home), (2, &other)] {
        assert!(matches!(bench.ask(get(partition, key)).await, Answer::Found(_)), "{key}");
    }
}

/// Guards against a shard that serves nothing while one read waits for the disk, and against a request that waits for ever.
#[tokio::test]
async fn a_read_from_the_disk_delays_no_other_request() {
    let bench = Bench::serving().await;
    assert!(matches!(bench.ask(put(1, 0, "recent", "value")).await, Answer::Written { .. }));
    bench.engine.claim_slow_reads();
    assert!(matches!(bench.ask(get(0, "on disk")).await, Answer::NotFound));

    bench.engine.fail(Call::Get, 0, EngineFault::Hang);
    let _limit = bench.limit_hanging();
    bench.send(vec![get(0, "on disk"), get(0, "recent")]).await;
    assert!(matches!(bench.answers().await[0], Answer::Found(_)));
    let overdue = tokio::time::timeout(Duration::from_secs(5), bench.answers()).await.unwrap();
    assert!(matches!(overdue[0], Answer::NotFound));
}

/// Guards against reads that wait behind a slow one for the same thread, or are done and wait for slow ones.
#[tokio::test]
async fn slow_reads_from_the_disk_delay_no_quick_one() {
    let bench = Bench::serving().await;
    bench.engine.claim_slow_reads();
    bench.engine.fail(Call::Get, 0, EngineFault::Hang);
    bench.engine.fail(Call::Get, 0, EngineFault::Hang);
    bench.send(vec![get(0, "first"), get(0, "second"), get(0, "third")]).await;
    let _limit = bench.limit_hanging();
    assert_eq!(bench.answers().await.len(), 1, "all three have waited until they were overdue");
}

/// Guards against a write that begins after its client has given up.
#[tokio::test]
async fn a_request_that_reaches_its_shard_too_late_does_nothing() {
    let bench = Bench::serving().await;
    let late = || ClientRequest { deadline: Moment(0), ..put(1, 0, "key", "value") };
    assert_eq!(bench.ask(late()).await, Answer::Error(ErrorCode::DeadlineExceeded));
    bench.engine.claim_slow_reads();
    assert_eq!(bench.ask(late()).await, Answer::Error(ErrorCode::DeadlineExceeded));
    assert!(matches!(bench.ask(get(0, "key")).await, Answer::NotFound));
}

/// Guards against a write that gets no answer because its node stops while it waits.
#[tokio::test]
async fn a_stopping_shard_answers_waiting_writes() {
    let bench = Bench::serving().await;
    let mut fenced = put(1, 0, "key", "value");
    let ClientOperation::Mutate(mutation, ..) = &mut fenced.operation else { panic!("a put is a mutation") };
    mutation.fence = Some(Fence::new("lock", FencingToken(7)));
    bench.send(vec![fenced]).await;
    bench.hold_writes(false).await;
    bench.send(vec![put(2, 0, "key", "value")]).await;
    bench.shard.send(ShardInput::Stop).await;
    let outbox = bench.outbox.clone();
    bench.task.await.unwrap();
    let answers = poll_fn(|context| outbox.poll_answers(context)).now_or_never().flatten().unwrap_or_default();
    let codes: Vec<_> = answers.iter().map(|answer| answer.1.result.as_ref().err().map(|it| it.code)).collect();
    assert_eq!(codes, [Some(ErrorCode::ShuttingDown); 2]);
}

/// Guards against a write that begins after its client has given up.
#[tokio::test]
async fn a_write_whose_deadline_passes_during_a_backup_does_nothing() {
    let bench = Bench::serving().await;
    bench.hold_writes(false).await;
    bench.send(vec![ClientRequest { deadline: bench.clock.now().after_ms(200), ..put(1, 0, "key", "value") }]).await;
    tokio::time::sleep(std::time::Duration::from_millis(250)).await;
    bench.hold_writes(true).await;
    assert_eq!(bench.answers().await[0], Answer::Error(ErrorCode::DeadlineExceeded));
    assert!(matches!(bench.ask(get(0, "key")).await, Answer::NotFound));
}

/// P41 (continuous backup). Guards against a backup that stops all writes again and again during an outage, and against one that
/// gets no point afterwards.
#[tokio::test]
async fn a_backup_holds_no_writes_while_a_transaction_is_stuck() {
    let bench = Bench::serving().await;
    let until_holding_is = async |wanted: bool| {
        let tries = async {
            while (bench.hold_writes(false).await, bench.hold_writes(true).await).1 != wanted {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(tokio::time::timeout(Duration::from_secs(30), tries).await.is_ok(), "holding is never {wanted}");
    };
    bench.log.let_through(false);
    bench.send(vec![spanning_transaction().0]).await;
    // The vote becomes durable, and the decision doesn't.
    bench.log.held().await(SegmentNumber(1));
    until_holding_is(false).await;

    bench.log.let_through(true);
    let waiting = std::mem::take(&mut bench.log.held.lock().unwrap().waiting);
    waiting.into_iter().for_each(|done| done(SegmentNumber(1)));
    until_holding_is(true).await;
}
