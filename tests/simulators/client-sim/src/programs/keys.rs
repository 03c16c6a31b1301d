//! Programs that read and write keys.

use super::ledger::{SignUp, Write};
use super::process::{Process, Promised};
use crate::world::ms;
use client::{Error, PutOutcome};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use types::Condition;

/// How long a near client may take to get around a node that it can't reach, or to get over lost answers.
const DETOUR_MAX: Duration = ms(1000);

pub(crate) async fn wait_for_cluster(judge: &Process) {
    while !matches!(judge.client.count("").await, Ok(0)) {
        sleep(ms(100)).await;
    }
}

/// Takes names that must be free, and frees them again. So a condition that has failed may hold when a lost attempt arrives.
pub(crate) async fn sign_up(process: &Process) {
    let Process { world, client, host, ledger, .. } = process;
    for number in (0..).take_while(|_| process.goes_on()) {
        let name = format!("{{{}}}/name", world.below(3));
        // With the name's tag, the transaction has one partition.
        let mark = format!("mark/{}/{host}/{number}", if world.below(2) == 0 { &name } else { "" });
        let transaction = client.transaction().if_absent(name.clone()).put(name.clone(), *host).put(mark.clone(), "");
        let patience = if world.below(10) == 0 { world.between_ms(0, 50) } else { Duration::MAX };
        let has_succeeded = match timeout(patience, process.try_call("a transaction", transaction.commit())).await {
            Ok(Ok(outcome)) => Some(outcome.succeeded),
            Ok(Err(error @ Error::Unknown { .. })) => {
                process.failed("known outcomes", &format!("{mark}: {error}"));
                None
            }
            Ok(Err(error)) => {
                process.failed("progress", &format!("{mark}: {error}"));
                Some(false)
            }
            Err(_cancelled) => None,
        };
        world.count("transactions");
        ledger.sign_ups.lock().push(SignUp { mark, has_succeeded });
        if world.below(3) == 0 {
            let _any = process.try_call("a delete", client.delete(name, Condition::None)).await;
        }
        world.pause(0, 300).await;
    }
}

/// P29 (honest outcomes): exactly the transactions that have succeeded have left their marks.
pub(crate) async fn judge_outcomes(judge: &Process) {
    let mut scan = judge.client.scan(client::ScanOptions { prefix: "mark/".into(), ..Default::default() });
    let mut stored = std::collections::BTreeSet::new();
    loop {
        match scan.next().await {
            Ok(Some(item)) => stored.insert(item.key),
            Ok(None) => break,
            Err(error) => return judge.violated("progress", &format!("the last scan: {error}")),
        };
    }
    for SignUp { mark, has_succeeded } in judge.ledger.sign_ups.lock().iter() {
        if has_succeeded.is_some_and(|told| told != stored.contains(mark.as_bytes())) {
            judge.violated(
                "honest outcomes",
                &format!("{mark} was told {has_succeeded:?}, and the store says otherwise"),
            );
        }
    }
}

pub(crate) async fn read_own_writes(process: &Process) {
    let Process { world, client, host, ledger, .. } = process;
    while process.goes_on() {
        let key = format!("service/{host}/{}", world.below(6));
        let put = process.call("a put", client.put(key.clone(), "up", Condition::None)).await;
        let Some(PutOutcome::Done(written)) = put else { continue };
        let (version, at) = (written.version, Instant::now());
        ledger.writes.lock().push(Write { key: key.clone(), version, at });
        let found = process.call("a get", client.get(key.clone())).await;
        if found.is_some_and(|found| found.is_none_or(|found| found.version < version)) {
            process.violated("fresh reads", &format!("{key} is older than the version {version}"));
        }
        if process.promised == Promised::Speed && at.elapsed() > DETOUR_MAX {
            process.violated("silent servers are left", &format!("a get of {key} took {:?}", at.elapsed()));
        }
        world.count("reads");
        world.pause(100, 600).await;
    }
}

/// Always has a put on its way whose condition is false. If its answer were lost, its outcome would be unknown.
pub(crate) async fn need_each_answer(process: &Process) {
    while process.goes_on() {
        let key = format!("absent/{}", process.world.number());
        process.call("a conditional put", process.client.put(key, "", Condition::Present)).await;
    }
}
