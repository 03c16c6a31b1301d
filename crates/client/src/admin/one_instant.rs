//! Finds a position in the log of every partition that belongs to one and the same instant, for backups.
//!
//! Each partition has its own log, and no clock or number is common to all of them. If a backup simply asked one partition
//! after the other, it could contain the debit of a transfer but not the credit. It could also contain a write, but not an
//! earlier one that the same client had made in another partition.
//!
//! So all new writes wait for a few milliseconds:
//!
//! 1. Every primary is asked to let new writes and transactions wait. Once all have answered, no new ones begin anywhere.
//! 2. Every primary is asked again until none takes part in an unfinished transaction.
//! 3. Every primary says how far its partitions are. These are the positions.
//! 4. Writes continue. Every primary confirms that they had been waiting until now, and the viewleaders confirm that no
//!    partition has changed its primary.
//!
//! If a confirmation is missing, the positions are worthless, and everything is repeated. A primary lets writes wait for
//! at most a second, whatever happens to this client.
//!
//! # Why this is correct
//!
//! *No half transactions.* After step 1 the number of unfinished transactions can only fall. A transaction is over when its
//! home has committed it and all participants have written their parts, or when it was given up. If all primaries are free
//! of transactions in step 2, then those that were committed are complete everywhere, and step 3 includes all of their
//! parts. A message that is still on its way can lock keys again, but never change them (P24 to P27 in docs/internals/rules-transactions.md).
//!
//! *No effect without its cause.* Let a client write `a`, get the answer, and then write `b`. If step 3 includes `b`, then
//! `b` reached its primary before step 1 was complete. So `a` was committed before step 3 began, which includes it.
//!
//! Together with linearizability this means: there was an instant at which the cluster had exactly these contents. It lies
//! between the beginning of step 1 and the end of step 3.
//!
//! *Deposed primaries do no harm.* A primary that doesn't know its successor would report an old position, and its successor
//! would not let writes wait. Terms only grow, and each has one primary (P18). So if the viewleaders name the same terms
//! after step 3, there was no successor.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::retry::NO_MAP;
use crate::keys::watch::Cursor;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use tonic::transport::Channel;
use types::access::Sender;
use types::limits::MESSAGE_BYTES_MAX;
use types::{ErrorCode, NodeId, PartitionId, Seq, Term, View};
use wire::connection::{endpoint, status_text};
use wire::sender::signed;
use wire::timing::HOLD_ANSWER_MAX;
use wire::v1::kv_client::KvClient;
use wire::{Backoff, v1};

/// The pause before primaries are asked again whether their transactions are over.
const TRANSACTION_PAUSE: Duration = Duration::from_millis(2);
/// The pauses between attempts, in which writes can catch up.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// There is time for several attempts, however short the client's timeout is.
const ATTEMPTS_MIN: Duration = Duration::from_secs(15);

/// Why an attempt has failed.
enum Failed {
    /// It may succeed the next time.
    Now(String),
    Denied(String),
}

/// A storage node that is the primary of some partitions.
struct Primary {
    id: NodeId,
    address: String,
    client: KvClient<Channel>,
}

/// What primaries say about their partitions.
type Positions = BTreeMap<PartitionId, (NodeId, Term, Seq)>;

impl Client {
    /// The positions of all partitions at one instant. [`Watch`](crate::Watch) events up to there make up the cluster's
    /// contents at that instant. The writes of all clients wait for some milliseconds. Needs the permission `operate`.
    ///
    /// # Errors
    /// [`Error::NotDone`] if nodes change, fail or don't finish their transactions all the time.
    pub async fn one_instant(&self) -> Result<Cursor, Error> {
        let deadline = Instant::now() + self.timeout().max(ATTEMPTS_MIN);
        let mut backoff = BACKOFF;
        loop {
            let why = match self.try_one_instant().await {
                Ok((cursor, _)) => return Ok(cursor),
                Err(Failed::Denied(message)) => return Err(Error::NotDone { code: ErrorCode::Refused, message }),
                Err(Failed::Now(why)) => why,
            };
            tracing::debug!(why, "no common instant; trying again");
            let pause = backoff.next_pause();
            if Instant::now() + pause > deadline {
                let message = format!("the partitions have no common instant: {why}; see dhtctl status, and try again");
                return Err(Error::NotDone { code: ErrorCode::Unavailable, message });
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// One attempt of [`Client::one_instant`]. It also tells when that instant was: the positions include every write that was
    /// acknowledged before, and none that began later. If a primary doesn't answer at first, no write has to wait.
    ///
    /// # Errors
    /// As there.
    pub async fn one_instant_now(&self) -> Result<(Cursor, Instant), Error> {
        self.try_one_instant().await.map_err(|failed| match failed {
            Failed::Denied(message) => Error::NotDone { code: ErrorCode::Refused, message },
            Failed::Now(message) => Error::NotDone { code: ErrorCode::Unavailable, message },
        })
    }

    async fn try_one_instant(&self) -> Result<(Cursor, Instant), Failed> {
        let view = self.view();
        if !view.has_map() {
            return Err(Failed::Now(NO_MAP.to_owned()));
        }
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(|error| Failed::Now(error.to_string()))?;
        let hold = u64::from_ne_bytes(random);
        let sender = self.leaders().sender();
        let primaries = self.primaries(&view)?;
        // Opens the connections before anybody has to wait.
        ask(&primaries, sender, hold, true).await?;
        let positions = positions(&primaries, sender, hold).await;
        let released = ask(&primaries, sender, hold, true).await;
        let (positions, at) = positions?;
        check_held(&released?)?;
        let view = self.leaders().confirmed_view().await.map_err(|error| Failed::Now(error.to_string()))?;
        for partition in view.partition_count.ids() {
            let now = view.configuration(partition).and_then(|now| Some((now.primary()?, now.term)));
            if now.is_none() || now != positions.get(&partition).map(|(node, term, _)| (*node, *term)) {
                return Err(Failed::Now(format!("{partition} has no primary, or has just got another one")));
            }
        }
        let positions = positions.into_iter().map(|(partition, (_, _, seq))| (partition, seq));
        Ok((Cursor::at(positions), at))
    }

    fn primaries(&self, view: &View) -> Result<Vec<Primary>, Failed> {
        let primary = |partition| view.configuration(partition).and_then(|configuration| configuration.primary());
        let ids: BTreeSet<NodeId> = view.partition_count.ids().filter_map(primary).collect();
        let connector = self.leaders().relaying_connector();
        let connect = |info: &types::NodeInfo| {
            let endpoint = endpoint(&info.address).map_err(Failed::Now)?;
            let client = KvClient::new(connector.connect_lazy(&endpoint)).max_decoding_message_size(MESSAGE_BYTES_MAX);
            Ok(Primary { id: info.id, address: info.address.clone(), client })
        };
        ids.iter().filter_map(|id| view.nodes.get(id)).map(connect).collect()
    }
}

/// Steps 1 to 3.
async fn positions(primaries: &[Primary], sender: &Sender, hold: u64) -> Result<(Positions, Instant), Failed> {
    ask(primaries, sender, hold, false).await?;
    loop {
        let answers = ask(primaries, sender, hold, false).await?;
        check_held(&answers)?;
        if !answers.iter().flat_map(|(_, answer)| &answer.partitions).any(|partition| partition.in_transaction) {
            break;
        }
        tokio::time::sleep(TRANSACTION_PAUSE).await;
    }
    let at = Instant::now();
    let answers = ask(primaries, sender, hold, false).await?;
    check_held(&answers)?;
    let position = |node, at: v1::HeldPartition| (PartitionId(at.partition), (node, Term(at.term), Seq(at.through)));
    let positions = answers
        .into_iter()
        .flat_map(|(node, answer)| answer.partitions.into_iter().map(move |partition| position(node, partition)));
    // A deposed primary may still report a partition. The newest term counts.
    let mut newest = Positions::new();
    for (partition, at) in positions {
        if newest.get(&partition).is_none_or(|(_, term, _)| *term < at.1) {
            newest.insert(partition, at);
        }
    }
    Ok((newest, at))
}

fn check_held(answers: &[(NodeId, v1::HoldWritesReply)]) -> Result<(), Failed> {
    match answers.iter().find(|(_, answer)| !answer.held_since) {
        None => Ok(()),
        Some((node, _)) => Err(Failed::Now(format!(
            "writes on {node} could not wait until all transactions were over; perhaps another backup is running"
        ))),
    }
}

async fn ask(
    primaries: &[Primary],
    sender: &Sender,
    hold: u64,
    release: bool,
) -> Result<Vec<(NodeId, v1::HoldWritesReply)>, Failed> {
    let ask = |primary: &Primary| {
        let (id, address, mut client) = (primary.id, primary.address.clone(), primary.client.clone());
        let request = signed(sender, v1::HoldWritesRequest { hold, release });
        async move {
            match tokio::time::timeout(HOLD_ANSWER_MAX, client.hold_writes(request)).await {
                Ok(Ok(answer)) => Ok((id, answer.into_inner())),
                Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => {
                    Err(Failed::Denied(status_text(&status)))
                }
                Ok(Err(status)) => Err(Failed::Now(format!("{id} at {address}: {}", status_text(&status)))),
                Err(_) => Err(Failed::Now(format!("{id} at {address} does not answer"))),
            }
        }
    };
    // All get the request, even if one of them fails.
    join_all(primaries.iter().map(ask)).await.into_iter().collect()
}
