//! P40 (tenants): the namespaces of a front, and which of them are in its memory.
//!
//! One watch reports the heads of all. A namespace with a port of its own is always loaded. A tenant's is loaded when a client
//! comes or a lease should have ended, and dropped when it has had no client for a while.

use super::counters::Shown;
use super::report;
use super::service::{Common, Service};
use crate::namespace::Rest;
use crate::refusal::Refusal;
use crate::storage::{Credential, Error, Head, Name, Namespaces, Part};
use bytes::Bytes;
use client::{Found, WatchEvent};
use futures::TryStreamExt;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use store::Items;
use tls::Holder;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use types::ErrorCode;
use types::health::{Severity, Task};

const TICK: Duration = Duration::from_millis(250);
/// After a restart, all namespaces may have leases that have ended.
const WAKES_PER_TICK: usize = 8;
/// How long a removed namespace is reported as done. An earlier report may have overtaken that of its removal.
const REMOVAL_SHOWN: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const REVOKED: Refusal = Refusal::Uncertified("the certificate was revoked, or its namespace was removed");

pub(super) struct Hosted {
    entries: Mutex<BTreeMap<Name, Entry>>,
    namespaces: Namespaces,
    common: Common,
    /// `None` without a port for tenants.
    unload_after: Option<Duration>,
}

struct Entry {
    service: Option<Arc<Service>>,
    has_port: bool,
    used_at: Instant,
    /// The newest head that the front has seen, if the namespace has had credentials.
    tenant: Option<(Head, Rest)>,
    /// Why a later one can't be read.
    trouble: Option<String>,
    credentials: watch::Sender<Vec<Credential>>,
}

/// Lasts while a certificate opens its namespace.
pub(super) struct Admission {
    credentials: watch::Receiver<Vec<Credential>>,
    credential: Credential,
}

pub(super) type Admitted = (Arc<Service>, Admission);

impl Admission {
    pub(super) async fn ended(mut self) {
        let left = Duration::from_secs(self.credential.expires_s.saturating_sub(tls::now_s()));
        let revoked = self.credentials.wait_for(|all| !all.contains(&self.credential));
        drop(tokio::time::timeout(left, revoked).await);
    }
}

impl Entry {
    fn new() -> Entry {
        let credentials = watch::Sender::default();
        Entry { service: None, has_port: false, used_at: Instant::now(), tenant: None, trouble: None, credentials }
    }

    fn observe(&mut self, head: &Head) {
        if self.tenant.as_ref().is_some_and(|(known, _)| known.version() >= head.version()) {
            return;
        }
        let valid = head.credentials.as_deref().filter(|_| !head.is_removed).unwrap_or_default();
        if *self.credentials.borrow() != valid {
            self.credentials.send_replace(valid.to_vec());
        }
        let rest = self.tenant.take().map(|(_, rest)| rest).filter(|rest| rest.is_at(head));
        (self.tenant, self.trouble) = (Some((head.clone(), rest.unwrap_or_else(|| Rest::at(head)))), None);
        if self.is_gone() {
            self.used_at = Instant::now();
        }
    }

    /// It was removed, and may have been created again without credentials.
    fn is_gone(&self) -> bool {
        !self.has_port && self.tenant.as_ref().is_none_or(|(head, _)| head.is_removed || head.credentials.is_none())
    }

    fn unload(&mut self) {
        let Some(service) = self.service.take() else { return };
        if let (Some((head, rest)), Some(exact)) = (&mut self.tenant, service.namespace.rest())
            && exact.is_at(head)
        {
            *rest = exact;
        }
        tracing::info!(namespace = %service.namespace.name(), "let go of the namespace");
        crate::blocking::free_later(service);
    }
}

impl Hosted {
    pub(super) fn new(namespaces: Namespaces, common: Common, unload_after: Option<Duration>) -> Hosted {
        Hosted { entries: Mutex::default(), namespaces, common, unload_after }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Name, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn load(&self, name: &Name, entry: &mut Entry) -> Arc<Service> {
        entry.used_at = Instant::now();
        let rest = || entry.tenant.as_ref().map(|(_, rest)| rest.clone());
        entry
            .service
            .get_or_insert_with(|| Arc::new(Service::start(self.namespaces.log(name), rest(), &self.common)))
            .clone()
    }

    /// Loads a namespace for good.
    pub(super) fn pin(&self, name: &Name) -> Arc<Service> {
        let mut entries = self.entries();
        let entry = entries.entry(name.clone()).or_insert_with(Entry::new);
        entry.has_port = true;
        self.load(name, entry)
    }

    /// The authority has signed the holder's certificate. It may just have been issued or revoked, so the store decides.
    pub(super) async fn admit(&self, holder: &Holder) -> Result<Admitted, Refusal> {
        let name: Name = holder.namespace.parse().map_err(|_| REVOKED)?;
        match self.namespaces.log(&name).head().await {
            Ok(head) => self.observe(&name, Ok(head)),
            Err(Error::Missing(_)) => return Err(REVOKED),
            Err(error) => return Err(Refusal::from(&error)),
        }
        let mut entries = self.entries();
        let entry = entries.get_mut(&name).ok_or(REVOKED)?;
        let credential = entry.tenant.as_ref().and_then(|(head, _)| head.credential(&holder.id)).ok_or(REVOKED)?;
        let admission = Admission { credentials: entry.credentials.subscribe(), credential: credential.clone() };
        Ok((self.load(&name, entry), admission))
    }

    fn observe(&self, name: &Name, head: Result<Head, Error>) {
        let mut entries = self.entries();
        match (entries.get_mut(name), head) {
            (Some(entry), Ok(head)) => entry.observe(&head),
            (Some(entry), Err(error)) => entry.trouble = Some(error.to_string()),
            (None, Ok(head)) if head.credentials.is_some() && !head.is_removed => {
                entries.entry(name.clone()).or_insert_with(Entry::new).observe(&head);
            }
            (None, _) => {}
        }
    }

    /// Follows the heads of all tenants and of these namespaces.
    pub(super) async fn follow(&self, with_ports: &[Name]) {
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
            match self.hear(begin()).await {
                Err(Error::Store(client::Error::NotDone { code: ErrorCode::Refused, message })) => return message,
                Err(error) => tracing::debug!(%error, "watching the heads again"),
                Ok(()) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn hear(&self, mut watch: Items<WatchEvent>) -> Result<(), Error> {
        while let Some(event) = watch.try_next().await? {
            let (key, value, version) = match event {
                WatchEvent::Present { key, value, version, .. } => (key, Some(value), version),
                WatchEvent::Changed { key, value, version, .. } => (key, value, version),
                WatchEvent::Watching | WatchEvent::Restarted { .. } => continue,
            };
            let Some((name, Part::Head)) = Name::of_key(&key) else { continue };
            if let Some(service) = self.entries().get(&name).and_then(|entry| entry.service.as_ref()) {
                service.namespace.note_head(version.0);
            }
            if self.unload_after.is_some() {
                let value = Bytes::copy_from_slice(&value.unwrap_or_default());
                self.observe(&name, Head::decode(&name, Found { value, version }));
            }
        }
        Ok(())
    }

    /// Loads and drops the namespaces of tenants.
    pub(super) async fn look_after_tenants(&self) {
        let Some(unload_after) = self.unload_after else { return };
        loop {
            self.tick(unload_after);
            sleep(TICK).await;
        }
    }

    fn tick(&self, unload_after: Duration) {
        let (mut entries, mut wakes) = (self.entries(), 0);
        for (name, entry) in entries.iter_mut() {
            // So a revocation counts even while the watch is broken.
            if let Some(Ok(snapshot)) = entry.service.as_ref().map(|service| service.namespace.published()) {
                entry.observe(&snapshot.head);
            }
            match &entry.service {
                Some(service) if entry.has_port || Arc::strong_count(service) > 1 => entry.used_at = Instant::now(),
                Some(_) if entry.is_gone() || entry.used_at.elapsed() >= unload_after => entry.unload(),
                None if !entry.is_gone() && wakes < WAKES_PER_TICK && entry.tenant.iter().any(|it| it.1.is_over()) => {
                    wakes += 1;
                    self.load(name, entry);
                }
                _ => {}
            }
        }
        entries.retain(|_, entry| !entry.is_gone() || entry.used_at.elapsed() < REMOVAL_SHOWN);
        self.common.memory.set_namespaces(entries.len());
    }

    /// P38 (tasks): a namespace that is not loaded counts as served.
    pub(super) fn tasks(&self) -> Vec<Task> {
        let task = |(name, entry): (&Name, &Entry)| match (&entry.service, &entry.tenant, &entry.trouble) {
            _ if entry.is_gone() => report::loading(name).done(),
            (Some(service), ..) => report::loaded(name, service),
            (None, Some((head, _)), None) => report::resting(name, head),
            (None, _, why) => {
                Task { trouble: why.clone().map(|it| Severity::Disabling.because(it)), ..report::loading(name) }
            }
        };
        self.entries().iter().map(task).collect()
    }

    /// For `/metrics`.
    pub(super) fn shown(&self) -> Vec<Shown> {
        let shown = |(name, entry): (&Name, &Entry)| match &entry.service {
            Some(service) => service.shown(),
            None => Shown {
                name: name.clone(),
                head: entry.tenant.as_ref().map(|(head, _)| head.clone()),
                works: entry.trouble.is_none(),
                counters: None,
            },
        };
        self.entries().iter().filter(|(_, entry)| !entry.is_gone()).map(shown).collect()
    }
}
