//! The records that a primary keeps beside the clients' keys: remembered requests, locks, staged writes, decisions and
//! fencing tokens. It reads them from its store, or has received them in a snapshot.

use crate::Target;
use bytes::{Buf, Bytes};
use replcore::{
    Age, Effect, Event, PersistIndex, Proposal, Recovered, Replica, RequestHandle, Settings, State, StateDamaged,
    TransactionBody, TransactionMessage, TransactionProposal,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{
    AttemptId, Condition, Configuration, Epoch, Fence, FencingToken, Generation, Lifetime, Mutation, MutationKind,
    NodeId, PartitionId, Record, RecordKey, RecordKind, RequestId, Seq, Stamp, Term, TransactionOperation,
    TransactionPart,
};

pub(super) const TARGET: Target = Target { name: "hidden_records", seeds, check };

/// The only replica of its partition, with its store.
struct Node {
    replica: Replica,
    store: Store,
    handles: u64,
}

#[derive(Default)]
struct Store(BTreeMap<RecordKey, Record>);

impl State for Store {
    fn get(&self, _: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        Ok(self.0.get(key).cloned())
    }

    fn list(&self, _: Generation, kind: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        let of_kind = self.0.iter().filter(|(key, _)| key.kind == kind);
        Ok(of_kind.map(|(key, record)| (key.name.clone(), record.clone())).collect())
    }
}

impl Node {
    /// Starts on this store, and becomes the primary. `None` if the remembered requests are malformed.
    fn start(store: Store) -> Option<Node> {
        let requests = store.0.iter().filter(|(key, _)| key.kind == RecordKind::Requests);
        let requests = requests.map(|(key, record)| (key.name.clone(), record.value.clone())).collect();
        let recovered = Recovered { requests, ..Recovered::default() };
        let replica = Replica::new(NodeId(1), PartitionId(0), Epoch(1), Settings::default(), recovered).ok()?;
        let mut node = Node { replica, store, handles: 0 };
        let configuration = Configuration { term: Term(2), replicas: vec![NodeId(1)], ..Configuration::default() };
        node.step(Event::View { epoch: Epoch(2), configuration: Arc::new(configuration) });
        Some(node)
    }

    fn step(&mut self, event: Event) {
        let mut events = vec![Event::Flush, event];
        while let Some(event) = events.pop() {
            let mut effects = Vec::new();
            self.replica.step(event, &self.store, &mut effects);
            let persisted = |effect: &Effect| match effect {
                Effect::Persist { index, .. } => Some(*index),
                _ => None,
            };
            let through = effects.iter().filter_map(persisted).max().unwrap_or(PersistIndex(0));
            if through > PersistIndex(0) {
                events.extend([Event::Flush, Event::Persisted { through }]);
            }
        }
    }

    fn handle(&mut self) -> RequestHandle {
        self.handles += 1;
        RequestHandle(self.handles)
    }

    /// Uses everything that hidden records are for.
    fn work(&mut self) {
        let key = Bytes::from_static(b"key");
        let fence = Some(Fence::new("jobs", FencingToken(7)));
        let lifetime = Lifetime::Milliseconds(5_000);
        for (counter, kind) in (1..).zip([
            MutationKind::Put("value".into()),
            MutationKind::PutExpiring { value: "value".into(), lifetime },
            MutationKind::Delete,
        ]) {
            let mutation = Mutation { key: key.clone(), kind, condition: Condition::None, fence: fence.clone() };
            let id = RequestId { client: 1, counter };
            let digest = replcore::RequestDigest::of_mutation(&mutation);
            let proposal = Proposal { id, digest, stamp: Stamp(100_000), mutation, forget_before: Stamp(40_000) };
            let handle = self.handle();
            self.step(Event::Mutate { handle, proposal });
        }
        let put = TransactionOperation::Put { key: "other".into(), value: "value".into() };
        let part = || TransactionPart { then: vec![(0, put.clone())], fence: fence.clone(), ..Default::default() };
        let id = RequestId { client: 1, counter: 9 };
        let parts = vec![(PartitionId(0), part()), (PartitionId(1), part())];
        let proposal = TransactionProposal {
            id,
            digest: replcore::RequestDigest::of_transaction(&Default::default(), Default::default()),
            stamp: Stamp(100_000),
            parts,
            ranges: Vec::new(),
            on_failure: Default::default(),
            logs_outcome: false,
            forget_before: Stamp(40_000),
        };
        let handle = self.handle();
        self.step(Event::Transact { handle, proposal: Box::new(proposal) });
        let own = AttemptId { home: PartitionId(0), term: Term(2), counter: 1 };
        let result = replcore::PartResult {
            holds: true,
            then: vec![(0, types::OperationResult::Put { version: None, replaced: false })],
            otherwise: Vec::new(),
        };
        let yes = TransactionBody::Yes { prepared: Seq(5), result: Box::new(result) };
        let part = TransactionPart { then: vec![(0, TransactionOperation::Delete { key })], ..Default::default() };
        let age = Age { stamp: Stamp(5), request: RequestId { client: 6, counter: 7 } };
        let prepare = TransactionBody::Prepare { age, part: Box::new(part) };
        let theirs = AttemptId { home: PartitionId(1), ..own };
        for (attempt, body) in [(own, yes), (theirs, prepare)] {
            self.step(Event::FromPartition { message: TransactionMessage { attempt, from: PartitionId(1), body } });
        }
        self.step(Event::Tick);
    }
}

/// Everything that a primary has written after some work, as one input and record by record.
fn seeds() -> Vec<Vec<u8>> {
    let mut node = Node::start(Store::default()).expect("an empty store is valid");
    node.work();
    let mut records = Vec::new();
    while let Some(apply) = node.replica.take_apply() {
        for (key, value, _) in apply.changes.into_iter().filter(|(key, ..)| key.kind != RecordKind::User) {
            let Some(value) = value else { continue };
            let length = |bytes: &Bytes| u16::try_from(bytes.len()).expect("the records are short").to_le_bytes();
            let header = [&[key.kind as u8], &length(&key.name)[..], &length(&value)].concat();
            records.push([&header[..], &key.name, &value].concat());
        }
        node.step(Event::Applied { generation: apply.generation, through: apply.through });
    }
    assert!(records.len() > 4, "a primary writes more kinds of records than this");
    records.push(records.concat());
    records
}

fn check(input: &[u8]) {
    let mut input = Bytes::copy_from_slice(input);
    let mut store = Store::default();
    while input.len() >= 5 {
        let kind = RecordKind::from_number(input.get_u8());
        let (name, value) = (usize::from(input.get_u16_le()), usize::from(input.get_u16_le()));
        let name = input.split_to(name.min(input.len()));
        let value = input.split_to(value.min(input.len()));
        let Some(kind) = kind else { continue };
        store.0.insert(RecordKey { kind, name }, Record { seq: Seq(0), value });
    }
    if let Some(mut node) = Node::start(store) {
        node.work();
        node.step(Event::KeysExpired { keys: vec![("key".into(), Seq(1))] });
    }
}
