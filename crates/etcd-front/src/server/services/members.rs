//! What a front tells clients about "the members of the cluster". Fronts don't know each other, so the operator names them.

use crate::api::Member;

#[derive(Debug)]
pub struct Members {
    /// `HOST:PORT` of the namespace's fronts, beginning with this one. May be empty.
    addresses: Vec<String>,
    own_id: u64,
}

fn id_of(address: &str) -> u64 {
    u64::from(crc32c::crc32c(address.as_bytes())) + 1
}

fn has_port(entry: &str) -> bool {
    entry.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

impl Members {
    /// The host of an entry as a certificate names it: without a port and without brackets.
    pub(crate) fn host_of(entry: &str) -> &str {
        let host = match entry.rsplit_once(':') {
            Some((host, _)) if has_port(entry) => host,
            _ => entry,
        };
        host.trim_matches(['[', ']'])
    }

    /// An entry of `advertised` without a port has that of `listen`.
    pub fn new(advertised: &[String], listen: std::net::SocketAddr) -> Members {
        let with_port =
            |entry: &String| if has_port(entry) { entry.clone() } else { format!("{entry}:{}", listen.port()) };
        let mut addresses: Vec<String> = Vec::new();
        for address in advertised.iter().map(with_port) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        Members { own_id: id_of(addresses.first().unwrap_or(&listen.to_string())), addresses }
    }

    pub(crate) fn own_address(&self) -> Option<&str> {
        self.addresses.first().map(String::as_str)
    }

    pub(crate) fn own_id(&self) -> u64 {
        self.own_id
    }

    /// Without advertised addresses, the only member is at the address that the client has `used`.
    pub(crate) fn list(&self, used: &str, is_encrypted: bool) -> Vec<Member> {
        let scheme = if is_encrypted { "https" } else { "http" };
        let member = |id, address: &str| Member {
            id,
            name: address.to_owned(),
            peer_ur_ls: Vec::new(),
            client_ur_ls: vec![format!("{scheme}://{address}")],
        };
        if self.addresses.is_empty() {
            return vec![member(self.own_id, used)];
        }
        self.addresses.iter().map(|address| member(id_of(address), address)).collect()
    }
}
