//! Makes single storage nodes check or compact the data on their disks.

use crate::error::Error;
use crate::transport::leaders::Leaders;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use types::{ErrorCode, NodeInfo};
use wire::connection::{endpoint, root_cause, status_text};
use wire::v1;
use wire::v1::verification_client::VerificationClient;

/// What a node says about its verification and its store; see `proto/verification.proto`.
pub use wire::v1::{CompactReply, Repair, VerifyProgress};

/// A verification on one node. It goes on if this is dropped.
#[derive(Debug)]
pub struct Verification {
    progress: Streaming<VerifyProgress>,
    timeout: Duration,
}

impl Leaders {
    /// Makes `node` read all of its data from the disk, and repair what is damaged. Needs the permission `operate`.
    ///
    /// `pass` is 0 to begin, and [`VerifyProgress::pass`] to follow again after a lost connection. `timeout` applies to
    /// each answer.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn verify(
        &self,
        node: &NodeInfo,
        bytes_per_second: u64,
        pass: u64,
        timeout: Duration,
    ) -> Result<Verification, Error> {
        let asking = async {
            let request = self.request(v1::VerifyRequest { node: node.id.0, bytes_per_second, pass });
            let answer = self.connect_to(node).await?.verify(request).await.map_err(|status| failed(&status))?;
            Ok(Verification { progress: answer.into_inner(), timeout })
        };
        tokio::time::timeout(timeout, asking).await.unwrap_or_else(|_| Err(late()))
    }

    /// Asks how much disk space the store of `node` takes. With `begin`, the node begins to give unused space back. Needs the
    /// permission `operate`.
    ///
    /// # Errors
    /// As [`Leaders::verify`].
    pub async fn compact(&self, node: &NodeInfo, begin: bool, timeout: Duration) -> Result<CompactReply, Error> {
        let asking = async {
            let request = self.request(v1::CompactRequest { node: node.id.0, begin });
            Ok(self.connect_to(node).await?.compact(request).await.map_err(|status| failed(&status))?.into_inner())
        };
        tokio::time::timeout(timeout, asking).await.unwrap_or_else(|_| Err(late()))
    }

    async fn connect_to(&self, node: &NodeInfo) -> Result<VerificationClient<Channel>, Error> {
        let endpoint = endpoint(&node.address).map_err(Error::Usage)?;
        let channel =
            self.relaying_connector().connect(&endpoint).await.map_err(|error| unavailable(root_cause(&error)))?;
        Ok(VerificationClient::new(channel))
    }
}

impl Verification {
    /// Waits for the next report. Several arrive each second, also after the verification has finished.
    ///
    /// # Errors
    /// [`Error::NotDone`] if the connection is lost.
    pub async fn progress(&mut self) -> Result<VerifyProgress, Error> {
        let message = tokio::time::timeout(self.timeout, self.progress.message()).await.map_err(|_| late())?;
        message.map_err(|status| failed(&status))?.ok_or_else(|| unavailable("the node has hung up".to_owned()))
    }
}

fn failed(status: &Status) -> Error {
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => {
            Error::NotDone { code: ErrorCode::Refused, message: status_text(status) }
        }
        Code::InvalidArgument => Error::Usage(status_text(status)),
        _ => unavailable(status_text(status)),
    }
}

fn unavailable(message: String) -> Error {
    Error::NotDone { code: ErrorCode::Unavailable, message }
}

fn late() -> Error {
    Error::NotDone { code: ErrorCode::DeadlineExceeded, message: "no answer in time".to_owned() }
}
