//! Hands commands and changes of the members to openraft, and waits for their outcomes.

use super::group_types::GroupTypes;
use super::leadership::{Leadership, NotLeading, while_leading};
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, RaftError};
use openraft::raft::ClientWriteResponse;
use std::time::Duration;
use tokio::sync::watch;

/// The pause before a proposal that came too early is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

pub(super) type WriteError = RaftError<GroupTypes, ClientWriteError<GroupTypes>>;
type Written = Result<ClientWriteResponse<GroupTypes>, WriteError>;

/// Makes a proposal by calling `attempt`, and repeats it for as long as openraft refuses it as too early.
///
/// # Errors
/// P58 (proposals end): [`NotLeading`] as soon as the leadership ends.
pub(super) async fn commit<F: Future<Output = Written>>(
    leadership: &watch::Receiver<Leadership>,
    attempt: impl Fn() -> F,
) -> Result<Written, NotLeading> {
    let attempts = async {
        loop {
            match attempt().await {
                Err(RaftError::APIError(error)) if is_too_early(&error) => {}
                written => return written,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    while_leading(leadership, attempts).await
}

/// Whether the refusal is only temporary. openraft refuses proposals unless a majority has answered a message of the last 300 ms.
/// With distant or busy members, that often fails for a moment. It also refuses to change the members before it has committed the
/// first entry of its term.
fn is_too_early(error: &ClientWriteError<GroupTypes>) -> bool {
    match error {
        ClientWriteError::ForwardToLeader(forward) => forward.reason == ForwardReason::LeaseExpired,
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)) => true,
        _ => false,
    }
}
