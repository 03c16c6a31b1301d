//! The stream to the leading viewleader: one task that maintains it, renews leases, and repeats unanswered requests.
//!
//! Requests that are open when a stream ends are sent again on the next one, unchanged. That is safe: a grant carries a
//! request ID, a claim its number and a release its token, and everything else may be done twice. If the leader is
//! silent for [`SILENCE_MAX`], another viewleader is asked, and names the new leader.

use crate::transport::leaders::Leaders;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use types::{ErrorCode, LeaseId};
use wire::connection::{endpoint, root_cause, status_text};
use wire::v1;
use wire::v1::coordination_client::CoordinationClient;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// How long the leader may leave a request unanswered without sending anything else. Each viewleader that is given up
/// for its silence gets the next one more time, because the whole machine may be slow. A stream that has lasted for a
/// while ends that.
const SILENCE_MAX: Duration = Duration::from_millis(400);
const PATIENCE_MAX: Duration = Duration::from_secs(3);
const PATIENCE_RESET_AFTER: Duration = Duration::from_secs(10);
/// How long an answer to a renewal may take: a quarter of the lease's TTL, within [`SILENCE_MAX`] and this.
const RENEWAL_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// A quiet leader is asked this often whether it is still there.
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// A viewleader that didn't answer is avoided until it does, but at most this long. The others may still take it for the leader.
const AVOID_SILENT: Duration = Duration::from_secs(3);
/// The pause before the next viewleader is tried.
const RETRY_PAUSE: Duration = Duration::from_millis(40);
/// How many requests may wait to be sent.
const OUTGOING_LENGTH: usize = 1024;
/// How many leases are renewed with one request.
const RENEWALS_MAX: usize = 5_000;

#[derive(Debug)]
pub(super) enum Command {
    /// Send a request, and repeat it until it is answered or the caller has gone.
    Call {
        request: Request,
        replies: mpsc::Sender<Reply>,
        was_sent: watch::Sender<bool>,
    },
    /// Renew a lease from now on. `sent_at` is no later than the first attempt of the request that created or last renewed it.
    Keep {
        lease: LeaseId,
        ttl: Duration,
        sent_at: Instant,
        state: watch::Sender<LeaseState>,
    },
    StopRenewing {
        lease: LeaseId,
    },
    /// Send a request whose answer does not matter.
    Notify {
        request: Request,
    },
}

/// What is known about a lease that is renewed here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LeaseState {
    /// A request that was sent at this time created or renewed it.
    RenewedAt(Instant),
    Gone,
}

struct OpenRequest {
    request: Request,
    /// `None` if the answer does not matter.
    replies: Option<mpsc::Sender<Reply>>,
    was_sent: watch::Sender<bool>,
    /// Since when the first answer is due.
    unanswered_since: Option<Instant>,
}

struct RenewedLease {
    ttl: Duration,
    state: watch::Sender<LeaseState>,
    renew_at: Instant,
}

/// A renewal on its way. Without leases it only checks that the leader is there.
struct Renewal {
    number: u64,
    sent_at: Instant,
    leases: Vec<LeaseId>,
}

struct LeaderStream {
    requests: mpsc::Sender<v1::CoordinationRequest>,
    replies: Streaming<v1::CoordinationReply>,
    renewal: Option<Renewal>,
    last_message_at: Instant,
}

/// Why a stream can't be used any longer.
struct Disconnected {
    why: String,
    /// The address of the leader, if the other end has named it.
    leader: Option<String>,
    /// The other end didn't answer in time.
    is_silent: bool,
}

impl Disconnected {
    fn because(why: impl Into<String>) -> Disconnected {
        Disconnected { why: why.into(), leader: None, is_silent: false }
    }

    fn by_silence() -> Disconnected {
        Disconnected { is_silent: true, ..Disconnected::because("no answer in time") }
    }
}

pub(super) struct LeaderConnection {
    leaders: Leaders,
    /// The index of the viewleader that is tried next.
    next_member: usize,
    /// The longest silence for now.
    patience: Duration,
    /// The last viewleader that didn't answer, and a task that waits for a sign of life from it.
    silent: Option<(String, JoinHandle<()>)>,
    last_number: u64,
    open: BTreeMap<u64, OpenRequest>,
    leases: HashMap<LeaseId, RenewedLease>,
    last_failure: watch::Sender<String>,
    /// Looks for viewleaders that this client does not know yet.
    search: JoinHandle<()>,
}

impl LeaderConnection {
    pub(super) fn new(leaders: Leaders, last_failure: watch::Sender<String>) -> LeaderConnection {
        LeaderConnection {
            leaders,
            next_member: 0,
            patience: SILENCE_MAX,
            silent: None,
            last_number: 0,
            open: BTreeMap::new(),
            leases: HashMap::new(),
            last_failure,
            search: tokio::spawn(async {}),
        }
    }

    /// Runs until all senders of `commands` are gone and nothing is open.
    pub(super) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut hint: Option<String> = None;
        let mut commands_ended = false;
        loop {
            let address = hint.take().unwrap_or_else(|| self.next_address());
            // Commands are accepted while connecting, so that no caller has to wait for room in the queue.
            let connected = {
                let leaders = self.leaders.clone();
                let connecting = connect(&leaders, &address, self.patience);
                tokio::pin!(connecting);
                loop {
                    tokio::select! {
                        connected = &mut connecting => break connected,
                        command = commands.recv(), if !commands_ended => match command {
                            // Its request is sent once there is a stream.
                            Some(command) => drop(self.accept(command)),
                            None => commands_ended = true,
                        },
                    }
                }
            };
            self.forget_abandoned();
            if commands_ended && self.open.is_empty() {
                return;
            }
            let connected_at = Instant::now();
            let disconnected = match connected {
                Ok(mut stream) => match self.serve(&mut stream, &mut commands).await {
                    Some(disconnected) => disconnected,
                    None => return,
                },
                Err(disconnected) => disconnected,
            };
            let Disconnected { why, leader, is_silent } = disconnected;
            if connected_at.elapsed() > PATIENCE_RESET_AFTER {
                self.patience = SILENCE_MAX;
            }
            if is_silent {
                self.patience = (2 * self.patience).min(PATIENCE_MAX);
                let (leaders, silent) = (self.leaders.clone(), address.clone());
                let probe = tokio::spawn(async move { drop(connect(&leaders, &silent, AVOID_SILENT).await) });
                self.silent = Some((address.clone(), probe));
            }
            tracing::debug!(%address, %why, ?leader, "trying another viewleader");
            self.last_failure.send_replace(format!("{address}: {why}"));
            hint = leader.filter(|leader| !leader.is_empty() && *leader != address && !self.is_silent(leader));
            if hint.is_none() {
                if self.next_member.is_multiple_of(self.leaders.count()) && self.search.is_finished() {
                    // All known servers have failed. Others may know where the viewleaders are now.
                    let leaders = self.leaders.clone();
                    self.search = tokio::spawn(async move { drop(leaders.view().await) });
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// The next viewleader, without the silent one if there are others.
    fn next_address(&mut self) -> String {
        let (first, second) = (self.next_member, self.next_member + 1);
        let address = self.leaders.address(first);
        if self.is_silent(&address) {
            self.next_member = second + 1;
            return self.leaders.address(second);
        }
        self.next_member = second;
        address
    }

    fn is_silent(&self, address: &str) -> bool {
        self.silent.as_ref().is_some_and(|(silent, probe)| silent == address && !probe.is_finished())
    }

    /// Returns the message that the command causes.
    fn accept(&mut self, command: Command) -> Option<v1::CoordinationRequest> {
        match command {
            Command::Call { request, replies, was_sent } => Some(self.add_request(request, Some(replies), was_sent)),
            Command::Notify { request } => Some(self.add_request(request, None, watch::Sender::new(false))),
            Command::Keep { lease, ttl, sent_at, state } => {
                self.leases.insert(lease, RenewedLease { ttl, state, renew_at: renewal_due(sent_at, ttl) });
                None
            }
            Command::StopRenewing { lease } => {
                self.leases.remove(&lease);
                None
            }
        }
    }

    fn add_request(
        &mut self,
        request: Request,
        replies: Option<mpsc::Sender<Reply>>,
        was_sent: watch::Sender<bool>,
    ) -> v1::CoordinationRequest {
        self.last_number += 1;
        let open = OpenRequest { request: request.clone(), replies, was_sent, unanswered_since: None };
        self.open.insert(self.last_number, open);
        v1::CoordinationRequest { number: self.last_number, request: Some(request) }
    }

    /// Uses a stream until it ends. Returns `None` if nothing needs it any longer.
    async fn serve(
        &mut self,
        stream: &mut LeaderStream,
        commands: &mut mpsc::Receiver<Command>,
    ) -> Option<Disconnected> {
        let repeated: Vec<_> = self.open.iter().map(|(number, open)| (*number, open.request.clone())).collect();
        for (number, request) in repeated {
            // A list starts over, so the caller must forget the part that it has.
            if matches!(request, Request::ListLeases(_) | Request::ListLocks(_)) {
                self.deliver(number, Reply::NotLeader(v1::NotLeader::default()));
            }
            let message = v1::CoordinationRequest { number, request: Some(request) };
            if let Err(disconnected) = self.send(stream, message) {
                return Some(disconnected);
            }
        }
        let mut commands_ended = false;
        loop {
            let now = Instant::now();
            let silent_at = self.silent_at(stream);
            let renew_at = match stream.renewal {
                Some(_) => None,
                None => {
                    let ping_at = stream.last_message_at + PING_INTERVAL;
                    Some(self.leases.values().map(|lease| lease.renew_at).fold(ping_at, Instant::min))
                }
            };
            let wake_at = [silent_at, renew_at].into_iter().flatten().min().unwrap_or(now + PING_INTERVAL);
            tokio::select! {
                command = commands.recv(), if !commands_ended => match command {
                    Some(command) => {
                        if let Some(message) = self.accept(command)
                            && let Err(disconnected) = self.send(stream, message)
                        {
                            return Some(disconnected);
                        }
                    }
                    None => commands_ended = true,
                },
                reply = stream.replies.message() => match reply {
                    Ok(Some(reply)) => {
                        stream.last_message_at = Instant::now();
                        if let Err(disconnected) = self.handle_reply(stream, reply) {
                            return Some(disconnected);
                        }
                    }
                    Ok(None) => return Some(Disconnected::because("the viewleader closed the stream")),
                    Err(status) => return Some(Disconnected::because(status_text(&status))),
                },
                () = sleep_until(wake_at) => {
                    let now = Instant::now();
                    if silent_at.is_some_and(|silent_at| silent_at <= now) {
                        return Some(Disconnected::by_silence());
                    }
                    if let Err(disconnected) = self.renew_due(stream, now) {
                        return Some(disconnected);
                    }
                }
            }
            if commands_ended && self.open.is_empty() {
                return None;
            }
        }
    }

    /// When the leader has been silent for too long.
    fn silent_at(&self, stream: &LeaderStream) -> Option<Instant> {
        if let Some(renewal) = &stream.renewal {
            // A slow commit is better than a change of leaders, as long as there is time for another attempt.
            let ttls = renewal.leases.iter().filter_map(|lease| self.leases.get(lease)).map(|lease| lease.ttl);
            let timeout = ttls.min().map_or(self.patience, |ttl| (ttl / 4).clamp(self.patience, RENEWAL_TIMEOUT_MAX));
            return Some(renewal.sent_at + timeout);
        }
        let oldest = self.open.values().filter_map(|open| open.unanswered_since).min()?;
        Some(oldest.max(stream.last_message_at) + self.patience)
    }

    fn send(&mut self, stream: &LeaderStream, message: v1::CoordinationRequest) -> Result<(), Disconnected> {
        let number = message.number;
        if stream.requests.try_send(message).is_err() {
            return Err(Disconnected::because("the viewleader accepts no more requests"));
        }
        if let Some(open) = self.open.get_mut(&number) {
            open.unanswered_since = Some(Instant::now());
            open.was_sent.send_replace(true);
        }
        Ok(())
    }

    /// Renews the leases that are due. If there are none and the leader has been quiet, checks whether it is there.
    fn renew_due(&mut self, stream: &mut LeaderStream, now: Instant) -> Result<(), Disconnected> {
        for number in self.forget_abandoned() {
            let forget = v1::CoordinationRequest { number: 0, request: Some(Request::Forget(number)) };
            self.send(stream, forget)?;
        }
        self.leases.retain(|_, lease| !lease.state.is_closed());
        if stream.renewal.is_some() {
            return Ok(());
        }
        let is_due = |(_, lease): &(&LeaseId, &RenewedLease)| lease.renew_at <= now;
        let due: Vec<LeaseId> = self.leases.iter().filter(is_due).map(|(id, _)| *id).take(RENEWALS_MAX).collect();
        if due.is_empty() && now < stream.last_message_at + PING_INTERVAL {
            return Ok(());
        }
        self.last_number += 1;
        let number = self.last_number;
        let request = Request::Keep(v1::KeepLeases { leases: due.iter().map(|lease| lease.0).collect() });
        stream.renewal = Some(Renewal { number, sent_at: now, leases: due });
        self.send(stream, v1::CoordinationRequest { number, request: Some(request) })
    }

    fn handle_reply(&mut self, stream: &mut LeaderStream, message: v1::CoordinationReply) -> Result<(), Disconnected> {
        let v1::CoordinationReply { number, reply } = message;
        let Some(reply) = reply else { return Err(Disconnected::because("the viewleader gave an empty answer")) };
        if let Reply::NotLeader(other) = reply {
            let leader = Some(other.leader_address);
            return Err(Disconnected { leader, ..Disconnected::because("it is not the leader") });
        }
        if let Some(renewal) = stream.renewal.take_if(|renewal| renewal.number == number) {
            return match reply {
                Reply::Kept(kept) => {
                    self.leases_renewed(&renewal, &kept.gone);
                    Ok(())
                }
                Reply::Error(error) => Err(Disconnected::because(error.message)),
                other => Err(Disconnected::because(format!("the answer to a renewal does not fit: {other:?}"))),
            };
        }
        if let Reply::Error(error) = &reply
            && ErrorCode::from_number(error.code).is_retryable()
        {
            // Either nothing was done, or the outcome is unknown. The request is repeated on the next stream.
            return Err(Disconnected::because(error.message.clone()));
        }
        self.deliver(number, reply);
        Ok(())
    }

    /// Passes an answer to the caller.
    fn deliver(&mut self, number: u64, reply: Reply) {
        let Some(open) = self.open.get_mut(&number) else { return };
        open.unanswered_since = None;
        let more_will_follow = match &reply {
            Reply::Queued(_) | Reply::Observed(_) | Reply::NotLeader(_) => true,
            Reply::Leases(page) => !page.last,
            Reply::Locks(page) => !page.last,
            _ => false,
        };
        // If the caller's queue is full, the request ends, and the caller notices that its queue was closed.
        let was_delivered = open.replies.as_ref().is_none_or(|replies| replies.try_send(reply).is_ok());
        if !more_will_follow || !was_delivered {
            self.open.remove(&number);
        }
    }

    fn leases_renewed(&mut self, renewal: &Renewal, gone: &[u64]) {
        for id in &renewal.leases {
            if gone.contains(&id.0) {
                if let Some(lease) = self.leases.remove(id) {
                    lease.state.send_replace(LeaseState::Gone);
                }
            } else if let Some(lease) = self.leases.get_mut(id) {
                lease.state.send_replace(LeaseState::RenewedAt(renewal.sent_at));
                lease.renew_at = renewal_due(renewal.sent_at, lease.ttl);
            }
        }
    }

    /// Removes requests whose callers have gone. Returns their numbers.
    fn forget_abandoned(&mut self) -> Vec<u64> {
        let is_abandoned = |open: &OpenRequest| open.replies.as_ref().is_some_and(mpsc::Sender::is_closed);
        self.open.extract_if(.., |_, open| is_abandoned(open)).map(|(number, _)| number).collect()
    }
}

/// When to renew a lease that counts from `sent_at`.
pub(super) fn renewal_due(sent_at: Instant, ttl: Duration) -> Instant {
    sent_at + ttl / 3
}

async fn connect(leaders: &Leaders, address: &str, patience: Duration) -> Result<LeaderStream, Disconnected> {
    leaders.identify().await.map_err(|error| Disconnected::because(error.to_string()))?;
    let connector = leaders.connector();
    let endpoint = endpoint(address).map_err(Disconnected::because)?;
    let (requests, outgoing) = mpsc::channel(OUTGOING_LENGTH);
    let connecting = async {
        let channel = connector.connect(&endpoint).await.map_err(|error| Disconnected::because(root_cause(&error)))?;
        let mut client = CoordinationClient::new(channel);
        let replies = client.coordinate(leaders.request(ReceiverStream::new(outgoing))).await;
        let replies = replies.map_err(|status| Disconnected::because(status_text(&status)))?;
        Ok::<_, Disconnected>(replies.into_inner())
    };
    let replies = timeout(patience, connecting).await.map_err(|_| Disconnected::by_silence())??;
    Ok(LeaderStream { requests, replies, renewal: None, last_message_at: Instant::now() })
}
