//! The connection to the leading viewleader: one task that finds the leader, renews leases, and sends all requests.
//!
//! The connection has two streams. Renewals have one to themselves, so they wait behind no other request, and count toward no
//! limit. Requests that are open when the connection ends are sent again on the next one, unchanged. That is safe: a grant
//! carries a request ID, a claim its number and a release its token, and everything else may be done twice. If the leader is
//! silent for [`SILENCE_MAX`], another viewleader is asked, and names the new leader. If it names the same, the client reaches
//! that one through a relay.

use super::open_requests::{Caller, OpenRequests};
use super::renewals::{Keeper, LeaseState, Renewal, Renewals};
use crate::transport::leaders::Leaders;
use crate::transport::ways::{Line, endpoint};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use types::LeaseId;
use wire::connection::{root_cause, status_text};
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

#[derive(Debug)]
pub(super) enum Command {
    /// Send a request, and repeat it until it is answered or the caller has gone.
    Send {
        number: u64,
        request: Request,
        caller: Caller,
    },
    /// The caller of this request has gone.
    Forget(u64),
    /// Renew a lease from now on.
    Keep {
        keeper: Keeper,
        lease: LeaseId,
        ttl: Duration,
        state: watch::Sender<LeaseState>,
    },
    StopRenewing(Keeper),
}

struct Stream {
    /// Unbounded, but the window of [`OpenRequests`] limits what waits here.
    requests: mpsc::UnboundedSender<v1::CoordinationRequest>,
    replies: Streaming<v1::CoordinationReply>,
}

impl Stream {
    async fn open(leaders: &Leaders, channel: Channel) -> Result<Stream, Disconnected> {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let call = leaders.request(UnboundedReceiverStream::new(outgoing));
        Ok(Stream { requests, replies: CoordinationClient::new(channel).coordinate(call).await?.into_inner() })
    }

    fn send(&self, message: v1::CoordinationRequest) {
        // If the stream has ended, its replies say why.
        let _ended = self.requests.send(message);
    }

    /// The next reply, with the number of its request.
    async fn next(&mut self) -> Result<(u64, Reply), Disconnected> {
        match self.replies.message().await? {
            None => Err(Disconnected::because("the viewleader closed the stream")),
            Some(v1::CoordinationReply { reply: None, .. }) => {
                Err(Disconnected::because("the viewleader gave an empty answer"))
            }
            Some(v1::CoordinationReply { reply: Some(Reply::NotLeader(other)), .. }) => {
                let leader = Some(other.leader_address).filter(|leader| !leader.is_empty());
                Err(Disconnected { leader, ..Disconnected::because("it is not the leader") })
            }
            Some(v1::CoordinationReply { number, reply: Some(reply) }) => Ok((number, reply)),
        }
    }
}

struct Connection {
    renewals: Stream,
    requests: Stream,
    /// One at a time.
    renewal: Option<Renewal>,
    last_renewal: u64,
    /// How long the streams took to open.
    round_trip: Duration,
    last_message_at: Instant,
}

/// Why a connection can't be used any longer.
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

impl From<Status> for Disconnected {
    fn from(status: Status) -> Disconnected {
        Disconnected::because(status_text(&status))
    }
}

pub(super) struct LeaderConnection {
    leaders: Leaders,
    /// Unbounded, but each command stands for a call or a lease that the program holds anyway.
    commands: mpsc::UnboundedReceiver<Command>,
    has_callers: bool,
    /// The index of the viewleader that is tried next.
    next_member: usize,
    /// The longest silence for now.
    patience: Duration,
    /// The last viewleader that didn't answer, and a task that connects to it again. `None` while a leader answers.
    silent: Option<(String, JoinSet<Option<Connection>>)>,
    open: OpenRequests,
    renewals: Renewals,
    /// `None` while a leader answers.
    last_failure: watch::Sender<Option<String>>,
    /// Looks for viewleaders that this client does not know yet.
    search: JoinSet<()>,
}

/// Whether the set's only task has not ended.
fn is_running(task: &mut JoinSet<()>) -> bool {
    task.try_join_next();
    !task.is_empty()
}

impl LeaderConnection {
    pub(super) fn new(
        leaders: Leaders,
        commands: mpsc::UnboundedReceiver<Command>,
        last_failure: watch::Sender<Option<String>>,
    ) -> LeaderConnection {
        LeaderConnection {
            leaders,
            commands,
            has_callers: true,
            next_member: 0,
            patience: SILENCE_MAX,
            silent: None,
            open: OpenRequests::default(),
            renewals: Renewals::default(),
            last_failure,
            search: JoinSet::new(),
        }
    }

    /// Runs until all senders of commands are gone and nothing is open.
    pub(super) async fn run(mut self) {
        let mut hint: Option<String> = None;
        while !self.is_over() {
            let (address, connected) = self.connect_next(hint.take()).await;
            let connected_at = Instant::now();
            let served = match connected {
                Ok(connection) => self.serve(connection).await,
                Err(disconnected) => Err(disconnected),
            };
            let Err(Disconnected { why, leader, is_silent }) = served else { return };
            self.open.start_over(Instant::now());
            if connected_at.elapsed() > PATIENCE_RESET_AFTER {
                self.patience = SILENCE_MAX;
            }
            if is_silent {
                self.avoid(address.clone());
            }
            tracing::debug!(%address, %why, ?leader, "trying another viewleader");
            self.last_failure.send_replace(Some(format!("{address}: {why}")));
            leader.iter().for_each(|leader| self.leaders.ways().is_said_to_run(leader));
            hint = leader.filter(|leader| *leader != address);
            if hint.as_ref().is_none_or(|leader| self.is_probed(leader)) {
                if self.next_member.is_multiple_of(self.leaders.count()) && !is_running(&mut self.search) {
                    // All known servers have failed. Others may know where the viewleaders are now.
                    let leaders = self.leaders.clone();
                    self.search.spawn(async move { drop(leaders.view().await) });
                }
                sleep(RETRY_PAUSE).await;
            }
            self.accept_waiting();
        }
    }

    /// Connects to the leader that `hint` names, or to the next viewleader.
    async fn connect_next(&mut self, hint: Option<String>) -> (String, Result<Connection, Disconnected>) {
        let address = hint.unwrap_or_else(|| self.next_address());
        if self.is_probed(&address) {
            return self.connect_beside_probe(address).await;
        }
        let connected = connect(&self.leaders, &address, self.patience).await;
        (address, connected)
    }

    /// Takes what comes first: the probe's connection, perhaps through a relay, or another viewleader, which may name a successor.
    async fn connect_beside_probe(&mut self, silent: String) -> (String, Result<Connection, Disconnected>) {
        if self.leaders.address(self.next_member) == silent {
            self.next_member += 1;
        }
        let other = self.leaders.address(self.next_member);
        let probed = async { self.silent.as_mut()?.1.join_next().await?.ok()? };
        let connected = tokio::select! {
            biased;
            Some(connection) = probed => return (silent, Ok(connection)),
            connected = connect(&self.leaders, &other, self.patience) => connected,
        };
        self.next_member += 1;
        (other, connected)
    }

    fn is_over(&self) -> bool {
        !self.has_callers && self.open.is_empty()
    }

    fn avoid(&mut self, address: String) {
        self.patience = (2 * self.patience).min(PATIENCE_MAX);
        let (leaders, silent, mut probe) = (self.leaders.clone(), address.clone(), JoinSet::new());
        probe.spawn(async move { connect(&leaders, &silent, AVOID_SILENT).await.ok() });
        self.silent = Some((address, probe));
    }

    fn next_address(&mut self) -> String {
        self.next_member += 1;
        self.leaders.address(self.next_member - 1)
    }

    /// Whether a probe of this viewleader is running, or `connect_beside_probe` has yet to take its outcome.
    fn is_probed(&self, address: &str) -> bool {
        self.silent.as_ref().is_some_and(|(silent, probe)| silent == address && !probe.is_empty())
    }

    fn accept(&mut self, command: Option<Command>) {
        match command {
            Some(Command::Send { number, request, caller }) => self.open.add(number, request, caller),
            Some(Command::Forget(number)) => self.open.forget(number),
            Some(Command::Keep { keeper, lease, ttl, state }) => self.renewals.begin(keeper, lease, ttl, state),
            Some(Command::StopRenewing(keeper)) => self.renewals.stop(keeper),
            None => self.has_callers = false,
        }
    }

    fn accept_waiting(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            self.accept(Some(command));
        }
        self.has_callers = !(self.commands.is_closed() && self.commands.is_empty());
    }

    /// Uses a connection until it ends, or nothing needs it any longer.
    async fn serve(&mut self, mut connection: Connection) -> Result<(), Disconnected> {
        self.accept_waiting();
        while !self.is_over() {
            self.renewals.note_sleep();
            let now = Instant::now();
            if self.renew_at(&connection).is_some_and(|at| at <= now) {
                let renewal = connection.renewal.insert(self.renewals.due(now));
                let request = Some(Request::Keep(v1::KeepLeases { leases: std::mem::take(&mut renewal.leases) }));
                connection.last_renewal += 1;
                connection.renewals.send(v1::CoordinationRequest { number: connection.last_renewal, request });
            }
            while let Some(message) = self.open.next_message(now) {
                connection.requests.send(message);
            }
            let silent_at = self.silent_at(&connection);
            let wake_at = [silent_at, self.renew_at(&connection), self.open.next_due()].into_iter().flatten().min();
            // What has arrived comes first, so that a process that was busy doesn't take its leader for silent.
            tokio::select! {
                biased;
                reply = connection.renewals.next() => self.renewed(&mut connection, reply?.1)?,
                reply = connection.requests.next() => {
                    let (number, reply) = reply?;
                    self.heard(&mut connection);
                    self.open.deliver(number, reply, Instant::now()).map_err(Disconnected::because)?;
                }
                () = sleep_until(wake_at.unwrap_or(now + PING_INTERVAL)) => {
                    if silent_at.is_some_and(|silent_at| silent_at <= Instant::now()) {
                        return Err(Disconnected::by_silence());
                    }
                }
                command = self.commands.recv(), if self.has_callers => self.accept(command),
            }
        }
        Ok(())
    }

    fn heard(&mut self, connection: &mut Connection) {
        self.silent = None;
        connection.last_message_at = Instant::now();
        self.last_failure.send_if_modified(|failure| failure.take().is_some());
    }

    /// When to renew leases, or to check whether a quiet leader is there.
    fn renew_at(&self, connection: &Connection) -> Option<Instant> {
        let ping_at = connection.last_message_at + PING_INTERVAL;
        connection.renewal.is_none().then(|| self.renewals.next_due().map_or(ping_at, |due_at| due_at.min(ping_at)))
    }

    /// When the leader has been silent for too long.
    fn silent_at(&self, connection: &Connection) -> Option<Instant> {
        let (since, limit) = match &connection.renewal {
            // A slow commit is better than a change of leaders, as long as there is time for another attempt.
            Some(renewal) => (renewal.sent_at.instant(), renewal.shortest_ttl.unwrap_or_default() / 4),
            None => (self.open.unanswered_since()?, Duration::ZERO),
        };
        let limit = limit.min(RENEWAL_TIMEOUT_MAX).max(self.patience + connection.round_trip);
        Some(since.max(connection.last_message_at) + limit)
    }

    fn renewed(&mut self, connection: &mut Connection, reply: Reply) -> Result<(), Disconnected> {
        match (reply, connection.renewal.take()) {
            (Reply::Kept(kept), Some(renewal)) => self.renewals.confirmed(&renewal, &kept.gone),
            (Reply::Error(error), _) => return Err(Disconnected::because(error.message)),
            (other, _) => {
                return Err(Disconnected::because(format!("the answer to a renewal does not fit: {other:?}")));
            }
        }
        self.heard(connection);
        Ok(())
    }
}

async fn connect(leaders: &Leaders, address: &str, patience: Duration) -> Result<Connection, Disconnected> {
    leaders.identify().await.map_err(|error| Disconnected::because(error.to_string()))?;
    let (ways, endpoint) = (leaders.ways(), endpoint(address).map_err(Disconnected::because)?);
    let connecting = async {
        let channel = ways.connector(&Line::default()).connect(&endpoint).await;
        let channel = channel.map_err(|error| Disconnected::because(root_cause(&error)))?;
        let began = Instant::now();
        let opening = futures::future::try_join(Stream::open(leaders, channel.clone()), Stream::open(leaders, channel));
        let (renewals, requests) = opening.await?;
        let (round_trip, last_message_at) = (began.elapsed(), Instant::now());
        Ok(Connection { renewals, requests, renewal: None, last_renewal: 0, round_trip, last_message_at })
    };
    timeout(ways.stretch(patience), Box::pin(connecting)).await.map_err(|_| Disconnected::by_silence())?
}
