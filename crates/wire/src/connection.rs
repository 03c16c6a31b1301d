//! Connections between processes: the settings shared by all clients and servers, and readable errors.

use std::error::Error;
use std::io;
use std::time::Duration;
use tonic::Status;
use tonic::transport::{Endpoint, Server};

/// For all steps together. [`Connector`](crate::Connector) has shorter limits for each.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// If the other end disappears without closing the connection, it is given up after interval plus timeout.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// On a client's thin line, a ping waits behind the data that was sent before it. Whoever must notice a silence sooner
/// watches the connection's [`Meter`](crate::Meter).
pub const PATIENT_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit for such a watcher.
pub const SILENCE_MAX: Duration = KEEP_ALIVE_INTERVAL.saturating_add(KEEP_ALIVE_TIMEOUT);
/// HTTP/2 flow control should not slow anything down: a window holds several batches. But a server that doesn't read from a
/// client for a while has to keep as much, for each connection.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// A client chooses its streams, so their windows bound its memory. This window only raises h2's limit on small unread frames, which
/// is half of it, at up to 256 bytes for each. So a stream that is not read stops, instead of closing its connection.
const CLIENT_CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// Calls and streams at a time on one connection. A client has one stream per node, and one per watch.
pub const STREAMS_MAX: u32 = 256;

/// A client endpoint for `HOST:PORT`. Callers may override its settings.
///
/// # Errors
/// One line that names the invalid address.
pub fn endpoint(address: &str) -> Result<Endpoint, String> {
    let is_valid = address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    let endpoint = is_valid.then(|| Endpoint::from_shared(format!("http://{address}")).ok()).flatten();
    let endpoint = endpoint.ok_or_else(|| format!("invalid address `{address}`; write it as HOST:PORT"))?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CLIENT_CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX))
}

/// Checks that `address` is a `HOST:PORT`.
///
/// # Errors
/// One line that names the invalid address.
pub fn check_address(address: &str) -> Result<(), String> {
    endpoint(address).map(|_| ())
}

/// A server whose settings fit those of [`endpoint`].
pub fn server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(PATIENT_KEEP_ALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
}

/// The innermost cause of an error: "connection refused" instead of "transport error".
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = cause.to_string();
    // The text is like "Connection refused (os error 111)".
    let text = text.split(" (os error").next().unwrap_or(&text).trim();
    if text.starts_with("peer closed connection without sending TLS") {
        return "the other side has closed the connection".to_owned();
    }
    // A server's own words, in an error of the HTTP/2 library.
    if let Some((_, words)) = text.split_once("(b\"") {
        return words.trim_end_matches("\")").to_owned();
    }
    match text.split_at_checked(1) {
        Some((first, rest)) => first.to_lowercase() + rest,
        None => text.to_owned(),
    }
}

/// The reason for a failed call, in one line.
pub fn status_text(status: &Status) -> String {
    match status.source() {
        Some(source) => root_cause(source),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => status.message().lines().next().unwrap_or_default().to_owned(),
    }
}

/// Whether the connection was accepted by something that does not speak HTTP/2.
pub fn speaks_another_protocol(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.any(|cause| cause.downcast_ref::<h2::Error>().is_some_and(|error| !error.is_io()))
}

/// Whether the connection was refused: the machine is up, but nothing listens on the port.
pub fn is_refused(error: &(dyn Error + 'static)) -> bool {
    io_kind(error) == Some(io::ErrorKind::ConnectionRefused)
}

/// Whether the name server, the machine or its server has not answered in time. It may only be slow, or far away.
pub fn is_timed_out(error: &(dyn Error + 'static)) -> bool {
    io_kind(error) == Some(io::ErrorKind::TimedOut)
}

/// Whether this side did not trust the server.
pub fn is_untrusted(error: &(dyn Error + 'static)) -> bool {
    io_kind(error) == Some(io::ErrorKind::PermissionDenied)
}

fn io_kind(error: &(dyn Error + 'static)) -> Option<io::ErrorKind> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return Some(error.kind());
        }
        cause = error.source();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against addresses that are accepted and then never connect.
    #[test]
    fn only_host_and_port_is_an_address() {
        for address in ["localhost:1", "10.0.0.1:65535", "[::1]:80"] {
            assert_eq!(check_address(address), Ok(()), "{address}");
        }
        for address in ["", "localhost", ":80", "host:", "host:65536", "host:x", "a b:1"] {
            assert!(check_address(address).is_err(), "{address}");
        }
    }

    /// Guards against errors that only say "transport error" or show an error number.
    #[test]
    fn errors_name_their_innermost_cause() {
        let refused = io::Error::from_raw_os_error(111);
        assert!(is_refused(&refused));
        assert_eq!(root_cause(&refused), "connection refused");
        assert_eq!(status_text(&Status::unavailable("gone\nmore")), "gone");
        assert_eq!(status_text(&Status::unavailable("")), Status::unavailable("").code().description());
    }

    /// Guards against a connection that is closed because its client pauses, while a stream brings many small messages.
    #[tokio::test]
    async fn a_stream_of_small_messages_can_stay_unread() {
        use tonic::codegen::{Body, Service, http};
        const COUNT: usize = 20_000;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut channel = endpoint(&listener.local_addr().unwrap().to_string()).unwrap().connect_lazy();
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
            while let Some(Ok((_, mut respond))) = connection.accept().await {
                let mut stream = respond.send_response(http::Response::new(()), false).unwrap();
                (1..=COUNT).for_each(|number| stream.send_data(vec![0; 10].into(), number == COUNT).unwrap());
            }
        });
        let mut call = async || {
            std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
            channel.call(http::Request::new(tonic::body::Body::empty())).await.unwrap().into_body()
        };
        // The streams take turns, so all of the first has arrived when the second ends.
        let (paused, other) = (call().await, call().await);
        for mut body in [other, paused] {
            let mut bytes = 0;
            while let Some(frame) =
                std::future::poll_fn(|context| std::pin::Pin::new(&mut body).poll_frame(context)).await
            {
                bytes += frame.unwrap().into_data().unwrap().len();
            }
            assert_eq!(bytes, 10 * COUNT);
        }
    }
}
