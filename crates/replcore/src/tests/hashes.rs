//! Edits of hashes, compared with an ordinary map.

use crate::KeyState;
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;
use types::{Condition, Edit, HashEdit, Lifetime, OperationResult, hash};

fn text(number: i64) -> Bytes {
    number.to_string().into()
}

proptest! {
    /// Guards against wrong counts, lost fields, an empty hash that stays, and a lifetime that is lost or outlives its key.
    #[test]
    fn a_hash_behaves_like_a_map(steps in proptest::collection::vec((0..4, 0i64..3, 0i64..3), 1..40)) {
        let (mut key, mut map) = (KeyState::default(), BTreeMap::new());
        for (kind, a, b) in steps {
            let (edit, expected) = match kind {
                0 => {
                    let added = i64::from(map.insert(a, 5).is_none()) + i64::from(map.insert(b, 6).is_none());
                    (HashEdit::Set(vec![(text(a), text(5)), (text(b), text(6))]), Some(added))
                }
                1 => {
                    let is_new = !map.contains_key(&a);
                    map.entry(a).or_insert(b);
                    (HashEdit::SetIfAbsent(text(a), text(b)), is_new.then_some(1))
                }
                2 => {
                    let deleted = i64::from(map.remove(&a).is_some()) + i64::from(map.remove(&b).is_some());
                    (HashEdit::Delete(vec![text(a), text(b)]), (deleted > 0).then_some(deleted))
                }
                _ => {
                    *map.entry(a).or_insert(0) += b;
                    (HashEdit::Add(text(a), b), Some(map[&a]))
                }
            };
            let lifetime = key.record.is_some().then_some(Lifetime::Milliseconds(9));
            key.lifetime = lifetime;
            match (key.edit(&Condition::None, &Edit::Hash(edit)), expected) {
                (OperationResult::Edited { sum, .. }, Some(number)) => prop_assert_eq!(sum, Some(text(number))),
                other => prop_assert_eq!(other, (OperationResult::Skipped, None)),
            }
            let texts: Vec<_> = map.iter().map(|(name, value)| (text(*name), text(*value))).collect();
            let fields: hash::Fields<'_> = texts.iter().map(|(name, value)| (&name[..], &value[..])).collect();
            let stored = key.record.as_ref().map(|record| hash::decode(&record.value).unwrap());
            prop_assert_eq!(stored, (!map.is_empty()).then_some(fields));
            prop_assert_eq!(key.lifetime, lifetime.filter(|_| !map.is_empty()));
        }
    }
}
