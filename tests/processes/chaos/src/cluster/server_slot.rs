//! A slot for a server. Its name, addresses and files remain the same when the process is restarted.

use crate::network::ServerAddress;
use faults::Control;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The kind of server in a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServerRole {
    Viewleader,
    Storaged,
}

impl ServerRole {
    pub(crate) fn program(self) -> &'static str {
        match self {
            ServerRole::Viewleader => "viewleader",
            ServerRole::Storaged => "storaged",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ServerSlot {
    /// `v1`, `v2`, … for viewleaders and `s1`, `s2`, … for storage nodes.
    pub(crate) name: String,
    pub(crate) role: ServerRole,
    pub(crate) server: ServerAddress,
    pub(crate) http: SocketAddr,
    pub(crate) data_dir: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) control: Control,
}

impl ServerSlot {
    pub(crate) fn new(name: String, role: ServerRole, server: ServerAddress, root: &Path) -> ServerSlot {
        ServerSlot {
            role,
            http: SocketAddr::new(server.address.ip(), HTTP_PORT),
            server,
            data_dir: root.join(&name),
            log: root.join(format!("{name}.log")),
            control: Control::new(root.join(format!("{name}.faults"))),
            name,
        }
    }

    /// The address that the server advertises.
    pub(crate) fn address(&self) -> String {
        self.server.proxy.to_string()
    }

    /// The arguments that both kinds of servers need.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![
            self.role.program().to_owned(),
            "--exit-with-parent".to_owned(),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen={}", self.server.address),
            format!("--advertise={}", self.address()),
            format!("--http={}", self.http),
        ];
        if self.role == ServerRole::Storaged {
            arguments.push(format!("--redis={}", SocketAddr::new(self.http.ip(), REDIS_PORT)));
        }
        arguments
    }
}

const HTTP_PORT: u16 = 7080;
/// Each server has an address of its own, so all can use the same ports.
pub(crate) const REDIS_PORT: u16 = 7079;
