//! The connection to the leading viewleader: one task that finds the leader, renews leases, and sends all requests.
//!
//! The connection has two streams. Renewals have one to themselves, so they wait behind no other request, and count toward no
//! limit. Requests that are open when the connection ends are sent again on the next one, unchanged. That is safe: a grant
//! carries a request ID, a claim its number and a release its token, and everything else may be done twice.
//!
//! P107 (replacements): if the leader is silent, a [search](super::leader_search) begins. The old connection stays in use until
//! that has found a leader, perhaps the same one through a relay. If the old one answers first, the search ends.

use super::leader_search::{Disconnected, Found, LeaderSearch, Occasion, SILENCE_MAX, SILENT};
use super::open_requests::{Caller, OpenRequests};
use super::renewals::{Keeper, LeaseState, Renewal, Renewals};
use crate::transport::leaders::Leaders;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use types::LeaseId;
use wire::v1;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// Each connection that is replaced for its silence gets the next one more time than [`SILENCE_MAX`], because the whole machine
/// may be slow. That ends when a connection has lasted for a while.
const PATIENCE_MAX: Duration = Duration::from_secs(3);
const PATIENCE_RESET_AFTER: Duration = Duration::from_secs(10);
/// How long an answer to a renewal may take: a quarter of the lease's TTL, within [`SILENCE_MAX`] and this.
const RENEWAL_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// A distant client waits less for it, because a replacement takes at least this many round trips.
const REPLACEMENT_ROUND_TRIPS: u32 = 4;
/// A quiet leader is asked this often whether it is still there.
const PING_INTERVAL: Duration = Duration::from_millis(500);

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

struct Connection {
    leader: Found,
    since: Instant,
    /// One at a time.
    renewal: Option<Renewal>,
    last_renewal: u64,
    /// How long the last two empty renewals took.
    round_trips: [Duration; 2],
    last_message_at: Instant,
    is_silent: bool,
    /// A new connection would need no relay.
    is_superseded: bool,
}

impl Connection {
    fn new(leader: Found) -> Connection {
        let now = Instant::now();
        Connection {
            round_trips: [leader.round_trip; 2],
            leader,
            since: now,
            renewal: None,
            last_renewal: 1,
            last_message_at: now,
            is_silent: false,
            is_superseded: false,
        }
    }

    /// A single slow answer says little about the line.
    fn round_trip(&self) -> Duration {
        self.round_trips[0].min(self.round_trips[1])
    }
}

pub(super) struct LeaderConnection {
    leaders: Leaders,
    /// Unbounded, but each command stands for a call or a lease that the program holds anyway.
    commands: mpsc::UnboundedReceiver<Command>,
    has_callers: bool,
    /// The longest silence for now.
    patience: Duration,
    open: OpenRequests,
    renewals: Renewals,
    /// `None` while a leader answers.
    last_failure: watch::Sender<Option<String>>,
    /// Runs while there is no connection, or it should be replaced.
    search: Option<BoxFuture<'static, Found>>,
}

/// Never resolves without a search. Safe to cancel.
async fn outcome_of(search: &mut Option<BoxFuture<'static, Found>>) -> Found {
    let Some(running) = search else { return std::future::pending().await };
    let found = running.await;
    *search = None;
    found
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
            patience: SILENCE_MAX,
            open: OpenRequests::default(),
            renewals: Renewals::default(),
            last_failure,
            search: None,
        }
    }

    /// Runs until all senders of commands are gone and nothing is open.
    pub(super) async fn run(mut self) {
        self.begin_search(Occasion::Start);
        let mut leader = self.await_leader().await;
        while let Some(found) = leader {
            let address = found.address.clone();
            self.open.start_over(Instant::now());
            leader = match self.serve(Connection::new(found)).await {
                Ok(replacement) => replacement,
                Err(disconnected) => {
                    if self.search.is_none() || disconnected.leader.is_some() {
                        self.begin_search(Occasion::Broken(address, disconnected));
                    }
                    self.await_leader().await
                }
            };
        }
    }

    fn begin_search(&mut self, occasion: Occasion) {
        self.search = Some(Box::pin(LeaderSearch::new(self.leaders.clone(), self.last_failure.clone()).run(occasion)));
    }

    /// Without a connection. `None` if nothing needs one any longer.
    async fn await_leader(&mut self) -> Option<Found> {
        while !self.is_over() {
            tokio::select! {
                biased;
                found = outcome_of(&mut self.search) => return Some(found),
                command = self.commands.recv(), if self.has_callers => self.accept(command),
                // This drops the requests whose time is up.
                () = sleep(PING_INTERVAL) => self.open.start_over(Instant::now()),
            }
        }
        None
    }

    fn is_over(&self) -> bool {
        !self.has_callers && self.open.is_empty()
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

    /// Uses a connection until it ends. Returns its replacement, or `None` if nothing needs one any longer.
    async fn serve(&mut self, mut connection: Connection) -> Result<Option<Found>, Disconnected> {
        self.accept_waiting();
        self.heard(&mut connection);
        while !self.is_over() {
            if connection.is_silent && !self.has_callers {
                // No lease depends on it, and it must not keep the task of a client that has ended.
                return Err(Disconnected::because(SILENT));
            }
            let wake_at = self.send_due(&mut connection);
            let Found { renewals, requests, line, .. } = &mut connection.leader;
            // What has arrived comes first, so that a process that was busy doesn't take its leader for silent.
            tokio::select! {
                biased;
                reply = renewals.next() => self.renewed(&mut connection, reply?.1)?,
                reply = requests.next() => {
                    let (number, reply) = reply?;
                    self.heard(&mut connection);
                    self.open.deliver(number, reply, Instant::now()).map_err(Disconnected::because)?;
                }
                replacement = outcome_of(&mut self.search) => {
                    if connection.is_silent {
                        self.patience = (2 * self.patience).min(PATIENCE_MAX);
                    }
                    return Ok(Some(replacement));
                }
                () = line.superseded() => {
                    connection.is_superseded = true;
                    self.begin_search(Occasion::BetterWay(connection.leader.address.clone()));
                }
                () = sleep_until(wake_at) => self.check_silence(&mut connection),
                command = self.commands.recv(), if self.has_callers => self.accept(command),
            }
        }
        Ok(None)
    }

    /// Returns when there is more to do, unless something arrives first.
    fn send_due(&mut self, connection: &mut Connection) -> Instant {
        self.renewals.note_sleep();
        let now = Instant::now();
        if now - connection.since > PATIENCE_RESET_AFTER {
            self.patience = SILENCE_MAX;
        }
        if self.renew_at(connection).is_some_and(|at| at <= now) {
            let renewal = connection.renewal.insert(self.renewals.due(now));
            let request = Some(Request::Keep(v1::KeepLeases { leases: std::mem::take(&mut renewal.leases) }));
            connection.last_renewal += 1;
            connection.leader.renewals.send(v1::CoordinationRequest { number: connection.last_renewal, request });
        }
        let mut times = [self.renew_at(connection), None, None];
        // P29 (honest outcomes): a request that is not sent to a silent leader can still fail as "not done".
        if !connection.is_silent {
            while let Some(message) = self.open.next_message(now) {
                connection.leader.requests.send(message);
            }
            (times[1], times[2]) = (self.silent_at(connection), self.open.next_due());
        }
        times.into_iter().flatten().min().unwrap_or(now + PING_INTERVAL)
    }

    fn check_silence(&mut self, connection: &mut Connection) {
        if !connection.is_silent && self.silent_at(connection).is_some_and(|at| at <= Instant::now()) {
            connection.is_silent = true;
            let address = connection.leader.address.clone();
            tracing::debug!(address, "the leader is silent");
            self.last_failure.send_replace(Some(format!("{address}: {SILENT}")));
            self.begin_search(Occasion::Silent(address));
        }
    }

    fn heard(&mut self, connection: &mut Connection) {
        (connection.last_message_at, connection.is_silent) = (Instant::now(), false);
        self.search.take_if(|_| !connection.is_superseded);
        self.last_failure.send_if_modified(|failure| failure.take().is_some());
    }

    /// When to renew leases, or to check whether a quiet leader is there.
    fn renew_at(&self, connection: &Connection) -> Option<Instant> {
        let ping_at = connection.last_message_at + PING_INTERVAL;
        // No ping leaves so shortly before a renewal that this would wait for its answer.
        let due_at = self.renewals.next_due().filter(|due_at| *due_at <= ping_at + connection.round_trip());
        connection.renewal.is_none().then_some(due_at.unwrap_or(ping_at))
    }

    /// When the leader has been silent for too long.
    fn silent_at(&self, connection: &Connection) -> Option<Instant> {
        let (since, limit) = match &connection.renewal {
            // A slow commit is better than a change of leaders, as long as there is time for another attempt.
            Some(renewal) => (renewal.sent_at.instant(), renewal.shortest_ttl.unwrap_or_default() / 4),
            None => (self.open.unanswered_since()?, Duration::ZERO),
        };
        let round_trip = connection.round_trip();
        let limit = limit.min(RENEWAL_TIMEOUT_MAX).saturating_sub(REPLACEMENT_ROUND_TRIPS * round_trip);
        let limit = limit.max(self.patience + round_trip);
        Some(since.max(connection.last_message_at) + limit)
    }

    fn renewed(&mut self, connection: &mut Connection, reply: Reply) -> Result<(), Disconnected> {
        match (reply, connection.renewal.take()) {
            (Reply::Kept(_), Some(ping)) if ping.shortest_ttl.is_none() => {
                connection.round_trips = [connection.round_trips[1], ping.sent_at.instant().elapsed()];
            }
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
