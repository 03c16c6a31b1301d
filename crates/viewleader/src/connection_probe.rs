//! Checks whether a server listens at an address. P19 (failover): a refused connection proves that a node is
//! dead.

use crate::Network;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A process that is being killed closes its listening port a moment after its connections, so one attempt is not enough.
const ATTEMPTS: usize = 4;
const PAUSE: Duration = Duration::from_millis(10);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Whether connections to `address` are refused, so no server listens there. Any other result, including a timeout, proves nothing.
pub(crate) async fn is_refused(network: &dyn Network, address: &str) -> bool {
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            sleep(PAUSE).await;
        }
        match timeout(CONNECT_TIMEOUT, network.try_connect(address)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
            Ok(_) => {}
            Err(_) => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HostNetwork;
    use tokio::net::TcpListener;

    /// Guards against taking a closed port for an open one, and the other way round.
    #[tokio::test]
    async fn only_a_closed_port_is_refused() {
        let network = HostNetwork::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert!(!is_refused(&network, &address).await);
        drop(listener);
        assert!(is_refused(&network, &address).await);
        assert!(!is_refused(&network, "not an address").await);
    }
}
