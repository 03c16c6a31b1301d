//! Connections to the other members that stay open between calls.

use crate::Network;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tls::Identity;
use tonic::transport::Channel;

/// Clones share the connections.
#[derive(Clone)]
pub(crate) struct MemberChannels {
    network: Arc<dyn Network>,
    open: Arc<Mutex<Open>>,
}

#[derive(Default)]
struct Open {
    /// The identity with which this member opened the channels.
    identity: Option<Identity>,
    channels: HashMap<String, Channel>,
}

impl MemberChannels {
    pub(crate) fn new(network: Arc<dyn Network>) -> MemberChannels {
        MemberChannels { network, open: Arc::default() }
    }

    pub(crate) fn network(&self) -> &Arc<dyn Network> {
        &self.network
    }

    /// The next call to this address gets a new connection.
    pub(crate) fn forget(&self, address: &str) {
        self.open.lock().channels.remove(address);
    }

    /// # Errors
    /// One line that names the invalid address.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, String> {
        let mut open = self.open.lock();
        // A new member uses its host's certificate until it has its own, and a host may not forward the requests of users.
        let identity = self.network.identity();
        if open.identity != identity {
            *open = Open { identity, channels: HashMap::new() };
        }
        if let Some(channel) = open.channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.network.channel(address)?;
        open.channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::HostNetwork;

    /// Records the identity with which each channel was opened.
    struct Recorder {
        identity: Mutex<Identity>,
        opened: Mutex<Vec<Identity>>,
    }

    impl Network for Recorder {
        fn channel(&self, address: &str) -> Result<Channel, String> {
            self.opened.lock().extend(self.identity());
            HostNetwork::default().channel(address)
        }

        fn identity(&self) -> Option<Identity> {
            Some(self.identity.lock().clone())
        }
    }

    /// Guards against a new member that forwards a request before it has its certificate. The leader would refuse all later
    /// requests on that connection.
    #[tokio::test]
    async fn a_new_identity_gets_new_connections() {
        let identities = [Identity::Host("new".to_owned()), Identity::Viewleader(4)];
        let network = Arc::new(Recorder { identity: Mutex::new(identities[0].clone()), opened: Mutex::default() });
        let channels = MemberChannels::new(network.clone());
        for identity in &identities {
            *network.identity.lock() = identity.clone();
            for _ in 0..2 {
                channels.channel("127.0.0.1:1").unwrap();
            }
        }
        assert_eq!(*network.opened.lock(), identities);
    }
}
