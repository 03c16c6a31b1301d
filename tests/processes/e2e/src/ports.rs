//! Addresses for processes that tests start on their own.

use anyhow::Result;
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

/// Below the ports of outgoing connections, and apart from those of the playgrounds.
const PORTS: Range<u16> = 10_000..13_000;

/// An address that stays free while its process is down. Each call returns another one.
///
/// # Errors
/// If no port is free.
pub fn free_address() -> Result<String> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let width = PORTS.end - PORTS.start;
    let free = (0..width).find_map(|_| {
        let turn = u32::from(NEXT.fetch_add(1, Ordering::Relaxed)).wrapping_add(std::process::id().wrapping_mul(97));
        let port = PORTS.start + u16::try_from(turn % u32::from(width)).ok()?;
        // Tests in other processes do the same, so holding the UDP port keeps them away from the TCP port.
        Box::leak(Box::new(UdpSocket::bind(("127.0.0.1", port)).ok()?));
        TcpListener::bind(("127.0.0.1", port)).ok()?.local_addr().ok()
    });
    Ok(free.ok_or_else(|| anyhow::anyhow!("no port of {PORTS:?} is free"))?.to_string())
}
