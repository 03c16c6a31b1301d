//! etcd: three members with its defaults. They fsync each write before they acknowledge it.

use super::server::{Server, free_addresses};
use anyhow::Result;
use std::path::Path;

pub(super) const SETTING: &str = "three members";

/// etcd refuses writes when its database is larger. It keeps old versions of all keys.
const DATABASE_BYTES_MAX: &str = "8589934592";

/// Returns the members, and where clients reach them.
pub(super) fn start(program: &Path, data: &Path) -> Result<(Vec<Server>, Vec<String>)> {
    let addresses = free_addresses(6)?;
    let (clients, peers) = addresses.split_at(3);
    let members: Vec<String> = (1..).zip(peers).map(|(number, peer)| format!("m{number}=http://{peer}")).collect();
    let members = members.join(",");
    let mut servers = Vec::new();
    for (number, (client, peer)) in (1..).zip(clients.iter().zip(peers)) {
        let (name, client, peer) = (format!("m{number}"), format!("http://{client}"), format!("http://{peer}"));
        let directory = data.join(&name).to_string_lossy().into_owned();
        let flags: [(&str, &str); 8] = [
            ("--name", &name),
            ("--data-dir", &directory),
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &peer),
            ("--initial-advertise-peer-urls", &peer),
            ("--initial-cluster", &members),
            ("--quota-backend-bytes", DATABASE_BYTES_MAX),
        ];
        let arguments: Vec<&str> = flags.iter().flat_map(|(flag, value)| [*flag, *value]).collect();
        servers.push(Server::start(program, &arguments, &data.join(format!("{name}.log")))?);
    }
    Ok((servers, clients.to_vec()))
}
