//! The port for the metrics of all namespaces, and for health checks.

use super::talk::HANDSHAKE_MAX;
use super::{json, port};
use crate::server::hosting::front_core::FrontCore;
use crate::server::services::metrics;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use tokio::net::TcpListener;

const SCRAPES_MAX: usize = 16;

pub(crate) async fn serve(listener: TcpListener, front_core: Arc<OnceLock<Arc<FrontCore>>>) {
    let mut open = std::collections::VecDeque::<tokio::task::JoinHandle<_>>::new();
    loop {
        let socket = port::accept(&listener).await;
        let front_core = front_core.clone();
        let answer = service_fn(move |request| {
            let metrics = front_core.get().map(|front_core| || metrics::render(&front_core.hosted.metrics()));
            let is_ready = front_core.get().is_some_and(|front_core| front_core.is_ready());
            std::future::ready(Ok::<_, Infallible>(json::for_operator(request, metrics, is_ready)))
        });
        let serving = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), answer);
        open.push_back(tokio::spawn(tokio::time::timeout(HANDSHAKE_MAX, serving)));
        open.retain(|connection| !connection.is_finished());
        let excess = open.len().saturating_sub(SCRAPES_MAX);
        for oldest in open.drain(..excess) {
            oldest.abort();
        }
    }
}
