//! The watchers of one stream.
//!
//! A watcher is a position in the history. It has no queue: the stream asks for the next response when it can send one, so a slow
//! client takes no more memory than a fast one.
//!
//! The watchers advance in *rounds*, each up to one revision. Only those take part that are new, or that the [`Audience`] has
//! woken. Progress is reported only between rounds, so it never overtakes an event.

use super::audience::{Audience, StreamId};
use super::checks::REQUEST_BYTES_MAX;
use super::key_range::KeyRange;
use super::keys;
use super::rights::Rights;
use super::state::State;
use crate::api::event::EventType;
use crate::api::watch_create_request::FilterType;
use crate::api::watch_request::RequestUnion;
use crate::api::{Event, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse, header};
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeBounds;

/// Stands for all watchers in a progress response, and for none in a refusal.
const NO_ID: i64 = -1;
/// A response ends with the revision that makes it this large.
const RESPONSE_BYTES: usize = 64 << 10;
/// A revision with more events is large. It can delete a whole namespace, and no response may divide it.
const SMALL_REVISION_EVENTS: usize = 256;
/// How many events are looked at before other work gets a turn.
const EVENTS_PER_STEP: usize = 4096;
const WATCHER_OVERHEAD_BYTES: usize = 256;
/// Clients compare this text.
const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    Send(WatchResponse),
    /// There is more to do.
    Busy,
    /// The next revision is large. Its response takes much time and memory.
    Large,
    /// The round is over.
    Idle,
}

#[derive(Debug)]
struct Watcher {
    range: KeyRange,
    /// The first revision that has not been delivered. It stands still while no change concerns the watcher.
    next: i64,
    /// It has not been in a round yet.
    is_new: bool,
    wants_puts: bool,
    wants_deletes: bool,
    /// Events after this revision come with the previous version.
    previous_after: i64,
    wants_fragments: bool,
    wants_progress: bool,
    /// Ticks since its last response.
    quiet_ticks: u32,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Watchers {
    by_id: BTreeMap<i64, Watcher>,
    /// A compaction has ended these watchers. As in etcd, their IDs stay in use until the client cancels them.
    ended: BTreeSet<i64>,
    next_id: i64,
    bytes: usize,
    /// These responses come before all others.
    replies: VecDeque<WatchResponse>,
    /// The revision of the present round, and the watchers that have yet to reach it.
    revision: i64,
    behind: VecDeque<i64>,
    /// The next round must look at these, even if no change concerns them: they are new, gone, or due for a notice of progress.
    in_next_round: BTreeSet<i64>,
    /// The client has asked for progress at this revision.
    progress_wanted: Option<i64>,
}

fn response(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse { header: header(revision), watch_id, ..WatchResponse::default() }
}

fn denial(watch_id: i64, state: &State) -> WatchResponse {
    WatchResponse { canceled: true, cancel_reason: DENIED.to_owned(), ..response(watch_id, state.revision) }
}

fn key_of(request: &WatchCreateRequest) -> Bytes {
    Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key })
}

fn bytes_of(request: &WatchCreateRequest) -> usize {
    request.key.len() + request.range_end.len() + WATCHER_OVERHEAD_BYTES
}

impl Watchers {
    /// The memory that the watchers take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.ended.len() * WATCHER_OVERHEAD_BYTES
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// The memory of the watcher that this request creates.
    pub(crate) fn bytes_for(request: &WatchRequest) -> Option<usize> {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else { return None };
        Some(bytes_of(create))
    }

    /// Answers a request for a watcher without creating it.
    pub(crate) fn refuse(&mut self, cancel_reason: String, state: &State) {
        let refusal = WatchResponse { created: true, canceled: true, cancel_reason, ..response(NO_ID, state.revision) };
        self.replies.push_back(refusal);
    }

    /// As [`Watchers::handle`], but refuses a watcher of keys that the client may not read.
    pub(crate) fn handle_within(&mut self, rights: &Rights, request: WatchRequest, state: &State) {
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) if rights.read(&key_of(create), &create.range_end).is_err() => {
                self.refuse(DENIED.to_owned(), state);
            }
            _ => self.handle(request, state),
        }
    }

    /// Cancels the watchers of keys that the client may not read any more.
    pub(crate) fn restrict(&mut self, rights: &Rights, state: &State) {
        let is_denied = |watcher: &Watcher| rights.read(watcher.range.start(), &watcher.range.end()).is_err();
        let denied: Vec<i64> = self.by_id.iter().filter(|(_, watcher)| is_denied(watcher)).map(|(id, _)| *id).collect();
        for id in denied {
            self.remove(id);
            self.replies.push_back(denial(id, state));
        }
    }

    /// Whether all requests have been answered.
    pub(crate) fn accepts_requests(&self) -> bool {
        self.replies.is_empty()
    }

    pub(crate) fn handle(&mut self, request: WatchRequest, state: &State) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(&create, state),
            Some(RequestUnion::CancelRequest(cancel)) if self.is_used(cancel.watch_id) => {
                self.remove(cancel.watch_id);
                self.replies.push_back(WatchResponse { canceled: true, ..response(cancel.watch_id, state.revision) });
            }
            Some(RequestUnion::ProgressRequest(_)) => self.progress_wanted = Some(state.revision),
            Some(RequestUnion::CancelRequest(_)) | None => {}
        }
    }

    /// Watchers that have asked for it hear of the progress after a whole tick without events.
    pub(crate) fn tick(&mut self) {
        for (id, watcher) in self.by_id.iter_mut().filter(|(_, watcher)| watcher.wants_progress) {
            watcher.quiet_ticks = watcher.quiet_ticks.saturating_add(1);
            if watcher.quiet_ticks > 1 {
                self.in_next_round.insert(*id);
            }
        }
    }

    fn create(&mut self, request: &WatchCreateRequest, state: &State) {
        let key = key_of(request);
        let range = KeyRange::new(&key, &Bytes::copy_from_slice(&request.range_end));
        let id = match self.choose_id(request.watch_id, &range) {
            Ok(id) => id,
            Err(why) => return self.refuse(why.to_owned(), state),
        };
        self.replies.push_back(WatchResponse { created: true, ..response(id, state.revision) });
        let next = if request.start_revision == 0 { state.revision + 1 } else { request.start_revision };
        if next < state.keys.compacted().max(0) {
            self.end(id, state);
            return;
        }
        let watcher = Watcher {
            range,
            next,
            is_new: true,
            wants_puts: !request.filters.contains(&FilterType::Noput.into()),
            wants_deletes: !request.filters.contains(&FilterType::Nodelete.into()),
            previous_after: if request.prev_kv { state.keys.compacted() } else { i64::MAX },
            wants_fragments: request.fragment,
            wants_progress: request.progress_notify,
            quiet_ticks: u32::from(request.progress_notify),
            bytes: bytes_of(request),
        };
        self.bytes += watcher.bytes;
        self.by_id.insert(id, watcher);
        self.in_next_round.insert(id);
    }

    fn choose_id(&mut self, wanted: i64, range: &KeyRange) -> Result<i64, &'static str> {
        if range.is_empty() {
            return Err("mvcc: watcher range is empty");
        }
        if wanted != 0 {
            let is_free = !self.is_used(wanted);
            return if is_free { Ok(wanted) } else { Err("mvcc: duplicate watch ID provided on the WatchStream") };
        }
        while self.is_used(self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        Ok(id)
    }

    fn is_used(&self, id: i64) -> bool {
        self.by_id.contains_key(&id) || self.ended.contains(&id)
    }

    /// Tells a watcher that its next revision is compacted.
    fn end(&mut self, id: i64, state: &State) {
        self.remove(id);
        self.ended.insert(id);
        self.replies.push_back(WatchResponse {
            canceled: true,
            compact_revision: state.keys.compacted(),
            ..response(id, 0)
        });
    }

    fn remove(&mut self, id: i64) {
        self.ended.remove(&id);
        if let Some(watcher) = self.by_id.remove(&id) {
            self.bytes -= watcher.bytes;
        }
        self.in_next_round.insert(id);
    }

    /// Call it after [`Step::Idle`]. Returns whether there is something to do. If not, wait for the audience, a request or a tick.
    pub(crate) fn begin_round(&mut self, audience: &mut Audience, stream: StreamId) -> bool {
        let Some(woken) = audience.take_woken(stream) else {
            audience.wake_soon(stream);
            return false;
        };
        self.revision = audience.revision();
        let mut first_changes: BTreeMap<i64, i64> =
            std::mem::take(&mut self.in_next_round).into_iter().map(|id| (id, self.revision + 1)).collect();
        first_changes.extend(woken);
        for (id, first_change) in first_changes {
            let Some(watcher) = self.by_id.get_mut(&id) else {
                audience.unseat(stream, id);
                continue;
            };
            if watcher.is_new {
                watcher.is_new = false;
            } else {
                watcher.next = watcher.next.max(first_change);
            }
            audience.seat(stream, id, &watcher.range, watcher.next.max(self.revision + 1));
            self.behind.push_back(id);
        }
        let has_work = !self.behind.is_empty() || self.may_report_progress();
        if !has_work && self.progress_wanted.is_some() {
            audience.wake_soon(stream);
        }
        has_work
    }

    /// The next response. Each `state` must be at least as new as the last one, and as the round.
    pub(crate) fn step(&mut self, state: &State, allows_large: bool) -> Step {
        let mut looked_at = 0;
        loop {
            if let Some(reply) = self.replies.pop_front() {
                return Step::Send(reply);
            } else if looked_at >= EVENTS_PER_STEP {
                return Step::Busy;
            } else if let Some(id) = self.behind.pop_front() {
                looked_at += 1;
                if !self.advance(id, state, allows_large, &mut looked_at) {
                    self.behind.push_front(id);
                    return Step::Large;
                }
            } else if self.may_report_progress() {
                self.progress_wanted = None;
                return Step::Send(response(NO_ID, self.revision));
            } else {
                return Step::Idle;
            }
        }
    }

    /// Clients resume after the reported revision. So no watcher may be behind it, or begin later.
    fn may_report_progress(&self) -> bool {
        self.progress_wanted.is_some_and(|wanted| wanted <= self.revision)
            && self.by_id.values().all(|watcher| !watcher.is_new && watcher.next <= self.revision + 1)
    }

    /// Returns `false` if the watcher stands before a large revision.
    fn advance(&mut self, id: i64, state: &State, allows_large: bool, looked_at: &mut usize) -> bool {
        let Some(watcher) = self.by_id.get_mut(&id).filter(|watcher| !watcher.is_new) else { return true };
        if watcher.next <= self.revision && watcher.next < state.keys.events_from() {
            self.end(id, state);
            return true;
        }
        let Some(events) = watcher.take_events(state, self.revision, allows_large, looked_at) else { return false };
        if watcher.next <= self.revision {
            self.behind.push_back(id);
        }
        if !events.is_empty() || (watcher.quiet_ticks > 1 && watcher.next == self.revision + 1) {
            watcher.quiet_ticks = u32::from(events.is_empty());
            let bytes_max = if watcher.wants_fragments { REQUEST_BYTES_MAX } else { usize::MAX };
            // Clients resume after the last event, or after the header of a response that has none.
            let revision = if events.is_empty() { watcher.next - 1 } else { state.revision };
            self.replies.extend(fragments(&response(id, revision), events, bytes_max));
        }
        true
    }
}

impl Watcher {
    /// The events of whole revisions, up to `last` at most. `None` if the first revision is too large.
    fn take_events(
        &mut self,
        state: &State,
        last: i64,
        allows_large: bool,
        looked_at: &mut usize,
    ) -> Option<Vec<Event>> {
        let mut events = Vec::new();
        let mut bytes = 0;
        // How many events were selected before the present revision.
        let mut earlier = 0;
        // How many events the present revision has had so far.
        let mut count = 0;
        for event in state.keys.events_since(self.next).take_while(|event| event.version.mod_revision <= last) {
            if event.version.mod_revision >= self.next {
                if bytes >= RESPONSE_BYTES || *looked_at > EVENTS_PER_STEP {
                    return Some(events);
                }
                self.next = event.version.mod_revision + 1;
                earlier = events.len();
                count = 0;
            }
            count += 1;
            *looked_at += 1;
            if count > SMALL_REVISION_EVENTS && !allows_large {
                self.next = event.version.mod_revision;
                events.truncate(earlier);
                return (earlier > 0).then_some(events);
            }
            if let Some(event) = self.select(event) {
                bytes += size_of::<Event>() + event.encoded_len();
                events.push(event);
            }
        }
        self.next = self.next.max(last + 1);
        Some(events)
    }

    fn select(&self, keys::Event { version, previous, .. }: &keys::Event) -> Option<Event> {
        let (kind, is_wanted) = if version.is_deletion() {
            (EventType::Delete, self.wants_deletes)
        } else {
            (EventType::Put, self.wants_puts)
        };
        if !is_wanted || !self.range.contains(&version.key) {
            return None;
        }
        let has_previous =
            version.mod_revision > self.previous_after && version.create_revision != version.mod_revision;
        let prev_kv = if has_previous { previous.as_deref().cloned() } else { None };
        Some(Event { r#type: kind.into(), kv: Some(KeyValue::clone(version)), prev_kv })
    }
}

/// Divides events among responses like `empty`. All but the last are marked as fragments.
fn fragments(empty: &WatchResponse, events: Vec<Event>, bytes_max: usize) -> Vec<WatchResponse> {
    let mut all = Vec::new();
    let mut last = empty.clone();
    let mut bytes = 0;
    for event in events {
        let length = event.encoded_len() + 8;
        if bytes > 0 && bytes + length > bytes_max {
            all.push(WatchResponse { fragment: true, ..last });
            last = empty.clone();
            bytes = 0;
        }
        bytes += length;
        last.events.push(event);
    }
    all.push(last);
    all
}
