//! Admits the calls of one namespace, applies its limits, and carries out the calls for keys, leases and the status.
//! The other services are in the files beside this one.

use super::call::{Call, Encoded, Incoming, Input, Method, Output, READ, TERM, WRITE};
use super::counters::{Counters, NamespaceMetrics};
use super::pieces::Divisible;
use crate::api::alarm_request::AlarmAction;
use crate::api::*;
use crate::machine::checks::{self, Shape};
use crate::machine::{Draft, Rights};
use crate::namespace::{CALL_TIMEOUT, Memory, Namespace, Retained, Snapshot};
use crate::refusal::Refusal;
use crate::server::admission::cluster_users::ClusterUsers;
use crate::server::admission::gate::Gate;
use crate::server::admission::logins::Logins;
use crate::server::limits::permits::{Limits, Permit, Pool};
use crate::server::limits::throttle::{Contention, Excess, Throttle};
use crate::storage::{Head, Log};
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Code;
use types::access::Permission;

/// The version of etcd whose behaviour clients may expect. kubeadm refuses older ones.
pub(crate) const VERSION: &str = "3.7.0";
/// The version of etcd whose format snapshots have.
pub(crate) const STORAGE_VERSION: &str = "3.5.0";
/// What an empty etcd reports as its size. `etcdctl` divides by it.
const SIZE_BYTES_MIN: u64 = 20_480;

/// What the namespaces of a front share.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) memory: Memory,
    cluster_users: ClusterUsers,
    logins: Arc<Logins>,
    pool: Pool,
    contention: Arc<Contention>,
}

impl Common {
    pub(crate) fn new(memory: Memory, cluster_users: ClusterUsers, logins: Arc<Logins>) -> Common {
        Common {
            pool: Pool::new(memory.all_traffic_bytes()),
            memory,
            cluster_users,
            logins,
            contention: Arc::new(Contention::new()),
        }
    }
}

#[derive(Debug)]
pub struct Service {
    pub(crate) namespace: Namespace,
    pub(crate) limits: Limits,
    pub(crate) counters: Arc<Counters>,
    throttle: Throttle,
    pub(super) gate: Arc<Gate>,
}

impl Service {
    pub(crate) fn start(log: Log, retained: Arc<Retained>, common: &Common) -> Service {
        Service {
            limits: Limits::new(log.name(), common.memory.traffic_bytes(), &common.pool),
            gate: Arc::new(Gate::new(log.name(), common.cluster_users.clone(), common.logins.clone())),
            throttle: Throttle::new(common.contention.clone(), log.new_id()),
            namespace: Namespace::start(log, retained),
            counters: Arc::default(),
        }
    }

    pub(crate) fn metrics(&self) -> NamespaceMetrics {
        let published = self.namespace.published();
        let works = !self.namespace.has_outage() && !matches!(published, Err(Refusal::Unusable(_)));
        let head = published.ok().map(|snapshot| snapshot.head.clone());
        NamespaceMetrics { name: self.namespace.name().clone(), head, works, counters: Some(self.counters.clone()) }
    }

    pub(crate) async fn serve(self: Arc<Self>, call: Call, input: Input) -> Result<Output, Refusal> {
        let call = Arc::new(call);
        let began = Instant::now();
        let answers = self.clone().begin(call.clone(), input).await.inspect_err(|why| self.note_refusal(&call, why));
        if call.method.is_stream() {
            return Ok(answers?.inspect_err(move |why| self.note_refusal(&call, why)).boxed());
        }
        if !call.method.waits_for_turn() {
            self.counters.durations.record(began.elapsed());
        }
        answers.inspect(|_| self.counters.note_end(call.method, Code::Ok))
    }

    /// Checks the permissions before it reads a message.
    async fn begin(self: Arc<Self>, call: Arc<Call>, input: Input) -> Result<Output, Refusal> {
        if call.requires_leader && self.namespace.has_outage() {
            return Err(Refusal::NoLeader);
        }
        let permit = self.admit(&call).await?;
        let answers = match call.method {
            Method::Watch => self.until_outage(call.requires_leader, self.clone().watch(call, input)),
            Method::LeaseKeepAlive => self.until_outage(call.requires_leader, self.clone().keep_alive(call, input)),
            Method::Snapshot => self.clone().snapshot(call).await?,
            Method::RangeStream => {
                let request = self.only_request(&call, input).await?.decode()?;
                self.clone().range_stream(call, request).await?
            }
            Method::Observe => {
                let request = self.only_request(&call, input).await?.decode()?;
                self.until_outage(call.requires_leader, self.clone().observe(call, &request))
            }
            Method::HealthWatch => {
                let request = self.only_request(&call, input).await?.decode()?;
                self.clone().watch_health(call, &request)
            }
            Method::Lock | Method::Campaign => {
                let request = self.only_request(&call, input).await?;
                let answer = tokio::select! {
                    biased;
                    answer = Box::pin(self.clone().queue_up(call.clone(), request)) => answer?,
                    () = self.namespace.outage(), if call.requires_leader => return Err(Refusal::NoLeader),
                };
                stream::iter([Ok(answer)]).boxed()
            }
            _ => {
                let request = self.only_request(&call, input).await?;
                let answer = Box::pin(self.unary(&call, &request)).await?;
                stream::iter([Ok(answer)]).boxed()
            }
        };
        // The closure owns the permit, so the permit lasts as long as the stream.
        let keep_permit = move |answer| {
            let _held = &permit;
            answer
        };
        Ok(answers.map(keep_permit).boxed())
    }

    async fn only_request(&self, call: &Call, mut input: Input) -> Result<Incoming, Refusal> {
        let request = tokio::time::timeout(CALL_TIMEOUT, input.try_next()).await.map_err(|_| Refusal::Timeout)??;
        let request = request.ok_or_else(|| Refusal::malformed("it has no message"))?;
        // Anonymous clients must not use up the namespace's rates.
        if !call.method.needs().is_empty() {
            let delay = self.receive(&request, Excess::Refused)?;
            self.wait(delay).await;
        }
        Ok(request)
    }

    /// As [`Throttle::charge`].
    fn charge(&self, requests: usize, bytes: usize, excess: Excess) -> Result<Duration, Refusal> {
        let Ok(snapshot) = self.namespace.published() else { return Ok(Duration::ZERO) };
        let delay = self.throttle.charge(&snapshot.head.settings, requests, bytes, excess);
        delay.inspect_err(|_| self.limits.rates.raise())
    }

    /// Counts and charges a request. Returns how long it must wait.
    pub(super) fn receive(&self, request: &Incoming, excess: Excess) -> Result<Duration, Refusal> {
        self.counters.received_bytes.add(request.bytes.len());
        self.charge(1, request.bytes.len(), excess)
    }

    pub(super) async fn wait(&self, delay: Duration) {
        if !delay.is_zero() {
            self.counters.limited.add(1);
            self.limits.rates.raise();
            sleep(delay).await;
        }
    }

    /// A stream calls this just before it sends. It checks again after each wait, because another stream may have sent
    /// meanwhile, and the debt is capped.
    pub(super) async fn wait_for_rates(&self) -> Result<(), Refusal> {
        loop {
            match self.charge(0, 0, Excess::Owed)? {
                Duration::ZERO => return Ok(()),
                delay => self.wait(delay).await,
            }
        }
    }

    /// Ends a stream whose client would rather go on at another front than wait.
    fn until_outage(&self, requires_leader: bool, answers: Output) -> Output {
        if !requires_leader {
            return answers;
        }
        let next = |open: Option<(Output, _)>| async {
            let (mut answers, mut outage) = open?;
            tokio::select! {
                biased;
                answer = answers.next() => Some((answer?, Some((answers, outage)))),
                () = &mut outage => Some((Err(Refusal::NoLeader), None)),
            }
        };
        stream::unfold(Some((answers, Box::pin(self.namespace.outage()))), next).boxed()
    }

    pub(super) fn rights(&self, call: &Call, needs: &[Permission], at: &Snapshot) -> Result<Rights, Refusal> {
        self.gate.rights(&call.sender, needs, &at.head, &at.state)
    }

    /// For the calls that look only at the head.
    async fn current(&self, call: &Call) -> Result<Arc<Snapshot>, Refusal> {
        let snapshot = self.namespace.current().await?;
        self.rights(call, call.method.needs(), &snapshot)?;
        Ok(snapshot)
    }

    /// Checks the sender against the state that this front has now. The request is checked again by the state that answers it.
    pub(super) fn check(&self, call: &Call, needs: &[Permission]) -> Result<(), Refusal> {
        match self.namespace.published() {
            Ok(snapshot) => self.rights(call, needs, &snapshot).map(drop),
            Err(_) => self.gate.check_without_state(&call.sender, needs),
        }
    }

    /// Anonymous clients have a limit of their own, so they can't keep users out.
    pub(crate) async fn admit(&self, call: &Call) -> Result<Permit, Refusal> {
        let needs = call.method.needs();
        if call.method == Method::HealthWatch {
            return call.connection.admit_health_watch();
        } else if call.method == Method::Alarm && self.check(call, READ).is_ok() {
            return self.limits.call();
        } else if needs.is_empty() {
            return self.limits.anonymous();
        }
        self.check_with_newest_users(call, needs).await?;
        self.limits.call()
    }

    /// Before it refuses, it waits for the newest users, so that a new user counts at once.
    async fn check_with_newest_users(&self, call: &Call, needs: &[Permission]) -> Result<(), Refusal> {
        if self.check(call, needs).is_ok() {
            return Ok(());
        }
        let _waiting = self.limits.anonymous()?;
        let has_own_users = match self.namespace.current().await {
            // A tenant has shown valid credentials when it connected, so it may learn why the front has no state.
            Err(why) if call.sender.is_tenant() => return Err(why),
            current => current.is_ok_and(|snapshot| snapshot.state.accounts.is_enabled),
        };
        self.gate.catch_up(&call.sender, needs, has_own_users).await?;
        self.check(call, needs)
    }

    fn note_refusal(&self, call: &Call, refusal: &Refusal) {
        self.counters.note_end(call.method, refusal.code());
        if *refusal == Refusal::TooManyRequests {
            self.counters.limited.add(1);
        }
        // A failed login is noted with the name that was tried.
        if call.method != Method::Authenticate {
            self.gate.audit(&call.sender, None, &format!("{:?}", call.method), refusal);
        }
    }

    async fn unary(&self, call: &Call, request: &Incoming) -> Result<Encoded, Refusal> {
        match call.method {
            Method::Range => {
                let request: RangeRequest = request.decode()?;
                checks::range(&request)?;
                self.read(call, !request.range_end.is_empty(), move |draft, rights| {
                    rights.read(&request.key, &request.range_end)?;
                    draft.range(&request)
                })
                .await
            }
            Method::Put => {
                let request: PutRequest = request.decode()?;
                checks::put(&request)?;
                checks::write_size(&request)?;
                self.write(call, false, move |draft, rights| {
                    rights.put(&request, &draft.state)?;
                    draft.put(&request)
                })
                .await
            }
            Method::DeleteRange => {
                let request: DeleteRangeRequest = request.decode()?;
                checks::delete(&request)?;
                checks::write_size(&request)?;
                self.write(call, !request.range_end.is_empty(), move |draft, rights| {
                    rights.delete(&request)?;
                    draft.delete(&request)
                })
                .await
            }
            Method::Txn => {
                checks::encoded_transaction(&request.bytes)?;
                self.transact(call, request.decode()?).await
            }
            Method::Compact => {
                let CompactionRequest { revision, .. } = request.decode()?;
                self.write(call, false, move |draft, rights| {
                    rights.manage()?;
                    draft.compact(revision)
                })
                .await
            }
            Method::LeaseGrant => {
                let LeaseGrantRequest { id, ttl } = request.decode()?;
                let id = if id == 0 { self.namespace.new_id().cast_signed() } else { id };
                self.write(call, false, move |draft, _| draft.grant(id, ttl)).await
            }
            Method::LeaseRevoke => {
                let LeaseRevokeRequest { id } = request.decode()?;
                self.write(call, false, move |draft, rights| {
                    rights.change_lease(id, &draft.state)?;
                    draft.revoke(id)
                })
                .await
            }
            Method::LeaseTimeToLive => {
                let request: LeaseTimeToLiveRequest = request.decode()?;
                self.read(call, request.keys, move |draft, rights| {
                    if request.keys {
                        rights.read_lease(request.id, &draft.state)?;
                    }
                    Ok(draft.time_to_live(request))
                })
                .await
            }
            Method::LeaseLeases => {
                self.read(call, true, |draft, rights| {
                    let all = draft.leases();
                    for lease in &all.leases {
                        rights.read_lease(lease.id, &draft.state)?;
                    }
                    Ok(all)
                })
                .await
            }
            Method::MemberList => {
                let members = call.connection.members.list(&call.address(), call.sender.is_encrypted());
                let id = self.namespace.current().await?.head.id;
                Ok(self.encode(call, MemberListResponse { header: None, members }, id).await)
            }
            Method::Alarm => self.alarm(call, request.decode()?).await,
            Method::Status => self.status(call).await,
            Method::Authenticate => self.authenticate(call, request.decode()?).await,
            Method::Defragment => {
                self.read(call, false, |_, rights| rights.manage().map(|()| DefragmentResponse { header: None })).await
            }
            Method::Unlock => self.unlock(call, request.decode()?).await,
            Method::Proclaim => self.proclaim(call, request.decode()?).await,
            Method::Resign => self.resign(call, request.decode()?).await,
            Method::Leader => self.leader(call, request.decode()?).await,
            Method::HealthCheck => self.check_health(call, request.decode()?).await,
            method if method.is_stream() || method.waits_for_turn() => unreachable!("`begin` serves these"),
            _ => Box::pin(self.users_and_roles(call, request)).await,
        }
    }

    async fn transact(&self, call: &Call, request: TxnRequest) -> Result<Encoded, Refusal> {
        checks::transaction(&request)?;
        let Shape { writes, scans } = Shape::of(&request);
        if writes {
            self.check_with_newest_users(call, WRITE).await?;
            checks::write_size(&request)?;
        }
        let transact = move |draft: &mut Draft, rights: &Rights| {
            rights.transact(&request, &draft.state)?;
            draft.transact(&request)
        };
        if writes { self.write(call, scans, transact).await } else { self.read(call, scans, transact).await }
    }

    /// The only alarm says that the namespace is full. It ends by itself, so there is nothing to disarm.
    ///
    /// As in etcd, a client with valid credentials needs no permission to list the alarms. `etcdctl endpoint health` relies on that.
    async fn alarm(&self, call: &Call, request: AlarmRequest) -> Result<Encoded, Refusal> {
        match self.check_with_newest_users(call, READ).await {
            Ok(()) | Err(Refusal::PermissionDenied) => {}
            Err(refusal) => return Err(refusal),
        }
        let snapshot = self.namespace.current().await?;
        let revision = match (self.rights(call, READ, &snapshot), request.action()) {
            (Err(Refusal::PermissionDenied), AlarmAction::Get) => 0,
            (rights, AlarmAction::Get) => rights.map(|_| snapshot.state.revision)?,
            (rights, _) => rights?.manage().map(|()| snapshot.state.revision)?,
        };
        if request.action() == AlarmAction::Activate {
            return Err(Refusal::Unimplemented("raising alarms".to_owned()));
        }
        let alarm = AlarmMember { member_id: call.connection.members.own_id(), alarm: AlarmType::Nospace.into() };
        let is_listed =
            snapshot.head.is_full() && request.action() == AlarmAction::Get && request.alarm() != AlarmType::Corrupt;
        let alarms = if is_listed { vec![alarm] } else { Vec::new() };
        let response = AlarmResponse { header: header(revision), alarms };
        Ok(self.encode(call, response, snapshot.head.id).await)
    }

    /// Each front calls itself the leader, because it needs no other.
    async fn status(&self, call: &Call) -> Result<Encoded, Refusal> {
        let snapshot = self.current(call).await?;
        let head = &snapshot.head;
        let leader = call.connection.members.own_id();
        let size = head.used_bytes.max(SIZE_BYTES_MIN).cast_signed();
        let errors = if head.is_full() { vec![format!("memberID:{leader} alarm:NOSPACE ")] } else { Vec::new() };
        let response = StatusResponse {
            header: header(snapshot.state.revision),
            version: VERSION.to_owned(),
            db_size: size,
            db_size_in_use: size,
            db_size_quota: i64::try_from(head.settings.quota_bytes).unwrap_or(i64::MAX),
            storage_version: STORAGE_VERSION.to_owned(),
            leader,
            raft_index: head.end.slot,
            raft_applied_index: head.end.slot,
            raft_term: TERM,
            errors,
        };
        Ok(self.encode(call, response, snapshot.head.id).await)
    }

    pub(super) async fn read<T: Answer + Divisible>(
        &self,
        call: &Call,
        scans: bool,
        request: impl FnOnce(&mut Draft, &Rights) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Encoded, Refusal> {
        let (answer, snapshot, _permit) = self.evaluate_read(call, scans, request).await?;
        Ok(self.encode(call, answer, snapshot.head.id).await)
    }

    /// Evaluates a request that changes nothing, with the sender's rights.
    /// If the answer can be long, keep the permit until the answer is encoded.
    pub(super) async fn evaluate_read<T: Send + 'static>(
        &self,
        call: &Call,
        scans: bool,
        request: impl FnOnce(&mut Draft, &Rights) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<(T, Arc<Snapshot>, Arc<Option<Permit>>), Refusal> {
        self.counters.reads.add(1);
        let _share = self.throttle.share(false).await;
        // The permits for scans are few, so a call takes none while it waits for the store. Nor does it keep an old state in memory
        // while it waits for a permit.
        self.namespace.current().await?;
        self.evaluate_published(call, scans, request).await
    }

    /// As [`Service::evaluate_read`], for a call that has just read the head or committed.
    pub(super) async fn evaluate_published<T: Send + 'static>(
        &self,
        call: &Call,
        scans: bool,
        request: impl FnOnce(&mut Draft, &Rights) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<(T, Arc<Snapshot>, Arc<Option<Permit>>), Refusal> {
        let gate = self.gate.clone();
        let sender = call.sender.clone();
        let needs = call.method.needs();
        let permit = Arc::new(self.limits.scan(scans, false).await?);
        // The work goes on if the client leaves, so it keeps the permit, too.
        let kept = permit.clone();
        let evaluate = move |draft: &mut Draft, head: &Head| {
            let answer = gate.rights(&sender, needs, head, &draft.state).and_then(|rights| request(draft, &rights));
            drop(kept);
            answer
        };
        let (answer, snapshot) = self.namespace.read_published(scans, evaluate).await?;
        Ok((answer, snapshot, permit))
    }

    pub(super) async fn write<T: Answer + Divisible>(
        &self,
        call: &Call,
        scans: bool,
        request: impl Fn(&mut Draft, &Rights) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Encoded, Refusal> {
        let (answer, snapshot, _permit) = self.commit_write(call, scans, request).await?;
        Ok(self.encode(call, answer, snapshot.head.id).await)
    }

    /// Evaluates and commits a request, with the sender's rights.
    /// If the answer can be long, keep the permit until the answer is encoded.
    pub(super) async fn commit_write<T: Send + 'static>(
        &self,
        call: &Call,
        scans: bool,
        request: impl Fn(&mut Draft, &Rights) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<(T, Arc<Snapshot>, Option<Permit>), Refusal> {
        let gate = self.gate.clone();
        let sender = call.sender.clone();
        let evaluate = move |draft: &mut Draft, head: &Head| {
            let rights = gate.rights(&sender, WRITE, head, &draft.state)?;
            request(draft, &rights)
        };
        let share = self.throttle.share(true).await;
        // The writer evaluates one request at a time, so only the answer needs the permit.
        let permit = self.limits.scan(scans, true).await?;
        let written = self.namespace.write(evaluate).await;
        drop(share);
        match written {
            Err(Refusal::TooManyRequests) => self.limits.waiting_writes.raise(),
            Err(Refusal::NoSpace) if self.namespace.is_short_of_memory() => return Err(Refusal::NoMemory),
            _ => {}
        }
        let (answer, snapshot) = written?;
        self.counters.writes.add(1);
        Ok((answer, snapshot, permit))
    }

    pub(super) async fn encode(&self, call: &Call, answer: impl Answer + Divisible, namespace_id: u64) -> Encoded {
        let (encoded, bytes) = call.encode(answer, namespace_id, &self.limits).await;
        self.counters.sent_bytes.add(bytes);
        if !call.method.needs().is_empty() {
            let _later_calls_wait = self.charge(0, bytes, Excess::Owed);
        }
        encoded
    }
}
