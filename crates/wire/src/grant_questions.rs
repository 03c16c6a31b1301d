//! Questions about grants and leases, between a storage node and the leading viewleader.

use crate::v1;
use std::collections::BTreeSet;
use types::{FencingToken, GrantAnswer, GrantQuestion, LeaseId, PartitionId};

pub fn places_to_wire(places: impl IntoIterator<Item = (LeaseId, PartitionId)>) -> v1::LeaseKeys {
    let place = |(lease, partition): (LeaseId, PartitionId)| v1::KeyPlace { lease: lease.0, partition: partition.0 };
    v1::LeaseKeys { places: places.into_iter().map(place).collect() }
}

pub fn places_from_wire(keys: &v1::LeaseKeys) -> BTreeSet<(LeaseId, PartitionId)> {
    keys.places.iter().map(|place| (LeaseId(place.lease), PartitionId(place.partition))).collect()
}

pub fn question_to_wire(number: u64, question: GrantQuestion) -> v1::GrantQuestion {
    let tokens = question.tokens.iter().map(|token| token.0).collect();
    v1::GrantQuestion { number, tokens, leases: Some(places_to_wire(question.leases)) }
}

pub fn question_from_wire(question: v1::GrantQuestion) -> (u64, GrantQuestion) {
    let tokens = question.tokens.into_iter().map(FencingToken).collect();
    (question.number, GrantQuestion { tokens, leases: places_from_wire(&question.leases.unwrap_or_default()) })
}

/// `None` stands for a leader that can't tell.
pub fn answer_to_wire(number: u64, answer: Option<GrantAnswer>) -> v1::GrantAnswer {
    let confirmed = answer.is_some();
    let GrantAnswer { ended_tokens, ended_leases, newest_token } = answer.unwrap_or_default();
    v1::GrantAnswer {
        number,
        confirmed,
        ended_tokens: ended_tokens.iter().map(|token| token.0).collect(),
        ended_leases: ended_leases.iter().map(|lease| lease.0).collect(),
        newest_token: newest_token.0,
    }
}

pub fn answer_from_wire(answer: v1::GrantAnswer) -> (u64, Option<GrantAnswer>) {
    let v1::GrantAnswer { number, confirmed, ended_tokens, ended_leases, newest_token } = answer;
    let answer = GrantAnswer {
        ended_tokens: ended_tokens.into_iter().map(FencingToken).collect(),
        ended_leases: ended_leases.into_iter().map(LeaseId).collect(),
        newest_token: FencingToken(newest_token),
    };
    (number, confirmed.then_some(answer))
}
