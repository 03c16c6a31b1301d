//! `GET /kvs/watch?key=K` or `?prefix=P`: changes as server-sent events, as browsers read them with `EventSource`.
//!
//! Each event is a JSON object in the words of `dhtctl watch --output json`. Events that are ready together leave together, and
//! the last of them has an ID: see [`event_id`]. A client that sends it as `Last-Event-ID` gets everything after it, also from
//! another node.
//!
//! Changes are not kept for ever. If some are lost, the watch starts again with the current values (`with_current`), or says
//! so and ends. A client that does not read is cut off, and can continue later.

mod event_id;

use super::answer::{bad_request, refusal};
use super::gateway::Gateway;
use super::visitors::denial;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use client::{Client, Error, Watch, WatchEvent, WatchFrom, WatchTarget};
use daemon::gate::Visitor;
use event_id::Watched;
use futures::FutureExt;
use serde::Deserialize;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use types::PartitionId;
use types::access::Action;

/// A client that leaves its events unread for this long is cut off.
const UNREAD_MAX: Duration = Duration::from_secs(15);
/// How often something is sent when nothing changes. It keeps the connection open, and shows whether the client is there.
const ALIVE_EVERY: Duration = Duration::from_secs(10);
/// Events that are ready together leave together, up to about this size.
const BURST_BYTES: usize = 64 << 10;
const EVENT_STREAM: &str = "text/event-stream";
/// When a browser should ask again.
const RETRY_MS: u32 = 1000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    key: Option<String>,
    prefix: Option<String>,
    /// Begin with the current values.
    #[serde(default)]
    with_current: bool,
}

pub(super) async fn watch(
    State(gateway): State<Arc<Gateway>>,
    Extension(visitor): Extension<Visitor>,
    wanted: Result<Query<Wanted>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let response = begin(&gateway, visitor, wanted, &headers).await;
    let is_temporary = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS].contains(&response.status());
    let accepted = headers.get(header::ACCEPT).and_then(|accepted| accepted.to_str().ok());
    if is_temporary && accepted.is_some_and(|accepted| accepted.contains(EVENT_STREAM)) {
        // An `EventSource` gives up for good after any status but 200, and connects again after a stream has ended. An empty
        // line would make it forget its last ID.
        return events(format!(": {}\nretry: {RETRY_MS}\n", response.status()).into());
    }
    response
}

fn events(body: Body) -> Response {
    ([(header::CONTENT_TYPE, EVENT_STREAM), (header::CACHE_CONTROL, "no-store")], body).into_response()
}

async fn begin(
    gateway: &Gateway,
    mut visitor: Visitor,
    wanted: Result<Query<Wanted>, QueryRejection>,
    headers: &HeaderMap,
) -> Response {
    let (target, with_current) = match wanted {
        Ok(Query(Wanted { key: Some(key), prefix: None, with_current })) => {
            (WatchTarget::Key(key.into()), with_current)
        }
        Ok(Query(Wanted { key: None, prefix: Some(prefix), with_current })) => {
            (WatchTarget::Prefix(prefix.into()), with_current)
        }
        Ok(_) => return bad_request("GET", "give ?key=K or ?prefix=P, and optionally &with_current=true"),
        Err(rejection) => {
            let error = format!("{}; give ?key=K or ?prefix=P, and &with_current=true", rejection.body_text());
            return bad_request("GET", &error);
        }
    };
    if let Err(not_accepted) = gateway.status() {
        return not_accepted.into_response();
    }
    // Checked here, too: the node may watch more than its visitors.
    let (WatchTarget::Key(names) | WatchTarget::Prefix(names)) = target.clone();
    let read_too = if with_current { visitor.check(&Action::Read(&names)) } else { Ok(()) };
    if let Err(denied) = visitor.check(&Action::Watch(&names)).and(read_too) {
        return denial("GET", &denied);
    }
    let Ok(turn) = gateway.watches.clone().try_acquire_owned() else {
        let error = "too many watches at this node; use another one, or the client library";
        return refusal(StatusCode::TOO_MANY_REQUESTS, "GET", error);
    };
    let client = match gateway.door.cluster.client(visitor.sender()).await {
        Ok(client) => client,
        Err(error) => return refusal(StatusCode::SERVICE_UNAVAILABLE, "GET", &error.to_string()),
    };
    let view = client.view();
    let (first, count) = match &target {
        WatchTarget::Key(key) => (view.partition_of(key), 1),
        WatchTarget::Prefix(_) => (PartitionId(0), view.partition_count.get()),
    };
    let watched = Watched { cluster: view.cluster, first, count };
    let last_id = headers.get("last-event-id").filter(|id| !id.is_empty());
    let from = match last_id {
        Some(id) => id.to_str().ok().and_then(|id| watched.cursor(id)).map(WatchFrom::After),
        None if with_current => Some(WatchFrom::Current),
        None => Some(WatchFrom::Now),
    };
    let started = match from.map(|from| client.watch(target.clone(), from)).transpose() {
        Ok(started) => started,
        Err(Error::Invalid(error)) => return bad_request("GET", &error),
        Err(error) => return refusal(StatusCode::SERVICE_UNAVAILABLE, "GET", &error.to_string()),
    };
    let (sender, bursts) = mpsc::channel(1);
    let feed = Feed { client, target, with_current, watched, sender };
    tokio::spawn(async move {
        let watching = Action::Watch(&names);
        tokio::select! {
            () = feed.run(started) => {}
            () = visitor.until_denied(&watching) => {}
        }
        drop(turn);
    });
    events(Body::from_stream(ReceiverStream::new(bursts).map(Ok::<Bytes, Infallible>)))
}

/// Sends the events of one watch.
struct Feed {
    client: Client,
    target: WatchTarget,
    with_current: bool,
    watched: Watched,
    sender: mpsc::Sender<Bytes>,
}

/// Why no more events come.
enum End {
    /// See [`Unread`].
    Unread,
    /// Changes are not kept any more.
    Lost(String),
    Failed(Error),
}

impl Feed {
    /// `watch` is missing if it can't continue where the client wants it to.
    async fn run(self, mut watch: Option<Watch>) {
        loop {
            let end = match &mut watch {
                Some(watch) => self.follow(watch).await,
                None => End::Lost("the ID is not one of this watch".to_owned()),
            };
            // With an empty ID, the client does not come back to the same place.
            let (why, id) = match end {
                End::Unread => return,
                End::Lost(_) if self.with_current => {
                    if self.send(Burst::of(&json!({ "event": "restarted" })).end(Some(""))).await.is_err() {
                        return;
                    }
                    match self.client.watch(self.target.clone(), WatchFrom::Current) {
                        Ok(again) => {
                            watch = Some(again);
                            continue;
                        }
                        Err(error) => (error.to_string(), None),
                    }
                }
                End::Lost(why) => (why, Some("")),
                End::Failed(error) => (error.to_string(), None),
            };
            let _unread = self.send(Burst::of(&json!({ "event": "ended", "error": why })).end(id)).await;
            return;
        }
    }

    async fn follow(&self, watch: &mut Watch) -> End {
        loop {
            let next = tokio::select! {
                next = watch.next() => next,
                () = self.sender.closed() => return End::Unread,
                () = tokio::time::sleep(ALIVE_EVERY) => match self.send(Bytes::from_static(b":\n\n")).await {
                    Ok(()) => continue,
                    Err(Unread) => return End::Unread,
                }
            };
            let (mut burst, mut next) = (Burst::default(), Some(next));
            let end = loop {
                match next {
                    Some(Ok(WatchEvent::Restarted { .. })) => break Some(End::Lost(String::new())),
                    Some(Ok(event)) => burst.add(&client::json::watch_event(&event)),
                    Some(Err(error @ Error::Compacted { .. })) => break Some(End::Lost(error.to_string())),
                    Some(Err(error)) => break Some(End::Failed(error)),
                    None => break None,
                }
                next = if burst.0.len() < BURST_BYTES { watch.next().now_or_never() } else { None };
            };
            let id = self.watched.id(watch.cursor());
            if !burst.0.is_empty() && self.send(burst.end(id.as_deref())).await.is_err() {
                return End::Unread;
            }
            if let Some(end) = end {
                return end;
            }
        }
    }

    async fn send(&self, events: Bytes) -> Result<(), Unread> {
        match timeout(UNREAD_MAX, self.sender.send(events)).await {
            Ok(sent) => sent.map_err(|_gone| Unread),
            Err(_) => {
                tracing::warn!("a client does not read the events that it watches; the watch ends");
                Err(Unread)
            }
        }
    }
}

/// The client has gone or does not read.
struct Unread;

/// The text of events that leave together.
#[derive(Default)]
struct Burst(String);

impl Burst {
    fn of(event: &Value) -> Burst {
        let mut burst = Burst::default();
        burst.add(event);
        burst
    }

    fn add(&mut self, event: &Value) {
        let separator = if self.0.is_empty() { "" } else { "\n" };
        // Writing to a String never fails.
        let _infallible = writeln!(self.0, "{separator}data: {event}");
    }

    /// The last event gets the ID.
    fn end(mut self, id: Option<&str>) -> Bytes {
        if let Some(id) = id {
            let _infallible = writeln!(self.0, "id: {id}");
        }
        self.0.push('\n');
        self.0.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against events that browsers join or ignore.
    #[test]
    fn events_are_separated_by_empty_lines() {
        let mut burst = Burst::of(&json!({ "key": "two\nlines" }));
        burst.add(&json!(2));
        assert_eq!(burst.end(Some("7")), "data: {\"key\":\"two\\nlines\"}\n\ndata: 2\nid: 7\n\n");
        assert_eq!(Burst::of(&json!(3)).end(None), "data: 3\n\n");
    }
}
