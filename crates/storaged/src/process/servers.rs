//! The node's listeners: gRPC for clients and peers, HTTP for people and scripts, and a port for Redis clients. Until the node
//! is accepted, they answer that it is not ready.

use crate::basics::error::Error;
use crate::grpc::held_answers::HeldAnswers;
use crate::grpc::kv::KvService;
use crate::grpc::leaders::KnownView;
use crate::grpc::peer::PeerService;
use crate::grpc::scratch::ScratchMemory;
use crate::grpc::verification::VerificationService;
use crate::peers::detours::KnownServers;
use crate::routing::admission::Admission;
use daemon::Examiner;
use daemon::admin::{Admin, Check, Readiness};
use daemon::browser_guard::HostNames;
use daemon::connections;
use daemon::gate::{Gate, Guarded};
use daemon::grpc_requests::{BoundedRequests, PUBLIC_MESSAGE_BYTES_MAX};
use daemon::health::{Health, Source};
use daemon::relay::RelayService;
use dispatcher::{ClusterClient, Dispatcher};
use redis_front::RedisPort;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic_health::server::HealthReporter;
use types::limits::MESSAGE_BYTES_MAX;
use types::{NodeId, NodeInfo, View};
use wire::v1::kv_server::KvServer;
use wire::v1::leaders_server::LeadersServer;
use wire::v1::peer_server::PeerServer;
use wire::v1::scratch_server::ScratchServer;
use wire::v1::verification_server::VerificationServer;
use wire::{Connector, connection};

/// How long open connections may delay the node's shutdown.
const FINISH_MAX: Duration = Duration::from_millis(300);

pub(crate) struct Servers {
    tasks: JoinSet<Result<(), Error>>,
    health: HealthReporter,
}

/// Where clients connect.
pub(crate) struct Ports {
    pub(crate) grpc: TcpListener,
    pub(crate) http: TcpListener,
    /// Under which names browsers may reach the HTTP port.
    pub(crate) host_names: HostNames,
    pub(crate) redis: Option<RedisPort>,
}

impl Servers {
    /// Serves on all listeners until `stop`.
    ///
    /// # Errors
    /// [`Error::System`] without a random source.
    pub(crate) fn start(
        admission: &Arc<Admission>,
        known_view: KnownView,
        gate: Gate,
        (node_health, examiner): (Health, Examiner),
        ports: Ports,
        stop: CancellationToken,
    ) -> Result<Servers, Error> {
        let Ports { grpc: grpc_listener, http: http_listener, host_names, redis } = ports;
        let (health, health_service) = tonic_health::server::health_reporter();
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(wire::DESCRIPTORS)
            .build_v1()
            .map_err(|error| Error::Bug(format!("the descriptors cannot be served: {error}")))?;
        let kv = KvServer::new(KvService::new(admission.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let kv = Guarded(gate.clone(), BoundedRequests(HeldAnswers(kv)));
        let peer_server = PeerServer::new(PeerService::new(admission.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let scratch = ScratchServer::new(ScratchMemory::default());
        let verification = VerificationServer::new(VerificationService(admission.clone()));
        let credentials = known_view.environment.credentials.clone();
        let connector = Connector::new(None, credentials.clone());
        let cluster = ClusterClient::new(admission.clone(), known_view.viewleaders.clone(), connector);
        let client = getrandom::u64()
            .map_err(|error| Error::System { action: "draw a random number", reason: error.to_string() })?;
        let dispatcher = Arc::new(Dispatcher::new(admission.clone(), cluster, client));
        let gateway = http_front::router(dispatcher.clone(), gate.clone());
        let servers = KnownServers {
            view: known_view.view.clone(),
            viewleaders: known_view.viewleaders.clone(),
            own_address: known_view.address.clone(),
        };
        let relay_gate = gate.clone();
        let relay =
            RelayService::server(&known_view.environment, move || relay_gate.cluster(), move |_| servers.addresses());
        let leaders = LeadersServer::new(known_view).max_encoding_message_size(MESSAGE_BYTES_MAX);
        let stop_grpc = stop.clone().cancelled_owned();
        let mut tasks = JoinSet::new();
        let address = grpc_listener.local_addr().map(|address| address.to_string()).unwrap_or_default();
        let audit = gate.audit();
        let accepted = connections::accept_grpc(grpc_listener, credentials.clone(), audit.clone());
        if let Some(port) = redis {
            let serving = redis_front::serve(port, dispatcher, gate.clone(), credentials.clone(), stop.clone());
            tasks.spawn(async move {
                serving.await;
                Ok(())
            });
        }
        tasks.spawn(async move {
            connection::server()
                .add_service(BoundedRequests(health_service.max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX)))
                .add_service(BoundedRequests(reflection.max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX)))
                .add_service(kv)
                .add_service(Guarded(gate.clone(), BoundedRequests(peer_server)))
                .add_service(Guarded(gate.clone(), BoundedRequests(leaders)))
                .add_service(Guarded(gate.clone(), BoundedRequests(examiner.service())))
                .add_service(Guarded(gate.clone(), BoundedRequests(relay)))
                .add_service(Guarded(gate.clone(), BoundedRequests(verification)))
                .add_service(Guarded(gate, BoundedRequests(scratch)))
                .serve_with_incoming_shutdown(accepted, stop_grpc)
                .await
                .map_err(|error| Error::Serve { address, reason: connection::root_cause(&error) })
        });
        let readiness = readiness(admission.clone(), node_health);
        let version = env!("CARGO_PKG_VERSION");
        let admin = Admin {
            program: "storaged",
            version,
            readiness,
            host_names,
            credentials,
            audit,
            refresh: Arc::new(|| Box::pin(async {})),
        };
        tasks.spawn(
            async move { Ok(daemon::admin::serve(http_listener, admin, gateway, stop.cancelled_owned()).await?) },
        );
        Ok(Servers { tasks, health })
    }

    /// Reports the node as serving in gRPC's health service.
    pub(crate) async fn accepted(&self) {
        self.health.set_serving::<KvServer<KvService>>().await;
        self.health.set_serving::<PeerServer<PeerService>>().await;
    }

    /// Resolves when a server ends unexpectedly.
    pub(crate) async fn failed(&mut self) -> Error {
        match self.tasks.join_next().await {
            Some(Ok(Err(error))) => error,
            Some(Err(error)) => Error::Bug(format!("a server failed: {error}")),
            _ => Error::Bug("a server ended by itself".to_owned()),
        }
    }

    /// After `stop`: waits a moment for open connections, then cuts them off.
    pub(crate) async fn finish(mut self) {
        let finishing = async {
            while let Some(ended) = self.tasks.join_next().await {
                if let Ok(Err(error)) = ended {
                    tracing::warn!(%error, "a server failed while stopping");
                }
            }
        };
        // Streams of peers and clients end only with their processes.
        let _cut_off = tokio::time::timeout(FINISH_MAX, finishing).await;
    }
}

fn readiness(admission: Arc<Admission>, health: Health) -> Readiness {
    let was_filled = AtomicBool::new(false);
    Arc::new(move || {
        let (accepted, has_map) = match admission.node() {
            None => (Some("no viewleader has accepted this start of the node yet".to_owned()), None),
            Some(node) if node.view.borrow().has_map() => (None, None),
            Some(_) => (None, Some("too few storage nodes have registered for a partition map".to_owned())),
        };
        let behind = admission.node().and_then(|node| {
            if !node.shards.have_caught_up() {
                return Some("some replicas have not caught up since the start".to_owned());
            }
            let view = node.view.borrow();
            let lacking = if was_filled.load(Relaxed) { 0 } else { lacking_replicas(&view, node.identity.node) };
            was_filled.fetch_or(lacking == 0 && view.has_map(), Relaxed);
            (lacking > 0).then(|| format!("{lacking} partitions are waiting for their replica on this node"))
        });
        let is_repairing = admission.node().is_some_and(|node| node.scrub.record().awaits_rebuild());
        let damaged = is_repairing.then(|| "the store is damaged, and the node will restart to repair it".to_owned());
        let stopping = admission.is_stopping().then(|| "the node is stopping".to_owned());
        let stalled = health.has(Source::StateStore).then(|| "a call to the state store hangs".to_owned());
        let sickness = health.disabling().or_else(|| admission.node()?.session_state.sickness());
        vec![
            Check { name: "accepted", failing: accepted },
            Check { name: "partition-map", failing: has_map },
            Check { name: "caught-up", failing: behind },
            Check { name: "state-store", failing: stalled.or(damaged) },
            Check { name: "health", failing: sickness },
            Check { name: "not-stopping", failing: stopping },
        ]
    })
}

/// How many partitions have too few replicas, and need this node for another one.
fn lacking_replicas(view: &View, node: NodeId) -> usize {
    let holds_data = |info: &&NodeInfo| !info.duty.leaves();
    let replication = usize::from(view.replication);
    let is_needed_by_all = view.nodes.get(&node).filter(holds_data).is_some()
        && view.nodes.values().filter(holds_data).count() <= replication;
    let short = view.configurations.iter().filter(|it| it.replicas.len() < replication && !it.replicas.contains(&node));
    short.filter(|configuration| is_needed_by_all || configuration.learner == Some(node)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ClusterId, Configuration, Duty, Epoch, Incarnation, PartitionCount, Term};

    fn lacking(nodes: u64, replicas: &[u64], learner: Option<u64>) -> usize {
        let mut view = View::new(ClusterId(1), PartitionCount::new(1).unwrap(), 3);
        let info = |id| NodeInfo {
            id: NodeId(id),
            address: String::new(),
            http_address: String::new(),
            zone: String::new(),
            weight: 100,
            incarnation: Incarnation(1),
            accepted_at: Epoch(1),
            alive: true,
            duty: Duty::Active,
        };
        view.nodes = (1..=nodes).map(|id| (NodeId(id), info(id))).collect();
        let replicas = replicas.iter().copied().map(NodeId).collect();
        let configuration = Configuration { term: Term(1), replicas, learner: learner.map(NodeId), prior: Vec::new() };
        view.configurations = [Arc::new(configuration)].into_iter().collect();
        lacking_replicas(&view, NodeId(1))
    }

    /// Guards against a rollout that goes on while a node is filled again, and against a node that is blamed for another one.
    #[test]
    fn a_node_waits_only_for_replicas_that_nobody_else_can_supply() {
        assert_eq!([lacking(3, &[2, 3], None), lacking(5, &[2, 3], Some(1))], [1, 1]);
        assert_eq!([lacking(3, &[1, 2], None), lacking(5, &[2, 3], Some(4)), lacking(5, &[2, 3, 4], Some(1))], [0; 3]);
    }
}
