//! P28 (request IDs): tells a retry from another request that has the same ID by mistake.
//!
//! A digest leaves out whatever can differ between the attempts of one request:
//!
//! - The timestamp. A refused client takes a new one.
//! - The length of a put's TTL. Clients and forwarding nodes send a time of expiry as the time that is left.
//! - The order of a transaction's conditions, and of its steps on different keys. It has no influence on what is written.
//!
//! Digests are neither stored nor sent, so the function may change between releases. It detects mistakes, not attacks.

use rustc_hash::FxHasher;
use std::hash::{Hash, Hasher};
use std::num::NonZeroU32;
use types::{Lifetime, ListedRange, Mutation, MutationKind, OnFailure, Transaction};

/// A short hash of a request as its client has sent it: before a TTL becomes a time, or a version is translated.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RequestDigest(NonZeroU32);

impl RequestDigest {
    /// The digest of a put or a delete.
    pub fn of_mutation(mutation: &Mutation) -> RequestDigest {
        let Mutation { key, kind, condition, fence } = mutation;
        let lifetime = match kind {
            MutationKind::PutExpiring { lifetime: lease @ Lifetime::Lease(_), .. } => Some(*lease),
            MutationKind::PutExpiring { .. } => Some(Lifetime::Milliseconds(0)),
            MutationKind::Put(_) | MutationKind::Delete => None,
        };
        RequestDigest::of(&(key, kind.value(), lifetime, condition, fence))
    }

    /// The digest of a transaction.
    pub fn of_transaction(transaction: &Transaction, on_failure: OnFailure) -> RequestDigest {
        let Transaction { conditions, then, otherwise, fence } = transaction;
        let conditions = conditions.iter().map(mixed_hash).fold(0, u64::wrapping_add);
        let branches = [then, otherwise].map(|steps| {
            let mut steps: Vec<_> = steps.iter().collect();
            // The sort is stable, so the steps on one key keep their order.
            steps.sort_by_key(|step| step.key());
            steps
        });
        RequestDigest::of(&(conditions, branches, fence, on_failure))
    }

    /// The digest of the same transaction, if it also depends on these ranges.
    #[must_use]
    pub fn with_ranges(self, ranges: &[ListedRange]) -> RequestDigest {
        if ranges.is_empty() { self } else { RequestDigest::of(&(self, ranges)) }
    }

    fn of(content: &impl Hash) -> RequestDigest {
        RequestDigest(NonZeroU32::new(mixed_hash(content) as u32).unwrap_or(NonZeroU32::MIN))
    }
}

/// A hash in which each bit depends on the whole content. The last step is the finalizer of SplitMix64.
fn mixed_hash(content: &impl Hash) -> u64 {
    let mut hasher = FxHasher::default();
    content.hash(&mut hasher);
    let hash = hasher.finish();
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;
    use types::{Condition, Edit, Fence, FencingToken, LeaseId, TransactionOperation};

    fn write(key: &'static str, kind: MutationKind) -> Mutation {
        Mutation { key: key.into(), kind, condition: Condition::None, fence: None }
    }

    fn expiring(lifetime: Lifetime) -> Mutation {
        write("a", MutationKind::PutExpiring { value: "1".into(), lifetime })
    }

    fn edits(steps: &[(&'static str, i64)]) -> Transaction {
        let step = |&(key, by): &(&'static str, i64)| TransactionOperation::Edit {
            key: key.into(),
            condition: Condition::None,
            edit: Edit::Add(by),
        };
        Transaction { then: steps.iter().map(step).collect(), ..Transaction::default() }
    }

    fn digest(transaction: &Transaction) -> RequestDigest {
        RequestDigest::of_transaction(transaction, OnFailure::Continue)
    }

    /// Guards against a write that is answered as a retry of another one, and so is lost.
    #[test]
    fn different_requests_have_different_digests() {
        let put = write("a", MutationKind::Put("1".into()));
        let fence = Some(Fence::new("lock", FencingToken(1)));
        let mutations = [
            write("b", MutationKind::Put("1".into())),
            write("a", MutationKind::Put("2".into())),
            write("a1", MutationKind::Put("".into())),
            write("a", MutationKind::Put("".into())),
            write("a", MutationKind::Delete),
            expiring(Lifetime::Milliseconds(5)),
            expiring(Lifetime::Lease(LeaseId(5))),
            expiring(Lifetime::Lease(LeaseId(6))),
            Mutation { condition: Condition::Absent, ..put.clone() },
            Mutation { fence: fence.clone(), ..put.clone() },
            put,
        ];
        let add = edits(&[("a", 1)]);
        let transactions = [
            edits(&[("a", 2)]),
            edits(&[("b", 1)]),
            edits(&[("a", 1), ("a", 2)]),
            edits(&[("a", 2), ("a", 1)]),
            Transaction { otherwise: add.then.clone(), ..Transaction::default() },
            Transaction { conditions: vec![("a".into(), Condition::Absent)], ..add.clone() },
            Transaction { fence, ..add.clone() },
            add.clone(),
        ];
        let mut digests: HashSet<_> = mutations.iter().map(RequestDigest::of_mutation).collect();
        digests.extend(transactions.iter().map(digest));
        digests.insert(RequestDigest::of_transaction(&add, OnFailure::Cancel));
        assert_eq!(digests.len(), mutations.len() + transactions.len() + 1);
    }

    /// Guards against refusing a retry.
    #[test]
    fn the_attempts_of_one_request_have_the_same_digest() {
        let lifetimes = [Lifetime::Milliseconds(900), Lifetime::Milliseconds(600), Lifetime::until(1 << 41)];
        let digests = lifetimes.map(|lifetime| RequestDigest::of_mutation(&expiring(lifetime)));
        assert_eq!(digests, [digests[0]; 3]);
        let conditions = vec![("a".into(), Condition::Absent), ("b".into(), Condition::Present)];
        let mut transaction = Transaction { conditions, ..edits(&[("a", 1), ("b", 2)]) };
        let first = digest(&transaction);
        transaction.conditions.reverse();
        transaction.then.reverse();
        assert_eq!(digest(&transaction), first);
    }
}
