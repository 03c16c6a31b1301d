//! Format 1: the snapshots of releases 0.1 to 0.7, and of a cluster whose protocol level has not risen yet.
//!
//! Each release appended to the snapshots of the one before. So there are up to four parts, and a snapshot may end after any of them:
//!
//! | Part | Written by |
//! | --- | --- |
//! | [`FirstPart`] | all releases |
//! | [`SecondPart`] | 0.2 and later |
//! | the version offset | 0.3 and later, if it is not 0 or a group size follows |
//! | the group size | 0.6 and later, if an operator has set one |
//!
//! This layout never changes.

use super::content::Snapshot;
use super::encoding::{Reader, SnapshotError, Writer};
use crate::cluster_state::{ClusterState, MoveUnderway, Policy, Recovery};
use crate::coordination::lease_ages::NO_LEASE;
use crate::coordination::leases::StoredLeases;
use crate::coordination::locks::StoredLocks;
use crate::coordination::{Coordination, KeyPlaces, Lease, LeaseAges, Lock};
use crate::security::Security;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::access::Users;
use types::{BootNonce, DirectoryKey, Epoch, FencingToken, LeaseId, NodeId, PartitionId, View};

#[derive(Serialize, Deserialize)]
struct FirstPart {
    view: Option<Arc<View>>,
    expected_nodes: u32,
    nodes_minted: u64,
    nonces: BTreeMap<NodeId, BootNonce>,
    out_of_service: BTreeMap<(PartitionId, NodeId), Epoch>,
    halted: Option<String>,
    moves: BTreeMap<PartitionId, MoveUnderway>,
    policy: Policy,
    weights: BTreeMap<NodeId, u32>,
    recoveries: Vec<Recovery>,
    highest_member_id: u64,
    leases_minted: u64,
    renewals: u64,
    leases: BTreeMap<LeaseId, Lease>,
    tokens_minted: u64,
    locks: BTreeMap<String, Lock>,
}

#[derive(Default, Serialize, Deserialize)]
struct SecondPart {
    directory_keys: BTreeMap<NodeId, DirectoryKey>,
    security: Security,
    users: Arc<Users>,
    /// Also holds the ages of the leases, as JSON under the key [`NO_LEASE`].
    lease_owners: BTreeMap<LeaseId, String>,
    retired_tokens: FencingToken,
}

/// Migrates a snapshot to today's state. Whatever its release didn't know has its default.
pub(super) fn read(reader: &mut Reader<'_>) -> Result<Snapshot, SnapshotError> {
    let first: FirstPart = reader.read()?;
    let second: SecondPart = reader.read_optional()?.unwrap_or_default();
    let version_offset = reader.read_optional()?.unwrap_or(0);
    let chosen_group_size = reader.read_optional()?;

    let state = ClusterState {
        view: first.view,
        expected_nodes: first.expected_nodes,
        nodes_minted: first.nodes_minted,
        nonces: first.nonces,
        out_of_service: first.out_of_service,
        halted: first.halted,
        moves: first.moves,
        policy: first.policy,
        weights: first.weights,
        recoveries: first.recoveries,
        directory_keys: second.directory_keys,
        security: second.security,
        users: second.users,
        version_offset,
        chosen_group_size,
        is_replication_chosen: false,
    };
    let mut owners = second.lease_owners;
    // Without their ages, leases just last longer.
    let ages = owners.remove(&NO_LEASE).and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
    let leases =
        StoredLeases { minted: first.leases_minted, renewals: first.renewals, leases: first.leases, owners, ages };
    let locks =
        StoredLocks { tokens_minted: first.tokens_minted, locks: first.locks, retired_tokens: second.retired_tokens };
    let coordination = Coordination { leases: leases.into(), locks: locks.into(), key_places: KeyPlaces::default() };
    Ok(Snapshot { state, highest_member_id: first.highest_member_id, coordination })
}

/// Writes the same bytes as release 0.7.
pub(super) fn write(snapshot: &Snapshot, writer: &mut Writer) -> Result<(), SnapshotError> {
    let state = snapshot.state.clone();
    let leases = snapshot.coordination.leases().to_stored();
    let locks = snapshot.coordination.locks().to_stored();
    let mut lease_owners = leases.owners;
    if leases.ages != LeaseAges::default() {
        let json =
            serde_json::to_string(&leases.ages).map_err(|error| SnapshotError::Unencodable(error.to_string()))?;
        lease_owners.insert(NO_LEASE, json);
    }

    writer.write(&FirstPart {
        view: state.view,
        expected_nodes: state.expected_nodes,
        nodes_minted: state.nodes_minted,
        nonces: state.nonces,
        out_of_service: state.out_of_service,
        halted: state.halted,
        moves: state.moves,
        policy: state.policy,
        weights: state.weights,
        recoveries: state.recoveries,
        highest_member_id: snapshot.highest_member_id,
        leases_minted: leases.minted,
        renewals: leases.renewals,
        leases: leases.leases,
        tokens_minted: locks.tokens_minted,
        locks: locks.locks,
    })?;
    writer.write(&SecondPart {
        directory_keys: state.directory_keys,
        security: state.security,
        users: state.users,
        lease_owners,
        retired_tokens: locks.retired_tokens,
    })?;
    match (state.version_offset, state.chosen_group_size) {
        (0, None) => Ok(()),
        (offset, None) => writer.write(&offset),
        (offset, Some(group_size)) => writer.write(&(offset, group_size)),
    }
}
