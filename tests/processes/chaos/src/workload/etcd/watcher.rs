//! Watches all keys, and goes on at a random front from time to time. Each revision of this workload has an event, and only
//! those of slow writes have several.

use super::fronts::Fronts;
use super::history::{History, REGISTERS};
use super::slow_writes::BULK;
use crate::workload::WorkloadClient;
use check::watches::{Event, Watch};
use etcd_front::api::watch_client::WatchClient;
use etcd_front::api::watch_request::RequestUnion;
use etcd_front::api::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use std::time::{Duration, Instant};

const LIFE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(4));
const REST: Duration = Duration::from_millis(100);
/// How long to wait for the last changes. The cluster is healthy then, so a missing change is lost.
const PATIENCE: Duration = Duration::from_secs(60);

struct Watcher<'a> {
    history: &'a History,
    worker: WorkloadClient,
    /// The next revision; 0 until a new watch has begun.
    next: i64,
    /// The events since the last gap.
    piece: Watch,
}

pub(super) async fn run(fronts: &Fronts, history: &History, worker: WorkloadClient) {
    let piece = Watch { client: worker.number, prefix: REGISTERS.into(), from: u64::MAX, until: 0, events: Vec::new() };
    let (mut watcher, mut writes_ended) = (Watcher { history, worker, next: 0, piece }, None);
    loop {
        let life = watcher.worker.random.between(LIFE.0, LIFE.1);
        if tokio::time::timeout(life, watcher.follow(fronts)).await.is_ok() {
            tokio::time::sleep(REST).await;
        }
        let mut records = history.records();
        if records.writers == 0
            && (watcher.next > records.revision || writes_ended.get_or_insert_with(Instant::now).elapsed() > PATIENCE)
        {
            return records.watches.push(Watch { until: watcher.worker.load.now_us(), ..watcher.piece });
        }
    }
}

impl Watcher<'_> {
    async fn follow(&mut self, fronts: &Fronts) -> Option<()> {
        let create = WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: self.next,
            ..Default::default()
        };
        let (requests, sent) = futures::channel::mpsc::unbounded();
        let send = |request| requests.unbounded_send(WatchRequest { request_union: Some(request) }).ok();
        send(RequestUnion::CreateRequest(create))?;
        let mut client = WatchClient::new(fronts.connect(self.worker.random.below(2)).await?);
        let mut responses = client.watch(sent).await.ok()?;
        loop {
            let response = responses.get_mut().message().await.ok()??;
            if response.canceled {
                let piece = Watch { events: std::mem::take(&mut self.piece.events), ..self.piece.clone() };
                self.history.records().watches.push(piece);
                (self.next, self.piece.from) = (0, u64::MAX);
                return None;
            }
            self.hear(response);
            if self.worker.random.percent(10) {
                send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
            }
        }
    }

    fn hear(&mut self, response: WatchResponse) {
        let (at, revision) = (self.worker.load.now_us(), response.header.unwrap_or_default().revision);
        if response.created && self.next == 0 {
            (self.next, self.piece.from) = (revision + 1, at);
        } else if !response.created && response.events.is_empty() {
            self.expect(revision + 1, "progress up to the revision before");
        }
        let mut versions: Vec<_> = response.events.into_iter().filter_map(|event| event.kv).collect();
        versions
            .dedup_by(|next, first| next.mod_revision == first.mod_revision && next.key.starts_with(BULK.as_bytes()));
        for version in versions {
            self.expect(version.mod_revision, "the revision");
            self.next = version.mod_revision + 1;
            if version.key.starts_with(REGISTERS.as_bytes()) {
                let value = (version.version > 0).then(|| version.value.to_vec().into());
                self.piece.events.push(Event {
                    at,
                    key: version.key.to_vec().into(),
                    version: version.mod_revision as u64,
                    value,
                });
            }
        }
    }

    fn expect(&self, revision: i64, what: &str) {
        if revision != self.next {
            let violation =
                format!("watcher {} expected revision {}, and got {what} {revision}", self.worker.number, self.next);
            self.history.records().violations.push(violation);
        }
    }
}
