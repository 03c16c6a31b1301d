//! What backups and restores need from the viewleaders. All of it needs the permission `operate`.

use crate::error::Error;
use crate::transport::leaders::Leaders;
use types::Epoch;
use types::access::Users;
use wire::v1;
use wire::v1::operate_request::Operation;

impl Leaders {
    /// The cluster's users with the hashes of their tokens. `None` if the viewleaders are of an earlier version and have users.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn users_for_backup(&self) -> Result<Option<Users>, Error> {
        let (users, has_token_hashes) = self.list_users(true).await?;
        Ok((has_token_hashes || users.is_open()).then_some(users))
    }

    /// Adds those of the users whose names are free, all at once.
    ///
    /// # Errors
    /// As [`Leaders::operate`].
    pub async fn restore_users(&self, users: &Users) -> Result<Epoch, Error> {
        self.order(&v1::OperateRequest { operation: Some(Operation::AddUsers(users.into())), ticket: 0 }).await
    }

    /// Makes all versions, positions of watches and new lease IDs greater than `number`. This also changes the versions of
    /// existing keys, so it is meant for a cluster without any.
    ///
    /// # Errors
    /// As [`Leaders::operate`]. Viewleaders of an earlier version refuse with [`ErrorCode::Invalid`](types::ErrorCode::Invalid).
    pub async fn begin_numbers_after(&self, number: u64) -> Result<Epoch, Error> {
        self.order(&v1::OperateRequest { operation: Some(Operation::NumbersAfter(number)), ticket: 0 }).await
    }
}
