//! Forwards requests that only the leader can answer.
//!
//! A request is forwarded at most once. Otherwise members that disagree on the leader would send it round in circles.

use super::{LeadersService, no_leader};
use daemon::gate::Principal;
use std::time::Duration;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use types::ErrorCode;
use types::limits::MESSAGE_BYTES_MAX;
use wire::connection::status_text;
use wire::convert::error;
use wire::foreign_servers::for_cluster;
use wire::sender::signed;
use wire::timing::FORWARD_MAX;
use wire::v1;
use wire::v1::leaders_client::LeadersClient;

/// Marks a forwarded request.
const FORWARDED: &str = "ringleader-forwarded";
/// How long a request waits for the end of an election.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(2);
/// The pause before a member that believes it leads tries to confirm that again.
const CONFIRM_PAUSE: Duration = Duration::from_millis(50);

/// The member that can answer what only the leader knows.
enum Leader {
    /// This member. Everything committed before is applied here.
    Here,
    /// The member at this address.
    At(String),
    /// No leader was found in time.
    Unknown,
}

impl LeadersService {
    /// Answers a request `here` if this member leads. Otherwise `call` sends it to the leader.
    pub(super) async fn at_leader<Q, A, H, C>(
        &self,
        request: Request<Q>,
        here: impl FnOnce(Q) -> H,
        call: impl FnOnce(LeadersClient<Channel>, Request<Q>) -> C,
    ) -> Result<A, v1::Error>
    where
        H: Future<Output = Result<A, v1::Error>>,
        C: Future<Output = Result<Response<A>, Status>>,
    {
        let client = |channel| LeadersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        self.at_leading_member(request, here, |channel, request| call(client(channel), request)).await
    }

    /// Like [`LeadersService::at_leader`], for a call of any gRPC service.
    pub(super) async fn at_leading_member<Q, A, H, C>(
        &self,
        request: Request<Q>,
        here: impl FnOnce(Q) -> H,
        call: impl FnOnce(Channel, Request<Q>) -> C,
    ) -> Result<A, v1::Error>
    where
        H: Future<Output = Result<A, v1::Error>>,
        C: Future<Output = Result<Response<A>, Status>>,
    {
        let was_forwarded = request.metadata().contains_key(FORWARDED);
        let sender = request.extensions().get::<Principal>().map(Principal::sender).unwrap_or_default();
        let message = request.into_inner();
        let address = match self.find_leader(was_forwarded).await {
            Leader::Here => return here(message).await,
            Leader::Unknown => return Err(no_leader()),
            Leader::At(address) => address,
        };
        // The leader checks again whether the sender may ask this.
        let mut forwarded = for_cluster(self.group.cluster(), signed(&sender, message));
        forwarded.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
        forwarded.set_timeout(FORWARD_MAX);
        let answer = match self.channels.channel(&address) {
            Ok(channel) => call(channel, forwarded).await.map_err(|status| status_text(&status)),
            Err(why) => Err(why),
        };
        answer.map(Response::into_inner).map_err(|why| {
            error(ErrorCode::NoLeader, format!("the leader at {address} does not answer: {why}; try again"))
        })
    }

    /// Finds the leader, and waits for the end of an election. A restarted member that led before believes that it
    /// still leads until it hears from the others, so it has to confirm its leadership first.
    async fn find_leader(&self, was_forwarded: bool) -> Leader {
        let mut leadership = self.group.leadership();
        let search = async {
            loop {
                let known = leadership.borrow_and_update().leader_address.clone();
                match known.filter(|leader| leader != self.group.address()) {
                    Some(_) if was_forwarded => return Leader::Unknown,
                    Some(leader) => return Leader::At(leader),
                    None => tokio::select! {
                        confirmed = self.group.read_barrier() => if confirmed.is_ok() { return Leader::Here },
                        // The confirmation never comes if the disk hangs.
                        Ok(()) = leadership.changed() => continue,
                    },
                }
                // An error means that this member is stopping.
                if let Ok(Err(_)) = timeout(CONFIRM_PAUSE, leadership.changed()).await {
                    return Leader::Unknown;
                }
            }
        };
        timeout(ELECTION_WAIT_MAX, search).await.unwrap_or(Leader::Unknown)
    }
}
