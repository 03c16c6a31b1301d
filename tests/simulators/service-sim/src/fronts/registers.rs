//! Clients that write, read and watch a few keys. Each value is new, and names its customer.
//!
//! etcd tells the order of its operations, by their revisions. So a history is linearizable if that order agrees with the real time,
//! and each read shows the last writes before it. Only operations within one era are compared.

use super::client::{Client, end_of, in_time, revision};
use super::stage::{Stage, Tenant};
use crate::world::Moment;
use bytes::Bytes;
use etcd_front::api::watch_request::RequestUnion;
use etcd_front::api::{KeyValue, WatchCreateRequest, WatchRequest, WatchResponse};
use futures::StreamExt;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const PREFIX: &str = "/r/";
const LINEARIZABLE: &str = "P36: reads and writes are linearizable";
const COMPLETE: &str = "P36: a watcher misses nothing";
/// In a calm, a front notices each change of a head within this time, even if its watch is stuck.
const NOTICE_MAX: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Call {
    Put,
    Range,
    RangeAsWrite,
}

/// One that was acknowledged.
#[derive(Debug)]
struct Operation {
    era: u64,
    began: u64,
    ended: u64,
    ended_at: Instant,
    revision: i64,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Write { key: String, value: Bytes },
    Read(Vec<KeyValue>),
}

pub(super) struct Register<'a> {
    stage: &'a Stage,
    tenant: &'a Tenant,
    history: RefCell<Vec<Operation>>,
    /// For each value that was sent: who has sent it, and when.
    sent: RefCell<BTreeMap<Bytes, (u64, u64)>>,
}

impl<'a> Register<'a> {
    pub(super) fn new(stage: &'a Stage, tenant: &'a Tenant) -> Register<'a> {
        Register { stage, tenant, history: RefCell::default(), sent: RefCell::default() }
    }

    pub(super) async fn keep_using(&self) -> Infallible {
        let world = &self.stage.world;
        loop {
            world.wait_up_to(self.tenant.pause_max).await;
            let Some(client) = Client::connect(self.stage, self.tenant).await else { continue };
            for _ in 0..world.between(1, 6) {
                self.operate(&client, if world.chance(500) { Call::Put } else { Call::Range }).await;
                sleep(world.time_up_to(Duration::from_secs(3))).await;
            }
        }
    }

    /// Stays at one front, and hardly pauses.
    pub(super) async fn keep_racing(&self, front: usize) -> Infallible {
        let (stage, world) = (self.stage, &self.stage.world);
        loop {
            world.wait_up_to(Duration::from_secs(1)).await;
            let Some(credentials) = stage.valid_credentials(self.tenant) else { continue };
            let Ok(client) = Client::at(stage, front, self.tenant, credentials).await else { continue };
            let calls = [Call::Put, Call::Put, Call::Put, Call::Range, Call::RangeAsWrite];
            while let Some(call) = world.pick(calls)
                && self.operate(&client, call).await.is_some()
            {
                sleep(world.time_up_to(Duration::from_millis(200))).await;
            }
        }
    }

    pub(super) async fn operate(&self, client: &Client<'_>, call: Call) -> Option<()> {
        let (stage, era, began) = (self.stage, self.tenant.era(), self.stage.serial());
        let (revision, kind) = if call == Call::Put {
            let (key, value) = (format!("{PREFIX}{}", stage.world.between(1, 2)), Bytes::from(began.to_string()));
            self.sent.borrow_mut().insert(value.clone(), (client.credentials.customer, began));
            (client.put(&key, value.clone(), 0).await.ok()?, Kind::Write { key, value })
        } else {
            let answer =
                if call == Call::Range { client.range(PREFIX).await } else { client.range_as_write(PREFIX).await };
            let answer = answer.ok()?;
            answer.kvs.iter().for_each(|version| self.judge_owner(client, version));
            (revision(answer.header.as_ref()), Kind::Read(answer.kvs))
        };
        let era = era.filter(|_| self.tenant.era() == era)?;
        if stage.past.get().losses > 0 && matches!(kind, Kind::Write { .. }) {
            stage.world.count(Moment::WriteAfterLostWrites);
        }
        let (ended, ended_at) = (stage.serial(), Instant::now());
        self.history.borrow_mut().push(Operation { era, began, ended, ended_at, revision, kind });
        Some(())
    }

    fn judge_owner(&self, client: &Client<'_>, version: &KeyValue) {
        let (owner, reader) =
            (self.sent.borrow().get(&version.value).map(|(owner, _)| *owner), client.credentials.customer);
        if !owner.is_some_and(|owner| owner == reader || self.stage.gifts.borrow().contains(&(owner, reader))) {
            let what = format!("customer {reader} reads {:?} of {owner:?} in {}", version.value, self.tenant.name);
            self.stage.world.violate("P48: data reaches only its owner", what);
        }
    }

    pub(super) fn judge_history(&self) {
        let history = self.history.borrow();
        for later in history.iter() {
            for other in history.iter().filter(|other| other.era == later.era && other.began != later.began) {
                if !Register::agree(other, later) {
                    self.stage
                        .world
                        .violate(LINEARIZABLE, format_args!("{}: {other:?} and {later:?}", self.tenant.name));
                }
            }
            if matches!(later.kind, Kind::Read(_)) {
                self.stage.world.count(Moment::ReadJudged);
            }
        }
    }

    fn agree(other: &Operation, this: &Operation) -> bool {
        let is_in_order = other.ended > this.began || other.revision <= this.revision;
        is_in_order
            && match (&other.kind, &this.kind) {
                (Kind::Write { .. }, Kind::Write { .. }) => other.revision != this.revision,
                (Kind::Read(_), Kind::Write { .. }) => other.ended > this.began || other.revision < this.revision,
                (Kind::Read(first), Kind::Read(second)) => other.revision != this.revision || first == second,
                (Kind::Write { key, value }, Kind::Read(versions)) => match versions.iter().find(|it| it.key == *key) {
                    None => other.revision > this.revision,
                    Some(read) if read.value == value => {
                        read.mod_revision == other.revision && other.revision <= this.revision
                    }
                    Some(read) => !(read.mod_revision..=this.revision).contains(&other.revision),
                },
            }
    }

    pub(super) async fn keep_watching(&self) -> Infallible {
        loop {
            self.stage.world.wait_up_to(4 * self.tenant.pause_max).await;
            if let Some(client) = Client::connect(self.stage, self.tenant).await {
                self.watch(&client).await;
            }
        }
    }

    /// A watcher may be cancelled, but while it isn't, it must get each write that began after it.
    async fn watch(&self, client: &Client<'_>) -> Option<()> {
        let (stage, world, name) = (self.stage, &self.stage.world, &self.tenant.name);
        let create =
            WatchCreateRequest { key: PREFIX.into(), range_end: end_of(PREFIX), ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut responses = client.session.call::<WatchResponse>("Watch/Watch", None, &request);
        in_time(responses.next()).await.ok().filter(|first| !first.canceled)?;
        let (since, losses) = (stage.serial(), stage.past.get().losses);
        let end = Instant::now() + Duration::from_secs(world.between(2, 70));
        let (mut seen, mut last_revision, mut revoked) = (BTreeSet::new(), 0, None);
        while Instant::now() < end && client.is_connected() {
            let events = match timeout(Duration::from_secs(1), responses.next()).await {
                Ok(response) => response?.ok().filter(|response| !response.canceled)?.events,
                Err(_silent) => Vec::new(),
            };
            let standing = (!stage.is_valid(name, &client.credentials.holder.id)).then(|| stage.past.get().losses);
            revoked = standing.map(|losses| {
                revoked.filter(|(_, _, then)| *then == losses).unwrap_or((stage.serial(), Instant::now(), losses))
            });
            for version in events.into_iter().filter_map(|event| event.kv) {
                self.judge_owner(client, &version);
                let sent = self.sent.borrow().get(&version.value).map_or(0, |(_, began)| *began);
                if revoked.is_some_and(|(serial, ..)| serial < sent) {
                    world.violate("P49: revoked credentials open nothing", format_args!("a watcher of {name} goes on"));
                }
                if std::mem::replace(&mut last_revision, version.mod_revision) >= version.mod_revision {
                    world.violate(COMPLETE, format_args!("{name}: the revision {last_revision} is out of order"));
                }
                seen.insert(version.value);
                world.count(Moment::EventJudged);
            }
            let is_calm = stage.calm_for(client.front) > NOTICE_MAX && client.is_connected();
            if is_calm && revoked.is_some_and(|(_, at, _)| at.elapsed() > NOTICE_MAX) {
                world.violate("P49: revoked credentials lose their connections", name);
            }
            if stage.past.get().losses > losses {
                world.count(Moment::WatchAfterLostWrites);
            }
            let history = self.history.borrow();
            let is_overtaken = |write: &Operation| {
                let is_seen_later = |it: &Operation| {
                    it.era == write.era && it.revision > write.revision && it.is_write_of(&seen) == Some(true)
                };
                write.revision < last_revision && history.iter().any(is_seen_later)
            };
            let owed = history.iter().filter(|it| it.began > since && Some(it.era) == self.tenant.era());
            let mut unseen = owed.filter(|it| it.is_write_of(&seen) == Some(false));
            if let Some(missed) = unseen.find(|it| is_overtaken(it) || (is_calm && it.ended_at.elapsed() > NOTICE_MAX))
            {
                world.violate(COMPLETE, format_args!("{name} at {}: {missed:?}", client.front));
            }
        }
        Some(())
    }
}

impl Operation {
    /// `None` for a read.
    fn is_write_of(&self, values: &BTreeSet<Bytes>) -> Option<bool> {
        match &self.kind {
            Kind::Write { value, .. } => Some(values.contains(value)),
            Kind::Read(_) => None,
        }
    }
}
