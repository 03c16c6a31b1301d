//! P96 (snapshots of ranges): the keys of a prefix as they were at one instant, for as long as a program needs them.
//!
//! - this file: [`Snapshot`], for programs
//! - `opening.rs`: finds the instant
//! - `registration.rs`: keeps the snapshot open at the primaries, and ends it
//! - `source.rs`: lets lists, scans and counts read in it
//! - `paging.rs`: gives a single scan or count its instant, with a snapshot only if it needs one
//! - `next_page.rs`: pages for a caller that keeps no connection
//! - `restarts.rs`: when such a call starts again

mod next_page;
mod opening;
mod paging;
mod registration;
mod restarts;
mod source;

pub use next_page::NextPage;
pub(super) use paging::Paging;
pub(super) use registration::Registration;
pub(super) use restarts::Restarts;
pub(super) use source::Positions;

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::list::{ListOptions, Listing};
use crate::keys::outcome::Found;
use crate::keys::retry::NO_MAP;
use crate::keys::scan::{Scan, ScanOptions};
use crate::keys::watch::{Cursor, WatchTarget};
use bytes::Bytes;
use source::Location;
use std::sync::Arc;
use types::{ErrorCode, ProtocolLevel, View};
use wire::requests::check_key;

/// The keys of a prefix at one instant. Cheap to clone. It ends when its last clone and its last scan are dropped.
///
/// The primaries keep the old values of keys that change meanwhile, in their memory. If one of them is replaced, or has no memory left,
/// reads fail with [`ErrorCode::SnapshotLost`]. They never show another instant.
#[derive(Clone, Debug)]
pub struct Snapshot {
    client: Client,
    location: Arc<Location>,
    registration: Arc<Registration>,
    cursor: Arc<Cursor>,
}

impl Client {
    /// Opens a snapshot of the keys with a prefix. Its instant lies between the call and the answer. If the keys keep changing, their
    /// writers pause for a few round trips.
    ///
    /// ```no_run
    /// # async fn report(client: client::Client) -> Result<(), client::Error> {
    /// let shop = client.snapshot("shop/").await?;
    /// assert_eq!(shop.count("shop/orders/").await?, shop.count("shop/invoices/").await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::get`]; [`ErrorCode::Refused`] until the protocol level is 0.8.
    pub async fn snapshot(&self, prefix: impl Into<Bytes>) -> Result<Snapshot, Error> {
        self.check_outside_function()?;
        self.check_has_snapshots("a snapshot")?;
        let (client, prefix) = (self.without_deadline(), prefix.into());
        let reader = client.range_reader();
        let opened = Box::pin(reader.open_snapshot(&reader.range_of(prefix.clone()))).await?;
        let mut cursor = Cursor::new(self.view().cluster, &WatchTarget::Prefix(prefix));
        cursor.extend(opened.location.positions.clone());
        Ok(Snapshot {
            client,
            location: opened.location,
            registration: Arc::new(opened.registration),
            cursor: Arc::new(cursor),
        })
    }

    /// Refuses a call that nodes of 0.7 can't serve.
    pub(crate) fn check_has_snapshots(&self, what: &str) -> Result<(), Error> {
        check_has_snapshots(&self.view(), what)
    }
}

fn check_has_snapshots(view: &View, what: &str) -> Result<(), Error> {
    if !view.has_map() {
        return Err(Error::NotDone { code: ErrorCode::NotBootstrapped, message: NO_MAP.to_owned() });
    }
    if view.level < ProtocolLevel::V0_8 {
        let message = format!(
            "{what} needs protocol level 0.8, and the cluster has {}; upgrade all servers, see dhtctl status",
            view.level
        );
        return Err(Error::NotDone { code: ErrorCode::Refused, message });
    }
    Ok(())
}

impl Snapshot {
    /// A watch of the snapshot's prefix [from here](crate::WatchFrom::After) reports each later change.
    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// As [`Client::get`].
    ///
    /// # Errors
    /// As there; [`ErrorCode::SnapshotLost`]; [`Error::Invalid`] for keys without the snapshot's prefix. The same holds for all reads.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Found>, Error> {
        let key = key.into();
        check_key(&key).map_err(Error::invalid)?;
        self.client.range_reader().in_snapshot(&self.location).source.read_key(key).await
    }

    /// As [`Client::list`]. For the next page, list [after](ListOptions::after) the last key.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub async fn list(&self, options: impl Into<ListOptions>) -> Result<Listing, Error> {
        self.client.check_outside_function()?;
        self.client.with_one_deadline().range_reader().in_snapshot(&self.location).list(&options.into()).await
    }

    /// As [`Client::scan`].
    pub fn scan(&self, options: ScanOptions) -> Scan {
        let reader = self.client.while_progressing().range_reader().in_snapshot(&self.location);
        Scan::new(&self.client, reader, options, Some(self.registration.clone()))
    }

    /// As [`Client::count`].
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub async fn count(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.client.check_outside_function()?;
        self.client.while_progressing().range_reader().in_snapshot(&self.location).count(prefix.into()).await
    }

    /// Ends it for all clones and scans, and waits until the nodes know. Otherwise a program that exits leaves it open for 30 seconds.
    pub async fn close(&self) {
        self.registration.close().await;
    }
}
