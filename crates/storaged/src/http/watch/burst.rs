//! Events that are ready together leave together.

use bytes::Bytes;
use client::{Error, Watch, WatchEvent};
use futures::FutureExt;
use serde_json::Value;
use std::fmt::{Display, Write};
use std::time::Duration;
use types::PartitionCount;

/// A burst ends after about so many bytes.
pub(super) const BURST_BYTES: usize = 64 << 10;

/// The events that are ready, or arrive within `patience`. The changes of one log entry stay together, because a position can't
/// point between them. After an error, the next call returns it again.
pub(super) async fn ready_events(
    watch: &mut Watch,
    count: PartitionCount,
    patience: Duration,
) -> Result<Vec<WatchEvent>, Error> {
    let (mut events, mut bytes) = (Vec::new(), 0);
    let mut next = tokio::time::timeout(patience, watch.next()).await.ok().transpose()?;
    while let Some(event) = next {
        let mut is_within_entry = false;
        match &event {
            WatchEvent::Present { key, value, .. } => bytes += key.len() + value.len(),
            WatchEvent::Changed { key, value, version, .. } => {
                bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
                is_within_entry = watch.cursor().positions.get(&count.partition_of(key)).is_some_and(|at| at < version);
            }
            WatchEvent::Watching | WatchEvent::Restarted { .. } => {}
        }
        events.push(event);
        next = (bytes < BURST_BYTES || is_within_entry).then(|| watch.next().now_or_never()?.ok()).flatten();
    }
    Ok(events)
}

/// The text of events that leave together.
#[derive(Default)]
pub(super) struct Burst(pub(super) String);

impl Burst {
    pub(super) fn of(event: &Value) -> Burst {
        let mut burst = Burst::default();
        burst.add(event);
        burst
    }

    pub(super) fn add(&mut self, event: &impl Display) {
        let separator = if self.0.is_empty() { "" } else { "\n" };
        // Writing to a String never fails.
        let _infallible = writeln!(self.0, "{separator}data: {event}");
    }

    /// The last event gets the ID.
    pub(super) fn end(mut self, id: Option<&str>) -> Bytes {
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
    use serde_json::json;

    /// Guards against events that browsers join or ignore.
    #[test]
    fn events_are_separated_by_empty_lines() {
        let mut burst = Burst::of(&json!({ "key": "two\nlines" }));
        burst.add(&json!(2));
        assert_eq!(burst.end(Some("7")), "data: {\"key\":\"two\\nlines\"}\n\ndata: 2\nid: 7\n\n");
        assert_eq!(Burst::of(&json!(3)).end(None), "data: 3\n\n");
    }
}
