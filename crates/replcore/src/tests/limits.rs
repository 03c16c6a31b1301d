//! Tests of limits, and of messages that only another partition's primary may send.

use super::single_replica::SingleReplica;
use crate::{Answer, Body, Effect, Event, RequestHandle, TransactionBody, TransactionMessage, TransactionProposal};
use bytes::Bytes;
use types::{
    AttemptId, ErrorCode, KeyRange, PartitionId, RangePurpose, RangeQuery, RequestId, Seq, Stamp, Term,
    TransactionOperation, TransactionPart,
};

impl SingleReplica {
    /// The only replica of partition 0. It commits what it has on disk.
    fn single() -> SingleReplica {
        SingleReplica::single_of(PartitionId(0))
    }

    fn single_of(partition: PartitionId) -> SingleReplica {
        let mut node = SingleReplica::of(partition, 1);
        node.view(2, 2, &[1], None, &[]);
        node.sync_all();
        assert_eq!(node.replica.local.data.committed, Seq(1));
        node
    }

    /// Syncs everything, and returns the answers to clients.
    fn sync_all(&mut self) -> Vec<(RequestHandle, Answer)> {
        let mut effects = Vec::new();
        for _ in 0..4 {
            effects.extend(self.step(Event::Flush));
            effects.extend(self.sync());
        }
        answers(effects)
    }

    /// The only replica, with this many keys of 100 bytes.
    fn filled(count: usize) -> SingleReplica {
        let mut node = SingleReplica::single();
        for key in keys(count) {
            node.put_key(std::str::from_utf8(&key).unwrap(), vec![7; 100]);
            node.sync_all();
        }
        node
    }

    fn put_key(&mut self, key: &str, value: Vec<u8>) {
        let handle = 1_000 + self.replica.local.data.log.last().seq.0;
        self.put_key_value(handle, Bytes::copy_from_slice(key.as_bytes()), value.into());
    }

    fn answers_to(&mut self, event: Event) -> Vec<(RequestHandle, Answer)> {
        let mut answered = answers(self.step(event));
        answered.extend(self.sync_all());
        answered
    }

    fn transact(&mut self, handle: u64, parts: Vec<(PartitionId, TransactionPart)>) -> Event {
        let proposal = TransactionProposal {
            ranges: Vec::new(),
            id: RequestId { client: 2, counter: handle },
            digest: crate::RequestDigest::of_transaction(&Default::default(), Default::default()),
            stamp: Stamp(100_000),
            parts,
            on_failure: Default::default(),
            logs_outcome: false,
            forget_before: Stamp(0),
        };
        Event::Transact { handle: RequestHandle(handle), proposal: Box::new(proposal) }
    }
}

fn answers(effects: Vec<Effect>) -> Vec<(RequestHandle, Answer)> {
    let reply = |effect| if let Effect::Reply { handle, answer } = effect { Some((handle, answer)) } else { None };
    effects.into_iter().filter_map(reply).collect()
}

fn keys(count: usize) -> Vec<Bytes> {
    (0..count).map(|i| Bytes::from(format!("k{i}"))).collect()
}

/// A transaction part that reads these keys. The operations are numbered from `first`.
fn gets(keys: &[Bytes], first: u32) -> TransactionPart {
    let get = |(number, key): (u32, &Bytes)| (number, TransactionOperation::Get { key: key.clone() });
    let then = (first..).zip(keys).map(get).collect();
    TransactionPart { conditions: Vec::new(), then, ..TransactionPart::default() }
}

/// Guards against a log record that exceeds the log's limit, which would end the process. Many entries can be appended
/// at once, when a lock is released.
#[test]
fn many_entries_are_written_in_several_log_records() {
    let mut node = SingleReplica::serving(None);
    let value = Bytes::from(vec![7; 1 << 20]);
    for i in 0..30 {
        node.put_value(i, value.clone());
    }
    let out = node.step(Event::Flush);
    let lengths: Vec<usize> = out
        .iter()
        .filter_map(|effect| match effect {
            Effect::Persist { record: crate::PersistRecord::Append { entries, .. }, .. } => {
                Some(entries.iter().map(|entry| entry.payload.len()).sum())
            }
            _ => None,
        })
        .collect();
    assert_eq!(lengths.len(), 30usize.div_ceil(7), "{lengths:?}");
    assert!(lengths.iter().all(|length| *length <= 8 << 20), "{lengths:?}");
    node.sync();
    node.receive(2, 2, Body::Appended { seq: Seq(31) });
    assert_eq!(node.replica.local.data.committed, Seq(31), "everything is on disk");
}

/// Guards against a record of the state that exceeds the engine's limit, which would end every replica again and again.
#[test]
fn many_remembered_requests_are_stored_in_several_records() {
    let mut node = SingleReplica::serving(None);
    node.replica.set_requests_bytes_max(usize::MAX);
    node.put_many(100_000);
    node.receive(2, 2, Body::Appended { seq: Seq(100_001) });
    let apply = node.replica.take_apply().unwrap();
    let requests = apply.changes.iter().filter(|(key, ..)| key.kind == types::RecordKind::Requests);
    let lengths: Vec<usize> = requests.filter_map(|(_, value, _)| Some(value.as_ref()?.len())).collect();
    assert!(lengths.len() > 3 && lengths.iter().all(|length| *length < 2 << 20), "{lengths:?}");
}

/// Guards against answers without a size limit, of reads and of transactions over one or more partitions.
#[test]
fn an_answer_contains_at_most_8_mib() {
    let mut node = SingleReplica::single();
    for key in keys(9) {
        node.put_key(std::str::from_utf8(&key).unwrap(), vec![7; 1 << 20]);
        node.sync_all();
    }
    let collected = |count| Event::ReadKeys { handle: RequestHandle(1), keys: keys(count) };
    assert!(matches!(node.answers_to(collected(8))[..], [(_, Answer::Keys(_))]), "8 MiB");
    assert_eq!(node.answers_to(collected(9)), [(RequestHandle(1), Answer::Error(ErrorCode::Invalid))]);

    let here = PartitionId(0);
    for (count, fits) in [(8, true), (9, false)] {
        let event = node.transact(10 + count as u64, vec![(here, gets(&keys(count), 0))]);
        let answered = node.answers_to(event);
        let is_done = matches!(answered[..], [(_, Answer::Transacted { .. })]);
        let is_refused = matches!(answered[..], [(_, Answer::Error(ErrorCode::Invalid))]);
        assert_eq!((is_done, is_refused), (fits, !fits), "{count} MiB");
    }

    // As a participant, it votes no and locks nothing.
    let attempt = AttemptId { home: PartitionId(1), term: Term(2), counter: 1 };
    let age = crate::Age { stamp: Stamp(1), request: RequestId { client: 3, counter: 1 } };
    for (count, fits) in [(8, true), (9, false)] {
        let attempt = AttemptId { counter: count as u64, ..attempt };
        let body = TransactionBody::Prepare { age, part: Box::new(gets(&keys(count), 0)) };
        let message = TransactionMessage { attempt, from: PartitionId(1), body };
        let mut said = node.step(Event::FromPartition { message });
        said.extend(node.step(Event::Flush));
        said.extend(node.sync());
        let no = TransactionBody::No { code: ErrorCode::Invalid };
        let refused = said.iter().any(|e| matches!(e, Effect::SendToPartition { message, .. } if message.body == no));
        assert_eq!(refused, !fits, "{count} MiB");
        let abort = TransactionMessage { attempt, from: PartitionId(1), body: TransactionBody::Abort };
        node.step(Event::FromPartition { message: abort });
        node.sync_all();
    }

    // As the home, it adds up what both partitions have read.
    for (theirs, fits) in [(4, true), (5, false)] {
        let mut there = SingleReplica::single_of(PartitionId(1));
        for key in keys(5) {
            there.put_key(std::str::from_utf8(&key).unwrap(), vec![7; 1 << 20]);
            there.sync_all();
        }
        let parts = vec![(here, gets(&keys(4), 0)), (PartitionId(1), gets(&keys(theirs), 4))];
        let event = node.transact(20 + theirs as u64, parts);
        let answered = converse(&mut node, &mut there, event);
        let is_done = matches!(answered[..], [(_, Answer::Transacted { .. })]);
        let is_refused = matches!(answered[..], [(_, Answer::Error(ErrorCode::Invalid))]);
        assert_eq!((is_done, is_refused), (fits, !fits), "4 MiB here and {theirs} there: {}", answered.len());
    }
}

/// Delivers messages between two partitions until there are none left. Returns the home's answers to clients.
fn converse(home: &mut SingleReplica, there: &mut SingleReplica, event: Event) -> Vec<(RequestHandle, Answer)> {
    let mut answered = Vec::new();
    let mut heard = std::collections::VecDeque::from([(PartitionId(0), event)]);
    while let Some((partition, event)) = heard.pop_front() {
        let speaker = if partition == PartitionId(0) { &mut *home } else { &mut *there };
        let mut effects = speaker.step(event);
        for _ in 0..4 {
            effects.extend(speaker.step(Event::Flush));
            effects.extend(speaker.sync());
        }
        for effect in &effects {
            if let Effect::SendToPartition { partition, message } = effect {
                heard.push_back((*partition, Event::FromPartition { message: message.clone() }));
            }
        }
        answered.extend(answers(effects));
    }
    answered
}

/// Guards against a partition that acts on messages meant for another home, and ends the attempt of that home.
#[test]
fn messages_from_the_wrong_side_are_ignored() {
    let mut node = SingleReplica::single();
    let put = |key: &'static str| TransactionOperation::Put { key: key.into(), value: "v".into() };
    let part = |key| TransactionPart { then: vec![(0, put(key))], ..TransactionPart::default() };
    let event = node.transact(1, vec![(PartitionId(0), part("a")), (PartitionId(1), part("b"))]);
    let sent = node.step(event);
    let attempt = sent
        .iter()
        .find_map(|e| if let Effect::SendToPartition { message, .. } = e { Some(message.attempt) } else { None })
        .expect("a transaction over two partitions asks the other");
    assert_eq!(attempt.home, PartitionId(0));
    // The same attempt, but with another home.
    let others = AttemptId { home: PartitionId(1), ..attempt };
    let bodies = [
        TransactionBody::No { code: ErrorCode::Overloaded },
        TransactionBody::Fenced { newest: types::FencingToken(9) },
        TransactionBody::Done,
        TransactionBody::Ask { prepared: Seq(1) },
        TransactionBody::Yes { prepared: Seq(1), result: Box::default() },
    ];
    for body in bodies {
        let name = body.name();
        let message = TransactionMessage { attempt: others, from: PartitionId(1), body };
        assert_eq!(node.step(Event::FromPartition { message }), [], "{name}");
        assert_eq!(node.sync_all(), [], "{name}");
    }
    // A home ignores what only a home may say.
    for body in [TransactionBody::Commit { prepared: Seq(1), succeeded: true }, TransactionBody::Abort] {
        let name = body.name();
        let message = TransactionMessage { attempt, from: PartitionId(1), body };
        assert_eq!(node.step(Event::FromPartition { message }), [], "{name}");
    }
    // Only the attempt's home may ask for a vote, and never itself.
    let age = crate::Age { stamp: Stamp(1), request: RequestId { client: 3, counter: 1 } };
    for (home, from) in [(PartitionId(1), PartitionId(2)), (PartitionId(0), PartitionId(1))] {
        let body = TransactionBody::Prepare { age, part: Box::new(part("c")) };
        let message = TransactionMessage { attempt: AttemptId { home, ..attempt }, from, body };
        assert_eq!(node.step(Event::FromPartition { message }), [], "{from} for {home}");
        assert_eq!(node.replica.local.data.log.last().seq, Seq(1));
    }
    // The real attempt still waits for a vote. A no ends it.
    let message =
        TransactionMessage { attempt, from: PartitionId(1), body: TransactionBody::No { code: ErrorCode::Overloaded } };
    assert_eq!(
        node.answers_to(Event::FromPartition { message }),
        [(RequestHandle(1), Answer::Error(ErrorCode::Overloaded))]
    );
}

/// Guards against a watcher that gets everything at once, nothing, or half an entry.
#[test]
fn a_watcher_gets_at_least_one_entry_and_no_more_than_fits() {
    let node = SingleReplica::filled(4);
    let bytes = |seq| node.replica.local.data.log.get(Seq(seq)).unwrap().payload.len();
    let two = bytes(2) + bytes(3);
    for (bytes_max, through) in [(0, 2), (1, 2), (two - 1, 2), (two, 3), (two + 1, 3), (usize::MAX, 5)] {
        let fed = node.replica.committed_after(Seq(1), &KeyRange::default(), bytes_max).unwrap();
        assert_eq!((fed.through, fed.changes.len() as u64), (Seq(through), through - 1), "at most {bytes_max}");
    }
}

/// Guards against pages that exceed their limit or end too early.
#[test]
fn a_page_contains_as_many_items_as_fit() {
    let mut node = SingleReplica::filled(4);
    let item = 2 + 100 + crate::primary::pages::ITEM_BYTES;
    for (bytes_max, names_only, count) in
        [(100, false, 1), (2 * item - 1, false, 1), (2 * item, false, 2), (4 * item, false, 4), (2 * item, true, 4)]
    {
        let query = RangeQuery::new(KeyRange::default(), RangePurpose::Scan);
        let query = RangeQuery { records_max: 10, bytes_max, names_only, ..query };
        let mut effects = node.step(Event::ReadPage { handle: RequestHandle(1), query });
        effects.extend(node.step(Event::Flush));
        assert!(effects.iter().any(|e| matches!(e, Effect::ScanState { handle: RequestHandle(1), .. })));
        let scanned = Event::Scanned { handle: RequestHandle(1), applied: Seq(0), records: Vec::new(), ended: true };
        let [(_, Answer::Page(page))] = &node.answers_to(scanned)[..] else { panic!("no page") };
        assert_eq!(page.items.len(), count, "at most {bytes_max} bytes");
        assert_eq!(page.resume.is_some(), count < 4);
    }
}

/// Guards against a status that is always empty. The driver needs it to forget requests, to write the state, and to
/// trim logs.
#[test]
fn the_status_shows_requests_and_memory() {
    let mut node = SingleReplica::single();
    let told = |node: &SingleReplica| {
        (node.replica.oldest_request(), node.replica.newest_request(), node.replica.refused_before())
    };
    assert_eq!(told(&node), (None, None, Stamp(0)));
    let (log_before, unapplied_before) = (node.replica.memory_use().log, node.replica.unapplied_bytes());
    for stamp in [100_000, 100_007] {
        let mutation = types::Mutation {
            key: "k".into(),
            kind: types::MutationKind::Put(vec![7; 1_000].into()),
            condition: types::Condition::None,
            fence: None,
        };
        let id = RequestId { client: 1, counter: stamp };
        let digest = crate::RequestDigest::of_mutation(&mutation);
        let proposal = crate::Proposal { id, digest, stamp: Stamp(stamp), mutation, forget_before: Stamp(0) };
        let answered = node.answers_to(Event::Mutate { handle: RequestHandle(stamp), proposal });
        assert!(matches!(answered[..], [(_, Answer::Written { .. })]));
    }
    assert_eq!(told(&node), (Some(Stamp(100_000)), Some(Stamp(100_007)), Stamp(0)));
    assert!(node.replica.memory_use().log - log_before >= 2_000);
    assert!(node.replica.unapplied_bytes() - unapplied_before >= 2_000);
    node.step(Event::Forget { before: Stamp(100_001) });
    node.sync_all();
    assert_eq!(told(&node), (Some(Stamp(100_007)), Some(Stamp(100_007)), Stamp(100_001)));
    while let Some(apply) = node.replica.take_apply() {
        node.step(Event::Applied { generation: apply.generation, through: apply.through });
    }
    assert_eq!(node.replica.unapplied_bytes(), 0);
    assert!(!node.replica.is_out_of_service());
    node.step(Event::Damaged);
    assert!(node.replica.is_out_of_service());
}

/// P28 (request IDs). Guards against a partition whose remembered requests fill the memory, and against forgetting one
/// early to make room: its retry would take effect twice.
#[test]
fn writes_are_refused_when_remembered_requests_fill_their_memory() {
    let mut node = SingleReplica::single();
    let mut handle = 0;
    let mut put = |node: &mut SingleReplica, id, stamp, forget_before| {
        handle += 1;
        let kind = types::MutationKind::Put("v".into());
        let mutation = types::Mutation { key: "k".into(), kind, condition: types::Condition::None, fence: None };
        let id = RequestId { client: 1, counter: id };
        let digest = crate::RequestDigest::of_mutation(&mutation);
        let proposal =
            crate::Proposal { id, digest, stamp: Stamp(stamp), mutation, forget_before: Stamp(forget_before) };
        match &node.answers_to(Event::Mutate { handle: RequestHandle(handle), proposal })[..] {
            [(_, Answer::Written { outcome, .. })] => Ok(outcome.version),
            [(_, Answer::Error(code))] => Err(*code),
            other => panic!("{other:?}"),
        }
    };
    let first = put(&mut node, 1, 100_000, 0).unwrap();
    let one = node.replica.memory_use().requests;
    assert!(one > 0);
    node.replica.set_requests_bytes_max(3 * one);
    put(&mut node, 2, 101_000, 0).unwrap();
    put(&mut node, 3, 102_000, 0).unwrap();
    assert_eq!(put(&mut node, 4, 103_000, 0), Err(ErrorCode::Overloaded));
    assert_eq!(node.replica.memory_use().requests, 3 * one);

    // What needs no memory continues: retries, reads, and deletes of nothing.
    assert_eq!(put(&mut node, 1, 100_000, 0), Ok(first));
    let read = Event::Read { handle: RequestHandle(100), key: "k".into() };
    assert!(matches!(node.answers_to(read)[..], [(_, Answer::Found(_))]));
    let kind = types::MutationKind::Delete;
    let mutation = types::Mutation { key: "absent".into(), kind, condition: types::Condition::None, fence: None };
    let id = RequestId { client: 1, counter: 5 };
    let digest = crate::RequestDigest::of_mutation(&mutation);
    let proposal = crate::Proposal { id, digest, stamp: Stamp(103_000), mutation, forget_before: Stamp(0) };
    assert_eq!(
        node.answers_to(Event::Mutate { handle: RequestHandle(101), proposal }),
        [(RequestHandle(101), Answer::NotFound)]
    );

    // Time makes room, whether the driver says so or the writes that are refused.
    node.step(Event::Forget { before: Stamp(100_001) });
    node.sync_all();
    put(&mut node, 4, 103_000, 0).unwrap();
    assert_eq!(put(&mut node, 6, 104_000, 101_001), Err(ErrorCode::Overloaded));
    put(&mut node, 6, 104_000, 101_001).unwrap();
    assert_eq!(
        put(&mut node, 1, 100_000, 0),
        Err(ErrorCode::StampTooOld),
        "it is forgotten, so it must not be repeated"
    );
}
