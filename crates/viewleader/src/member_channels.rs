//! Connections to the other members that stay open between calls.

use crate::Network;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use tonic::transport::Channel;

/// Clones share the connections.
#[derive(Clone)]
pub(crate) struct MemberChannels {
    network: Arc<dyn Network>,
    channels: Arc<Mutex<HashMap<String, Channel>>>,
}

impl MemberChannels {
    pub(crate) fn new(network: Arc<dyn Network>) -> MemberChannels {
        MemberChannels { network, channels: Arc::default() }
    }

    pub(crate) fn network(&self) -> &Arc<dyn Network> {
        &self.network
    }

    /// The next call to this address gets a new connection.
    pub(crate) fn forget(&self, address: &str) {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner).remove(address);
    }

    /// # Errors
    /// One line that names the invalid address.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, String> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.network.channel(address)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
