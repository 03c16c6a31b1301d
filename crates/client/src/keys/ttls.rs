//! Shows and changes how long a key lives.

use crate::error::Error;
use crate::keys::client::Client;
use bytes::Bytes;
use std::time::Duration;
use types::{
    Condition, Edit, Excerpt, LeaseId, Lifetime, OnlyIf, OperationResult, RangeQuery, Transaction, TransactionOperation,
};
use wire::requests::check_key;

/// How long a key lives, unless it is written or deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ttl {
    /// It has neither a TTL nor a lease.
    Forever,
    /// The time that it has left.
    Left(Duration),
    /// As long as this lease.
    Lease(LeaseId),
}

impl Ttl {
    /// From a lifetime that counts from now, as [`Lifetime::left_at`] and scans return it.
    pub fn of_remaining(lifetime: Option<Lifetime>) -> Ttl {
        match lifetime {
            None => Ttl::Forever,
            Some(Lifetime::Lease(lease)) => Ttl::Lease(lease),
            Some(Lifetime::Milliseconds(ms) | Lifetime::Until(ms)) => Ttl::Left(Duration::from_millis(ms)),
        }
    }
}

impl Client {
    /// How long a key lives; `None` if it does not exist.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn ttl(&self, key: impl Into<Bytes>) -> Result<Option<Ttl>, Error> {
        let key = key.into();
        check_key(&key).map_err(Error::invalid)?;
        // A page tells the time that is left, so the clock of this machine doesn't matter.
        let partition = self.view().partition_of(&key);
        let query = RangeQuery { names_only: true, with_lifetimes: true, ..RangeQuery::of_key(key) };
        let page = self.range_reader().page(partition, query).await?;
        Ok(page.items.first().map(|item| Ttl::of_remaining(item.lifetime)))
    }

    /// Lets a key live for `ttl` from now, or with `None` forever. Returns whether the key exists.
    ///
    /// # Errors
    /// As [`Client::transact`].
    pub async fn set_ttl(&self, key: impl Into<Bytes>, ttl: Option<Duration>) -> Result<bool, Error> {
        let key = key.into();
        let edit = match ttl {
            Some(ttl) => Edit::Expire { lifetime: ttl.into(), only: OnlyIf::Always },
            None => Edit::Persist,
        };
        // The first step tells whether the key exists. The edit's result can't: it is also skipped if there is no TTL to remove.
        let then = vec![
            TransactionOperation::Inspect { key: key.clone(), value: Excerpt::Nothing },
            TransactionOperation::Edit { key, condition: Condition::None, edit },
        ];
        let outcome = self.transact(Transaction { then, ..Transaction::default() }).await?;
        Ok(outcome.results.first() != Some(&OperationResult::NotFound))
    }
}
