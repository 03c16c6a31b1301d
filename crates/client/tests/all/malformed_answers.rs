//! Answers that no working server gives. They must neither end the client's process nor count as success.

use crate::fake_servers::*;
use client::{Client, Options, ScanOptions};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use types::{Condition, TransactionOperation};
use wire::v1;
use wire::v1::response::Result as Answer;

/// Every kind of answer, with extreme content.
fn answers() -> Vec<Option<Answer>> {
    let found = || v1::Found { value: "v".into(), version: u64::MAX };
    let step = |result| v1::StepResult { result };
    let transacted =
        |succeeded, results| v1::Transacted { succeeded, results, durable_on: u32::MAX, term: u64::MAX, logged: false };
    let one = || step(Some(v1::step_result::Result::Found(found())));
    let absent =
        || v1::CollectedKey { found: Some(v1::collected_key::Found::Absent(v1::Absence { since: Some(u64::MAX) })) };
    let item = |key: &'static str| v1::Item { key: key.into(), version: u64::MAX, ..Default::default() };
    let page = |items, more| v1::Page { items, at: u64::MAX, more, ..Default::default() };
    let unordered = || page(vec![item("z"), item("a"), item("")], false);
    let part = |partition| v1::RangePart { partition, page: Some(unordered()), count: u64::MAX, changed: true };
    vec![
        None,
        Some(Answer::Written(v1::Written { version: u64::MAX, replaced: true, durable_on: u32::MAX, term: u64::MAX })),
        Some(Answer::Found(found())),
        Some(Answer::ConditionFailed(v1::ConditionFailed { present: false, version: u64::MAX })),
        Some(Answer::Error(v1::Error { code: i32::MAX as u32, message: "\u{1b}[2J\n".repeat(9) })),
        Some(Answer::Fenced(v1::WriteFenced { newest: u64::MAX })),
        Some(Answer::Page(page(vec![item("a")], false))),
        Some(Answer::RangeParts(v1::RangeParts { parts: vec![] })),
        Some(Answer::RangeParts(v1::RangeParts { parts: vec![part(u32::MAX), part(0), part(0)] })),
        Some(Answer::Transacted(transacted(true, vec![]))),
        Some(Answer::Transacted(transacted(true, vec![step(None)]))),
        Some(Answer::Transacted(transacted(false, vec![one(), one(), one()]))),
        Some(Answer::Collected(v1::Collected { keys: vec![] })),
        Some(Answer::Collected(v1::Collected { keys: vec![v1::CollectedKey { found: None }] })),
        Some(Answer::Collected(v1::Collected { keys: vec![absent(), absent(), absent()] })),
    ]
}

/// Guards against a server that ends the processes of its clients, or makes them believe that something was done.
#[tokio::test]
async fn malformed_answers_are_errors() {
    let answer = Arc::new(Mutex::new(None));
    let given = answer.clone();
    let node = storage_node(u64::MAX, move |_| {
        let (node, primary_hint, server_time_ms) = (u64::MAX, u64::MAX, u64::MAX);
        let result = given.lock().unwrap().clone();
        Act::Answer(v1::Response { node, primary_hint, server_time_ms, result, ..Default::default() })
    });
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let leader = viewleader(&views);
    let options = Options { timeout: Duration::from_secs(5) };
    let client = Client::connect(std::slice::from_ref(&leader.address), options).await.unwrap();
    for malformed in answers() {
        *answer.lock().unwrap() = malformed.clone();
        let put = client.put("k", "v", Condition::None).await;
        assert!(put.is_err() || matches!(malformed, Some(Answer::Written(_) | Answer::ConditionFailed(_))), "{put:?}");
        let got = client.get("k").await;
        assert!(got.is_err() || matches!(malformed, Some(Answer::Found(_))), "{got:?}");
        let mut scan = client.scan(ScanOptions { limit: Some(9), ..ScanOptions::default() });
        while let Ok(Some(_)) = scan.next().await {}
        let keys = ["a".into(), "b".into()];
        assert!(client.read_together(&keys).await.is_err());
        let write = |found: &[Option<client::Found>]| {
            assert_eq!(found.len(), keys.len());
            Some(vec![TransactionOperation::Delete { key: "a".into() }])
        };
        client.update(&keys, write).await.unwrap_err();
    }
    // It still works.
    *answer.lock().unwrap() = Some(Answer::Found(v1::Found { value: "v".into(), version: 1 }));
    assert_eq!(client.get("k").await.unwrap().unwrap().value, "v");
}
