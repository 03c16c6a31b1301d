//! Reads and compares ranges of keys.

use super::effort::Effort;
use super::key_range::KeyRange;
use super::state::State;
use crate::api::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::api::range_request::{SortOrder, SortTarget};
use crate::api::{Compare, KeyValue, RangeRequest, RangeResponse, header};
use crate::refusal::Refusal;
use bytes::Bytes;
use std::cmp::Ordering;

const BYTES_COMPARED_PER_UNIT: usize = 32;

pub(super) fn check_revision(state: &State, revision: i64) -> Result<(), Refusal> {
    if revision > state.revision {
        Err(Refusal::FutureRevision)
    } else if revision < state.keys.compacted() {
        Err(Refusal::Compacted)
    } else {
        Ok(())
    }
}

pub(super) fn read(state: &State, request: &RangeRequest, effort: &mut Effort) -> Result<RangeResponse, Refusal> {
    let revision = if request.revision > 0 { request.revision } else { state.revision };
    check_revision(state, revision)?;
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let RangeRequest { min_mod_revision, max_mod_revision, min_create_revision, max_create_revision, .. } = *request;
    let is_filtered = [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] != [0; 4];
    // As in etcd, a sort target without an order sorts only the keys up to the limit, and one more.
    let needs_all = is_filtered || request.sort_order() != SortOrder::None;
    let wanted = if needs_all { usize::MAX } else { limit.saturating_add(1) };
    let is_within = |revision, min, max| (min == 0 || revision >= min) && (max == 0 || revision <= max);

    let mut found = Vec::new();
    let mut count = 0;
    for version in state.keys.scan(KeyRange::new(&request.key, &request.range_end), revision) {
        effort.visit()?;
        let Some(version) = version else { continue };
        count += 1;
        if !request.count_only
            && found.len() < wanted
            && is_within(version.mod_revision, min_mod_revision, max_mod_revision)
            && is_within(version.create_revision, min_create_revision, max_create_revision)
        {
            found.push(version);
        }
    }
    if request.sort_target() == SortTarget::Value {
        let bytes: usize = found.iter().map(|version| version.value.len()).sum();
        effort.spend(bytes / BYTES_COMPARED_PER_UNIT * found.len().max(1).ilog2() as usize)?;
    }
    match request.sort_order() {
        SortOrder::Descend => found.sort_by(|a, b| order(request.sort_target(), b, a)),
        SortOrder::Ascend | SortOrder::None => found.sort_by(|a, b| order(request.sort_target(), a, b)),
    }
    let mut kvs = Vec::with_capacity(found.len().min(limit));
    for version in found.iter().take(limit) {
        let value = if request.keys_only { Bytes::new() } else { version.value.clone() };
        effort.spend(size_of::<KeyValue>() + version.key.len() + value.len())?;
        kvs.push(KeyValue { key: version.key.clone(), value, ..***version });
    }
    Ok(RangeResponse { header: header(state.revision), kvs, more: found.len() > limit, count })
}

fn order(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

/// Whether the comparison holds for every key of its range. An absent key has no value, and its numbers are 0.
pub(super) fn holds(state: &State, compare: &Compare, effort: &mut Effort) -> Result<bool, Refusal> {
    let mut is_empty = true;
    for version in state.keys.scan(KeyRange::new(&compare.key, &compare.range_end), state.revision) {
        effort.visit()?;
        let Some(version) = version else { continue };
        if !holds_for(compare, version) {
            return Ok(false);
        }
        is_empty = false;
    }
    if is_empty {
        return Ok(compare.target() != CompareTarget::Value && holds_for(compare, &KeyValue::default()));
    }
    Ok(true)
}

/// An operand of another kind than the target counts as 0, or as empty.
fn holds_for(compare: &Compare, version: &KeyValue) -> bool {
    let number = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    };
    let ordering = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, _) => version.version.cmp(&number),
        (CompareTarget::Create, _) => version.create_revision.cmp(&number),
        (CompareTarget::Mod, _) => version.mod_revision.cmp(&number),
        (CompareTarget::Lease, _) => version.lease.cmp(&number),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => version.value.cmp(value),
        (CompareTarget::Value, _) => version.value.len().cmp(&0),
    };
    match compare.result() {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::NotEqual => ordering.is_ne(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
    }
}
