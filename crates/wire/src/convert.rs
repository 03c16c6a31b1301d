//! Converts the messages about views, nodes and log entries to domain types and back.

use crate::v1;
use bytes::Bytes;
use std::sync::Arc;
use types::{
    ClusterId, Configuration, Duty, EndedGrants, Entry, EntryId, Epoch, ErrorCode, FencingToken, Incarnation, NodeId,
    NodeInfo, PartitionCount, PartitionId, ProtocolLevel, Seq, StartedBy, Term, View, ViewDelta,
};

/// A message that breaks the protocol. The text explains the mistake.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub String);

pub(crate) fn malformed(reason: impl Into<String>) -> Malformed {
    Malformed(reason.into())
}

pub fn cluster_to_wire(cluster: ClusterId) -> Bytes {
    Bytes::copy_from_slice(&cluster.0.to_be_bytes())
}

/// The numbers of these nodes.
pub fn nodes_to_wire<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<u64> {
    nodes.into_iter().map(|node| node.0).collect()
}

/// An empty field means [`ClusterId::NONE`].
///
/// # Errors
/// [`Malformed`] unless the field has 16 bytes or none.
pub fn cluster_from_wire(bytes: &[u8]) -> Result<ClusterId, Malformed> {
    if bytes.is_empty() {
        return Ok(ClusterId::NONE);
    }
    let bytes: [u8; 16] = bytes.try_into().map_err(|_| malformed("a cluster ID must have 16 bytes"))?;
    Ok(ClusterId(u128::from_be_bytes(bytes)))
}

pub fn error(code: ErrorCode, message: impl Into<String>) -> v1::Error {
    v1::Error { code: code.number(), message: message.into() }
}

impl From<types::LogMark> for v1::LogMark {
    fn from(mark: types::LogMark) -> v1::LogMark {
        v1::LogMark { incarnation: mark.start.0, position: mark.position }
    }
}

impl From<v1::LogMark> for types::LogMark {
    fn from(mark: v1::LogMark) -> types::LogMark {
        types::LogMark { start: Incarnation(mark.incarnation), position: mark.position }
    }
}

impl From<StartedBy> for v1::StartedBy {
    fn from(started_by: StartedBy) -> Self {
        match started_by {
            StartedBy::Unknown => v1::StartedBy::default(),
            StartedBy::Systemd => v1::StartedBy { systemd: true, ..v1::StartedBy::default() },
            StartedBy::Command { data_dir } => v1::StartedBy { data_dir, ..v1::StartedBy::default() },
        }
    }
}

/// The longest path that Linux knows.
const PATH_BYTES_MAX: usize = 4096;

/// What makes no sense counts as unknown: operators are then told less.
impl From<v1::StartedBy> for StartedBy {
    fn from(started_by: v1::StartedBy) -> Self {
        let v1::StartedBy { systemd, data_dir, .. } = started_by;
        let is_path =
            data_dir.starts_with('/') && data_dir.len() <= PATH_BYTES_MAX && !data_dir.contains(char::is_control);
        match systemd {
            true => StartedBy::Systemd,
            false if is_path => StartedBy::Command { data_dir },
            false => StartedBy::Unknown,
        }
    }
}

/// How a server was started, and with which flags. Flags that make no sense make all of it unknown, because a command
/// without them would start another kind of server.
pub fn start_from_wire(mut started_by: v1::StartedBy) -> (StartedBy, Vec<String>) {
    let flags = std::mem::take(&mut started_by.flags);
    let is_flag = |flag: &String| flag.starts_with("--") && !flag.contains(char::is_control);
    match flags.iter().all(is_flag) && flags.iter().map(String::len).sum::<usize>() <= PATH_BYTES_MAX {
        true => (started_by.into(), flags),
        false => (StartedBy::Unknown, Vec::new()),
    }
}

impl From<EntryId> for v1::EntryId {
    fn from(id: EntryId) -> Self {
        v1::EntryId { term: id.term.0, seq: id.seq.0 }
    }
}

impl From<v1::EntryId> for EntryId {
    fn from(id: v1::EntryId) -> Self {
        EntryId { term: Term(id.term), seq: Seq(id.seq) }
    }
}

/// # Errors
/// [`Malformed`] if the field is absent.
pub fn required<T>(field: Option<T>, name: &str) -> Result<T, Malformed> {
    field.ok_or_else(|| malformed(format!("{name} is missing")))
}

/// Entries without their seqs; the receiver counts them again.
pub fn entries_to_wire(entries: impl IntoIterator<Item = Entry>) -> Vec<v1::LogEntry> {
    entries.into_iter().map(|e| v1::LogEntry { term: e.id.term.0, payload: e.payload }).collect()
}

/// Numbers the entries, which follow `prev`. Payloads are not decoded here.
///
/// # Errors
/// [`Malformed`] if a term is lower than the one before.
pub fn entries_from_wire(prev: EntryId, entries: Vec<v1::LogEntry>) -> Result<Vec<Entry>, Malformed> {
    let mut last = prev;
    entries
        .into_iter()
        .map(|entry| {
            let id = EntryId { term: Term(entry.term), seq: last.seq.next() };
            if id.term < last.term {
                return Err(malformed(format!("entry {id:?} follows {last:?}, but terms never decrease in a log")));
            }
            last = id;
            Ok(Entry { id, payload: entry.payload })
        })
        .collect()
}

impl From<&Configuration> for v1::Configuration {
    fn from(c: &Configuration) -> Self {
        v1::Configuration {
            term: c.term.0,
            replicas: c.replicas.iter().map(|n| n.0).collect(),
            learner: c.learner.map_or(0, |n| n.0),
            prior: c.prior.iter().map(|n| n.0).collect(),
        }
    }
}

impl TryFrom<v1::Configuration> for Configuration {
    type Error = Malformed;

    fn try_from(c: v1::Configuration) -> Result<Self, Malformed> {
        let nodes = |list: Vec<u64>, name: &str| {
            let nodes: Vec<NodeId> = list.into_iter().map(NodeId).collect();
            let distinct: std::collections::BTreeSet<_> = nodes.iter().collect();
            if distinct.len() != nodes.len() || nodes.contains(&NodeId(0)) {
                return Err(malformed(format!("`{name}` lists a node twice, or contains a 0")));
            }
            Ok(nodes)
        };
        let replicas = nodes(c.replicas, "replicas")?;
        if replicas.is_empty() {
            return Err(malformed("a configuration has no replicas"));
        }
        Ok(Configuration {
            term: Term(c.term),
            replicas,
            learner: (c.learner != 0).then_some(NodeId(c.learner)),
            prior: nodes(c.prior, "prior")?,
        })
    }
}

impl From<&NodeInfo> for v1::Node {
    fn from(n: &NodeInfo) -> Self {
        v1::Node {
            id: n.id.0,
            address: n.address.clone(),
            http_address: n.http_address.clone(),
            zone: n.zone.clone(),
            weight: n.weight,
            incarnation: n.incarnation.0,
            accepted_at: n.accepted_at.0,
            alive: n.alive,
            duty: n.duty.number(),
        }
    }
}

impl TryFrom<v1::Node> for NodeInfo {
    type Error = Malformed;

    fn try_from(n: v1::Node) -> Result<Self, Malformed> {
        if n.id == 0 || n.address.is_empty() {
            return Err(malformed("a node has no ID or no address"));
        }
        Ok(NodeInfo {
            id: NodeId(n.id),
            address: n.address,
            http_address: n.http_address,
            zone: n.zone,
            weight: n.weight,
            incarnation: Incarnation(n.incarnation),
            accepted_at: Epoch(n.accepted_at),
            alive: n.alive,
            duty: Duty::from_number(n.duty).ok_or_else(|| malformed("a node has an unknown duty"))?,
        })
    }
}

impl From<&View> for v1::View {
    fn from(v: &View) -> Self {
        v1::View {
            cluster: cluster_to_wire(v.cluster),
            epoch: v.epoch.0,
            partition_count: v.partition_count.into(),
            replication: u32::from(v.replication),
            nodes: v.nodes.values().map(Into::into).collect(),
            configurations: v.configurations.iter().map(|c| c.as_ref().into()).collect(),
            fill_bytes_per_second: v.fill_bytes_per_second,
            protocol_level: v.level.0,
        }
    }
}

impl TryFrom<v1::View> for View {
    type Error = Malformed;

    fn try_from(v: v1::View) -> Result<Self, Malformed> {
        let partition_count = PartitionCount::try_from(v.partition_count).map_err(malformed)?;
        let replication = u8::try_from(v.replication).map_err(|_| malformed("the replication factor is above 255"))?;
        let mut view = View::new(cluster_from_wire(&v.cluster)?, partition_count, replication);
        view.epoch = Epoch(v.epoch);
        view.fill_bytes_per_second = v.fill_bytes_per_second;
        view.level = ProtocolLevel(v.protocol_level);
        for node in v.nodes {
            let node = NodeInfo::try_from(node)?;
            view.nodes.insert(node.id, node);
        }
        if !v.configurations.is_empty() && v.configurations.len() != partition_count.get() as usize {
            return Err(malformed("the partition map is incomplete"));
        }
        for configuration in v.configurations {
            view.configurations.push(Arc::new(configuration.try_into()?));
        }
        Ok(view)
    }
}

impl From<&ViewDelta> for v1::ViewDelta {
    fn from(d: &ViewDelta) -> Self {
        v1::ViewDelta {
            cluster: cluster_to_wire(d.cluster),
            from: d.from.0,
            to: d.to.0,
            nodes: d.nodes.iter().map(Into::into).collect(),
            removed: d.removed.iter().map(|n| n.0).collect(),
            configurations: d
                .configurations
                .iter()
                .map(|(p, c)| v1::PlacedConfiguration { partition: p.0, configuration: Some(c.as_ref().into()) })
                .collect(),
            replication: u32::from(d.replication),
            fill_bytes_per_second: d.fill_bytes_per_second,
            protocol_level: d.level.0,
        }
    }
}

impl TryFrom<v1::ViewDelta> for ViewDelta {
    type Error = Malformed;

    fn try_from(d: v1::ViewDelta) -> Result<Self, Malformed> {
        Ok(ViewDelta {
            cluster: cluster_from_wire(&d.cluster)?,
            from: Epoch(d.from),
            to: Epoch(d.to),
            nodes: d.nodes.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            removed: d.removed.into_iter().map(NodeId).collect(),
            configurations: d
                .configurations
                .into_iter()
                .map(|placed| {
                    let configuration = required(placed.configuration, "the configuration")?;
                    Ok((PartitionId(placed.partition), Arc::new(configuration.try_into()?)))
                })
                .collect::<Result<_, Malformed>>()?,
            replication: u8::try_from(d.replication).map_err(|_| malformed("the replication factor is above 255"))?,
            fill_bytes_per_second: d.fill_bytes_per_second,
            level: ProtocolLevel(d.protocol_level),
        })
    }
}

impl From<&EndedGrants> for v1::GrantsEnded {
    fn from(ended: &EndedGrants) -> Self {
        v1::GrantsEnded { through: ended.through().0, held: ended.held().iter().map(|token| token.0).collect() }
    }
}

impl From<v1::GrantsEnded> for EndedGrants {
    fn from(ended: v1::GrantsEnded) -> Self {
        EndedGrants::new(FencingToken(ended.through), ended.held.into_iter().map(FencingToken))
    }
}

/// Combines the receiver's current view with an update.
///
/// # Errors
/// [`Malformed`], also if a delta does not fit the view. The receiver then requests the whole view.
pub fn apply_view_update(have: Option<&View>, update: v1::ViewUpdate) -> Result<View, Malformed> {
    use v1::view_update::Update;
    match required(update.update, "the view update")? {
        Update::Whole(view) => view.try_into(),
        Update::Delta(delta) => {
            let mut view = have.cloned().ok_or_else(|| malformed("there is no view to apply the delta to"))?;
            let delta = ViewDelta::try_from(delta)?;
            view.apply(&delta).map_err(|e| malformed(e.to_string()))?;
            Ok(view)
        }
    }
}
