//! Leases and locks: golden scripts, and what holds for every sequence of requests.

use bytes::Bytes;
use goldenscript::Command as Line;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write;
use types::{FencingToken, GrantQuestion, LeaseId, PartitionId, RequestId};
use viewcore::coordination::{Claim, Coordination, Done, FreeLock, LeaseClock, Outcome, Request};

/// A group of one member that commits at once, and the clocks of its leaders.
#[derive(Default)]
struct World {
    coordination: Coordination,
    now_ms: u64,
    clock: LeaseClock,
    /// The clock of a leader whose process is suspended.
    suspended: Option<LeaseClock>,
    /// Expired leases that the leader has found but not proposed to end yet.
    found: Vec<(LeaseId, u64)>,
}

impl World {
    fn apply(&mut self, request: &Request) -> String {
        let mut touched = BTreeSet::new();
        let outcome = self.coordination.apply(request, &mut touched);
        let mut text = show(&outcome);
        for name in touched {
            let _ = write!(text, "\n  {name}: {}", self.lock(&name));
        }
        // The leader sees at once what is applied.
        self.clock.observe(self.now_ms, self.coordination.leases());
        text
    }

    fn lock(&self, name: &str) -> String {
        let Some(lock) = self.coordination.locks().get(name) else { return "free".to_owned() };
        let claim = |claim: &Claim| match claim.bound {
            true => format!("{} on {}", claim.client, claim.lease),
            false => claim.client.clone(),
        };
        let mut text = format!("held by {} with {}", claim(&lock.holder.claim), lock.holder.token);
        for waiting in &lock.queue {
            let _ = write!(text, ", then {}", claim(waiting));
        }
        text
    }

    fn expired(&mut self) -> Vec<(LeaseId, u64)> {
        self.clock.expired(self.now_ms, self.coordination.leases(), 100)
    }
}

fn show(outcome: &Outcome) -> String {
    match outcome {
        Ok(Done::Granted { lease, ttl_ms }) => format!("lease {lease} for {ttl_ms} ms"),
        Ok(Done::GrantedWithLock { lease, ttl_ms, token }) => {
            format!("lease {lease} for {ttl_ms} ms, held with {token}")
        }
        Ok(Done::KeptAlive(alive)) => format!("kept alive {alive:?}"),
        Ok(Done::Revoked(was_alive)) => format!("revoked, was alive: {was_alive}"),
        Ok(Done::Expired(count)) => format!("{count} expired"),
        Ok(Done::Held(token)) => format!("held with {token}"),
        Ok(Done::Queued { ahead }) => format!("waits behind {ahead}"),
        Ok(Done::Released(was_held)) => format!("released, was held: {was_held}"),
        Ok(Done::Abandoned) => "abandoned".to_owned(),
        Ok(Done::TokensRetired(newest)) => format!("tokens retired through {newest}"),
        Ok(Done::Noted) => "noted".to_owned(),
        Err(refusal) => format!("refused: {refusal}"),
    }
}

fn lease(text: &str) -> Result<LeaseId, Box<dyn Error>> {
    Ok(LeaseId(text.trim_start_matches('l').parse()?))
}

impl goldenscript::Runner for World {
    type Command = Line;

    fn run(&mut self, line: &Line, _: &goldenscript::Context) -> Result<String, Box<dyn Error>> {
        let mut args = line.consume_args();
        let out = match line.name.as_str() {
            // wait MS
            "wait" => {
                self.now_ms += args.next_pos().ok_or("how long?")?.parse::<u64>()?;
                String::new()
            }
            // grant TTL_MS id=N [lock=NAME as=CLIENT]
            "grant" => {
                let ttl_ms = args.next_pos().ok_or("how long?")?.parse()?;
                let counter = args.take_key("id").ok_or("id=")?.parse()?;
                let request = RequestId { client: 1, counter };
                match args.take_key("lock").map(str::to_owned) {
                    Some(name) => {
                        let client = args.take_key("as").ok_or("as=")?.to_owned();
                        let lock = FreeLock { name, client, value: Bytes::new() };
                        self.apply(&Request::GrantWithLock { owner: None, request, ttl_ms, lock })
                    }
                    None => self.apply(&Request::Grant { request, ttl_ms }),
                }
            }
            // keep LEASE…
            "keep" => {
                let mut leases = Vec::new();
                while let Some(text) = args.next_pos() {
                    leases.push(lease(text)?);
                }
                self.apply(&Request::KeepAlive(leases))
            }
            // skip COUNT
            "skip" => self.apply(&Request::SkipNumbers(args.next_pos().ok_or("how many?")?.parse()?)),
            "revoke" => {
                let id = lease(args.next_pos().ok_or("which?")?)?;
                self.apply(&Request::Revoke(id))
            }
            // lock NAME CLIENT on=LEASE claim=N [bound=no] [wait=no] [level=0.7] [keep=yes]
            "lock" => {
                let name = args.next_pos().ok_or("which?")?.to_owned();
                let claim = Claim {
                    client: args.next_pos().ok_or("who?")?.to_owned(),
                    lease: lease(args.take_key("on").ok_or("on=")?)?,
                    number: args.take_key("claim").ok_or("claim=")?.parse()?,
                    bound: args.take_key("bound") != Some("no"),
                    value: Bytes::new(),
                };
                let wait = args.take_key("wait") != Some("no");
                match args.take_key("level") {
                    _ if args.take_key("keep").is_some() => self.apply(&Request::AcquireOrKeep { name, claim, wait }),
                    Some("0.7") => self.apply(&Request::AcquireByName { name, claim, wait }),
                    _ => self.apply(&Request::Acquire { name, claim, wait }),
                }
            }
            // release NAME CLIENT TOKEN
            "release" => {
                let name = args.next_pos().ok_or("which?")?.to_owned();
                let client = args.next_pos().ok_or("who?")?.to_owned();
                let token = FencingToken(args.next_pos().ok_or("token?")?.trim_start_matches('f').parse()?);
                self.apply(&Request::Release { name, client, token })
            }
            // abandon NAME on=LEASE claim=N
            "abandon" => {
                let name = args.next_pos().ok_or("which?")?.to_owned();
                let (on, number) = (lease(args.take_key("on").ok_or("on=")?)?, args.take_key("claim").ok_or("claim=")?);
                self.apply(&Request::Abandon { name, lease: on, number: number.parse()? })
            }
            // The leader ends expired leases.
            "tick" => match self.expired() {
                expired if expired.is_empty() => "nothing has expired".to_owned(),
                expired => format!("{expired:?} have expired: {}", self.apply(&Request::Expire(expired.clone()))),
            },
            // The leader finds expired leases. `propose` ends them later.
            "find" => {
                self.found = self.expired();
                format!("{:?} have expired", self.found)
            }
            "propose" => {
                let found = std::mem::take(&mut self.found);
                self.apply(&Request::Expire(found))
            }
            // The leader's process is suspended, and another member is elected.
            "elect" => {
                let clock = LeaseClock::begin(self.now_ms, self.coordination.leases());
                self.suspended = Some(std::mem::replace(&mut self.clock, clock));
                String::new()
            }
            // The suspended leader continues, and still knows only the renewals that it had seen before.
            "resume" => {
                let mut suspended = self.suspended.take().ok_or("no leader is suspended")?;
                let expired = suspended.expired(self.now_ms, self.coordination.leases(), 100);
                format!("{expired:?} have expired: {}", self.apply(&Request::Expire(expired.clone())))
            }
            // The group restarts from a snapshot.
            "restore" => {
                self.coordination = restored(&self.coordination);
                self.clock = LeaseClock::begin(self.now_ms, self.coordination.leases());
                String::new()
            }
            // How long each lease still lives without a renewal.
            "left" => {
                let mut out = String::new();
                for (id, _) in self.coordination.leases().iter() {
                    let left = self.clock.remaining_ms(self.now_ms, id);
                    let _ = write!(out, "{id} {} ms ", left.unwrap_or_default());
                }
                out
            }
            name => return Err(format!("unknown command {name}").into()),
        };
        args.reject_next()?;
        Ok(if out.is_empty() { out } else { format!("{out}\n") })
    }
}

fn restored(coordination: &Coordination) -> Coordination {
    postcard::from_bytes(&postcard::to_stdvec(coordination).unwrap()).unwrap()
}

/// Guards against unintended changes in which client holds a lock, and in when a lease ends.
#[test]
fn scripts() {
    for name in ["leases", "locks", "delayed_requests", "leases_with_locks", "kept_grants"] {
        goldenscript::run(&mut World::default(), format!("tests/scripts/{name}")).unwrap();
    }
}

/// P89 (keys of leases). Guards against a key that is bound to an ended lease, a revocation that waits for too few or too many
/// partitions, and records that outlive their lease.
#[test]
fn a_lease_leaves_only_its_own_partitions_to_clean_up() {
    let mut coordination = Coordination::default();
    let apply = |coordination: &mut Coordination, request| coordination.apply(&request, &mut BTreeSet::new()).unwrap();
    for counter in 1..=2 {
        apply(&mut coordination, Request::Grant { request: RequestId { client: 1, counter }, ttl_ms: 5_000 });
    }
    let ([with_keys, without_keys, unknown], [p3, p4]) = ([1, 2, 9].map(LeaseId), [3, 4].map(PartitionId));
    let question =
        GrantQuestion { leases: [(with_keys, p3), (with_keys, p4), (unknown, p3)].into(), ..Default::default() };
    let places = coordination.new_places(&question);
    apply(&mut coordination, Request::PlaceKeys(places.clone()));
    assert_eq!(coordination.answer(&question).ended_leases, [unknown].into());
    assert_eq!(coordination.new_places(&question), [(unknown, p3)]);
    for request in [Request::Revoke(without_keys), Request::Revoke(with_keys), Request::PlaceKeys(places)] {
        apply(&mut coordination, request);
    }
    assert_eq!(coordination.answer(&question).ended_leases, [with_keys, unknown].into());
    assert_eq!(coordination.key_places().leftover_of(without_keys), None);
    for partition in [p3, p4] {
        assert_eq!(coordination.key_places().leftover_of(with_keys), Some(partition));
        apply(&mut coordination, Request::KeysGone(vec![(with_keys, partition)]));
    }
    assert_eq!(*coordination.key_places(), Default::default());
}

fn requests() -> impl Strategy<Value = Request> {
    let lease = || (1u64..7).prop_map(LeaseId);
    let name = || (0u8..3).prop_map(|name| format!("lock-{name}"));
    let client = || (0u8..4).prop_map(|client| format!("client-{client}"));
    prop_oneof![
        2 => (1u64..5).prop_map(|counter| Request::Grant { request: RequestId { client: 1, counter }, ttl_ms: 5_000 }),
        1 => proptest::collection::vec(lease(), 0..3).prop_map(Request::KeepAlive),
        1 => lease().prop_map(Request::Revoke),
        1 => proptest::collection::vec((lease(), 1u64..30), 0..3).prop_map(Request::Expire),
        8 => (name(), client(), lease(), 1u64..8, any::<[bool; 2]>()).prop_map(|(name, client, lease, number, [bound, wait])| {
            Request::Acquire { name, claim: Claim { client, lease, number, bound, value: Bytes::new() }, wait }
        }),
        4 => (name(), client(), 0u64..40).prop_map(|(name, client, token)| {
            Request::Release { name, client, token: FencingToken(token) }
        }),
        2 => (name(), lease(), 1u64..8).prop_map(|(name, lease, number)| Request::Abandon { name, lease, number }),
    ]
}

/// Checks what must hold in every state.
fn check(coordination: &Coordination) {
    for (name, lock) in coordination.locks().iter() {
        let mut clients = BTreeSet::from([(&lock.holder.claim.client, lock.holder.claim.lease)]);
        for claim in &lock.queue {
            assert!(clients.insert((&claim.client, claim.lease)), "{name}: {} has two claims", claim.client);
            let lease = coordination.leases().get(claim.lease).expect("a waiting claim has a living lease");
            assert!(lease.claims().any(|claimed| claimed == name), "{name}: the lease does not know the waiting claim");
        }
        let holder = &lock.holder.claim;
        if holder.bound {
            let lease = coordination.leases().get(holder.lease).expect("a bound claim has a living lease");
            assert!(lease.claims().any(|claimed| claimed == name), "{name}: the lease does not know the held lock");
        }
    }
    for (id, lease) in coordination.leases().iter() {
        for name in lease.claims() {
            let lock = coordination.locks().get(name).expect("a claimed lock is held");
            let mut claims = lock.queue.iter().chain([&lock.holder.claim].into_iter().filter(|claim| claim.bound));
            assert!(claims.any(|claim| claim.lease == id), "{id} has no claim on {name}");
        }
    }
    assert_eq!(&restored(coordination), coordination, "the restored state differs");
}

proptest! {
    /// Guards against:
    ///
    /// - a lock with two holders, one that outlives its lease, and one that another client releases
    /// - a fencing token that does not grow
    /// - a queue that is not served in order
    /// - a request that takes effect a second time
    /// - a grant that counts as ended while its client holds the lock
    #[test]
    fn every_sequence_of_requests_keeps_the_guarantees(requests in proptest::collection::vec(requests(), 1..120)) {
        let mut coordination = Coordination::default();
        let mut newest: BTreeMap<String, FencingToken> = BTreeMap::new();
        let mut issued: BTreeSet<FencingToken> = BTreeSet::new();
        let mut ended = coordination.locks().ended_grants();
        for request in &requests {
            let before = coordination.clone();
            let mut touched = BTreeSet::new();
            let outcome = coordination.apply(request, &mut touched);
            check(&coordination);
            if outcome.is_err() {
                prop_assert_eq!(&before, &coordination, "a refused request changed something");
            }
            for (name, was) in before.locks().iter() {
                let is = coordination.locks().get(name);
                let holds_on = is.is_some_and(|is| is.holder == was.holder);
                prop_assert!(touched.contains(name) || is == Some(was), "{name} changed without being reported");
                if holds_on {
                    continue;
                }
                // A lock can change hands because its lease ended, or because its holder released it or took it again.
                let claim = &was.holder.claim;
                let is_allowed = match request {
                    Request::Release { name: released, client, token } => {
                        released == name && client == &claim.client && *token == was.holder.token
                    }
                    // P90 (a holder's name is a label).
                    Request::Acquire { name: acquired, claim: new, .. } => {
                        acquired == name && new.client == claim.client && new.lease == claim.lease
                    }
                    _ => claim.bound && coordination.leases().get(claim.lease).is_none(),
                };
                prop_assert!(is_allowed, "{request:?} has ended {:?}", was.holder);
                // The next holder is the first in the queue whose lease is alive.
                let next = was.queue.iter().find(|waiting| coordination.leases().get(waiting.lease).is_some());
                if !matches!(request, Request::Acquire { .. }) {
                    prop_assert_eq!(is.map(|is| &is.holder.claim), next, "the wrong client got {}", name);
                }
            }
            for (name, lock) in coordination.locks().iter() {
                let is_new = before.locks().get(name).is_none_or(|was| was.holder.token != lock.holder.token);
                let last = newest.insert(name.to_owned(), lock.holder.token);
                prop_assert!(!is_new || last < Some(lock.holder.token), "a token of {name} does not grow");
            }
            let held: BTreeSet<FencingToken> = coordination.locks().iter().map(|(_, lock)| lock.holder.token).collect();
            issued.extend(&held);
            for token in &held {
                prop_assert!(!ended.contains(*token), "{token} is held, but counted as ended before");
            }
            ended = coordination.locks().ended_grants();
            for token in &issued {
                prop_assert_eq!(ended.contains(*token), !held.contains(token), "{}", token);
            }
            let answer = coordination.answer(&GrantQuestion { tokens: issued.clone(), ..GrantQuestion::default() });
            prop_assert_eq!(answer.ended_tokens, &issued - &held);
            // The client repeats the request, because it did not get the answer.
            let (mut again, mut touched) = (coordination.clone(), BTreeSet::new());
            let repeated = again.apply(request, &mut touched);
            match request {
                Request::KeepAlive(_) => prop_assert_eq!(&repeated, &outcome),
                _ => prop_assert_eq!(&again, &coordination, "{:?} took effect a second time", request),
            }
            if let (Request::Acquire { .. } | Request::Grant { .. }, Ok(_)) = (request, &outcome) {
                prop_assert_eq!(&repeated, &outcome, "the second answer differs");
            }
        }
    }

    /// Guards against a lease that ends before its TTL has passed since its last renewal and since the last leader
    /// election.
    #[test]
    fn no_lease_ends_early(steps in proptest::collection::vec((0u8..6, 1u64..6, 0u64..4_000), 1..200)) {
        const TTL_MS: u64 = 5_000;
        let (mut coordination, mut clock) = (Coordination::default(), LeaseClock::default());
        let (mut now_ms, mut elected_ms) = (0u64, 0u64);
        let mut renewed_ms: BTreeMap<LeaseId, u64> = BTreeMap::new();
        for (step, id, wait_ms) in steps {
            now_ms += wait_ms;
            let mut touched = BTreeSet::new();
            match step {
                0 | 1 => {
                    let request = RequestId { client: now_ms, counter: id };
                    let granted = coordination.apply(&Request::Grant { request, ttl_ms: TTL_MS }, &mut touched);
                    if let Ok(Done::Granted { lease, .. }) = granted {
                        renewed_ms.insert(lease, now_ms);
                    }
                }
                2 => {
                    let kept = coordination.apply(&Request::KeepAlive(vec![LeaseId(id)]), &mut touched);
                    if kept == Ok(Done::KeptAlive(vec![true])) {
                        renewed_ms.insert(LeaseId(id), now_ms);
                    }
                }
                3 => {
                    clock = LeaseClock::begin(now_ms, coordination.leases());
                    elected_ms = now_ms;
                }
                _ => {
                    clock.observe(now_ms, coordination.leases());
                    let over = clock.expired(now_ms, coordination.leases(), 100);
                    for (lease, _) in &over {
                        let since_ms = renewed_ms[lease].max(elected_ms);
                        prop_assert!(now_ms >= since_ms + TTL_MS, "{lease} has ended after {} ms", now_ms - since_ms);
                    }
                    coordination.apply(&Request::Expire(over), &mut touched).unwrap();
                }
            }
        }
    }
}

/// Guards against a member that takes a lease which it does not know yet for one that has ended. Keys bound to the
/// lease would be deleted.
#[test]
fn an_unknown_lease_has_not_ended() {
    let mut coordination = Coordination::default();
    assert_eq!(coordination.leases().ended_count(), 0);
    let mut apply = |request: Request| coordination.apply(&request, &mut BTreeSet::new()).map(drop);
    for counter in 1..=2 {
        assert!(apply(Request::Grant { request: RequestId { client: 1, counter }, ttl_ms: 1_000 }).is_ok());
    }
    assert!(apply(Request::Revoke(LeaseId(1))).is_ok());
    for leases in [coordination.leases(), restored(&coordination).leases()] {
        let ended = [1, 2, 3].map(|lease| leases.has_ended(LeaseId(lease)));
        assert_eq!((ended, leases.ended_count()), ([true, false, false], 1));
    }
}

fn claim(client: &str, lease: LeaseId, number: u64) -> Claim {
    Claim { client: client.into(), lease, number, bound: true, value: Bytes::new() }
}

fn granted(coordination: &mut Coordination, counter: u64, ttl_ms: u64) -> Option<LeaseId> {
    let request = RequestId { client: 1, counter };
    match coordination.apply(&Request::Grant { request, ttl_ms }, &mut BTreeSet::new()) {
        Ok(Done::Granted { lease, .. }) => Some(lease),
        _ => None,
    }
}

/// Guards against requests that need an unlimited amount of memory or log.
#[test]
fn requests_have_limits() {
    let mut coordination = Coordination::default();
    for (ttl_ms, taken) in [(999, false), (1_000, true), (24 * 3_600_000, true), (24 * 3_600_000 + 1, false)] {
        assert_eq!(granted(&mut coordination, ttl_ms, ttl_ms).is_some(), taken, "{ttl_ms} ms");
    }
    let lease = granted(&mut coordination, 1, 5_000).unwrap();
    let long = |bytes: usize| "x".repeat(bytes);
    let mut tried = 0;
    for (name, client, value_bytes, taken) in [
        (long(0), long(1), 0, false),
        (long(1), long(0), 0, false),
        (long(255), long(255), 1_024, true),
        (long(256), long(1), 0, false),
        (long(2), long(256), 0, false),
        (long(2), long(1), 1_025, false),
        ("a\nb".into(), long(1), 0, false),
    ] {
        tried += 1;
        let claim = Claim { value: vec![7; value_bytes].into(), ..claim(&client, lease, tried) };
        let outcome = coordination.apply(&Request::Acquire { name, claim, wait: false }, &mut BTreeSet::new());
        assert_eq!(outcome.is_ok(), taken, "try {tried}: {outcome:?}");
    }
    // The length of a queue is limited. When a claim leaves it, another one fits.
    let mut acquire = |client: u64| {
        let claim = claim(&client.to_string(), lease, 100 + client);
        coordination.apply(&Request::Acquire { name: "one".into(), claim, wait: true }, &mut BTreeSet::new())
    };
    let Ok(Done::Held(token)) = acquire(0) else { panic!("the lock is free") };
    for client in 1..=1_024 {
        assert_eq!(acquire(client), Ok(Done::Queued { ahead: client as usize - 1 }));
    }
    acquire(1_025).unwrap_err();
    let release = Request::Release { name: "one".into(), client: "0".into(), token };
    coordination.apply(&release, &mut BTreeSet::new()).unwrap();
    let claim = claim("1025", lease, 3_000);
    let again = Request::Acquire { name: "one".into(), claim, wait: true };
    assert_eq!(coordination.apply(&again, &mut BTreeSet::new()), Ok(Done::Queued { ahead: 1_023 }));
}

/// Guards against a delayed request that undoes the effect of a newer one of the same client.
#[test]
fn a_request_that_was_overtaken_by_a_newer_one_is_refused() {
    let mut coordination = Coordination::default();
    let lease = granted(&mut coordination, 1, 5_000).unwrap();
    let other = granted(&mut coordination, 2, 5_000).unwrap();
    let mut acquire = |client: &str, lease, number| {
        let claim = claim(client, lease, number);
        coordination.apply(&Request::Acquire { name: "one".into(), claim, wait: true }, &mut BTreeSet::new())
    };
    let Ok(Done::Held(first)) = acquire("a", lease, 5) else { panic!("the lock is free") };
    assert_eq!(acquire("a", lease, 4), Err(viewcore::coordination::Refusal::Late));
    assert_eq!(acquire("a", lease, 5), Ok(Done::Held(first)), "a retry");
    let Ok(Done::Held(second)) = acquire("a", lease, 6) else { panic!("the holder can take the lock again") };
    assert!(second > first);
    // Claims are numbered per lease, so another lease starts with 1 again.
    assert_eq!(acquire("a", other, 1), Ok(Done::Queued { ahead: 0 }));
    // The same holds for waiting claims.
    assert_eq!(acquire("b", lease, 9), Ok(Done::Queued { ahead: 1 }));
    assert_eq!(acquire("b", lease, 8), Err(viewcore::coordination::Refusal::Late));
    assert_eq!(acquire("b", lease, 10), Ok(Done::Queued { ahead: 1 }), "it keeps its place");
}

/// Guards against a huge log entry when all leases expire at once.
#[test]
fn expired_leases_end_in_batches() {
    let mut coordination = Coordination::default();
    let leases: Vec<LeaseId> = (0..10).filter_map(|counter| granted(&mut coordination, counter, 5_000)).collect();
    let mut clock = LeaseClock::begin(0, coordination.leases());
    assert_eq!(clock.expired(4_999, coordination.leases(), 4), []);
    let mut ended = Vec::new();
    for _ in 0..4 {
        let expired = clock.expired(5_000, coordination.leases(), 4);
        assert!(expired.len() <= 4);
        ended.extend(expired.iter().map(|(lease, _)| *lease));
        coordination.apply(&Request::Expire(expired), &mut BTreeSet::new()).unwrap();
    }
    assert_eq!(ended, leases);
}
