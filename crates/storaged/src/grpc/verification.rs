//! Begins a pass of the scrub for `dhtctl verify`, or a compaction for `dhtctl node compact`, and reports the progress.

use crate::routing::admission::{AcceptedNode, Admission};
use crate::store::scrub::record::{Repair, ScrubRecord};
use daemon::gate::Principal;
use futures::stream::{self, BoxStream, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};
use types::NodeId;
use types::access::Action;
use wire::v1;
use wire::v1::verification_server::Verification;

const REPORT_EVERY: Duration = Duration::from_millis(200);

pub(crate) struct VerificationService(pub(crate) Arc<Admission>);

impl VerificationService {
    fn node(&self, expected: NodeId) -> Result<&AcceptedNode, Status> {
        let node = self.0.node().filter(|_| !self.0.is_stopping());
        let node = node.ok_or_else(|| Status::unavailable("the node is starting or stopping; try again"))?;
        if node.identity.node != expected {
            let message = format!("{} answers at this address, not {expected}", node.identity.node);
            return Err(Status::failed_precondition(message));
        }
        Ok(node)
    }
}

#[tonic::async_trait]
impl Verification for VerificationService {
    type VerifyStream = BoxStream<'static, Result<v1::VerifyProgress, Status>>;

    async fn verify(&self, request: Request<v1::VerifyRequest>) -> Result<Response<Self::VerifyStream>, Status> {
        let mut principal = Principal::of(&request)?;
        let v1::VerifyRequest { node: expected, bytes_per_second, pass } = request.into_inner();
        let node = self.node(NodeId(expected))?;
        if bytes_per_second != 0 && bytes_per_second < crate::basics::config::VERIFY_BYTES_PER_SECOND_MIN {
            return Err(Status::invalid_argument("the rate is too low; give at least 64KiB"));
        }
        let scrub = node.scrub.clone();
        // A crash may have made the node forget the pass.
        let is_known = pass != 0 && pass <= scrub.record().begun_pass;
        let pass = if is_known { pass } else { scrub.request((bytes_per_second != 0).then_some(bytes_per_second)) };
        let total_bytes = scrub.total_bytes();
        let ticks = stream::iter([()]).chain(stream::repeat(()).then(|()| tokio::time::sleep(REPORT_EVERY)));
        // The stream ends when the node stops, so that the caller learns the outcome of a rebuild only after the restart.
        let admission = self.0.clone();
        let ticks = ticks.take_while(move |()| std::future::ready(!admission.is_stopping()));
        let reports = ticks.map(move |()| {
            principal.check(&Action::Operate).map_err(|denied| Status::permission_denied(denied.to_string()))?;
            Ok(progress(&scrub.record(), pass, total_bytes))
        });
        Ok(Response::new(reports.boxed()))
    }

    async fn compact(&self, request: Request<v1::CompactRequest>) -> Result<Response<v1::CompactReply>, Status> {
        let node = self.node(NodeId(request.get_ref().node))?;
        if request.get_ref().begin {
            node.compactor.request();
        }
        let (store, compaction) = (node.engine.statistics(), node.compactor.last());
        Ok(Response::new(v1::CompactReply {
            store_bytes: store.disk_bytes,
            content_bytes: store.keyspaces.values().map(|keyspace| keyspace.user_bytes).sum(),
            keys: store.keyspaces.values().map(|keyspace| keyspace.user_records).sum(),
            number: compaction.number,
            running: compaction.is_running,
            problem: compaction.problem.unwrap_or_default(),
        }))
    }
}

fn progress(record: &ScrubRecord, pass: u64, total_bytes: u64) -> v1::VerifyProgress {
    let finding = record.finding.as_ref().filter(|finding| finding.pass >= pass || record.is_damaged());
    let (repair, note) = match finding.map(|finding| &finding.repair) {
        None => (v1::Repair::None, ""),
        Some(Repair::Waiting(note)) => (v1::Repair::Waiting, note.as_str()),
        Some(Repair::Running) => (v1::Repair::Running, ""),
        Some(Repair::Done(note)) => (v1::Repair::Done, note.as_str()),
        Some(Repair::Failed(note)) => (v1::Repair::Failed, note.as_str()),
    };
    v1::VerifyProgress {
        pass,
        finished: record.finished_pass >= pass,
        read_bytes: record.read_bytes,
        total_bytes,
        problem: record.running.as_ref().and_then(|pass| pass.problem.clone()).unwrap_or_default(),
        damage: finding.map(|finding| finding.damage.clone()).unwrap_or_default(),
        repair: repair.into(),
        repair_note: note.to_owned(),
    }
}
