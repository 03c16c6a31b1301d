//! What a caller hears about its requests while servers misbehave.

use crate::fake_servers::*;
use client::{Client, DeleteOutcome, Error, Options, PutOutcome};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use types::{Condition, ErrorCode, PartitionId, View};
use wire::v1;

const LONG: Duration = Duration::from_secs(60);
const ATTEMPTS_MAX: usize = 200;

/// A client that gets its view from one viewleader.
pub(crate) async fn client(views: &watch::Sender<View>, timeout: Duration) -> (Client, FakeServer) {
    let leader = viewleader(views);
    let mut last = None;
    // On a busy machine, a short timeout may end before the first view.
    for _ in 0..ATTEMPTS_MAX {
        match Client::connect(std::slice::from_ref(&leader.address), Options { timeout }).await {
            Ok(client) => return (client, leader),
            Err(error) => last = Some(error),
        }
    }
    panic!("{last:?}")
}

/// The error of a put whose timeout did not cut off an attempt. That would rightly make its outcome unknown.
async fn error_of_answered_put(client: &Client) -> Error {
    for _ in 0..ATTEMPTS_MAX {
        let error = client.put("k", "v", Condition::None).await.unwrap_err();
        if !error.to_string().contains("in time") {
            return error;
        }
    }
    panic!("no put was answered in time")
}

/// Answers each attempt with the next entry, and all further ones with the last.
fn in_turn(acts: Vec<fn() -> Act>) -> impl Fn(&v1::Request) -> Act {
    let turn = AtomicU32::new(0);
    move |_| {
        let turn = turn.fetch_add(1, Ordering::SeqCst) as usize;
        acts[turn.min(acts.len() - 1)]()
    }
}

/// Guards against a retry that takes effect again: all attempts must carry the same ID and timestamp.
#[tokio::test]
async fn a_retry_carries_the_same_id() {
    let node = storage_node(
        1,
        in_turn(vec![
            || refused(ErrorCode::Unavailable),
            || refused(ErrorCode::Unknown),
            || Act::Break,
            || refused(ErrorCode::Overloaded),
            || written(5),
        ]),
    );
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let (client, _leader) = client(&views, LONG).await;
    let outcome = client.put("k", "v", Condition::None).await.unwrap();
    assert!(matches!(outcome, PutOutcome::Done(written) if written.version.0 == 5));
    let ids: Vec<v1::RequestId> = node.requests().iter().map(id_of).collect();
    assert_eq!(ids.len(), 5);
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    client.put("k", "v", Condition::None).await.unwrap();
    // Two requests may have the same timestamp, so their counters must differ.
    assert_ne!(id_of(node.requests().last().unwrap()).counter, ids[0].counter);
}

/// Guards against a timeout that is reported as a failure although the node may have written the key (P29, honest outcomes).
#[tokio::test]
async fn the_outcome_of_an_unanswered_write_is_unknown() {
    let node = storage_node(1, |_| Act::Silence);
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let (client, _leader) = client(&views, Duration::from_secs(1)).await;
    let error = client.put("k", "v", Condition::None).await.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error}");
    let error = client.get("k").await.unwrap_err();
    assert!(matches!(error, Error::NotDone { .. }), "{error}");
}

/// Guards against "unknown" for a write that never reached a node, or that each node refused.
#[tokio::test]
async fn a_write_that_was_always_refused_is_not_done() {
    let node = storage_node(1, |_| refused(ErrorCode::Unavailable));
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let (client, _leader) = client(&views, Duration::from_millis(50)).await;
    let error = error_of_answered_put(&client).await;
    assert!(matches!(error, Error::NotDone { code: ErrorCode::Unavailable, .. }), "{error}");
    assert!(error.is_safe_to_retry());

    let unused = unused_address();
    views.send_replace(view(2, &[(1, &unused)]));
    let (client, _leader) = self::client(&views, Duration::from_millis(50)).await;
    let error = error_of_answered_put(&client).await;
    assert!(matches!(error, Error::NotDone { .. }), "{error}");
    assert!(error.to_string().contains(&unused) && error.to_string().contains("refused"), "{error}");
}

/// Guards against a failed condition that is reported although the first attempt may have written the key.
#[tokio::test]
async fn a_failed_condition_after_a_lost_answer_settles_nothing() {
    let node = storage_node(1, in_turn(vec![|| Act::Break, condition_failed]));
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let (client, _leader) = client(&views, LONG).await;
    let error = client.put("k", "v", Condition::Absent).await.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error}");
    let outcome = client.put("k", "v", Condition::Absent).await.unwrap();
    assert!(matches!(outcome, PutOutcome::ConditionFailed(Some(version)) if version.0 == 9));
    let outcome = client.delete("k", Condition::Absent).await.unwrap();
    assert!(matches!(outcome, DeleteOutcome::ConditionFailed(_)));
}

/// Guards against "unknown" for each transaction that loses against another during a failover, and against "failed" for one that may
/// yet succeed.
#[tokio::test]
async fn only_a_version_that_has_passed_settles_a_transaction_after_a_lost_answer() {
    let failed = || {
        let result = Some(v1::response::Result::Transacted(v1::Transacted::default()));
        Act::Answer(v1::Response { result, ..v1::Response::default() })
    };
    let node = storage_node(1, in_turn(vec![|| Act::Break, failed, || Act::Break, failed]));
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let (client, _leader) = client(&views, LONG).await;
    let transfer = client.transaction().if_version("a", types::Seq(3)).put("a", "v");
    assert!(!transfer.clone().commit().await.unwrap().succeeded);
    let error = transfer.if_absent("b").commit().await.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error}");
}

/// Guards against a client with a slow clock that can never write, and against a new timestamp for a request that may
/// have taken effect.
#[tokio::test]
async fn an_old_timestamp_is_renewed_only_if_no_attempt_took_effect() {
    const LATER_MS: u64 = 1 << 50;
    let too_old = || Act::Answer(v1::Response { server_time_ms: LATER_MS, ..refusal(ErrorCode::StampTooOld) });
    let strict = storage_node(1, move |request| if id_of(request).stamp < LATER_MS { too_old() } else { written(1) });
    let (views, _) = watch::channel(view(1, &[(1, strict.address())]));
    let (client, _leader) = client(&views, LONG).await;
    client.put("k", "v", Condition::None).await.unwrap();
    client.put("k", "v", Condition::None).await.unwrap();
    assert_eq!(strict.requests().len(), 3, "the second request has the corrected time from the start");

    let unsure = storage_node(1, in_turn(vec![|| refused(ErrorCode::Unknown), || refused(ErrorCode::StampTooOld)]));
    let (views, _) = watch::channel(view(1, &[(1, unsure.address())]));
    let (client, _leader) = self::client(&views, LONG).await;
    let error = client.put("k", "v", Condition::None).await.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error}");
    assert_eq!(unsure.requests().len(), 2);
}

/// Guards against a client that keeps waiting for the old primary although there is a new view.
#[tokio::test]
async fn a_new_view_moves_waiting_requests_to_the_new_primary() {
    let mut hung = storage_node(1, |_| Act::Silence);
    let fresh = storage_node(2, |request| match request.operation {
        Some(v1::request::Operation::Get(_)) => found(b"v"),
        _ => written(3),
    });
    let (old, new) = (hung.address().to_owned(), fresh.address().to_owned());
    let (views, _) = watch::channel(view(1, &[(1, &old), (2, &new)]));
    let (client, _leader) = client(&views, LONG).await;
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.put("k", "v", Condition::None).await }
    });
    let first = hung.arrivals.recv().await.unwrap();
    views.send_replace(view(2, &[(2, &new), (1, &old)]));
    waiting.await.unwrap().unwrap();
    assert_eq!(id_of(&fresh.requests()[0]), id_of(&first));
    assert_eq!(client.get("k").await.unwrap().unwrap().value, "v");
    assert_eq!(hung.requests().len(), 1);
}

/// Guards against a primary that hangs and uses up the caller's time, although other nodes could forward the request.
#[tokio::test]
async fn requests_go_around_a_primary_that_does_not_answer() {
    let hung = storage_node(1, |_| Act::Silence);
    let forwards = storage_node(1, |_| written(3));
    for primary in [hung.address().to_owned(), unused_address()] {
        let (views, _) = watch::channel(view(1, &[(1, &primary), (2, forwards.address())]));
        let (client, _leader) = client(&views, LONG).await;
        let outcome = client.put("k", "v", Condition::None).await.unwrap();
        assert!(matches!(outcome, PutOutcome::Done(_)));
    }
    assert_eq!(forwards.requests().len(), 2);
    assert_eq!(id_of(&hung.requests()[0]), id_of(&forwards.requests()[0]));
}

/// The refusal of a node whose view has the epoch 1.
fn names_node_2() -> Act {
    Act::Answer(v1::Response { primary_hint: 2, epoch: 1, ..refusal(ErrorCode::NotPrimary) })
}

/// Guards against a new primary that sends the client back to the old one, because it doesn't have the view yet.
#[tokio::test]
async fn the_client_ignores_a_hint_from_an_older_view() {
    let deposed = storage_node(1, |_| Act::Silence);
    // On a busy machine, an attempt may time out and take a detour. So one put without it is enough.
    for _ in 0..20 {
        let fresh = storage_node(1, in_turn(vec![names_node_2, || written(1)]));
        let (views, _) = watch::channel(view(2, &[(1, fresh.address()), (2, deposed.address())]));
        let (client, _leader) = client(&views, LONG).await;
        let before = deposed.requests().len();
        client.put("k", "v", Condition::None).await.unwrap();
        if deposed.requests().len() == before {
            return;
        }
    }
    panic!("each put went to the deposed primary");
}

/// Guards against a request that waits for a new primary as long as it has learned to wait for the old one.
#[tokio::test]
async fn a_new_primary_gets_the_patience_of_a_first_attempt() {
    let mut hung = storage_node(1, |_| Act::Silence);
    let fresh = storage_node(2, in_turn(vec![|| Act::Silence, || written(1)]));
    let (views, _) = watch::channel(view(1, &[(1, hung.address())]));
    let (client, _leader) = client(&views, LONG).await;
    let waiting = tokio::spawn(async move { client.put("k", "v", Condition::None).await });
    // The fifth attempt waits 4.8 s.
    for _ in 0..5 {
        hung.arrivals.recv().await.unwrap();
    }
    views.send_replace(view(2, &[(2, fresh.address())]));
    tokio::time::timeout(Duration::from_millis(4500), waiting).await.expect("it tries again").unwrap().unwrap();
}

/// Guards against a client that ignores which node a deposed primary names.
#[tokio::test]
async fn the_client_follows_the_hint_of_a_deposed_primary() {
    let fresh = storage_node(1, |_| written(1));
    let old = storage_node(1, |_| names_node_2());
    let (views, _) = watch::channel(view(1, &[(1, old.address()), (2, fresh.address())]));
    let (client, _leader) = client(&views, LONG).await;
    client.put("k", "v", Condition::None).await.unwrap();
    assert_eq!((old.requests().len(), fresh.requests().len()), (1, 1));
}

/// Guards against answers for the wrong caller, reused numbers, and one message per request.
#[tokio::test]
async fn concurrent_requests_share_batches_and_get_their_own_answers() {
    let node = storage_node(1, |request| match request.operation.as_ref().unwrap() {
        v1::request::Operation::Get(get) => {
            let found = v1::Found { value: get.key.clone(), version: 1 };
            Act::Answer(v1::Response { result: Some(v1::response::Result::Found(found)), ..Default::default() })
        }
        _ => refused(ErrorCode::Invalid),
    });
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let (client, _leader) = client(&views, LONG).await;
    let requests = (0..500).map(|i| {
        let client = client.clone();
        async move { (i, client.get(format!("key-{i}")).await.unwrap().unwrap().value) }
    });
    for (i, value) in futures::future::join_all(requests).await {
        assert_eq!(value, format!("key-{i}"));
    }
    let numbers: std::collections::BTreeSet<u64> = node.requests().iter().map(|request| request.number).collect();
    let batches = node.batches.lock().unwrap();
    assert_eq!(numbers.len(), 500);
    assert!(batches.len() < 100, "{} batches", batches.len());
    assert!(batches.iter().all(|batch| batch.cluster == wire::convert::cluster_to_wire(types::ClusterId(7))));
}

/// Guards against requests that are sent although they exceed a limit.
#[tokio::test]
async fn limits_are_checked_before_anything_is_sent() {
    let node = storage_node(1, |_| written(1));
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let (client, _leader) = client(&views, LONG).await;
    for key in [String::new(), "x".repeat(1025)] {
        assert!(matches!(client.get(key.clone()).await, Err(Error::Invalid(_))));
        assert!(matches!(client.put(key, "v", Condition::None).await, Err(Error::Invalid(_))));
    }
    assert!(matches!(client.put("k", vec![0; (1 << 20) + 1], Condition::None).await, Err(Error::Invalid(_))));
    client.put("k", vec![0; 1 << 20], Condition::None).await.unwrap();
    assert_eq!(node.requests().len(), 1);
}

/// Guards against a useless error while storage nodes are missing.
#[tokio::test]
async fn before_partitions_are_assigned_the_error_says_how_many_nodes_are_missing() {
    let mut early = view(2, &[(1, "127.0.0.1:1"), (2, "127.0.0.1:2")]);
    early.configurations = Default::default();
    let (views, _) = watch::channel(early);
    let (client, _leader) = client(&views, Duration::from_millis(300)).await;
    let error = client.get("k").await.unwrap_err();
    assert_eq!(error, Error::NotBootstrapped { registered: 2, expected: 3 });
}

/// Guards against a low-level send that retries, or that reports a request as not sent although it was.
#[tokio::test]
async fn node_streams_send_a_request_once() {
    let node = storage_node(1, |_| Act::Break);
    let streams = client::NodeStreams::new();
    let request =
        v1::Request { operation: Some(v1::request::Operation::Get(v1::Get { key: "k".into() })), ..Default::default() };
    let unanswered = streams.send(node.address(), request.clone(), LONG).answer().await.unwrap_err();
    assert!(unanswered.may_have_arrived);
    assert_eq!(node.requests().len(), 1);
    let unanswered = streams.send(&unused_address(), request, LONG).answer().await.unwrap_err();
    assert!(!unanswered.may_have_arrived);
}

/// Guards against a forwarded request that waits for a primary that has vanished, and against one that any new view ends.
#[tokio::test]
async fn a_request_for_the_primary_ends_when_its_partition_moves() {
    let silent = storage_node(1, |_| Act::Silence);
    let streams = client::NodeStreams::new();
    let (reply, mut replied) = tokio::sync::oneshot::channel();
    let first = view(1, &[(1, silent.address())]);
    streams.send_to_primary(&first, PartitionId(0), v1::Request::default(), LONG, |answer| drop(reply.send(answer)));
    streams.fail_moved(&view(2, &[(1, silent.address())]));
    assert!(replied.try_recv().is_err());
    streams.fail_moved(&view(3, &[(2, &unused_address())]));
    assert_eq!(replied.try_recv().unwrap().unwrap_err().cause, client::UnansweredCause::Moved);
}

/// Guards against detours that add to the load which has caused them. On a busy machine the primary may really fall silent, so one
/// round without a detour is enough.
#[tokio::test]
async fn a_primary_that_is_only_busy_gets_no_detour() {
    let is_put = |request: &v1::Request| matches!(request.operation, Some(v1::request::Operation::Put(_)));
    for _ in 0..20 {
        let puts = in_turn(vec![|| Act::Silence, || written(5)]);
        let primary = storage_node(1, move |request| if is_put(request) { puts(request) } else { found(b"v") });
        let other = storage_node(1, move |request| if is_put(request) { written(5) } else { found(b"v") });
        let (views, _) = watch::channel(view(1, &[(1, primary.address()), (2, other.address())]));
        let (client, _leader) = client(&views, LONG).await;
        let keep_reading = async {
            loop {
                client.get("k").await.unwrap();
            }
        };
        tokio::select! {
            put = client.put("k", "v", Condition::None) => assert!(matches!(put, Ok(PutOutcome::Done(_)))),
            () = keep_reading => {}
        }
        if !other.requests().iter().any(is_put) {
            return;
        }
    }
    panic!("each put has taken a detour");
}
