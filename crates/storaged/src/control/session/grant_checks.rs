//! P86 (exact fences), P89 (keys of leases): carries the replicas' questions to the leading viewleader, and the answers back.
//!
//! [`GrantQuestions`] has the rules. This is a task of its own, because readers wait for its answers also while the session is busy with
//! a registration or with the disk.

use super::stream::{send, spare_room};
use crate::messaging::reports::Reports;
use crate::messaging::reports::grants::GrantInput;
use crate::messaging::shard_inbox::{ShardInput, Shards};
use replcore::GrantQuestions;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use types::{AttemptId, GrantAnswer};
use wire::grant_questions::{places_to_wire, question_to_wire};
use wire::v1::node_message::Message as Up;

/// Runs until the node ends.
pub(crate) async fn run(reports: Arc<Reports>, shards: Shards) {
    let (began, mut questions, mut session) = (Instant::now(), GrantQuestions::default(), None);
    loop {
        let inputs = match questions.due_ms() {
            Some(due_ms) => {
                timeout_at(began + Duration::from_millis(due_ms), reports.grants.take()).await.unwrap_or_default()
            }
            None => reports.grants.take().await,
        };
        let now_ms = began.elapsed().as_millis() as u64;
        let (mut answered, mut failed, mut keys_gone) = (Vec::new(), Vec::new(), Vec::new());
        for input in inputs {
            match input {
                GrantInput::Check(check, question) => questions.add(check, question),
                GrantInput::KeysGone(lease, partition) => keys_gone.push((lease, partition)),
                GrantInput::Session(up) => {
                    failed.extend(questions.set_session(up.is_some()));
                    session = up;
                }
                GrantInput::Answer(number, Some(answer)) => {
                    answered.push((questions.on_answer(number, now_ms), answer));
                }
                GrantInput::Answer(number, None) => failed.extend(questions.on_failure(number)),
            }
        }
        let try_send = |message| session.as_ref().is_some_and(|up| spare_room(up) > 0 && send(up, message).is_ok());
        failed.extend(questions.give_up(now_ms));
        while let Some((number, question)) = questions.next_question(now_ms) {
            if !try_send(Up::GrantQuestion(question_to_wire(number, question))) {
                failed.extend(questions.on_failure(number));
            } else if questions.is_slow() {
                reports.grants.wants_vouchers.send_replace(number);
            }
        }
        if !keys_gone.is_empty() {
            // If this is lost, the leader asks again.
            try_send(Up::LeaseKeysGone(places_to_wire(keys_gone)));
        }
        for (checks, answer) in answered {
            deliver(&shards, checks, Some(Arc::new(answer))).await;
        }
        metrics::counter!("storaged_unanswered_checks_total").increment(failed.len() as u64);
        deliver(&shards, failed, None).await;
    }
}

async fn deliver(shards: &Shards, checks: Vec<AttemptId>, answer: Option<Arc<GrantAnswer>>) {
    let mut by_shard: BTreeMap<usize, Vec<AttemptId>> = BTreeMap::new();
    checks.into_iter().for_each(|check| by_shard.entry(shards.index_of(check.home)).or_default().push(check));
    for (index, checks) in by_shard {
        shards.at(index).send(ShardInput::GrantsChecked(checks, answer.clone())).await;
    }
}
