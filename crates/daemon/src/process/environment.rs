//! The parts of the machine that a server depends on: the wall clock, the disk of its write-ahead log, its network address,
//! and its certificate.
//!
//! [`Environment::default`] is the real machine. Tests put another environment into a server's settings, for example
//! one whose clock jumps or whose disk fails.

use crate::process::agreed_clock::{AgreedClock, KnownClocks, WallClock};
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use tls::Credentials;
use types::ProtocolLevel;
use wal::{Files, RealFiles};
use wire::Connector;
use wire::connector::Dial;

/// The default of `--client-tunnels`.
pub const CLIENT_TUNNELS_DEFAULT: u16 = 512;

#[derive(Clone)]
pub struct Environment {
    /// The current date and time. It may jump forwards and backwards.
    pub wall_clock: WallClock,
    /// The wall clocks of other servers.
    pub known_clocks: KnownClocks,
    /// The file system that holds the write-ahead log.
    pub log_files: Arc<dyn Files>,
    /// The source address of connections to other servers. `None` lets the system choose.
    pub local_address: Option<IpAddr>,
    /// Opens those connections. `None`: the system.
    pub network: Option<Arc<dyn Dial>>,
    /// How many connections of clients this server passes on to other servers.
    pub client_tunnels: u16,
    /// `--hold-protocol-level`.
    pub hold_protocol_level: Option<ProtocolLevel>,
    /// Where this host's certificate is.
    pub host_identity: HostIdentity,
    /// The server's certificate, and whom it trusts. Empty in a cluster without encryption.
    pub credentials: Credentials,
    /// The flags that another start of this server needs: see [`flags_to_repeat`](crate::flags_to_repeat).
    pub flags: Vec<String>,
}

/// What the flags say about this host's identity.
#[derive(Clone, Debug, Default)]
pub struct HostIdentity {
    /// `--identity-dir`.
    pub directory: Option<PathBuf>,
    /// `--token-file`.
    pub token_file: Option<PathBuf>,
}

impl Environment {
    /// How the server connects to others.
    pub fn connector(&self) -> Connector {
        let connector = Connector::new(self.local_address, self.credentials.clone());
        match &self.network {
            Some(network) => connector.dialing(network.clone()),
            None => connector,
        }
    }

    /// The time of day for all decisions.
    pub fn agreed_clock(&self) -> AgreedClock {
        AgreedClock { wall_clock: self.wall_clock.clone(), known: self.known_clocks.clone() }
    }

    /// The wall clock in milliseconds since 1970; 0 for earlier dates. It may be wrong: see [`Environment::agreed_clock`].
    pub fn wall_clock_ms(&self) -> u64 {
        (self.wall_clock)().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
    }
}

impl Default for Environment {
    fn default() -> Environment {
        Environment {
            wall_clock: Arc::new(SystemTime::now),
            known_clocks: KnownClocks::default(),
            log_files: Arc::new(RealFiles),
            local_address: None,
            network: None,
            client_tunnels: CLIENT_TUNNELS_DEFAULT,
            hold_protocol_level: None,
            host_identity: HostIdentity::default(),
            credentials: Credentials::default(),
            flags: Vec::new(),
        }
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment").field("local_address", &self.local_address).finish_non_exhaustive()
    }
}
