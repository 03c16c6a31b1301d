//! Carries out the calls of one namespace.

use super::access::{Access, Caller};
use super::call::{Call, Encoded, Incoming, Input, Method, Output, TERM, WATCH, WRITE};
use super::counters::{Counters, Shown};
use super::limits::{Limits, Permit, Pool};
use super::logins::Logins;
use super::pieces::Divisible;
use super::throttle::{Company, Throttle};
use super::watch_stream::WatchStream;
use super::{snapshots, users};
use crate::api::alarm_request::AlarmAction;
use crate::api::*;
use crate::blocking;
use crate::machine::checks::{self, Shape};
use crate::machine::{Claim, Draft, Identity, Rights, password_mark};
use crate::namespace::{CALL_TIMEOUT, Memory, Namespace, Renewed, Rest};
use crate::refusal::Refusal;
use crate::storage::Log;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Code;
use types::access::Permission;

/// The version of etcd whose behaviour clients may expect. kubeadm refuses older ones.
pub(super) const VERSION: &str = "3.5.24";
/// What an empty etcd reports as its size. `etcdctl` divides by it.
const SIZE_BYTES_MIN: u64 = 20_480;
/// The most renewals of one stream that are written together.
const RENEWALS_MAX: usize = 256;

/// What the namespaces of a front share.
#[derive(Debug)]
pub(super) struct Common {
    pub(super) memory: Memory,
    access: Access,
    logins: Arc<Logins>,
    pool: Pool,
    company: Arc<Company>,
}

impl Common {
    pub(super) fn new(memory: Memory, access: Access, logins: Arc<Logins>) -> Common {
        Common {
            pool: Pool::new(memory.all_traffic_bytes()),
            memory,
            access,
            logins,
            company: Arc::new(Company::new()),
        }
    }
}

#[derive(Debug)]
pub(super) struct Service {
    pub(super) namespace: Namespace,
    pub(super) limits: Limits,
    pub(super) counters: Arc<Counters>,
    throttle: Throttle,
    access: Access,
    logins: Arc<Logins>,
    passwords: tokio::sync::Mutex<()>,
    /// What the permissions must cover.
    prefix: String,
}

impl Service {
    pub(super) fn start(log: Log, rest: Option<Rest>, common: &Common) -> Service {
        Service {
            limits: Limits::new(log.name(), common.memory.traffic_bytes(), &common.pool),
            prefix: log.name().prefix(),
            throttle: Throttle::new(common.company.clone(), log.new_id()),
            namespace: Namespace::start(log, common.memory.claim(), rest),
            counters: Arc::default(),
            access: common.access.clone(),
            logins: common.logins.clone(),
            passwords: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn shown(&self) -> Shown {
        let published = self.namespace.published();
        let works = !self.namespace.has_outage() && !matches!(published, Err(Refusal::Unusable(_)));
        let head = published.ok().map(|snapshot| snapshot.head.clone());
        Shown { name: self.namespace.name().clone(), head, works, counters: Some(self.counters.clone()) }
    }

    pub(super) async fn serve(self: Arc<Self>, call: Call, input: Input) -> Result<Output, Refusal> {
        let (call, began) = (Arc::new(call), Instant::now());
        let answers = self.clone().begin(call.clone(), input).await.inspect_err(|why| self.note_refusal(&call, why));
        if call.method.is_stream() {
            return Ok(answers?.inspect_err(move |why| self.note_refusal(&call, why)).boxed());
        }
        self.counters.durations.record(began.elapsed());
        answers.inspect(|_| self.counters.note_end(call.method, Code::Ok))
    }

    /// Checks the permissions before it reads a message.
    async fn begin(self: Arc<Self>, call: Arc<Call>, mut input: Input) -> Result<Output, Refusal> {
        if call.requires_leader && self.namespace.has_outage() {
            return Err(Refusal::NoLeader);
        }
        let permit = self.admit(&call).await?;
        let answers = match call.method {
            Method::Watch => self.until_outage(call.requires_leader, self.clone().watch(call, input)),
            Method::LeaseKeepAlive => self.until_outage(call.requires_leader, self.clone().keep_alive(call, input)),
            Method::Snapshot => self.clone().snapshot(call).await?,
            _ => {
                let request =
                    tokio::time::timeout(CALL_TIMEOUT, input.try_next()).await.map_err(|_| Refusal::Timeout)??;
                let request = request.ok_or_else(|| Refusal::malformed("it has no message"))?;
                // Strangers must not use up the namespace's rates.
                if !call.method.needs().is_empty() {
                    self.wait(self.receive(&request, true)?).await;
                }
                stream::iter([Ok(Box::pin(self.unary(&call, &request)).await?)]).boxed()
            }
        };
        // The permit lasts as long as the stream.
        Ok(answers.map(move |answer| (answer, &permit).0).boxed())
    }

    /// As [`Throttle::charge`].
    fn charge(&self, amounts: [usize; 2], may_fail: bool) -> Result<Duration, Refusal> {
        let Ok(snapshot) = self.namespace.published() else { return Ok(Duration::ZERO) };
        self.throttle.charge(&snapshot.head.settings, amounts, may_fail).inspect_err(|_| self.limits.rates.raise())
    }

    fn receive(&self, request: &Incoming, may_fail: bool) -> Result<Duration, Refusal> {
        self.counters.received_bytes.add(request.bytes.len());
        self.charge([1, request.bytes.len()], may_fail)
    }

    async fn wait(&self, delay: Duration) {
        if !delay.is_zero() {
            self.counters.limited.add(1);
            self.limits.rates.raise();
            sleep(delay).await;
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

    fn claim(&self, call: &Call, needs: &[Permission]) -> Claim {
        let admission = self.access.check(&call.caller, needs, &self.prefix);
        let identity = match &call.login {
            Some(token) => self.logins.identify(self.namespace.name(), token).ok_or(Refusal::InvalidToken),
            None => self.access.identity(&call.caller, &admission),
        };
        Claim { admission, identity }
    }

    /// Whether the caller is known, by the state that this front has. The request itself is judged by the state that answers it.
    fn check(&self, call: &Call, needs: &[Permission]) -> Result<(), Refusal> {
        let claim = self.claim(call, needs);
        match self.namespace.published() {
            Ok(snapshot) => Rights::of(&claim, &snapshot.state).map(drop),
            Err(_) => claim.admission.or_else(|why| claim.identity.map(drop).map_err(|_| why)),
        }
    }

    /// Strangers have a limit of their own, so they can't keep users out.
    pub(super) async fn admit(&self, call: &Call) -> Result<Permit, Refusal> {
        let needs = call.method.needs();
        if needs.is_empty() {
            return self.limits.stranger();
        }
        self.check_patiently(call, needs).await?;
        self.limits.call()
    }

    /// Refuses only by the newest users, so that a new one counts at once.
    async fn check_patiently(&self, call: &Call, needs: &[Permission]) -> Result<(), Refusal> {
        if self.check(call, needs).is_ok() {
            return Ok(());
        }
        let _waiting = self.limits.stranger()?;
        match self.namespace.current().await.is_ok_and(|snapshot| snapshot.state.accounts.is_enabled) {
            true if call.login.is_some() => drop(self.logins.authority().await?),
            true if !matches!(call.caller, Caller::Token(_)) => {}
            _ => self.access.admit(&call.caller, needs, &self.prefix).await?,
        }
        self.check(call, needs)
    }

    fn note_refusal(&self, call: &Call, refusal: &Refusal) {
        self.counters.note_end(call.method, refusal.code());
        self.counters.limited.add(usize::from(*refusal == Refusal::TooManyRequests));
        let login = call.login.as_ref().and_then(|token| self.logins.identify(self.namespace.name(), token));
        // A failed login is noted with the name that was tried.
        if call.method != Method::Authenticate {
            let name = if let Some(Identity::LoggedIn { name, .. }) = &login { Some(&**name) } else { None };
            self.audit(call, name, refusal);
        }
    }

    fn audit(&self, call: &Call, login: Option<&str>, refusal: &Refusal) {
        let what = format!("{:?} in the etcd namespace {}", call.method, self.namespace.name());
        self.access.audit(&call.caller, login, call.connection.client, &what, refusal);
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
                checks::put(&request).and(checks::write_size(&request))?;
                self.write(call, false, move |draft, rights| {
                    rights.put(&request, &draft.state)?;
                    draft.put(&request)
                })
                .await
            }
            Method::DeleteRange => {
                let request: DeleteRangeRequest = request.decode()?;
                checks::delete(&request).and(checks::write_size(&request))?;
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
                self.write(call, false, move |draft, rights| rights.manage().and_then(|()| draft.compact(revision)))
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
                    request.keys.then(|| rights.read_lease(request.id, &draft.state)).transpose()?;
                    Ok(draft.time_to_live(request))
                })
                .await
            }
            Method::LeaseLeases => {
                self.read(call, true, |draft, rights| {
                    let all = draft.leases();
                    all.leases.iter().try_for_each(|lease| rights.read_lease(lease.id, &draft.state)).map(|()| all)
                })
                .await
            }
            Method::MemberList => {
                let members = call.connection.members.list(&call.address(), call.connection.is_encrypted);
                let id = self.namespace.current().await?.head.id;
                Ok(self.encode(call, MemberListResponse { header: None, members }, id).await)
            }
            Method::Alarm => self.alarm(call, request.decode()?).await,
            Method::Status => self.status(call).await,
            Method::Authenticate => {
                let AuthenticateRequest { name, password } = request.decode()?;
                self.authenticate(call, &name, password).await.inspect_err(|why| self.audit(call, Some(&name), why))
            }
            Method::Watch | Method::LeaseKeepAlive | Method::Snapshot => unreachable!("these are streams"),
            _ => Box::pin(self.users_and_roles(call, request)).await,
        }
    }

    async fn transact(&self, call: &Call, request: TxnRequest) -> Result<Encoded, Refusal> {
        checks::transaction(&request)?;
        let Shape { writes, scans } = Shape::of(&request);
        if writes {
            self.check_patiently(call, WRITE).await?;
            checks::write_size(&request)?;
        }
        let transact = move |draft: &mut Draft, rights: &Rights| {
            rights.transact(&request, &draft.state)?;
            draft.transact(&request)
        };
        if writes { self.write(call, scans, transact).await } else { self.read(call, scans, transact).await }
    }

    /// For a user of the cluster, the password is the token.
    async fn authenticate(&self, call: &Call, name: &str, password: String) -> Result<Encoded, Refusal> {
        let snapshot = self.namespace.current().await?;
        let (accounts, id, header) = (&snapshot.state.accounts, snapshot.head.id, header(snapshot.state.revision));
        let (is_enabled, user) = (accounts.is_enabled, accounts.users.get(name).cloned());
        drop(snapshot);
        let is_cluster_token = matches!(Caller::with_token(&password), Caller::Token(Some(_)));
        let token = if !call.connection.is_tenant && (!is_enabled || is_cluster_token) {
            let known = self.access.authenticate(name, &password).await;
            known.map(|()| password).map_err(|why| if is_enabled { Refusal::AuthenticationFailed } else { why })?
        } else if is_enabled {
            let user = user.ok_or(Refusal::AuthenticationFailed)?;
            self.logins.verify(&self.passwords, password, &user.password).await?;
            self.logins.token(self.namespace.name(), name, password_mark(&user)).await?
        } else {
            return Err(Refusal::AuthenticationOff);
        };
        Ok(self.encode(call, AuthenticateResponse { header, token }, id).await)
    }

    async fn users_and_roles(&self, call: &Call, request: &Incoming) -> Result<Encoded, Refusal> {
        let at = |draft: &Draft| header(draft.state.revision);
        match call.method {
            Method::AuthStatus => {
                self.read(call, false, move |it, _| {
                    Ok(AuthStatusResponse { header: at(it), ..it.state.accounts.status() })
                })
                .await
            }
            Method::UserGet => {
                let AuthNameRequest { name } = request.decode()?;
                self.read(call, false, move |it, rights| {
                    Ok(AuthRolesResponse { header: at(it), roles: it.state.accounts.roles_of(&name, rights)? })
                })
                .await
            }
            Method::RoleGet => {
                let AuthRoleRequest { role } = request.decode()?;
                self.read(call, false, move |it, rights| {
                    Ok(AuthPermissionsResponse {
                        header: at(it),
                        perm: it.state.accounts.permissions_of(&role, rights)?,
                    })
                })
                .await
            }
            Method::UserList => {
                self.read(call, true, move |it, rights| {
                    rights.manage()?;
                    Ok(AuthUsersResponse { header: at(it), users: it.state.accounts.users.keys().cloned().collect() })
                })
                .await
            }
            Method::RoleList => {
                self.read(call, true, move |it, rights| {
                    rights.manage()?;
                    Ok(AuthRolesResponse { header: at(it), roles: it.state.accounts.roles.keys().cloned().collect() })
                })
                .await
            }
            method => {
                let change = users::management(method, request, |text| self.logins.hash(&self.passwords, text)).await?;
                self.write(call, false, move |draft, rights| rights.manage().and_then(|()| draft.manage(&change))).await
            }
        }
    }

    /// The only alarm says that the namespace is full. It ends by itself, so there is nothing to disarm.
    async fn alarm(&self, call: &Call, request: AlarmRequest) -> Result<Encoded, Refusal> {
        if request.action() == AlarmAction::Activate {
            return Err(Refusal::Unimplemented("raising alarms".to_owned()));
        }
        let snapshot = self.namespace.current().await?;
        let alarm = AlarmMember { member_id: call.connection.members.own_id(), alarm: AlarmType::Nospace.into() };
        let is_listed =
            snapshot.head.is_full() && request.action() == AlarmAction::Get && request.alarm() != AlarmType::Corrupt;
        let response = AlarmResponse {
            header: header(snapshot.state.revision),
            alarms: Vec::from_iter(is_listed.then_some(alarm)),
        };
        Ok(self.encode(call, response, snapshot.head.id).await)
    }

    /// Each front calls itself the leader, because it needs no other.
    async fn status(&self, call: &Call) -> Result<Encoded, Refusal> {
        let snapshot = self.namespace.current().await?;
        let (head, leader) = (&snapshot.head, call.connection.members.own_id());
        let size = head.used_bytes.max(SIZE_BYTES_MIN).cast_signed();
        let response = StatusResponse {
            header: header(snapshot.state.revision),
            version: VERSION.to_owned(),
            db_size: size,
            db_size_in_use: size,
            leader,
            raft_index: head.end.slot,
            raft_applied_index: head.end.slot,
            raft_term: TERM,
            errors: Vec::from_iter(head.is_full().then(|| format!("memberID:{leader} alarm:NOSPACE "))),
        };
        Ok(self.encode(call, response, snapshot.head.id).await)
    }

    async fn read<T: Answer + Divisible>(
        &self,
        call: &Call,
        scans: bool,
        request: impl FnOnce(&mut Draft, &Rights) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Encoded, Refusal> {
        self.counters.reads.add(1);
        let (claim, share) = (self.claim(call, call.method.needs()), self.throttle.share(false).await);
        let request = move |draft: &mut Draft| request(draft, &Rights::of(&claim, &draft.state)?);
        let permit = Arc::new(self.limits.scan(scans, false).await?);
        // The work goes on if the client leaves, so it keeps the permit, too.
        let kept = permit.clone();
        let (answer, snapshot) = self.namespace.read(scans, move |draft| (request(draft), kept).0).await?;
        drop(share);
        Ok(self.encode(call, answer, snapshot.head.id).await)
    }

    async fn write<T: Answer + Divisible>(
        &self,
        call: &Call,
        scans: bool,
        request: impl Fn(&mut Draft, &Rights) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Encoded, Refusal> {
        self.counters.writes.add(1);
        let (claim, share) = (self.claim(call, WRITE), self.throttle.share(true).await);
        // The writer evaluates one request at a time, so only the answer needs the permit.
        let _permit = self.limits.scan(scans, true).await?;
        let written = self.namespace.write(move |draft| request(draft, &Rights::of(&claim, &draft.state)?)).await;
        drop(share);
        match written {
            Err(Refusal::TooManyRequests) => self.limits.waiting_writes.raise(),
            Err(Refusal::NoSpace) if self.namespace.is_short_of_memory() => return Err(Refusal::NoMemory),
            _ => {}
        }
        let (answer, snapshot) = written?;
        Ok(self.encode(call, answer, snapshot.head.id).await)
    }

    /// `id` is that of the namespace.
    async fn encode(&self, call: &Call, answer: impl Answer + Divisible, id: u64) -> Encoded {
        let (encoded, bytes) = call.encode(answer, id, &self.limits).await;
        self.counters.sent_bytes.add(bytes);
        if !call.method.needs().is_empty() {
            let _later_calls_wait = self.charge([0, bytes], false);
        }
        encoded
    }

    async fn snapshot(self: Arc<Self>, call: Arc<Call>) -> Result<Output, Refusal> {
        let (snapshot, permit) = (self.namespace.current().await?, self.limits.snapshot()?);
        Rights::of(&self.claim(&call, call.method.needs()), &snapshot.state)?.manage()?;
        let (responses, id) = (snapshots::responses(snapshot.state.clone(), permit), snapshot.head.id);
        let send = move |response| {
            let (service, call) = (self.clone(), call.clone());
            async move {
                service.wait(service.charge([0, 0], false)?).await;
                Ok(service.encode(&call, response, id).await)
            }
        };
        Ok(responses.then(send).boxed())
    }

    fn watch(self: Arc<Self>, call: Arc<Call>, input: Input) -> Output {
        let service = self.clone();
        let paced = input.and_then(move |request| {
            let service = service.clone();
            async move {
                service.wait(service.receive(&request, false)?).await;
                Ok(request)
            }
        });
        let watch = WatchStream::new(&self.namespace, paced.boxed(), self.counters.watchers.clone());
        let answers = stream::try_unfold((self, call, watch), |(service, call, mut watch)| async {
            service.wait(service.charge([0, 0], false)?).await;
            let claims = || service.claim(&call, WATCH);
            let (response, id, _permit) = watch.next(&service.namespace, &service.limits, &claims).await?;
            service.check(&call, WATCH)?;
            let answer = service.encode(&call, response, id).await;
            Ok(Some((answer, (service, call, watch))))
        });
        answers.boxed()
    }

    fn keep_alive(self: Arc<Self>, call: Arc<Call>, input: Input) -> Output {
        let renewed = input.ready_chunks(RENEWALS_MAX).then(move |requests| self.clone().renew(call.clone(), requests));
        renewed.map_ok(stream::iter).try_flatten().boxed()
    }

    /// Renewals count toward the rates, but never wait for them: their leases would end.
    async fn renew(
        self: Arc<Self>,
        call: Arc<Call>,
        requests: Vec<Result<Incoming, Refusal>>,
    ) -> Result<Vec<Result<Encoded, Refusal>>, Refusal> {
        let id_in = |request: Incoming| self.receive(&request, false).and(request.decode::<LeaseKeepAliveRequest>());
        let ids: Arc<[i64]> = requests.into_iter().map(|it| Ok(id_in(it?)?.id)).collect::<Result<_, Refusal>>()?;
        self.counters.writes.add(ids.len());
        self.check(&call, WRITE)?;
        if let Some(snapshot) = self.namespace.published().ok().filter(|it| it.state.accounts.is_enabled) {
            let (rights, ids) = (Rights::of(&self.claim(&call, WRITE), &snapshot.state)?, ids.clone());
            blocking::run(move || ids.iter().try_for_each(|id| rights.change_lease(*id, &snapshot.state))).await?;
        }
        let Renewed { ttls_s, revision, id } = self.namespace.renew(ids.clone()).await?;
        let responses =
            ids.iter().zip(ttls_s).map(|(id, ttl)| LeaseKeepAliveResponse { header: header(revision), id: *id, ttl });
        let responses: Vec<_> = responses.collect();
        Ok(stream::iter(responses).then(|response| self.encode(&call, response, id)).map(Ok).collect().await)
    }
}
