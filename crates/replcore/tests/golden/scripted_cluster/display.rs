//! How scripts show messages, effects and entries.

use replcore::{
    Answer, Body, ChangesError, CommittedChanges, Early, Effect, KeyVersion, Membership, Message, PersistRecord,
    TransactionBody, TransactionMessage,
};
use types::{AttemptId, Batch, EndedGrants, Entry, Expiry, Lifetime, OperationResult, Record, RecordKey, RecordKind};

/// Times in scripts are short, because they count from here.
pub(crate) const YEAR_2020_MS: u64 = 1_577_836_800_000;

pub(crate) fn message(message: &Message) -> String {
    let Message { term, body } = message;
    let what = match body {
        Body::Append { prev, entries: sent, committed, .. } => {
            format!("append {} after {prev:?}, committed {committed}", entries(sent))
        }
        Body::Appended { seq } => format!("appended {seq}"),
        Body::Mismatch { last, committed } => format!("mismatch, last {last:?}, committed {committed}"),
        Body::StaleTerm { promised } => format!("stale term, promised {promised}"),
        Body::NotMember => "not a member".into(),
        Body::Seal => "seal".into(),
        Body::Sealed { last, committed } => format!("sealed, last {last:?}, committed {committed}"),
        Body::Fetch { after, last } => format!("fetch after {after} to {last:?}"),
        Body::Fetched { prev, entries: sent, last } => format!("fetched {} after {prev:?} of {last:?}", entries(sent)),
        Body::Chunk(chunk) => {
            let deleted = chunk.deleted.iter().map(|key| format!("delete {}", key.name.escape_ascii()));
            let records: Vec<_> =
                chunk.records.iter().map(|(key, record)| self::record(key, record)).chain(deleted).collect();
            let end = chunk.settled.map(|seq| format!(", the last chunk, exact from {seq}")).unwrap_or_default();
            let (snapshot, number, start) = (chunk.snapshot.0, chunk.number, chunk.start);
            format!("snapshot {snapshot} of {start:?}, chunk {number} [{}]{end}", records.join(", "))
        }
        Body::ChunkTaken { snapshot, next, arrived, .. } if next == arrived => {
            format!("has {next} chunks of snapshot {}", snapshot.0)
        }
        Body::ChunkTaken { snapshot, next, arrived, .. } => {
            format!("has {arrived} chunks of snapshot {}, and {next} of them in its state", snapshot.0)
        }
        Body::Early { seq, content } => match &**content {
            Early::Answer(ticket, early) => format!("once {seq} is committed, answer #{}: {}", ticket.0, answer(early)),
            Early::Vote(vote) => format!("once {seq} is committed, {}", between_partitions(vote)),
        },
        Body::Confirm { nonce } => format!("confirm round {nonce}"),
        Body::Confirmed { nonce, .. } => format!("confirmed round {nonce}"),
        Body::CountPromises { round } => format!("count promises, round {round}"),
        Body::PromisesCounted { round, promises } => format!("promises counted, round {round}: {}", promises.0),
    };
    format!("{term} {what}")
}

fn entries(entries: &[Entry]) -> String {
    format!("[{}]", entries.iter().map(entry).collect::<Vec<_>>().join(", "))
}

pub(crate) fn entry(entry: &Entry) -> String {
    let Ok(batch) = Batch::decode(&entry.payload) else { return format!("{:?} malformed", entry.id) };
    let mut text = format!("{:?}", entry.id);
    for change in &batch.changes {
        if change.key.kind == RecordKind::Fence {
            text.push_str(&format!(" {}", fence(&change.key, change.value.as_ref())));
        }
    }
    for change in batch.changes.iter().filter(|change| change.key.kind == RecordKind::User) {
        let value = change.value.as_ref().map_or("(deleted)".into(), |value| value.escape_ascii().to_string());
        text.push_str(&format!(" {}={value}", change.key.name.escape_ascii()));
    }
    for change in &batch.changes {
        let verb = match (change.key.kind, &change.value) {
            (RecordKind::Prepared, Some(_)) => "prepares",
            (RecordKind::Prepared, None) => "releases",
            (RecordKind::Decision, Some(_)) => "decides",
            (RecordKind::Decision, None) => "forgets",
            _ => continue,
        };
        let attempt = AttemptId::from_name(&change.key.name).map_or("?".into(), |attempt| attempt.to_string());
        text.push_str(&format!(" {verb} {attempt}"));
    }
    for change in batch.changes.iter().filter(|change| change.key.kind == RecordKind::Expiry) {
        let name = change.key.name.escape_ascii();
        match change.value.as_ref().map(Expiry::decode) {
            Some(Ok(expiry)) => text.push_str(&format!(" {name} expires after {}", lifetime(expiry.lifetime))),
            Some(Err(_)) => text.push_str(&format!(" {name} has a malformed lifetime")),
            None => text.push_str(&format!(" {name} has no lifetime")),
        }
    }
    if let Some(stamp) = batch.forgotten_before {
        text.push_str(&format!(" forgets requests before {stamp:?}"));
    }
    text
}

fn fence(key: &RecordKey, token: Option<&bytes::Bytes>) -> String {
    let lock = key.name.escape_ascii();
    let Some(value) = token else { return format!("forgets fence {lock}") };
    if key.name.is_empty() {
        return match EndedGrants::decode(value.clone()) {
            Ok(ended) => format!("grants through {} have ended, except {:?}", ended.through(), ended.held()),
            Err(_) => "malformed ended grants".into(),
        };
    }
    let token = types::encoding::take_varint(&mut value.clone());
    format!("fence {lock}:{}", token.map_or("?".into(), |token| token.to_string()))
}

/// A record as the state holds it.
pub(crate) fn record(key: &RecordKey, record: &Record) -> String {
    match key.kind {
        RecordKind::User => format!("{}={}@{}", key.name.escape_ascii(), record.value.escape_ascii(), record.seq),
        RecordKind::Expiry => format!("lifetime of {}@{}", key.name.escape_ascii(), record.seq),
        RecordKind::Requests if key.name.is_empty() => "forgets requests before a limit".into(),
        RecordKind::Requests => "requests".into(),
        RecordKind::Prepared | RecordKind::Decision => {
            let attempt = AttemptId::from_name(&key.name).map_or("?".into(), |attempt| attempt.to_string());
            format!("{:?} {attempt}@{}", key.kind, record.seq)
        }
        RecordKind::Boot => format!("boot IDs@{}", record.seq),
        RecordKind::Fence => fence(key, Some(&record.value)),
    }
}

pub(crate) fn effect(effect: &Effect) -> String {
    match effect {
        Effect::Persist { record, .. } => match record {
            PersistRecord::Meta(base) => format!("writes its metadata, promised {}", base.promised),
            PersistRecord::Reset(base) if base.membership == Membership::None => {
                format!("leaves the partition, {} ends, promised {}", base.generation, base.promised)
            }
            PersistRecord::Reset(base) => format!("begins {}, promised {}", base.generation, base.promised),
            PersistRecord::Promise(term) => format!("writes the promise {term}"),
            PersistRecord::Append { entries: written, .. } => format!("writes {}", entries(written)),
        },
        Effect::Reply { handle, answer } => format!("answers #{}: {}", handle.0, self::answer(answer)),
        Effect::PassOn { ticket, answer, .. } => format!("passes on #{}: {}", ticket.0, self::answer(answer)),
        Effect::Serving { term: Some(term) } => format!("serves {term}"),
        Effect::Serving { term: None } => "stops serving".into(),
        Effect::ReportStuck { term, unreachable, holder: None, .. } => {
            format!("is stuck in {term}, unreachable {unreachable:?}")
        }
        Effect::ReportStuck { term, holder: Some(holder), .. } => format!("is stuck in {term}, {holder} has the log"),
        Effect::WantView => "asks for the newest view".into(),
        Effect::WantEndedGrants => "asks which grants have ended".into(),
        Effect::CheckGrants { check, question } => {
            let leases = question.leases.iter().map(|(lease, partition)| format!("{lease} in {partition}"));
            let all: Vec<_> = question.tokens.iter().map(ToString::to_string).chain(leases).collect();
            format!("asks about {} for check {check}", all.join(", "))
        }
        Effect::ReportKeysGone { lease } => format!("reports that the keys of {lease} are gone"),
        Effect::ReportActivated { term } => format!("reports that {term} is ready to be activated"),
        Effect::ReportDamaged => "reports that it is damaged".into(),
        Effect::ReadState { to, generation, after, is_urgent, .. } => {
            let from =
                after.as_ref().map_or("from the beginning".into(), |key| format!("after {}", key.name.escape_ascii()));
            format!("reads {generation} {from} for {to}{}", if *is_urgent { ", urgently" } else { "" })
        }
        Effect::WantTurn { to, wish } => {
            let urgently = if wish.is_urgent { ", urgently" } else { "" };
            format!("wants a turn of {} to {} bytes for {to}{urgently}", wish.least_bytes, wish.bytes)
        }
        Effect::HurryRead { to } => format!("hurries its reading for {to}"),
        Effect::Install { generation, number, start, .. } => {
            let end = start.map(|start| format!(", the last chunk of {start:?}")).unwrap_or_default();
            format!("installs chunk {number} in {generation}{end}")
        }
        Effect::ScanState { handle, generation, .. } => format!("reads a page of {generation} for #{}", handle.0),
        Effect::StartKeyTimer { key, expiry } => {
            format!(
                "starts a timer of {} for {}, version {}",
                lifetime(expiry.lifetime),
                key.escape_ascii(),
                expiry.version
            )
        }
        Effect::StopKeyTimers { keys } => {
            let keys: Vec<_> = keys.iter().map(|(key, version)| format!("{}@{version}", key.escape_ascii())).collect();
            format!("stops the timers of {}", keys.join(", "))
        }
        Effect::DeleteData { generation } => format!("deletes {generation}"),
        Effect::Send { .. } | Effect::SendToPartition { .. } => unreachable!("messages are shown with their receiver"),
    }
}

pub(crate) fn between_partitions(message: &TransactionMessage) -> String {
    let TransactionMessage { attempt, body, .. } = message;
    let what = match body {
        TransactionBody::Prepare { .. } | TransactionBody::Abort | TransactionBody::Done => body.name().into(),
        TransactionBody::Yes { prepared, result } if result.holds => format!("yes, prepared at {prepared}"),
        TransactionBody::Yes { prepared, .. } => format!("yes, prepared at {prepared}, and the conditions do not hold"),
        TransactionBody::No { code } => format!("no: {code:?}"),
        TransactionBody::Fenced { newest } => format!("no, the newest token is {newest}"),
        TransactionBody::Commit { prepared, succeeded } => {
            format!("commit {} as prepared at {prepared}", if *succeeded { "then" } else { "otherwise" })
        }
        TransactionBody::Ask { prepared } => format!("ask, prepared at {prepared}"),
    };
    format!("{attempt} {what}")
}

fn result(result: &OperationResult) -> String {
    match result {
        OperationResult::Put { version, replaced } => {
            let version = version.map_or(String::new(), |version| format!(" {version}"));
            format!("put{version} {}", if *replaced { "replaced" } else { "new" })
        }
        OperationResult::Deleted { existed } => format!("deleted {}", if *existed { "a value" } else { "nothing" }),
        OperationResult::Found(record) => format!("found {}@{}", record.value.escape_ascii(), record.seq),
        OperationResult::NotFound => "not found".into(),
        OperationResult::Edited { sum: Some(sum), .. } => format!("sum {}", sum.escape_ascii()),
        OperationResult::Edited { length, .. } => format!("edited, {length} bytes"),
        OperationResult::Skipped => "skipped".into(),
        OperationResult::Refused(error) => format!("refused: {error}"),
        OperationResult::Inspected { length, value, lifetime: until } => {
            let value = value.as_ref().map_or(format!("{length} bytes"), |value| value.escape_ascii().to_string());
            format!("is {value}{}", until.map_or(String::new(), |until| format!(", lives {}", lifetime(until))))
        }
    }
}

fn answer(answer: &Answer) -> String {
    match answer {
        Answer::Written { outcome, durable_on, .. } => {
            let replaced = if outcome.replaced { "replaced" } else { "new" };
            format!("written, version {}, {replaced}, on {durable_on} disks", outcome.version)
        }
        Answer::Transacted { outcome, durable_on, .. } => {
            let branch = if outcome.succeeded { "then" } else { "otherwise" };
            let results: Vec<_> = outcome.results.iter().map(result).collect();
            format!("{branch} [{}], on {durable_on} disks", results.join(", "))
        }
        Answer::RangeParts(_) => unreachable!("no replica gives this answer"),
        Answer::Keys(collected) => {
            let one = |collected: &KeyVersion| match collected {
                KeyVersion::Found(record) => format!("{}@{}", record.value.escape_ascii(), record.seq),
                KeyVersion::Absent { since: Some(since) } => format!("absent since {since}"),
                KeyVersion::Absent { since: None } => "absent".into(),
            };
            format!("collected [{}]", collected.iter().map(one).collect::<Vec<_>>().join(", "))
        }
        Answer::Found(record) => format!("found {}, version {}", record.value.escape_ascii(), record.seq),
        Answer::Page(page) => {
            let item = |item: &types::PageItem| {
                let value = item.value.as_ref().map_or("(left out)".into(), |value| value.escape_ascii().to_string());
                format!("{}={value}@{}", item.name.escape_ascii(), item.seq)
            };
            let items: Vec<_> = page.items.iter().map(item).collect();
            let more = page.resume.as_ref().map(|name| format!(", more after {}", name.escape_ascii()));
            format!("as of {} [{}]{}", page.at, items.join(", "), more.unwrap_or_default())
        }
        Answer::NotFound => "not found".into(),
        Answer::ConditionFailed { version: Some(version) } => format!("condition failed at version {version}"),
        Answer::ConditionFailed { version: None } => "condition failed, there is no value".into(),
        Answer::ReusedId => "another request has this ID".into(),
        Answer::Cancelled(step) => step.to_string(),
        Answer::Fenced { newest } => format!("fenced, the newest token is {newest}"),
        Answer::LeaseEnded(lease) => format!("lease {lease} has ended"),
        Answer::Error(code) => format!("{code:?}"),
    }
}

/// What a watcher gets.
pub(crate) fn changes(changes: &Result<CommittedChanges, ChangesError>) -> String {
    match changes {
        Ok(found) => {
            let change = |change: &replcore::ChangedKey| {
                let value = change.value.as_ref().map_or("(deleted)".into(), |value| value.escape_ascii().to_string());
                format!("{}={value}@{}", change.key.escape_ascii(), change.seq)
            };
            let changes: Vec<_> = found.changes.iter().map(change).collect();
            format!("[{}] through {}", changes.join(", "), found.through)
        }
        Err(ChangesError::Compacted(oldest)) => format!("an error: the oldest entry is {oldest}"),
        Err(ChangesError::Beyond(end)) => format!("an error: only {end} is committed"),
        Err(ChangesError::Diverged(_)) => "an error: another history".to_owned(),
        Err(ChangesError::Refused(code)) => format!("an error: {code:?}"),
    }
}

fn lifetime(lifetime: Lifetime) -> String {
    match lifetime {
        Lifetime::Milliseconds(ttl_ms) => format!("{ttl_ms} ms"),
        Lifetime::Lease(lease) => format!("{lease}"),
        Lifetime::Until(time_ms) => format!("{} ms of 2020", time_ms.saturating_sub(YEAR_2020_MS)),
    }
}
