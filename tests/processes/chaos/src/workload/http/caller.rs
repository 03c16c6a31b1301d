//! A program that has only HTTP. It sends each request to a random node.

use crate::waits::Needs;
use crate::workload::WorkloadClient;
use crate::workload::request_outcome::RequestOutcome;
use crate::workload::timed_request::{TimedRequest, in_line, timed};
use client::Error;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use types::ErrorCode;

/// After this long, the caller closes the connection and tries another node.
pub(super) const PATIENCE: Duration = Duration::from_millis(2_500);
const ATTEMPTS_MAX: usize = 5;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}
type Connection = BufReader<Box<dyn Stream>>;

#[derive(Default)]
pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) idempotency_key: Option<String>,
    pub(super) body: String,
    /// It may have to queue for a lock.
    pub(super) waits: bool,
}

/// The body of a success, or `None` after a refusal that is final.
pub(super) type Answer = TimedRequest<Option<Value>>;

pub(super) struct Caller {
    pub(super) worker: WorkloadClient,
    /// By address.
    connections: BTreeMap<String, Connection>,
}

impl Caller {
    pub(super) fn new(worker: WorkloadClient) -> Caller {
        Caller { worker, connections: BTreeMap::new() }
    }

    /// Repeats a request until a node answers it. Its outcome is unknown if none does.
    pub(super) async fn insist(&mut self, request: &Request) -> Answer {
        let called_us = self.worker.load.now_us();
        for _ in 0..ATTEMPTS_MAX {
            let answer = self.send(request, PATIENCE).await;
            if matches!(answer.outcome, RequestOutcome::Done(_)) {
                return TimedRequest { called_us, ..answer };
            }
            if !self.worker.next().await {
                break;
            }
        }
        TimedRequest { called_us, answered_us: self.worker.load.now_us(), outcome: RequestOutcome::Unknown }
    }

    /// One attempt, which is counted.
    pub(super) async fn send(&mut self, request: &Request, patience: Duration) -> Answer {
        let worker = self.worker.clone();
        let answer = async {
            match self.attempt(request, patience).await {
                Some((200 | 201, body)) => Ok(Some(body)),
                Some((404 | 409 | 410, _)) => Ok(None),
                Some((429 | 503 | 507, _)) => {
                    Err(Error::NotDone { code: ErrorCode::Unavailable, message: String::new() })
                }
                _ => Err(Error::Unknown { message: String::new() }),
            }
        };
        // No attempt is long enough to need a cause.
        if request.waits { in_line(&worker, answer).await } else { timed(&worker, Needs::default(), answer).await }
    }

    /// The status and the body. `None` without an answer.
    pub(super) async fn attempt(&mut self, request: &Request, patience: Duration) -> Option<(u16, Value)> {
        let view = self.worker.client.view();
        let address = &view.nodes.values().nth(self.worker.random.below(view.nodes.len().max(1)))?.http_address;
        let (open, connector) = (self.connections.remove(address), self.worker.connector.clone());
        let exchanged = async {
            let mut connection = match open {
                Some(connection) => connection,
                None => BufReader::new(Box::new(connector.stream(address).await.ok()?) as Box<dyn Stream>),
            };
            Some((exchange(&mut connection, address, request).await?, connection))
        };
        let ((status, body, stays_open), connection) = tokio::time::timeout(patience, exchanged).await.ok()??;
        if stays_open {
            self.connections.insert(address.clone(), connection);
        }
        Some((status, body))
    }
}

async fn exchange(connection: &mut Connection, host: &str, request: &Request) -> Option<(u16, Value, bool)> {
    let Request { method, path, idempotency_key, body, .. } = request;
    let once = idempotency_key.as_ref().map(|key| format!("idempotency-key: {key}\r\n")).unwrap_or_default();
    let text =
        format!("{method} {path} HTTP/1.1\r\nhost: {host}\r\n{once}content-length: {}\r\n\r\n{body}", body.len());
    connection.write_all(text.as_bytes()).await.ok()?;
    connection.flush().await.ok()?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        connection.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
    }
    let mut body = vec![0; head.lines().find_map(|line| line.strip_prefix("content-length: "))?.parse().ok()?];
    connection.read_exact(&mut body).await.ok()?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, serde_json::from_slice(&body).ok()?, !head.contains("connection: close")))
}
