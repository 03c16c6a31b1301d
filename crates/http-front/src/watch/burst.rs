//! Events that are ready together leave together.

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::Value;
use std::fmt::{Display, Write};

pub(super) const EVENT_STREAM: &str = "text/event-stream";

/// The answer whose body is a stream of bursts.
pub(crate) fn events(body: Body) -> Response {
    ([(header::CONTENT_TYPE, EVENT_STREAM), (header::CACHE_CONTROL, "no-store")], body).into_response()
}

/// The text of events that leave together.
#[derive(Default)]
pub(crate) struct Burst(pub(super) String);

impl Burst {
    pub(crate) fn of(event: &Value) -> Burst {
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
    pub(crate) fn end(mut self, id: Option<&str>) -> Bytes {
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
