//! [`Scratch`]: the scratch memory of one storage node. It has nothing to do with the cluster's keys.

use crate::error::Error;
use std::time::Duration;
use tonic::transport::Channel;
use types::ErrorCode;
use types::access::Sender;
use wire::connection::{endpoint, status_text};
use wire::sender::signed;
use wire::v1::scratch_client::ScratchClient;
use wire::{Connector, v1};

/// A storage node, and the names and values that only its process knows.
#[derive(Clone, Debug)]
pub struct Scratch {
    address: String,
    client: ScratchClient<Channel>,
    sender: Sender,
}

impl Scratch {
    /// The node at `address`, a `HOST:PORT`. Connects when it is first used.
    ///
    /// # Errors
    /// [`Error::Usage`] if the address is invalid.
    pub fn at(address: &str, connector: &Connector, timeout: Duration) -> Result<Scratch, Error> {
        let endpoint = endpoint(address).map_err(Error::Usage)?.timeout(timeout);
        let client = ScratchClient::new(connector.connect_lazy(&endpoint));
        Ok(Scratch { address: address.to_owned(), client, sender: Sender::Unnamed })
    }

    /// Tells with each call whose it is.
    #[must_use]
    pub fn on_behalf_of(self, sender: Sender) -> Scratch {
        Scratch { sender, ..self }
    }

    /// Writes a text into the node's log.
    ///
    /// # Errors
    /// [`Error::NotDone`], like all methods.
    pub async fn print(&mut self, text: String) -> Result<(), Error> {
        let reply = self.client.print(signed(&self.sender, v1::PrintRequest { text })).await;
        reply.map(drop).map_err(|status| self.error(&status))
    }

    /// Sets a name.
    ///
    /// # Errors
    /// [`Error::NotDone`], also if the memory is full.
    pub async fn set(&mut self, name: String, value: String) -> Result<(), Error> {
        let reply = self.client.set(signed(&self.sender, v1::ScratchEntry { name, value })).await;
        reply.map(drop).map_err(|status| self.error(&status))
    }

    /// The value of a name.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn get(&mut self, name: String) -> Result<Option<String>, Error> {
        let reply = self.client.get(signed(&self.sender, v1::GetScratchRequest { name })).await;
        reply.map(|reply| reply.into_inner().value).map_err(|status| self.error(&status))
    }

    /// All names and values, in the order of the names.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn list(&mut self) -> Result<Vec<(String, String)>, Error> {
        let request = signed(&self.sender, v1::ListScratchRequest {});
        let reply = self.client.list(request).await.map_err(|status| self.error(&status))?;
        Ok(reply.into_inner().entries.into_iter().map(|entry| (entry.name, entry.value)).collect())
    }

    fn error(&self, status: &tonic::Status) -> Error {
        let code = match status.code() {
            tonic::Code::ResourceExhausted | tonic::Code::PermissionDenied => ErrorCode::Refused,
            _ => ErrorCode::Unavailable,
        };
        Error::NotDone { code, message: format!("{}: {}", self.address, status_text(status)) }
    }
}
