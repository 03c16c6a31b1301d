//! Answers requests, one after the other, and notes what they change. The answers count only once the changes are committed.
//!
//! A [quick](Draft::quick) draft stops before a request that would take long. Other fronts would commit first, so the writer asks
//! them to wait before it evaluates that one.

use super::change::{Change, Kind, Replay};
use super::effort::{Effort, QUICK_STEPS};
use super::leases::{Lease, TTL_MAX_S};
use super::management::Management;
use super::range;
use super::state::State;
use crate::api::request_op::Request;
use crate::api::response_op::Response;
use crate::api::{
    AuthResponse, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse,
    header,
};
use crate::refusal::Refusal;
use bytes::Bytes;

/// The shortest TTL that etcd grants with its default election timeout.
const TTL_MIN_S: i64 = 2;
/// A draft ends with the request that makes its log this long.
const LOG_BYTES: usize = 1 << 20;
/// How far one request may go beyond the quota. It could write much more than it contains, with `ignore_value`.
const OVERDRAFT_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) state: State,
    /// The encoded changes.
    pub(crate) log: Vec<u8>,
    quota_bytes: u64,
    now_ms: i64,
    /// The revision that the present request makes if it changes a key.
    next_revision: i64,
    /// What the present request has cost.
    effort: Effort,
    steps_max: u64,
    /// The steps of all requests so far.
    steps: u64,
    has_met_long_work: bool,
    /// [`State::decisions`] when the draft began. [`Draft::rebase`] needs it, and `expired`.
    decisions_before: u64,
    /// The leases that the draft has ended because their time was over.
    expired: Vec<(i64, Lease)>,
}

/// A transaction whose comparisons are decided.
struct Plan<'a> {
    succeeded: bool,
    steps: Vec<Step<'a>>,
}

enum Step<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Nested(Plan<'a>),
}

impl Plan<'_> {
    fn check_each(&self, check: &impl Fn(&Step<'_>) -> Result<(), Refusal>) -> Result<(), Refusal> {
        self.steps.iter().try_for_each(|step| match step {
            Step::Nested(nested) => nested.check_each(check),
            step => check(step),
        })
    }
}

impl Draft {
    pub(crate) fn new(state: State, quota_bytes: u64, now_ms: i64) -> Draft {
        Draft {
            log: Vec::new(),
            quota_bytes,
            now_ms,
            next_revision: state.revision + 1,
            effort: Effort::allowed_in(&state, u64::MAX),
            steps_max: u64::MAX,
            steps: 0,
            has_met_long_work: false,
            decisions_before: state.decisions,
            expired: Vec::new(),
            state,
        }
    }

    pub(crate) fn quick(self) -> Draft {
        Draft { steps_max: QUICK_STEPS, ..self }
    }

    /// Whether the last request took too long for a quick draft. Its result doesn't count then.
    pub(crate) fn has_met_long_work(&self) -> bool {
        self.has_met_long_work
    }

    /// Whether it is time to commit.
    pub(crate) fn is_complete(&self) -> bool {
        self.log.len() >= LOG_BYTES || self.steps >= QUICK_STEPS
    }

    /// Carries out one request. If it fails, it changes nothing.
    pub(crate) fn run<T>(&mut self, request: impl FnOnce(&mut Draft) -> Result<T, Refusal>) -> Result<T, Refusal> {
        let before = self.state.clone();
        let logged = self.log.len();
        self.next_revision = before.revision + 1;
        self.effort = Effort::allowed_in(&before, self.steps_max);
        let outcome = request(self);
        self.steps += self.effort.steps;
        self.has_met_long_work |= self.effort.is_out_of_steps();
        if outcome.is_err() {
            self.state = before;
            self.log.truncate(logged);
        }
        outcome
    }

    /// Makes the draft follow a later state than the one that it began with. Returns `false` if that could change an answer.
    #[must_use]
    pub(crate) fn rebase(&mut self, later: &State, now_ms: i64) -> bool {
        // P36 (etcd namespaces): a renewal changes no answer, but it saves its lease.
        let is_still_over = |(id, lease): &(i64, Lease)| later.leases.get(*id) == Some(*lease);
        if later.decisions != self.decisions_before || !self.expired.iter().all(is_still_over) {
            return false;
        }
        let mut replay = Replay::of_leases(later);
        if replay.feed(&self.log, now_ms).is_err() {
            return false;
        }
        let Some(replayed) = replay.finish() else { return false };
        self.state.leases = replayed.leases;
        true
    }

    fn change(&mut self, revision: i64, kind: Kind) {
        self.record(&Change::new(revision, kind));
    }

    fn record(&mut self, change: &Change) {
        change.apply(&mut self.state, self.now_ms);
        change.append_to(&mut self.log);
    }

    /// P57 (etcd's locks). It makes no revision.
    pub(super) fn set_caller(&mut self, key: &Bytes, caller: i64) {
        self.record(&Change::of_owner(self.state.revision, key.clone(), caller));
    }

    fn require_room(&self, overdraft_bytes: u64) -> Result<(), Refusal> {
        let has_room = self.state.bytes() < self.quota_bytes.saturating_add(overdraft_bytes);
        if has_room { Ok(()) } else { Err(Refusal::NoSpace) }
    }

    pub(crate) fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Refusal> {
        range::read(&self.state, request, &mut self.effort)
    }

    pub(crate) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Refusal> {
        self.require_room(0)?;
        self.require_lease(request)?;
        self.write(request)
    }

    fn require_lease(&self, put: &PutRequest) -> Result<(), Refusal> {
        if put.lease == 0 || self.state.leases.get(put.lease).is_some() { Ok(()) } else { Err(Refusal::LeaseNotFound) }
    }

    fn require_key(&self, put: &PutRequest) -> Result<(), Refusal> {
        let lacks_it = (put.ignore_value || put.ignore_lease) && self.state.keys.get(&put.key).is_none();
        if lacks_it { Err(Refusal::KeyNotFound) } else { Ok(()) }
    }

    fn write(&mut self, put: &PutRequest) -> Result<PutResponse, Refusal> {
        self.require_key(put)?;
        self.require_room(OVERDRAFT_BYTES_MAX)?;
        let mut prev_kv = None;
        if put.prev_kv {
            let mut found = self.range(&RangeRequest { key: put.key.clone(), ..RangeRequest::default() })?;
            prev_kv = found.kvs.pop();
        }
        self.change(self.next_revision, Kind::Put(put.clone()));
        Ok(PutResponse { header: header(self.state.revision), prev_kv })
    }

    pub(crate) fn delete(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Refusal> {
        let found = self.range(&RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            count_only: !request.prev_kv,
            ..RangeRequest::default()
        })?;
        if found.count > 0 {
            self.effort.delete(found.count.cast_unsigned())?;
            self.change(self.next_revision, Kind::Delete(request.clone()));
        }
        Ok(DeleteRangeResponse { header: header(self.state.revision), deleted: found.count, prev_kvs: found.kvs })
    }

    /// All comparisons, nested ones too, see the state before the transaction. Its reads see its earlier writes.
    pub(crate) fn transact(&mut self, request: &TxnRequest) -> Result<TxnResponse, Refusal> {
        let plan = self.plan(request)?;
        plan.check_each(&|step| match step {
            Step::Put(put) => {
                self.require_room(0)?;
                self.require_key(put)?;
                self.require_lease(put)
            }
            _ => Ok(()),
        })?;
        plan.check_each(&|step| match step {
            Step::Range(read) if read.revision != 0 => range::check_revision(&self.state, read.revision),
            _ => Ok(()),
        })?;
        let response = self.carry_out(&plan)?;
        Ok(TxnResponse { header: header(self.state.revision), ..response })
    }

    fn plan<'a>(&mut self, request: &'a TxnRequest) -> Result<Plan<'a>, Refusal> {
        let mut succeeded = true;
        for compare in &request.compare {
            succeeded = succeeded && range::holds(&self.state, compare, &mut self.effort)?;
        }
        let branch = if succeeded { &request.success } else { &request.failure };
        let steps = branch.iter().filter_map(|operation| operation.request.as_ref()).map(|request| match request {
            Request::RequestRange(range) => Ok(Step::Range(range)),
            Request::RequestPut(put) => Ok(Step::Put(put)),
            Request::RequestDeleteRange(delete) => Ok(Step::Delete(delete)),
            Request::RequestTxn(nested) => self.plan(nested).map(Step::Nested),
        });
        Ok(Plan { succeeded, steps: steps.collect::<Result<_, _>>()? })
    }

    fn carry_out(&mut self, plan: &Plan<'_>) -> Result<TxnResponse, Refusal> {
        let mut responses = Vec::with_capacity(plan.steps.len());
        for step in &plan.steps {
            let response = match step {
                Step::Range(range) => Response::ResponseRange(self.range(range)?),
                Step::Put(put) => Response::ResponsePut(self.write(put)?),
                Step::Delete(delete) => Response::ResponseDeleteRange(self.delete(delete)?),
                Step::Nested(nested) => Response::ResponseTxn(self.carry_out(nested)?),
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        Ok(TxnResponse { header: header(0), succeeded: plan.succeeded, responses })
    }

    pub(crate) fn compact(&mut self, revision: i64) -> Result<CompactionResponse, Refusal> {
        if revision <= self.state.keys.compacted() {
            return Err(Refusal::Compacted);
        }
        range::check_revision(&self.state, revision)?;
        self.change(self.state.revision, Kind::Compact(revision));
        Ok(CompactionResponse { header: header(self.state.revision) })
    }

    /// Compacts if the history has become a tenth longer than `revisions`, or is longer at all and fills the namespace.
    pub(crate) fn keep_only(&mut self, revisions: u64) {
        let oldest = self.state.revision.saturating_sub_unsigned(revisions);
        let slack = if self.require_room(0).is_ok() { revisions / 10 } else { 0 };
        if oldest.saturating_sub_unsigned(slack) > self.state.keys.compacted().max(0) {
            self.change(self.state.revision, Kind::Compact(oldest));
        }
    }

    /// Compacts the history before this revision, unless that is done.
    pub(crate) fn keep_from(&mut self, revision: i64) {
        let _done_before = self.compact(revision);
    }

    /// In a full namespace, passwords can still be changed, and access can be taken away.
    pub(crate) fn manage(&mut self, request: &Management) -> Result<AuthResponse, Refusal> {
        let is_growth = matches!(
            request,
            Management::AddUser(_) | Management::AddRole(_) | Management::GrantRole(_) | Management::GrantPermission(_)
        );
        if is_growth {
            self.require_room(0)?;
        }
        if let Some(kind) = self.state.accounts.decide(request)? {
            self.change(self.state.revision, kind);
        }
        Ok(AuthResponse { header: header(self.state.revision) })
    }

    /// Continues at a much later revision, without history. Clients that remember an earlier one have to list again.
    pub(crate) fn jump_to(&mut self, revision: i64) {
        self.change(revision, Kind::Begin(revision));
    }

    pub(crate) fn grant(&mut self, id: i64, ttl_s: i64) -> Result<LeaseGrantResponse, Refusal> {
        self.require_room(0)?;
        if ttl_s > TTL_MAX_S {
            return Err(Refusal::TtlTooLarge);
        }
        if self.state.leases.get(id).is_some() {
            return Err(Refusal::LeaseExists);
        }
        let ttl = ttl_s.max(TTL_MIN_S);
        self.change(self.state.revision, Kind::Lease(LeaseGrantRequest { id, ttl }));
        Ok(LeaseGrantResponse { header: header(self.state.revision), id, ttl, error: String::new() })
    }

    /// A lease that has ended has the TTL 0.
    pub(crate) fn renew(&mut self, id: i64) -> LeaseKeepAliveResponse {
        let ttl = self.state.leases.get(id).map_or(0, |lease| lease.ttl_s);
        if ttl > 0 {
            self.change(self.state.revision, Kind::Lease(LeaseGrantRequest { id, ttl }));
        }
        LeaseKeepAliveResponse { header: header(self.state.revision), id, ttl }
    }

    pub(crate) fn revoke(&mut self, id: i64) -> Result<LeaseRevokeResponse, Refusal> {
        self.state.leases.get(id).ok_or(Refusal::LeaseNotFound)?;
        self.end_lease(id)?;
        Ok(LeaseRevokeResponse { header: header(self.state.revision) })
    }

    /// Revokes some leases whose time is over.
    pub(crate) fn expire(&mut self) {
        let steps_max = self.steps + QUICK_STEPS;
        for (id, lease) in self.state.leases.clone().iter() {
            if lease.deadline_ms > self.now_ms || self.steps >= steps_max {
                break;
            }
            if self.run(|draft| draft.end_lease(id)).is_err() {
                break;
            }
            self.expired.push((id, lease));
        }
    }

    fn end_lease(&mut self, id: i64) -> Result<(), Refusal> {
        self.effort.delete(1)?;
        for _key in self.state.keys.attached_to(id) {
            self.effort.delete(1)?;
        }
        let has_keys = self.state.keys.attached_to(id).next().is_some();
        let revision = if has_keys { self.state.revision + 1 } else { self.state.revision };
        self.change(revision, Kind::Revoke(id));
        Ok(())
    }

    /// A lease that has ended has the TTL -1.
    pub(crate) fn time_to_live(&self, request: LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse {
        let id = request.id;
        let header = header(self.state.revision);
        let Some(lease) = self.state.leases.get(id) else {
            return LeaseTimeToLiveResponse { header, id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
        };
        let ttl = ((lease.deadline_ms - self.now_ms) / 1000).clamp(0, lease.ttl_s);
        let keys = if request.keys { self.state.keys.attached_to(id).cloned().collect() } else { Vec::new() };
        LeaseTimeToLiveResponse { header, id, ttl, granted_ttl: lease.ttl_s, keys }
    }

    pub(crate) fn leases(&self) -> LeaseLeasesResponse {
        let leases = self.state.leases.iter().map(|(id, _)| LeaseStatus { id }).collect();
        LeaseLeasesResponse { header: header(self.state.revision), leases }
    }
}
