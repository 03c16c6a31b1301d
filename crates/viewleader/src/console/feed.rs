//! Collects the state of the cluster once for all open pages, and sends them what has changed.
//!
//! While no page is open, the feed costs nothing.

use super::difference::difference;
use crate::services::{LeadersService, Overview, known_members};
use bytes::Bytes;
use serde_json::{Value, json};
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use types::{Configuration, SharedList, View};

/// The longest wait between two updates. The page reports a lost connection when it gets none for a few times this long.
const UPDATE_EVERY: Duration = Duration::from_secs(1);
/// The shortest pause between two updates.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Within the two limits above, the pause is this many times as long as the last update took. So the console keeps no core busy
/// in a very large cluster.
const PAUSE_FACTOR: u32 = 10;

/// Where messages for one page go.
pub(super) type OpenPage = mpsc::Sender<Bytes>;

type Partitions = SharedList<Arc<Configuration>>;

/// The state that was last sent to the pages.
struct Seen {
    overview: Overview,
    view: Option<Arc<View>>,
}

/// Serves all pages until `stopping`.
pub(super) async fn run(service: LeadersService, mut joining: mpsc::Receiver<OpenPage>, stopping: CancellationToken) {
    let serving = async {
        while let Some(first) = joining.recv().await {
            serve(&service, first, &mut joining).await;
        }
    };
    tokio::select! {
        () = serving => {}
        () = stopping.cancelled() => {}
    }
}

/// Serves pages until none is left.
async fn serve(service: &LeadersService, first: OpenPage, joining: &mut mpsc::Receiver<OpenPage>) {
    let mut state = service.state();
    let mut pages = Vec::new();
    let mut new = vec![first];
    let mut before: Option<Seen> = None;
    while !(pages.is_empty() && new.is_empty()) {
        let began = Instant::now();
        let view = state.borrow_and_update().view().cloned();
        let mut overview = collect_overview(service).await;
        set_alone_since(before.as_ref().map(|before| &before.overview), &mut overview);
        let now = Seen { overview, view };
        if let Some(before) = &before {
            send(&mut pages, &changes_event(before, &now));
        }
        if !new.is_empty() {
            send(&mut new, &everything(&now));
            pages.append(&mut new);
        }
        before = Some(now);
        let pause = (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, UPDATE_EVERY);
        let earliest = Instant::now() + pause;
        tokio::select! {
            () = sleep(UPDATE_EVERY) => {}
            // An error means that this member is stopping.
            Ok(()) = state.changed() => {}
            Some(page) = joining.recv() => new.push(page),
        }
        sleep_until(earliest).await;
        while let Ok(page) = joining.try_recv() {
            new.push(page);
        }
    }
}

async fn collect_overview(service: &LeadersService) -> Overview {
    let mut overview = service.newest_overview().await;
    let member = |member: &wire::v1::Member| {
        json!({
            "id": member.id, "name": member.name, "address": member.address, "http": member.http_address,
            "role": member.role, "term": member.raft_term, "applied": member.last_applied,
        })
    };
    let members = known_members(service.introductions());
    overview.insert("viewleaders".into(), members.iter().map(member).collect());
    overview.insert("from".into(), service.introductions().own().name.into());
    overview
}

/// Replaces `is_alone` with `alone_since`, the time since which this member has had no leader. Its overview may be that old.
fn set_alone_since(before: Option<&Overview>, now: &mut Overview) {
    let since = before.and_then(|before| before.get("alone_since")).filter(|since| !since.is_null());
    let since = match now.remove("is_alone") {
        Some(Value::Bool(true)) => since.or(now.get("time")).cloned(),
        _ => None,
    };
    now.insert("alone_since".into(), since.unwrap_or_default());
}

/// Sends the message to all pages, and drops those that have disconnected or don't read.
fn send(pages: &mut Vec<OpenPage>, message: &Bytes) {
    pages.retain(|page| page.try_send(message.clone()).is_ok());
}

impl Seen {
    fn partitions(&self) -> Partitions {
        self.view.as_ref().map(|view| view.configurations.clone()).unwrap_or_default()
    }
}

fn everything(now: &Seen) -> Bytes {
    let mut overview = now.overview.clone();
    overview.insert("all".into(), true.into());
    event(&overview, &all(&now.partitions()))
}

fn changes_event(before: &Seen, now: &Seen) -> Bytes {
    let overview = difference(&before.overview, &now.overview);
    let (old, new) = (before.partitions(), now.partitions());
    if old.len() != new.len() {
        return event(&overview, &all(&new));
    }
    let changed = new.changes_since(&old).map(|(partition, _, new)| format!("\"{partition}\":{}", replicas(new)));
    event(&overview, &format!("{{{}}}", joined(changed)))
}

fn all(partitions: &Partitions) -> String {
    format!("[{}]", joined(partitions.iter().map(|configuration| replicas(configuration))))
}

/// Formats the JSON by hand, because there may be 65,536 partitions.
fn replicas(configuration: &Configuration) -> String {
    format!("[{}]", joined(configuration.replicas.iter().map(|node| node.0)))
}

fn joined(items: impl Iterator<Item = impl std::fmt::Display>) -> String {
    let mut text = String::new();
    for item in items {
        // Writing to a String never fails.
        let _infallible = write!(text, "{}{item}", if text.is_empty() { "" } else { "," });
    }
    text
}

/// A server-sent event with one JSON object. Compact JSON has no line breaks, so it fits in one `data` line.
fn event(overview: &Overview, partitions: &str) -> Bytes {
    let fields = serde_json::to_string(overview).unwrap_or_default();
    let fields = fields.trim_start_matches('{');
    let comma = if fields == "}" { "" } else { "," };
    Bytes::from(format!("data: {{\"partitions\":{partitions}{comma}{fields}\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ClusterId, Epoch, NodeId, PartitionCount, Term};

    fn seen(epoch: u64, partitions: &[&[u64]]) -> Seen {
        let mut view = View::new(ClusterId(7), PartitionCount::new(4).unwrap(), 2);
        view.epoch = Epoch(epoch);
        let configuration = |replicas: &&[u64]| {
            Arc::new(Configuration {
                term: Term(1),
                replicas: replicas.iter().copied().map(NodeId).collect(),
                ..Default::default()
            })
        };
        view.configurations = partitions.iter().map(configuration).collect();
        let overview = json!({ "epoch": epoch, "name": "a\nb" }).as_object().cloned().unwrap();
        Seen { overview, view: Some(Arc::new(view)) }
    }

    fn read(event: &Bytes) -> Value {
        let text = std::str::from_utf8(event).unwrap();
        let content = text.strip_prefix("data: ").unwrap().strip_suffix("\n\n").unwrap();
        assert!(!content.contains('\n'));
        serde_json::from_str(content).unwrap()
    }

    /// Guards against messages that are not JSON, and against a page that never gets the first partition map.
    #[test]
    fn pages_get_everything_once_and_then_the_news() {
        let (empty, first) = (seen(1, &[]), seen(2, &[&[1, 2], &[2, 1], &[1, 2], &[2, 1]]));
        let second = seen(3, &[&[1, 2], &[3, 1], &[1, 2], &[2, 1]]);
        assert_eq!(
            read(&everything(&first)),
            json!({ "all": true, "epoch": 2, "name": "a\nb", "partitions": [[1, 2], [2, 1], [1, 2], [2, 1]] })
        );
        assert_eq!(read(&changes_event(&first, &second)), json!({ "epoch": 3, "partitions": { "1": [3, 1] } }));
        assert_eq!(read(&changes_event(&empty, &first))["partitions"][3], json!([2, 1]));
        assert_eq!(read(&changes_event(&second, &second)), json!({ "partitions": {} }));
    }

    /// Guards against outdated figures that look current.
    #[test]
    fn a_member_says_since_when_it_has_no_leader() {
        let mut last: Option<Overview> = None;
        let mut look = |time: u64, is_alone: bool| {
            let mut now = json!({ "time": time, "is_alone": is_alone }).as_object().cloned().unwrap();
            set_alone_since(last.as_ref(), &mut now);
            last.insert(now)["alone_since"].clone()
        };
        assert_eq!([look(1, false), look(2, true), look(3, true)], [json!(null), json!(2), json!(2)]);
        assert_eq!([look(4, false), look(5, true)], [json!(null), json!(5)]);
    }

    /// Guards against a page that reads nothing and fills the memory.
    #[tokio::test]
    async fn a_page_that_does_not_read_is_dropped() {
        let (slow, mut waiting) = mpsc::channel(2);
        let mut pages = vec![slow];
        (0..3).for_each(|_| send(&mut pages, &Bytes::from_static(b"news")));
        assert!(pages.is_empty());
        assert!(waiting.recv().await.is_some() && waiting.recv().await.is_some() && waiting.recv().await.is_none());
    }
}
