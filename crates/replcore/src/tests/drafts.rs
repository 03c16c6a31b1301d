//! P102 (drafts) at a primary whose followers are slow. The simulator judges the transactions.

use super::single_replica::SingleReplica;
use crate::{Answer, Body, Effect, Event, Message, PromiseCount, Proposal, RequestDigest, RequestHandle};
use bytes::Bytes;
use types::{
    Condition, KeyRange, ListedRange, Mutation, MutationKind, Page, RangePurpose, RangeQuery, Record, RequestId, Seq,
    Stamp, Term,
};

const LIST: RequestHandle = RequestHandle(99);

impl SingleReplica {
    fn commit(&mut self) {
        self.step(Event::Flush);
        self.sync();
        self.others_have(self.replica.local.data.log.last().seq.0);
    }

    fn delete(&mut self, handle: u64, key: Bytes) {
        let mutation = Mutation { key, kind: MutationKind::Delete, condition: Condition::None, fence: None };
        let (id, digest) = (RequestId { client: 1, counter: handle }, RequestDigest::of_mutation(&mutation));
        let proposal = Proposal { id, digest, stamp: Stamp(100_000), mutation, forget_before: Stamp(0) };
        self.step(Event::Mutate { handle: RequestHandle(handle), proposal });
    }

    /// Lists all keys. The state has only `a`, which entry 2 has written.
    fn list(&mut self, is_draft: bool) -> Page {
        let query = RangeQuery { is_draft, ..RangeQuery::new(KeyRange::default(), RangePurpose::List) };
        self.step(Event::read_range(LIST, query, Seq(0)));
        let mut effects = self.step(Event::Flush);
        loop {
            match effects.pop().expect("the list is answered") {
                Effect::Send { to, message: Message { body: Body::Confirm { nonce }, .. } } => {
                    effects.extend(self.receive(to.0, 2, Body::Confirmed { nonce, promises: PromiseCount(0) }));
                }
                Effect::ScanState { handle, query, .. } => {
                    let stored = (Bytes::from("a"), Record { seq: Seq(2), value: "old".into() });
                    let records = Vec::from_iter(query.range.contains(b"a").then_some(stored));
                    effects.extend(self.step(Event::Scanned { handle, applied: Seq(2), records, ended: true }));
                }
                Effect::Reply { handle: LIST, answer: Answer::Page(page) } => return page,
                _ => {}
            }
        }
    }
}

fn shown(page: &Page) -> String {
    let items = page.items.iter().map(|item| [&item.name[..], b"=", item.value.as_ref().unwrap(), b" "].concat());
    String::from_utf8(items.collect::<Vec<_>>().concat()).unwrap()
}

/// Guards against a draft that makes later pages skip a key, because it has found that overwritten or deleted.
#[test]
fn only_a_draft_shows_what_is_not_committed() {
    let mut node = SingleReplica::serving(None);
    node.put_key_value(1, "a".into(), "old".into());
    node.commit();
    node.apply();
    node.put_key_value(2, "b".into(), "old".into());
    node.commit();
    node.put_key_value(3, "a".into(), "new".into());
    node.delete(4, "b".into());
    node.put_key_value(5, "c".into(), "new".into());

    let draft = node.list(true);
    assert_eq!((shown(&draft).as_str(), draft.at, draft.draft_of), ("a=new c=new ", Seq(6), Some(Term(2))));
    let page = node.list(false);
    assert_eq!((shown(&page).as_str(), page.at, page.draft_of), ("a=old b=old ", Seq(3), None));
}

/// Guards against a draft that passes its check although a failover has put other entries at its positions.
#[test]
fn a_draft_counts_only_in_its_term() {
    let mut node = SingleReplica::serving(None);
    node.put(1);
    let has_changed = |term| {
        let listed = ListedRange { range: KeyRange::default(), at: Seq(2), draft_of: Some(Term(term)) };
        node.replica.local.data.first_change(&[listed], Seq(2)).is_some()
    };
    assert_eq!([1, 2].map(has_changed), [true, false]);
}
