//! Opens TCP ports. Addresses that other machines can reach require encryption or `--insecure`.

use crate::Error;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;

const PROBE_AFTER: Duration = Duration::from_secs(10);
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// An idle connection survives a network outage of this length.
const OUTAGE_MAX: Duration = Duration::from_secs(120);

/// What a protocol sends on a connection that has nothing to do.
#[derive(Clone, Copy, Debug)]
pub enum WhenIdle {
    Silent,
    SendsHeartbeats,
}

impl WhenIdle {
    /// How long a client may acknowledge nothing. If its connection ends during an outage, the client never learns that, and one
    /// that only listens waits for ever.
    pub fn patience(self) -> Duration {
        match self {
            WhenIdle::Silent => OUTAGE_MAX + Duration::from_secs(60),
            // TCP doubles the pause before it sends lost data again. So the first copy after an outage can take as long again.
            WhenIdle::SendsHeartbeats => 2 * OUTAGE_MAX + Duration::from_secs(30),
        }
    }
}

/// Listens on `address` (`host:port`; with port 0 the system chooses a port). `flag` is the command-line flag with the
/// address, for error messages.
///
/// # Errors
/// [`Error::NotLoopback`] if other machines could reach the address and it is not `open_to_all`; [`Error::PortInUse`],
/// [`Error::BadAddress`], [`Error::LookUp`] or [`Error::Listen`].
pub async fn bind(
    address: &str,
    flag: &'static str,
    open_to_all: bool,
    when_idle: WhenIdle,
) -> Result<(TcpListener, SocketAddr), Error> {
    let bad = |reason: String| Error::BadAddress { address: address.to_owned(), flag, reason };
    let resolved = look_up(address).await?.map_err(bad)?;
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
    end_vanished_clients(&listener, when_idle.patience()).map_err(failed)?;
    Ok((listener, bound))
}

/// A connection ends when its client has acknowledged neither probes nor data for this long. The first unacknowledged data starts that
/// count again. Connections inherit these options from their listener.
///
/// Linux applies the same limit to a client that reads nothing. So it is above the servers' own limit for those, which they log.
fn end_vanished_clients(listener: &TcpListener, patience: Duration) -> io::Result<()> {
    let probes = (patience - PROBE_AFTER).div_duration_f32(PROBE_EVERY) as u32;
    let socket = SockRef::from(listener);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_EVERY).with_retries(probes),
    )?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(patience))?;
    Ok(())
}

/// Whether only this machine can reach these addresses. Invalid ones count as such: [`bind`] reports them.
///
/// # Errors
/// [`Error::LookUp`].
pub(crate) async fn are_loopback(addresses: &[&str]) -> Result<bool, Error> {
    for address in addresses {
        if look_up(address).await?.is_ok_and(|resolved| resolved.iter().any(|address| !address.ip().is_loopback())) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The inner error says why `address` is no `HOST:PORT`. A failed look-up may succeed at the next start.
async fn look_up(address: &str) -> Result<Result<Vec<SocketAddr>, String>, Error> {
    match tokio::net::lookup_host(address).await {
        Ok(resolved) => Ok(Ok(resolved.collect())),
        Err(error) if wire::connection::check_address(address).is_err() => Ok(Err(error.to_string())),
        Err(source) => Err(Error::LookUp { address: address.to_owned(), source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against error messages that do not name the port and the flag.
    #[tokio::test]
    async fn the_error_for_a_used_port_names_port_and_flag() {
        let (_held, address) = bind("127.0.0.1:0", "--listen", false, WhenIdle::Silent).await.unwrap();
        let error = bind(&address.to_string(), "--listen", false, WhenIdle::Silent).await.unwrap_err().to_string();
        assert!(error.contains(&format!("port {} is in use", address.port())), "{error}");
        assert!(error.ends_with("--listen"), "{error}");
    }

    /// Guards against connections of vanished clients that stay for hours, and against connections that end during an outage.
    /// `tests/run/long.sh outage` tries a real one.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn accepted_connections_outlast_an_outage_but_not_much_more() {
        for (when_idle, seconds) in [(WhenIdle::Silent, 140..=180), (WhenIdle::SendsHeartbeats, 250..=270)] {
            let (listener, address) = bind("127.0.0.1:0", "--listen", false, when_idle).await.unwrap();
            let _client = std::net::TcpStream::connect(address).unwrap();
            let (accepted, _) = listener.accept().await.unwrap();
            let socket = SockRef::from(&accepted);
            assert!(socket.keepalive().unwrap() && socket.tcp_keepalive_time().unwrap() == PROBE_AFTER);
            assert!(seconds.contains(&socket.tcp_user_timeout().unwrap().unwrap().as_secs()), "{when_idle:?}");
        }
    }

    /// Guards against a server that is accidentally open to the network.
    #[tokio::test]
    async fn public_addresses_need_the_insecure_flag() {
        assert!(matches!(bind("0.0.0.0:0", "--listen", false, WhenIdle::Silent).await, Err(Error::NotLoopback { .. })));
        assert!(bind("0.0.0.0:0", "--listen", true, WhenIdle::Silent).await.is_ok());
    }

    /// Guards against a panic or a confusing message for an invalid address.
    #[tokio::test]
    async fn the_error_for_an_invalid_address_names_the_flag() {
        let error = bind("nonsense", "--http", false, WhenIdle::Silent).await.unwrap_err().to_string();
        assert!(error.contains("--http"), "{error}");
    }
}
