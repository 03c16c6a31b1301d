//! The web console: one page that shows what the cluster does. It only reads.
//!
//! | Path | Answer |
//! | --- | --- |
//! | `/` | the page, from the files in `page/` |
//! | `/console/…` | its styles and scripts |
//! | `/console/events` | the state of the cluster as server-sent events: first everything, then what changes |
//! | `/console/keys` | keys with a prefix, or one value ([`keys`]) |
//!
//! Any viewleader serves the page. When its viewleader dies, the page in the browser continues with another one. So members
//! answer pages that came from other members, and no other pages ([`origins`]).
//!
//! [`feed`] collects the state of the cluster only while a page is open, and only once for all pages. The largest and
//! busiest partitions are collected for each page apart, because they name keys ([`top_partitions`]).

mod difference;
mod feed;
mod keys;
mod origins;
mod page;
mod top_partitions;

use crate::services::LeadersService;
use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use daemon::gate::Principal;
use futures::StreamExt;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use types::access::{Action, Denied};

/// The most pages that can watch at the same time.
const PAGES_MAX: usize = 100;
/// The most messages that wait for one page. A page that falls further behind is disconnected. It then reconnects and gets the whole state.
const MESSAGES_WAITING_MAX: usize = 32;

#[derive(Clone)]
struct Console {
    service: LeadersService,
    pages: mpsc::Sender<feed::OpenPage>,
    /// One permit for each page that watches.
    places: Arc<Semaphore>,
    survey: top_partitions::SharedSurvey,
}

/// Serves the console until `stopping`.
pub(crate) fn router(service: LeadersService, stopping: CancellationToken) -> Router {
    let (pages, joining) = mpsc::channel(PAGES_MAX);
    tokio::spawn(feed::run(service.clone(), joining, stopping));
    let places = Arc::new(Semaphore::new(PAGES_MAX));
    let console = Console { service, pages, places, survey: top_partitions::SharedSurvey::default() };
    Router::new()
        .route("/", get(show_page))
        .route("/console/events", get(watch))
        .route("/console/{file}", get(page::file))
        .merge(keys::router(console.service.clone()))
        .layer(from_fn_with_state(console.clone(), admit))
        .with_state(console)
}

/// In a cluster with users, the console is for operators, because it shows the names of all locks. Browsers ask for a name
/// and a password, which is the token.
async fn admit(State(console): State<Console>, mut request: Request, next: Next) -> Response {
    let principal = console.service.gate().principal(request.extensions(), request.headers());
    match principal.and_then(|mut principal| principal.check(&Action::Operate).map(|()| principal)) {
        Ok(principal) => {
            request.extensions_mut().insert(principal);
            next.run(request).await
        }
        Err(denied @ Denied::NotAllowed { .. }) => (StatusCode::FORBIDDEN, format!("{denied}\n")).into_response(),
        Err(denied) => {
            let ask = [(header::WWW_AUTHENTICATE, "Basic realm=\"Ringleader\"")];
            (StatusCode::UNAUTHORIZED, ask, format!("{denied}\n")).into_response()
        }
    }
}

async fn show_page(State(console): State<Console>) -> Response {
    page::index(&origins::http_addresses(&console.service))
}

async fn watch(
    State(console): State<Console>,
    Extension(mut principal): Extension<Principal>,
    headers: HeaderMap,
) -> Response {
    let origin = match origins::reader(&headers, &origins::http_addresses(&console.service)) {
        Ok(origin) => origin,
        Err(why) => return (StatusCode::FORBIDDEN, format!("{why}\n")).into_response(),
    };
    let Ok(place) = console.places.try_acquire_owned() else {
        let why = format!("{PAGES_MAX} pages are already open; close some of them\n");
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    };
    let (messages, waiting) = mpsc::channel(MESSAGES_WAITING_MAX);
    let mut partitions =
        Some(top_partitions::send(console.service, console.survey, principal.clone(), messages.downgrade()));
    // Fails only if this viewleader is stopping. Then the stream ends at once.
    let _stopping = console.pages.send(messages).await;
    let denied = async move { principal.until_denied(&Action::Operate).await };
    let events = ReceiverStream::new(waiting).take_until(denied).map(move |message: Bytes| {
        let _held = &place;
        // The first event is always the whole state.
        if let Some(partitions) = partitions.take() {
            tokio::spawn(partitions);
        }
        Ok::<_, Infallible>(message)
    });
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-store")];
    origins::allow(origin, (headers, Body::from_stream(events)).into_response())
}
