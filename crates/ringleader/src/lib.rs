//! The client library for Ringleader. It finds the right node for each key, retries safely, and says when an outcome is unknown.
//!
//! Start a cluster with `dhtctl playground`, and connect to it:
//!
//! ```no_run
//! use ringleader::{Client, Condition, Error, Options};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let client = Client::connect(&["127.0.0.1:39000".to_owned()], Options::default()).await?;
//!     client.put("hello", "world", Condition::None).await?;
//!     if let Some(found) = client.get("hello").await? {
//!         // Compare-and-set: only if the key has not changed since.
//!         client.put("hello", "there", Condition::Version(found.version)).await?;
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Transactions
//!
//! Several keys change together, or none does:
//!
//! ```no_run
//! # use ringleader::{Client, Error};
//! # async fn transfer(client: Client) {
//! match client.transaction().increment("alice", -5).increment("bob", 5).commit().await {
//!     Ok(_) => println!("done"),
//!     Err(Error::Unknown { .. }) => println!("it may or may not take effect"),
//!     Err(error) => println!("nothing was changed: {error}"),
//! }
//! # }
//! ```
//!
//! A function can read, decide and write. It runs again if something that it has read has changed:
//!
//! ```no_run
//! # use ringleader::{Client, Error, ListOptions};
//! # async fn take_the_oldest_job(client: Client) -> Result<(), Error> {
//! let job = client.run_transaction(|tx| async move {
//!     let oldest = tx.list(ListOptions::prefix("{jobs}/").limit(1)).await?.pop();
//!     oldest.iter().try_for_each(|job| tx.delete(job.key.clone()))?;
//!     Ok::<_, Error>(oldest)
//! });
//! println!("{:?}", job.await?);
//! # Ok(())
//! # }
//! ```
//!
//! # Locks
//!
//! A lock offers a client whose writes take effect only while the lock is held, however long the program is paused:
//!
//! ```no_run
//! # use ringleader::{Client, Condition, Coordination, Error, LockRequest};
//! # use std::time::Duration;
//! # async fn nightly(client: Client) -> Result<(), Error> {
//! let coordination = Coordination::through(client.leaders().clone(), client.timeout())?;
//! let ttl = Duration::from_secs(10);
//! let (lease, lock) = coordination.lock_with_lease("nightly", ttl, LockRequest::new("host-a")).await?;
//! let holder = lock.fenced(&client);
//! holder.put("report", "done", Condition::None).await?;
//! lease.revoke().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Lists, scans and TTLs
//!
//! [`Client::list`] shows up to 10,000 keys at one instant, and a scan any number. A [`Snapshot`] gives several reads the same instant:
//!
//! ```no_run
//! # use ringleader::{Client, Error, ScanOptions};
//! # use std::time::Duration;
//! # async fn prolong(client: Client) -> Result<(), Error> {
//! let mut sessions = client.scan(ScanOptions { prefix: "session/".into(), ..ScanOptions::default() });
//! while let Some(session) = sessions.next().await? {
//!     client.set_ttl(session.key, Some(Duration::from_secs(3600))).await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Watches
//!
//! ```no_run
//! # use ringleader::{Client, Error, WatchFrom, WatchStatus, WatchTarget, WatchUpdate};
//! # async fn follow(client: Client) -> Result<(), Error> {
//! let mut watch = client.watch(WatchTarget::Prefix("service/".into()), WatchFrom::Current)?;
//! loop {
//!     match watch.next_update().await? {
//!         WatchUpdate::Event(event) => println!("{event:?}"),
//!         WatchUpdate::Status(WatchStatus::Current) => println!("the events so far show the present"),
//!         _ => println!("they may be outdated"),
//!     }
//! }
//! # }
//! ```
//!
//! [`Coordination`] has leases, locks and elections. For an encrypted cluster, give
//! [`Leaders::through`] a [`Connector`] with [`Credentials`]. For one with users, give [`Leaders::on_behalf_of`] a token.
//! The calls for operators and their tools are in [`admin`].

pub use bytes::Bytes;
#[doc(inline)]
pub use client::{
    Attempts, BootInstant, Cache, Client, Connector, Coordination, Cursor, DeleteOutcome, Error, Found, HeldLock,
    Leaders, Lease, LeaseStatus, ListOptions, Listing, LockObserver, LockRequest, LockStatus, LogPosition, Options,
    PutOutcome, Route, Scan, ScanItem, ScanOptions, Sender, Snapshot, Token, Transacted, TransactionBuilder, Ttl, Tx,
    Watch, WatchEvent, WatchFrom, WatchStatus, WatchTarget, WatchUpdate, Written, json,
};
pub use tls::{Credentials, CredentialsFile};
pub use types;
pub use types::{
    Condition, Edit, EditError, ErrorCode, Excerpt, Fence, FencingToken, HashEdit, LeaseId, Lifetime, NewLifetime,
    NodeId, OnlyIf, OperationResult, PartitionId, Record, Seq, Transaction, TransactionOperation, View, limits,
};

/// For tools that operate a cluster. [`Leaders`] has the calls.
pub mod admin {
    #[doc(inline)]
    pub use client::{
        ClusterStatus, CompactReply, Configure, Denial, Examination, Examined, GroupSize, Lineage, MayFail,
        MemberStatus, Move, Moves, NodeMoves, NodeStatus, Operation, Order, Outlook, PartitionSurvey, Repair, Reporter,
        SecurityStep, Spread, Stranded, TopPartition, TopPartitions, TrafficSecond, Verdict, Verification,
        VerifyProgress,
    };
}

/// For programs that route and retry by themselves.
pub mod transport {
    #[doc(inline)]
    pub use client::{NodeStreams, PendingResponse, Scratch, Unanswered, UnansweredCause, ViewWatch};
}
