//! Opens TCP ports. Addresses that other machines can reach require encryption or `--insecure`.

use crate::Error;
use std::io;
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// Listens on `address` (`host:port`; with port 0 the system chooses a port). `flag` is the command-line flag with the
/// address, for error messages.
///
/// # Errors
/// [`Error::NotLoopback`] if other machines could reach the address and it is not `open_to_all`; [`Error::PortInUse`],
/// [`Error::BadAddress`] or [`Error::Listen`].
pub async fn bind(address: &str, flag: &'static str, open_to_all: bool) -> Result<(TcpListener, SocketAddr), Error> {
    let bad = |reason: String| Error::BadAddress { address: address.to_owned(), flag, reason };
    let resolved: Vec<SocketAddr> =
        tokio::net::lookup_host(address).await.map_err(|error| bad(error.to_string()))?.collect();
    let first = *resolved.first().ok_or_else(|| bad("the name has no address".to_owned()))?;
    if !open_to_all && resolved.iter().any(|address| !address.ip().is_loopback()) {
        return Err(Error::NotLoopback { address: address.to_owned(), flag });
    }
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => Error::PortInUse { address: address.to_owned(), port: first.port(), flag },
        _ => Error::Listen { address: address.to_owned(), flag, source },
    };
    let listener = TcpListener::bind(resolved.as_slice()).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

/// Whether only this machine can reach these addresses. Invalid ones count as such: [`bind`] reports them.
pub(crate) async fn are_loopback(addresses: &[&str]) -> bool {
    for address in addresses {
        let resolved = tokio::net::lookup_host(address).await;
        if resolved.is_ok_and(|mut resolved| resolved.any(|address| !address.ip().is_loopback())) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against error messages that do not name the port and the flag.
    #[tokio::test]
    async fn the_error_for_a_used_port_names_port_and_flag() {
        let (_held, address) = bind("127.0.0.1:0", "--listen", false).await.unwrap();
        let error = bind(&address.to_string(), "--listen", false).await.unwrap_err().to_string();
        assert!(error.contains(&format!("port {} is in use", address.port())), "{error}");
        assert!(error.ends_with("--listen"), "{error}");
    }

    /// Guards against a server that is accidentally open to the network.
    #[tokio::test]
    async fn public_addresses_need_the_insecure_flag() {
        assert!(matches!(bind("0.0.0.0:0", "--listen", false).await, Err(Error::NotLoopback { .. })));
        assert!(bind("0.0.0.0:0", "--listen", true).await.is_ok());
    }

    /// Guards against a panic or a confusing message for an invalid address.
    #[tokio::test]
    async fn the_error_for_an_invalid_address_names_the_flag() {
        let error = bind("nonsense", "--http", false).await.unwrap_err().to_string();
        assert!(error.contains("--http"), "{error}");
    }
}
