//! Who this member is, and which data directories the other members have. Stored in a small file, `member.json`.
//!
//! Founders of a group have the position of their address in the sorted `--peers` as their member ID. Members that join
//! later get their ID from the group.
//!
//! Every data directory also has a random ID of its own. When two members meet for the first time, each writes down the
//! other's directory ID. A member that lost its directory, and with it its votes, starts with a new one. The others
//! notice that, and refuse to let it vote a second time.

use crate::{Config, Error};
use daemon::DataDirectory;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::ClusterId;
use types::view::unknown_address;

pub(crate) const FILE: &str = "member.json";
const FORMAT: u32 = 1;

/// A member's ID within its group, counted from 1. Never reused.
pub(crate) type MemberId = u64;

/// The random ID of a data directory. 0 means none.
pub(crate) type DirectoryId = u64;

/// The content of the file. The names are part of the format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Stored {
    format: u32,
    /// 0 until the group has admitted this directory.
    member: MemberId,
    directory: DirectoryId,
    /// The founders of the group; empty if this member joined later.
    peers: Vec<String>,
    /// Whether this member has a log. From then on, `peers` can't change.
    begun: bool,
    /// The data directory of each other member at the first contact.
    met: BTreeMap<MemberId, DirectoryId>,
    /// This member's address, if it joined later or has moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    /// The cluster's ID in hexadecimal, once it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    /// The last known addresses of all members.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    members: BTreeMap<MemberId, String>,
    /// Whether the group has removed this member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    removed: bool,
    /// The addresses that members have announced after `--addresses-changed`. They override all other addresses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    moved: BTreeMap<MemberId, String>,
    /// The list of all members that came with `--addresses-changed`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moved_peers: Vec<String>,
}

/// This member's identity. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    directory: Arc<DataDirectory>,
    // These never change while the process runs.
    member: MemberId,
    directory_id: DirectoryId,
    address: Arc<str>,
    founders: Arc<Vec<String>>,
    stored: Arc<Mutex<Stored>>,
}

/// A data directory that has no member ID yet. The group has to admit it.
#[derive(Debug)]
pub(crate) struct Candidate {
    directory: Arc<DataDirectory>,
    stored: Stored,
}

#[derive(Debug)]
pub(crate) enum Opened {
    Member(Identity),
    Candidate(Candidate),
}

/// Reads the identity of a data directory, or creates one for a new directory. The settings must be validated.
///
/// # Errors
/// - [`Error::PeersChanged`] or [`Error::AddressChanged`] if the directory belongs to another group or member.
/// - [`Error::Removed`] if the group has removed its member.
/// - [`Error::Identity`] or [`Error::Daemon`] if the file is damaged or can't be written.
pub(crate) fn open(directory: Arc<DataDirectory>, config: &Config) -> Result<Opened, Error> {
    let before = directory.read_small(FILE)?;
    let stored = match &before {
        Some(bytes) => read(&directory, bytes)?,
        None => Stored::new()?,
    };
    let has_joined = stored.member != 0 && stored.peers.is_empty();
    let stored = if config.addresses_changed {
        stored.moved(&directory, config)?
    } else if has_joined || stored.begun || !stored.met.is_empty() {
        check_same(&directory, &stored, config)?;
        stored
    } else if !config.join.is_empty() {
        let stored = Stored { member: 0, peers: Vec::new(), address: Some(config.advertise.clone()), ..stored };
        write(&directory, before.as_deref(), &stored)?;
        return Ok(Opened::Candidate(Candidate { directory, stored }));
    } else if config.peers.is_empty() && stored.address.is_some() {
        return Err(Error::Setting(format!(
            "the data directory {} was started with --join but not admitted to the group yet; use --join again",
            directory.path().display()
        )));
    } else {
        // The directory is new, or it was started before with a wrong list and nothing has happened since.
        let alone = vec![config.advertise.clone()];
        let peers = if config.peers.is_empty() { alone } else { config.peers.clone() };
        let member = founder_id(&peers, &config.advertise)?;
        Stored { member, peers, address: None, ..stored }
    };
    write(&directory, before.as_deref(), &stored)?;
    Ok(Opened::Member(Identity::new(directory, stored)))
}

/// The identity of a member that has run before and is stopped.
///
/// # Errors
/// [`Error::Setting`] if the directory has no such member; otherwise as [`open`].
pub(crate) fn of_stopped(directory: Arc<DataDirectory>) -> Result<Identity, Error> {
    let stored = directory.read_small(FILE)?.map(|bytes| read(&directory, &bytes)).transpose()?;
    let stored = stored.filter(|stored| stored.member != 0).ok_or_else(|| {
        let path = directory.path().display();
        Error::Setting(format!("{path} is not the data directory of a viewleader that has run; check the path"))
    })?;
    Ok(Identity::new(directory, stored))
}

fn read(directory: &DataDirectory, bytes: &[u8]) -> Result<Stored, Error> {
    let damaged = |reason: String| Error::Identity { reason, path: directory.path().join(FILE) };
    let stored: Stored = serde_json::from_slice(bytes).map_err(|error| damaged(error.to_string()))?;
    if stored.format > FORMAT {
        return Err(daemon::Error::NewerFormat {
            path: directory.path().join(FILE),
            found: stored.format,
            known: FORMAT,
        }
        .into());
    }
    if stored.cluster.as_ref().is_some_and(|digits| u128::from_str_radix(digits, 16).is_err()) {
        return Err(damaged("invalid cluster ID".into()));
    }
    if stored.removed {
        return Err(Error::Removed { member: stored.member, reporter: "its own data directory".into() });
    }
    Ok(stored)
}

fn random_directory_id() -> Result<DirectoryId, Error> {
    getrandom::u64().map(|id| id.max(1)).map_err(|error| Error::Random(error.to_string()))
}

fn founder_id(peers: &[String], advertise: &str) -> Result<MemberId, Error> {
    let position = peers.iter().position(|peer| peer == advertise);
    let position = position.ok_or_else(|| Error::Setting(format!("--advertise {advertise} is not in --peers")))?;
    Ok(position as MemberId + 1)
}

/// A directory that has taken part in a group keeps its identity. It needs no `--peers` any more, but if there are
/// some, they must be the original ones, or those of the last move.
fn check_same(directory: &DataDirectory, stored: &Stored, config: &Config) -> Result<(), Error> {
    let is_founders_list =
        config.peers == stored.peers && founder_id(&config.peers, &config.advertise).ok() == Some(stored.member);
    if !config.peers.is_empty() && !is_founders_list && config.peers != stored.moved_peers {
        return Err(Error::PeersChanged {
            path: directory.path().to_owned(),
            stored: stored.peers.join(","),
            member: stored.member,
        });
    }
    if stored.own_address() != config.advertise {
        return Err(Error::AddressChanged {
            path: directory.path().to_owned(),
            member: stored.member,
            address: stored.own_address().to_owned(),
            advertise: config.advertise.clone(),
        });
    }
    Ok(())
}

/// Writes the file durably, unless it already has this content.
fn write(directory: &DataDirectory, before: Option<&[u8]>, stored: &Stored) -> Result<(), Error> {
    let bytes = serde_json::to_vec_pretty(stored)
        .map_err(|error| Error::Identity { reason: error.to_string(), path: directory.path().join(FILE) })?;
    if before != Some(&bytes) {
        directory.write_small(FILE, &bytes)?;
    }
    Ok(())
}

impl Stored {
    fn new() -> Result<Stored, Error> {
        Ok(Stored { format: FORMAT, directory: random_directory_id()?, ..Stored::default() })
    }

    /// Applies `--addresses-changed`: the addresses in the settings replace the stored ones.
    fn moved(mut self, directory: &DataDirectory, config: &Config) -> Result<Stored, Error> {
        if !self.begun {
            return Err(Error::Setting(format!(
                "--addresses-changed is for a member of a group, but {} is new; check --data-dir, or leave the flag out",
                directory.path().display()
            )));
        }
        let (listed, members) = ([&config.peers[..], &config.join].concat(), self.members());
        let others = listed.iter().filter(|address| **address != config.advertise).count();
        if others < members.len() / 2 {
            return Err(Error::Setting(format!(
                "--addresses-changed needs the present addresses of the group's {} members; list them in --peers or --join",
                members.len()
            )));
        }
        if self.own_address() != config.advertise || self.moved_peers != listed {
            // P39 (an address is no identity): if this directory is a copy, the original answers at the old addresses.
            for (member, address) in members {
                if !listed.contains(self.moved.get(&member).unwrap_or(&address)) {
                    self.moved.insert(member, unknown_address(&format!("viewleader-{member}")));
                }
            }
        }
        self.address = Some(config.advertise.clone());
        self.moved.insert(self.member, config.advertise.clone());
        self.moved_peers = listed;
        Ok(self)
    }

    fn members(&self) -> BTreeMap<MemberId, String> {
        if self.members.is_empty() { (1..).zip(self.peers.iter().cloned()).collect() } else { self.members.clone() }
    }

    fn own_address(&self) -> &str {
        let founders_address = || self.peers.get((self.member as usize).checked_sub(1)?).map(String::as_str);
        self.address.as_deref().or_else(founders_address).unwrap_or_default()
    }
}

impl Candidate {
    /// A new identity for an empty directory. Nothing is written yet.
    pub(crate) fn new(directory: Arc<DataDirectory>, address: &str) -> Result<Candidate, Error> {
        Ok(Candidate { directory, stored: Stored { address: Some(address.to_owned()), ..Stored::new()? } })
    }

    pub(crate) fn directory_id(&self) -> DirectoryId {
        self.stored.directory
    }

    /// Records durably that the group has admitted this directory.
    ///
    /// # Errors
    /// [`Error::Daemon`].
    pub(crate) fn admitted(
        self,
        member: MemberId,
        cluster: ClusterId,
        members: BTreeMap<MemberId, String>,
    ) -> Result<Identity, Error> {
        let stored = Stored { member, cluster: Some(cluster.to_string()), members, ..self.stored };
        write(&self.directory, None, &stored)?;
        Ok(Identity::new(self.directory, stored))
    }
}

/// All `set_` methods write durably before they return. They fail with [`Error::Daemon`] if that is not possible.
impl Identity {
    fn new(directory: Arc<DataDirectory>, stored: Stored) -> Identity {
        Identity {
            directory,
            member: stored.member,
            directory_id: stored.directory,
            address: stored.own_address().into(),
            founders: Arc::new(stored.peers.clone()),
            stored: Arc::new(Mutex::new(stored)),
        }
    }

    pub(crate) fn member(&self) -> MemberId {
        self.member
    }

    pub(crate) fn directory_id(&self) -> DirectoryId {
        self.directory_id
    }

    /// This member's address.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// The addresses of the group's founders in the order of their IDs; empty if this member joined later.
    pub(crate) fn founders(&self) -> &[String] {
        &self.founders
    }

    pub(crate) fn other_founders(&self) -> impl Iterator<Item = (MemberId, &str)> {
        (1..).zip(self.founders.iter().map(String::as_str)).filter(|(member, _)| *member != self.member)
    }

    /// The last known addresses of all members.
    pub(crate) fn members(&self) -> BTreeMap<MemberId, String> {
        self.stored.lock().members()
    }

    pub(crate) fn set_members(&self, members: BTreeMap<MemberId, String>) -> Result<(), Error> {
        self.change(|stored| stored.members = members)
    }

    /// The address that a member has announced after a move, if any.
    pub(crate) fn moved_to(&self, member: MemberId) -> Option<String> {
        self.stored.lock().moved.get(&member).cloned()
    }

    pub(crate) fn set_moved(&self, member: MemberId, address: String) -> Result<(), Error> {
        self.change(|stored| drop(stored.moved.insert(member, address)))
    }

    /// Where to look for the other members after a move. May be empty.
    pub(crate) fn moved_peers(&self) -> Vec<String> {
        self.stored.lock().moved_peers.clone()
    }

    /// The cluster; [`ClusterId::NONE`] until it is known.
    pub(crate) fn cluster(&self) -> ClusterId {
        let digits = self.stored.lock().cluster.clone();
        let number = digits.and_then(|digits| u128::from_str_radix(&digits, 16).ok());
        number.map_or(ClusterId::NONE, ClusterId)
    }

    pub(crate) fn set_cluster(&self, cluster: ClusterId) -> Result<(), Error> {
        self.change(|stored| stored.cluster = Some(cluster.to_string()))
    }

    /// The data directory that another member had at the first contact.
    pub(crate) fn met(&self, member: MemberId) -> Option<DirectoryId> {
        self.stored.lock().met.get(&member).copied()
    }

    /// Records another member's data directory at the first contact, durably. Later, checks that it is still the same.
    ///
    /// # Errors
    /// [`Error::UnknownDirectory`] if it has changed; [`Error::Daemon`].
    pub(crate) fn meet(&self, member: MemberId, directory_id: DirectoryId) -> Result<(), Error> {
        match self.met(member) {
            Some(known) if known == directory_id => Ok(()),
            Some(_) => Err(Error::UnknownDirectory { member }),
            None => self.change(|stored| {
                stored.met.entry(member).or_insert(directory_id);
            }),
        }
    }

    /// Whether this member has a log.
    pub(crate) fn has_begun(&self) -> bool {
        self.stored.lock().begun
    }

    pub(crate) fn set_begun(&self) -> Result<(), Error> {
        self.change(|stored| stored.begun = true)
    }

    /// Records that the group has removed this member, so the data directory can't be used any more.
    pub(crate) fn set_removed(&self) -> Result<(), Error> {
        self.change(|stored| stored.removed = true)
    }

    fn change(&self, edit: impl FnOnce(&mut Stored)) -> Result<(), Error> {
        let mut stored = self.stored.lock();
        let mut changed = stored.clone();
        edit(&mut changed);
        if changed != *stored {
            write(&self.directory, None, &changed)?;
            *stored = changed;
        }
        Ok(())
    }
}
