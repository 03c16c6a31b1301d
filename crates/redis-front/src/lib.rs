//! The Redis port: `redis-cli` and every client library for Redis can read and write the cluster's keys.
//!
//! ```text
//! bytes ──► request_parser ──► session ──► commands ──► plan ──► pipeline ──► gateway ──► the node's dispatcher
//! bytes ◄────────────────────── reply ◄─────────────────────────────┘
//! ```
//!
//! A command becomes a [`plan`]: steps of a transaction, and a function that makes the reply from their results. Most plans
//! have a single step, which is sent as an ordinary read or write. `MULTI` collects plans, and `EXEC` carries them out in one
//! transaction, in which later commands see earlier ones.
//!
//! | | |
//! | --- | --- |
//! | `connection` | reads commands and writes replies; `session` is what it remembers, with the `queue` of `MULTI` |
//! | `pipeline` | carries out the commands that a client sends in a row, in order; `run_queue` and `traffic` decide which share a request |
//! | `waits` | how long a pipeline waits for partitions; `outages` finds those that don't answer |
//! | `commands` | the list of all commands, and one file for each family |
//! | `all_keys` | `SCAN` and others that concern all partitions |
//! | `notifications` | keyspace notifications and `CLIENT TRACKING` |
//! | `scripts` | `EVAL`: Lua, and the transaction around it |
//! | `server_info` | `INFO` with its `statistics`, and other questions about the server |
//! | `cluster_info` | what clients for Redis Cluster ask |
//! | `execution` | carries out plans, with `steps`, `single_request`, `watched_keys` and `optimistic` |
//! | `gateway` | a client's way through the dispatcher, and honest errors |
//!
//! docs/build/redis.md is the page for users.

mod all_keys;
mod arguments;
mod cluster_info;
mod commands;
mod connection;
mod execution;
mod gateway;
mod glob;
mod notifications;
mod optimistic;
mod outages;
mod pipeline;
mod plan;
mod queue;
mod reply;
mod request_parser;
mod run_queue;
mod scripts;
mod server_info;
mod session;
mod single_request;
mod statistics;
mod steps;
mod traffic;
mod unknown_commands;
mod waits;
mod watched_keys;

use daemon::connections::{self, Limits};
use daemon::gate::Gate;
use dispatcher::Dispatcher;
use futures::StreamExt;
use gateway::{Gateway, Settings};
use notifications::{Hub, Subscriptions};
use outages::Outages;
use pipeline::Pipeline;
use scripts::Scripts;
use session::Session;
use statistics::Statistics;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tls::{Credentials, Protocol};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;
use traffic::Traffic;
use waits::Waits;

/// Applications keep connections open that they seldom use.
const LIMITS: Limits = Limits {
    connections_max: 8192,
    idle_max: Duration::from_secs(24 * 3600),
    bytes_are_use: true,
    protocol: Protocol::Redis,
};

/// Where Redis clients connect, and what they may do.
#[derive(Debug)]
pub struct RedisPort {
    pub listener: TcpListener,
    /// Whether `FLUSHALL` deletes all keys of the cluster.
    pub may_delete_all: bool,
}

impl RedisPort {
    pub fn number(&self) -> u16 {
        self.listener.local_addr().map_or(0, |address| address.port())
    }
}

/// Serves clients until `stop`.
pub async fn serve(
    port: RedisPort,
    dispatcher: Arc<Dispatcher>,
    gate: Gate,
    credentials: Credentials,
    stop: CancellationToken,
) {
    let hub = Arc::new(Hub::new(dispatcher.cluster.clone()));
    let (scripts, statistics) = (Arc::new(Scripts::default()), Arc::new(Statistics::default()));
    let (outages, traffic) = (Arc::new(Outages::new(dispatcher.clone(), stop.clone())), Arc::new(Traffic::default()));
    let settings = Settings { port: port.number(), may_delete_all: port.may_delete_all };
    let mut clients = JoinSet::new();
    let mut accepted = pin!(connections::accept(port.listener, LIMITS, credentials, gate.audit()).enumerate());
    loop {
        statistics.set_clients(clients.len());
        tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = clients.join_next() => {}
            next = accepted.next() => match next {
                Some((number, Ok(mut connection))) => {
                    statistics.count_connection();
                    let (scripts, statistics) = (scripts.clone(), statistics.clone());
                    let (dispatcher, gate, id) = (dispatcher.clone(), gate.clone(), number as u64 + 1);
                    let subscriptions = Subscriptions::new(hub.clone(), id);
                    let (waits, pipeline) = (Arc::new(Waits::new(outages.clone())), Pipeline::new(traffic.clone()));
                    let serving = async move {
                        // After the first byte, it is known whose certificate the client has.
                        connection.first_byte().await?;
                        let handle = connection.connect_info();
                        let gateway = Arc::new(Gateway::new(dispatcher, settings, gate.principal_on(&handle), waits));
                        let session = Session::new(gateway, pipeline, handle, subscriptions, scripts, statistics, id);
                        connection::serve(connection, session).await
                    };
                    clients.spawn(async move {
                        if let Err(error) = serving.await {
                            tracing::debug!(%error, "a Redis client's connection broke");
                        }
                    });
                }
                Some((_, Err(error))) => tracing::warn!(%error, "cannot accept a Redis client"),
                None => break,
            },
        }
    }
    // The node answers what it has begun.
    while clients.join_next().await.is_some() {}
}
