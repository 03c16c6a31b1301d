//! Finds the leading viewleader, and opens a connection to it.
//!
//! Viewleaders are asked in turn, and one that doesn't lead names the leader. An attempt that is late goes on beside the next
//! ones, because the line may only be slow. P107 (replacements): a connection counts once the leader has answered on it.

use crate::transport::leaders::Leaders;
use crate::transport::ways::{Line, endpoint};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use wire::connection::{root_cause, status_text};
use wire::redials::LONG_OUTAGE;
use wire::v1;
use wire::v1::coordination_client::CoordinationClient;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// How long a near leader may leave a request unanswered without sending anything else.
pub(super) const SILENCE_MAX: Duration = Duration::from_millis(400);
pub(super) const SILENT: &str = "no answer in time";
/// Longer than a connection may stay without its first byte, so that the client learns of a mute proxy.
const ATTEMPT_MAX: Duration = Duration::from_secs(4);
/// To one viewleader at a time. One of them may hang although the viewleader is well.
const ATTEMPTS_MAX: usize = 2;
/// How long the first attempt at a viewleader runs before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(100);
/// The pause before the next viewleader is tried.
const RETRY_PAUSE: Duration = Duration::from_millis(40);
/// P108 (long outages): the pause after a viewleader that runs has known no way to a leader.
const LONG_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Stream {
    /// Unbounded, but the window of [`OpenRequests`](super::open_requests::OpenRequests) limits what waits here.
    requests: mpsc::UnboundedSender<v1::CoordinationRequest>,
    replies: Streaming<v1::CoordinationReply>,
}

impl Stream {
    /// `first` leaves with the call, so it costs no round trip of its own.
    async fn open(
        leaders: &Leaders,
        channel: Channel,
        first: Option<v1::CoordinationRequest>,
    ) -> Result<Stream, Disconnected> {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let call = leaders.request(futures::stream::iter(first).chain(UnboundedReceiverStream::new(outgoing)));
        Ok(Stream { requests, replies: CoordinationClient::new(channel).coordinate(call).await?.into_inner() })
    }

    pub(super) fn send(&self, message: v1::CoordinationRequest) {
        // If the stream has ended, its replies say why.
        let _ended = self.requests.send(message);
    }

    /// The next reply, with the number of its request.
    pub(super) async fn next(&mut self) -> Result<(u64, Reply), Disconnected> {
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

/// A connection on which the leader has answered the first renewal, an empty one.
pub(super) struct Found {
    pub(super) address: String,
    pub(super) line: Line,
    pub(super) renewals: Stream,
    pub(super) requests: Stream,
    /// How long that answer took.
    pub(super) round_trip: Duration,
}

/// Why a connection can't be used.
pub(super) struct Disconnected {
    pub(super) why: String,
    /// The address of the leader, if the other end has named it.
    pub(super) leader: Option<String>,
    was_connected: bool,
}

impl Disconnected {
    pub(super) fn because(why: impl Into<String>) -> Disconnected {
        Disconnected { why: why.into(), leader: None, was_connected: true }
    }

    fn unreachable(why: impl Into<String>) -> Disconnected {
        Disconnected { was_connected: false, ..Disconnected::because(why) }
    }
}

impl From<Status> for Disconnected {
    fn from(status: Status) -> Disconnected {
        Disconnected::because(status_text(&status))
    }
}

/// Why the leader is searched. The address is that of the last connection.
pub(super) enum Occasion {
    Start,
    Broken(String, Disconnected),
    Silent(String),
    /// The connection works, but a new one would need no relay.
    BetterWay(String),
}

pub(super) struct LeaderSearch {
    leaders: Leaders,
    last_failure: watch::Sender<Option<String>>,
    began: Instant,
    /// For each viewleader that was tried: when its running attempts began, the oldest first.
    attempts: BTreeMap<String, Vec<Instant>>,
    /// The index of the viewleader whose turn comes next, and when.
    turn: usize,
    turn_at: Instant,
    /// No turn comes before this time.
    paused_until: Instant,
    failures: usize,
    /// Looks for viewleaders that this client does not know yet.
    lookout: JoinSet<()>,
}

impl LeaderSearch {
    /// `last_failure` learns of each attempt that fails.
    pub(super) fn new(leaders: Leaders, last_failure: watch::Sender<Option<String>>) -> LeaderSearch {
        let (now, attempts, lookout) = (Instant::now(), BTreeMap::new(), JoinSet::new());
        LeaderSearch {
            leaders,
            last_failure,
            began: now,
            attempts,
            turn: 0,
            turn_at: now,
            paused_until: now,
            failures: 0,
            lookout,
        }
    }

    /// Never gives up.
    pub(super) async fn run(mut self, occasion: Occasion) -> Found {
        let mut running = FuturesUnordered::new();
        match occasion {
            Occasion::Start => {}
            Occasion::Broken(address, disconnected) => {
                self.begin_after(&address);
                running.extend(self.failed(&address, disconnected).map(|leader| self.attempt(leader, Asked::AsNamed)));
            }
            Occasion::Silent(address) => {
                self.begin_after(&address);
                running.push(self.attempt(address, Asked::Again));
                self.turn_at = self.began;
            }
            Occasion::BetterWay(address) => running.push(self.attempt(address, Asked::InTurn)),
        }
        loop {
            tokio::select! {
                biased;
                Some((address, began, asked, outcome)) = running.next() => {
                    let disconnected = match outcome {
                        Ok(found) => return found,
                        Err(disconnected) => disconnected,
                    };
                    self.attempts.entry(address.clone()).or_default().retain(|at| *at != began);
                    // Two viewleaders may name each other.
                    let leader = self.failed(&address, disconnected).filter(|_| asked != Asked::AsNamed);
                    running.extend(leader.map(|leader| self.attempt(leader, Asked::AsNamed)));
                }
                () = until(self.turn_at.max(self.paused_until)) => {
                    self.turn_at = Instant::now() + RETRY_PAUSE;
                    running.extend(self.take_turn().map(|address| self.attempt(address, Asked::InTurn)));
                }
            }
        }
    }

    fn begin_after(&mut self, address: &str) {
        let servers = self.leaders.servers();
        self.turn = servers.all().iter().position(|server| server.address == address).map_or(0, |index| index + 1);
    }

    fn take_turn(&mut self) -> Option<String> {
        let turn = (self.turn..self.turn + self.leaders.count()).find(|it| self.may_try(&self.leaders.address(*it)))?;
        self.turn = turn + 1;
        Some(self.leaders.address(turn))
    }

    fn may_try(&self, address: &str) -> bool {
        let running = self.attempts.get(address).map_or(&[][..], Vec::as_slice);
        let is_late = |began: &Instant| began.elapsed() >= self.leaders.ways().stretch(SILENCE_MAX);
        running.len() < ATTEMPTS_MAX && running.iter().all(is_late)
    }

    fn attempt(
        &mut self,
        address: String,
        asked: Asked,
    ) -> impl Future<Output = (String, Instant, Asked, Result<Found, Disconnected>)> + use<> {
        let (leaders, ways, began) = (self.leaders.clone(), self.leaders.ways(), Instant::now());
        let head_start = if self.attempts.contains_key(&address) { RETRY_PAUSE } else { HEAD_START };
        self.turn_at = began + ways.stretch(head_start);
        self.attempts.entry(address.clone()).or_default().push(began);
        async move {
            let outcome = match asked {
                Asked::Again => connect_again(&leaders, &address).await,
                _ => connect(&leaders, &address).await,
            };
            (address, began, asked, outcome)
        }
    }

    /// Returns the leader that the viewleader has named, if that is worth an attempt now.
    fn failed(&mut self, address: &str, Disconnected { why, leader, was_connected }: Disconnected) -> Option<String> {
        tracing::debug!(address, why, ?leader, "trying another viewleader");
        self.last_failure.send_replace(Some(format!("{address}: {why}")));
        let now = Instant::now();
        self.turn_at = now + RETRY_PAUSE;
        if was_connected && now - self.began >= LONG_OUTAGE {
            self.paused_until = now + LONG_PAUSE;
        }
        self.failures += 1;
        self.lookout.try_join_next();
        if self.failures.is_multiple_of(self.leaders.count()) && self.lookout.is_empty() {
            // All known servers may have failed. Others may know where the viewleaders are now.
            let leaders = self.leaders.clone();
            self.lookout.spawn(async move { drop(leaders.try_view().await) });
        }
        leader.iter().for_each(|leader| self.leaders.ways().is_said_to_run(leader));
        leader.filter(|leader| leader != address && self.may_try(leader))
    }
}

/// Why a viewleader is tried.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    InTurn,
    AsNamed,
    /// It has led so far, and has fallen silent.
    Again,
}

/// A timer would take a millisecond even if the time has come.
async fn until(at: Instant) {
    if at > Instant::now() {
        sleep_until(at).await;
    }
}

/// Connects to a leader that has fallen silent.
async fn connect_again(leaders: &Leaders, address: &str) -> Result<Found, Disconnected> {
    let (ways, began) = (leaders.ways(), Instant::now());
    let mut connecting = std::pin::pin!(connect(leaders, address));
    let found = match timeout(RETRY_PAUSE, &mut connecting).await {
        Ok(outcome) => outcome?,
        Err(_) => {
            // P73 (client tunnels): a distant holder can't spare the round trips in which another viewleader would say so.
            ways.is_said_to_run(address);
            connecting.await?
        }
    };
    // A leader that has lost its majority still answers. Another viewleader gets the time to name its successor.
    until(began + ways.stretch(RETRY_PAUSE)).await;
    Ok(found)
}

async fn connect(leaders: &Leaders, address: &str) -> Result<Found, Disconnected> {
    leaders.identify().await.map_err(|error| Disconnected::unreachable(error.to_string()))?;
    let (ways, endpoint) = (leaders.ways(), endpoint(address).map_err(Disconnected::unreachable)?);
    let connecting = async {
        let line = Line::that_is_kept();
        let channel = ways.connector(&line).connect(&endpoint).await;
        let channel = channel.map_err(|error| Disconnected::unreachable(root_cause(&error)))?;
        let (began, request) = (Instant::now(), Some(Request::Keep(v1::KeepLeases::default())));
        let renewals = Stream::open(leaders, channel.clone(), Some(v1::CoordinationRequest { number: 1, request }));
        let (mut renewals, requests) =
            futures::future::try_join(renewals, Stream::open(leaders, channel, None)).await?;
        // Even a refusal comes from the leader.
        renewals.next().await?;
        Ok(Found { address: address.to_owned(), line, renewals, requests, round_trip: began.elapsed() })
    };
    timeout(ways.stretch(ATTEMPT_MAX), Box::pin(connecting)).await.map_err(|_| Disconnected::unreachable(SILENT))?
}
