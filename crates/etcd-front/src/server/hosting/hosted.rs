//! P40 (tenants): the namespaces of a front, and which of them are in its memory.
//!
//! One watch reports the heads of all. A namespace with a port of its own is always loaded. A tenant's is loaded when a client
//! connects or a lease should have ended, and unloaded when it has had no client for a while.

use super::report;
use super::unserved::Unserved;
use crate::namespace::{LeaseTime, Retained, Uptimes};
use crate::refusal::Refusal;
use crate::server::admission::gate::REVOKED;
use crate::server::services::counters::NamespaceMetrics;
use crate::server::services::service::{Common, Service};
use crate::storage::{Credential, Error, Head, Name, Namespaces, Part};
use bytes::Bytes;
use client::{Found, WatchEvent};
use futures::future::join_all;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::Items;
use tls::Holder;
use tokio::time::{Instant, sleep, timeout};
use types::ErrorCode;
use types::health::{Severity, Task, Trouble};

const TICK: Duration = Duration::from_millis(250);
/// After a restart, all namespaces may have leases that have ended.
const WAKES_PER_TICK: usize = 8;
/// How long a removed namespace is reported as done. An earlier report may have overtaken that of its removal.
const REMOVAL_SHOWN: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// P49 (revoked): after a loss of writes, a watch may be ahead of its partition, and then reports nothing. So the front
/// restarts its watches this often.
const WATCH_RESTART_EVERY: Duration = Duration::from_secs(30);
const CONTACT_EVERY: Duration = Duration::from_secs(1);
const READS_AT_ONCE: usize = 8;

pub(crate) struct Hosted {
    entries: Mutex<BTreeMap<Name, Entry>>,
    unserved: Unserved,
    /// The heads that removed namespaces still had when the watch began: from release 0.7, from a backup, or of an interrupted removal.
    leftovers: Mutex<BTreeMap<Name, Head>>,
    namespaces: Namespaces,
    common: Common,
    uptimes: Uptimes,
    /// `None` without a port for tenants.
    unload_after: Option<Duration>,
}

struct Entry {
    service: Option<Arc<Service>>,
    retained: Arc<Retained>,
    has_port: bool,
    used_at: Instant,
    /// The last head that the store has reported. It is used for sizes and reports, never to admit a client.
    head: Option<Head>,
    heard_at: Instant,
    /// Why a later head can't be read.
    trouble: Option<String>,
}

impl Entry {
    /// `None` if the store has no head.
    fn observe(&mut self, head: Option<Head>) {
        let was_gone = self.is_gone();
        self.head = head;
        self.heard_at = Instant::now();
        self.trouble = None;
        if self.is_gone() && !was_gone {
            self.used_at = Instant::now();
        }
    }

    /// Whether a tenant's namespace was removed. It may have been created again without credentials.
    fn is_gone(&self) -> bool {
        !self.has_port && self.head.as_ref().is_none_or(|head| head.is_removed || head.credentials.is_none())
    }

    fn unload(&mut self) {
        let Some(service) = self.service.take() else { return };
        if let Ok(snapshot) = service.namespace.published() {
            self.retained.leases.unload(&snapshot.head, &snapshot.state);
        }
        tracing::info!(namespace = %service.namespace.name(), "let go of the namespace");
        crate::blocking::free_later(service);
    }

    /// P51 (memory): the claim stays while the namespace is not loaded. It is renewed because its reserve depends on
    /// the number of namespaces.
    fn renew_claim(&self) {
        let published = self.service.as_ref().and_then(|service| service.namespace.published().ok());
        let reported = self.head.as_ref().filter(|_| !self.is_gone());
        let head = published.as_ref().map(|snapshot| &snapshot.head).or(reported);
        self.retained.memory.set_stored(head.map_or(0, |head| head.used_bytes));
        if self.service.is_none() {
            self.retained.memory.unload();
        }
    }
}

impl Hosted {
    pub(crate) fn new(namespaces: Namespaces, common: Common, unload_after: Option<Duration>) -> Hosted {
        Hosted {
            entries: Mutex::default(),
            unserved: Unserved::default(),
            leftovers: Mutex::default(),
            namespaces,
            common,
            uptimes: Uptimes::new(),
            unload_after,
        }
    }

    fn entry<'a>(&self, entries: &'a mut BTreeMap<Name, Entry>, name: &Name) -> &'a mut Entry {
        entries.entry(name.clone()).or_insert_with(|| {
            let leases = LeaseTime::new(&self.namespaces.log(name), &self.uptimes);
            let retained = Arc::new(Retained { memory: self.common.memory.claim(), leases });
            let now = Instant::now();
            Entry { service: None, retained, has_port: false, used_at: now, head: None, heard_at: now, trouble: None }
        })
    }

    fn load(&self, name: &Name, entry: &mut Entry) -> Arc<Service> {
        entry.used_at = Instant::now();
        let start = || Arc::new(Service::start(self.namespaces.log(name), entry.retained.clone(), &self.common));
        entry.service.get_or_insert_with(start).clone()
    }

    /// Loads a namespace for good.
    pub(crate) fn pin(&self, name: &Name) -> Arc<Service> {
        let entries = &mut self.entries.lock();
        let entry = self.entry(entries, name);
        entry.has_port = true;
        self.load(name, entry)
    }

    /// Loads the namespace of a certificate that the tenant CA has signed. It reads the head first, because the
    /// certificate may just have been issued or revoked. This only keeps anonymous clients from loading a namespace: the gate
    /// still checks each call.
    pub(crate) async fn admit(&self, holder: &Holder) -> Result<(Arc<Service>, Credential), Refusal> {
        let name: Name = holder.namespace.parse().map_err(|_| REVOKED)?;
        let head = match self.namespaces.log(&name).head().await {
            Err(Error::Missing(_)) => return Err(REVOKED),
            head => head.map_err(|error| Refusal::from(&error))?,
        };
        let credential = head.credential(&holder.id).ok_or(REVOKED)?.clone();
        let entries = &mut self.entries.lock();
        let entry = self.entry(entries, &name);
        entry.observe(Some(head));
        Ok((self.load(&name, entry), credential))
    }

    fn observe(&self, name: &Name, head: Result<Head, Error>) {
        self.unserved.observe(name, head.as_ref());
        let entries = &mut self.entries.lock();
        let is_of_tenant = head.as_ref().is_ok_and(|head| head.credentials.is_some() && !head.is_removed);
        if !is_of_tenant && !entries.contains_key(name) {
            return;
        }
        let entry = self.entry(entries, name);
        match head {
            Ok(head) => {
                entry.retained.leases.note_head(&head);
                entry.observe(Some(head));
            }
            Err(Error::Missing(_)) => entry.observe(None),
            Err(Error::Store(_)) => {}
            Err(error) => entry.trouble = Some(error.to_string()),
        }
    }

    /// Follows the heads of all tenants and of these namespaces.
    pub(crate) async fn follow(&self, with_ports: &[Name]) {
        if self.unload_after.is_some() || with_ports.len() > 1 {
            let why = self.follow_watch(|| self.namespaces.store().watch_namespace_heads()).await;
            tracing::warn!(why, "can't watch all namespaces, so only those with a port are followed");
        }
        let follow_one = async |name| {
            loop {
                self.follow_watch(|| self.namespaces.log(name).watch_head()).await;
                sleep(RETRY_PAUSE).await;
            }
        };
        join_all(with_ports.iter().map(follow_one)).await;
    }

    /// Returns why the cluster refuses the watch.
    async fn follow_watch(&self, begin: impl Fn() -> Items<WatchEvent>) -> String {
        loop {
            let round = async {
                let (ended, (), ()) =
                    futures::join!(self.observe_watch(begin()), self.read_silent_heads(), self.delete_leftovers());
                ended
            };
            let Ok(ended) = timeout(WATCH_RESTART_EVERY, round).await else { continue };
            match ended {
                Err(Error::Store(client::Error::NotDone { code: ErrorCode::Refused, message })) => return message,
                Err(error) => tracing::debug!(%error, "watching the heads again"),
                Ok(()) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Reads the heads that the watch has not reported lately. A cold copy may lack a namespace, and no watch reports that.
    async fn read_silent_heads(&self) {
        let is_silent = |entry: &Entry| {
            entry.head.is_some() && entry.heard_at.elapsed() > WATCH_RESTART_EVERY + WATCH_RESTART_EVERY / 2
        };
        let silent: Vec<Name> =
            self.entries.lock().iter().filter(|(_, entry)| is_silent(entry)).map(|(name, _)| name.clone()).collect();
        let ask = |name: Name| async move { self.observe(&name, self.namespaces.log(&name).head().await) };
        stream::iter(silent).for_each_concurrent(READS_AT_ONCE, ask).await;
    }

    /// Stops at the first failure. The next watch reports the heads that are left.
    async fn delete_leftovers(&self) {
        let leftovers = std::mem::take(&mut *self.leftovers.lock());
        for (name, head) in leftovers {
            if let Err(error) = self.namespaces.forget(&name, &head).await {
                return tracing::debug!(%error, namespace = %name, "the head of a removed namespace stays for now");
            }
        }
    }

    async fn observe_watch(&self, mut watch: Items<WatchEvent>) -> Result<(), Error> {
        while let Some(event) = watch.try_next().await? {
            let is_old = matches!(event, WatchEvent::Present { .. });
            let (key, value, version) = match event {
                WatchEvent::Present { key, value, version, .. } => (key, Some(value), version),
                WatchEvent::Changed { key, value, version, .. } => (key, value, version),
                WatchEvent::Watching | WatchEvent::Restarted { .. } => continue,
            };
            let Some((name, Part::Head)) = Name::of_key(&key) else { continue };
            let is_deleted = value.is_none();
            let stored = Found { value: value.unwrap_or_default(), version };
            if let Some(service) = self.entries.lock().get(&name).and_then(|entry| entry.service.as_ref()) {
                service.namespace.note_head(&stored);
            }
            if self.unload_after.is_none() {
                continue;
            }
            let head = match is_deleted {
                true => Err(Error::Missing(name.clone())),
                false => Head::decode(&name, Found { value: Bytes::copy_from_slice(&stored.value), version }),
            };
            if let Some(head) = head.as_ref().ok().filter(|head| is_old && head.is_removed) {
                self.leftovers.lock().insert(name.clone(), head.clone());
            }
            self.observe(&name, head);
        }
        Ok(())
    }

    pub(crate) async fn load_and_unload_tenants(&self) {
        let Some(unload_after) = self.unload_after else { return };
        loop {
            self.tick(unload_after);
            sleep(TICK).await;
        }
    }

    fn tick(&self, unload_after: Duration) {
        let mut entries = self.entries.lock();
        let mut wakes = 0;
        self.common.memory.set_namespaces(entries.len());
        for (name, entry) in entries.iter_mut() {
            match &entry.service {
                Some(service) if entry.has_port || Arc::strong_count(service) > 1 => entry.used_at = Instant::now(),
                Some(_) if entry.is_gone() => entry.unload(),
                Some(service) if entry.used_at.elapsed() >= unload_after && !service.namespace.has_work() => {
                    entry.unload();
                }
                None if !entry.is_gone() && wakes < WAKES_PER_TICK && entry.retained.leases.is_due() => {
                    wakes += 1;
                    self.load(name, entry);
                }
                _ => {}
            }
            entry.renew_claim();
        }
        entries.retain(|_, entry| !entry.is_gone() || entry.used_at.elapsed() < REMOVAL_SHOWN);
    }

    /// P53 (recovery): probes the namespaces in turn, so that one partition that is down doesn't make all fronts unready.
    pub(crate) async fn keep_contact(&self) {
        let ask = |turn: usize| {
            let entries = self.entries.lock();
            let log = entries.keys().nth(turn % entries.len().max(1)).map(|name| self.namespaces.log(name));
            let answers = async move {
                match log {
                    Some(log) => log.is_reachable().await,
                    None => self.unload_after.is_some() && self.namespaces.stored_authority().await.is_ok(),
                }
            };
            self.uptimes.contact.probe(answers).map(drop)
        };
        let turns = stream::iter(0..).then(|turn| async move {
            let pause = if self.has_contact() {
                CONTACT_EVERY
            } else if turn == 0 {
                Duration::ZERO
            } else {
                RETRY_PAUSE
            };
            sleep(pause).await;
            turn
        });
        turns.for_each_concurrent(None, ask).await;
    }

    pub(crate) fn has_contact(&self) -> bool {
        self.uptimes.contact.is_alive()
    }

    pub(crate) fn shortage(&self) -> Option<Trouble> {
        self.common.memory.shortage().map(report::shortage)
    }

    /// P38 (tasks): a namespace that is not loaded counts as served.
    pub(crate) fn tasks(&self) -> Vec<Task> {
        let task = |(name, entry): (&Name, &Entry)| match (&entry.service, &entry.head, &entry.trouble) {
            _ if entry.is_gone() => report::loading(name).done(),
            (Some(service), ..) => report::loaded(name, service),
            (None, Some(head), None) => report::unloaded(name, head),
            (None, _, why) => {
                let trouble = why.clone().map(|why| Severity::Disabling.because(why));
                Task { trouble, ..report::loading(name) }
            }
        };
        self.entries.lock().iter().map(task).chain(self.unserved.tasks(2 * WATCH_RESTART_EVERY)).collect()
    }

    pub(crate) fn metrics(&self) -> Vec<NamespaceMetrics> {
        let metrics = |(name, entry): (&Name, &Entry)| match &entry.service {
            Some(service) => service.metrics(),
            None => NamespaceMetrics {
                name: name.clone(),
                head: entry.head.clone(),
                works: entry.trouble.is_none(),
                counters: None,
            },
        };
        self.entries.lock().iter().filter(|(_, entry)| !entry.is_gone()).map(metrics).collect()
    }
}
