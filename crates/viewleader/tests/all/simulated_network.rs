//! A group of real members (openraft, tonic, and the log on a real disk) in a simulated network, where a minute of
//! elections takes seconds.
//!
//! A seed decides which members are isolated, cut off in one direction or killed, and for how long; how long each
//! message takes; and which member starts an election first; and how often members replace their logs by snapshots. The
//! test then checks that:
//!
//! - all members have the same view of each epoch,
//! - linearizable reads return everything that was acknowledged before,
//! - acknowledged weights, leases and fencing tokens are never lost or issued twice,
//! - a leader that commits changes also answers a storage node's activations, whatever happened in its earlier terms,
//! - the group works again after the last fault, with each member as its leader.
//!
//! `SIMULATED_SEEDS=1000 cargo test -p viewleader --test all simulated_network -- --include-ignored` runs more seeds.

use crate::support::client_history::{self, AGAIN_AFTER, CALL_MAX, Seen};
use crate::support::simulated_group::{self, MEMBERS, address, channel, members};
use crate::support::turmoil_network::Random;
use crate::support::{copy_directory, register};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use turmoil::Sim;
use types::NodeId;
use wire::v1;
use wire::v1::coordination_client::CoordinationClient;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;
use wire::v1::leader_message::Message as ToNode;
use wire::v1::node_message::Message as FromNode;

/// The host of the storage node and all clients. Each host costs time in each simulated millisecond, even if it is idle.
const NODE: &str = "node";
const SEEDS: u64 = 2;
const FAULTS: u64 = 25;
/// How long the group may take to recover, in simulated time.
const PATIENCE: Duration = Duration::from_secs(60);
const LEASE_MS: u64 = 24 * 60 * 60 * 1000;
const CLIENT: u64 = 7;
const ACTIVATION_PAUSE: Duration = Duration::from_millis(100);
/// The log keeps the order of proposals. So only the few views that were on their way can overtake an activation.
const OVERTAKING_VIEWS_MAX: u32 = 20;
/// How often the leader may be deposed until each member has led.
const DEPOSITIONS_MAX: u32 = 50;

/// One simulation: the network, and what its clients have seen.
struct World {
    sim: Sim<'static>,
    random: Random,
    seen: Arc<Seen>,
    granted: Arc<Granted>,
    node: Rc<NodeHistory>,
    /// Stops the operator.
    stop: watch::Sender<bool>,
    done: Rc<Cell<bool>>,
}

/// What the storage node has been told.
#[derive(Default)]
struct NodeHistory {
    /// 0 until it has registered.
    id: Cell<u64>,
    activations: Cell<u64>,
    /// The place of the member that has answered the last activation.
    leader: Cell<usize>,
}

/// The leases and fencing tokens that a client has got.
#[derive(Default)]
struct Granted {
    leases: Mutex<BTreeSet<u64>>,
    tokens: Mutex<Vec<u64>>,
}

impl World {
    fn new(seed: u64, directory: &Path) -> World {
        let random = Random::new(seed);
        let mut sim = simulated_group::start(seed, &random, directory, &Default::default());
        let (seen, granted, node) = (Arc::<Seen>::default(), Arc::<Granted>::default(), Rc::default());
        let (stop, stopped) = watch::channel(false);
        sim.client(NODE, run_clients(Rc::clone(&node), seen.clone(), granted.clone(), stopped));
        World { sim, random, seen, granted, node, stop, done: Rc::default() }
    }

    fn run_for(&mut self, simulated: Duration) {
        let until = self.sim.elapsed() + simulated;
        while self.sim.elapsed() < until {
            self.sim.step().unwrap();
        }
    }

    /// Runs until the condition is true, or fails.
    fn run_until(&mut self, what: &str, is_so: impl Fn(&World) -> bool) {
        let until = self.sim.elapsed() + PATIENCE;
        while !is_so(self) {
            assert!(self.sim.elapsed() < until, "waited {PATIENCE:?} of simulated time for {what}");
            self.sim.step().unwrap();
        }
    }

    /// Runs until the group has committed more changes and activations, and granted more locks.
    fn run_until_it_works(&mut self) {
        let (changes, tokens) = (self.seen.changes(), self.granted.tokens.lock().unwrap().len());
        let activations = self.node.activations.get();
        self.run_until("changes, activations and locks by a majority", |world| {
            world.seen.changes() > changes + 2
                && world.node.activations.get() > activations + 1
                && world.granted.tokens.lock().unwrap().len() > tokens + 1
        });
    }

    /// Deposes leaders until the group has worked with each member as its leader. No member is restarted, because that would
    /// end a task that has been stuck since an earlier term.
    fn let_each_member_lead(&mut self) {
        let mut have_led = BTreeSet::new();
        for _ in 0..DEPOSITIONS_MAX {
            self.run_until_it_works();
            let leader = self.node.leader.get();
            have_led.insert(leader);
            if have_led.len() == MEMBERS.len() {
                return;
            }
            for other in MEMBERS.into_iter().filter(|other| *other != MEMBERS[leader]) {
                self.sim.partition(MEMBERS[leader], other);
            }
            self.run_until("an activation by another leader", |world| world.node.leader.get() != leader);
            self.mend();
            let pause = self.random.between_ms(500, 1500);
            self.run_for(pause);
        }
        panic!("only the members {have_led:?} have led after {DEPOSITIONS_MAX} elections");
    }

    /// Causes one or two faults for a while.
    fn fault(&mut self) {
        let lasts = self.random.between_ms(50, 4000);
        let (one, other) = (self.random.below(3) as usize, 1 + self.random.below(2) as usize);
        let (victim, second) = (MEMBERS[one], MEMBERS[(one + other) % 3]);
        let third = MEMBERS[(one + 3 - other) % 3];
        match self.random.below(7) {
            0 => {
                self.sim.partition(victim, second);
                self.sim.partition(victim, third);
            }
            // The victim can send but not receive.
            1 => {
                self.sim.partition_oneway(second, victim);
                self.sim.partition_oneway(third, victim);
            }
            // The victim can receive but not send.
            2 => {
                self.sim.partition_oneway(victim, second);
                self.sim.partition_oneway(victim, third);
            }
            // Two members can only reach the third one.
            3 => self.sim.partition(victim, second),
            4 => self.sim.crash(victim),
            5 => {
                self.sim.crash(victim);
                self.sim.crash(second);
            }
            _ => {
                self.sim.partition_oneway(victim, second);
                self.sim.crash(third);
            }
        }
        self.run_for(lasts);
        self.mend();
    }

    fn mend(&mut self) {
        for member in MEMBERS {
            for other in MEMBERS.into_iter().filter(|other| *other != member) {
                self.sim.repair(member, other);
            }
            if !self.sim.is_host_running(member) {
                self.sim.bounce(member);
            }
        }
    }

    /// Compares the final state with everything that was acknowledged.
    fn check(&mut self) {
        self.stop.send_replace(true);
        self.run_for(CALL_MAX);
        let (seen, granted, done) = (self.seen.clone(), self.granted.clone(), self.done.clone());
        let node = NodeId(self.node.id.get());
        self.sim.client("judge", async move {
            let last = client_history::last_view(members().swap_remove(0)).await;
            seen.check_weights(node, &last);
            let acknowledged = granted.leases.lock().unwrap().clone();
            let there = leases().await;
            let lost: Vec<_> = acknowledged.difference(&there).collect();
            assert!(lost.is_empty(), "leases {lost:?} were acknowledged but are missing in {there:?}");
            done.set(true);
            Ok(())
        });
        self.run_until("the final state", |world| world.done.get());
    }
}

/// Runs the storage node and all clients forever. `stopped` ends the operator.
async fn run_clients(
    node: Rc<NodeHistory>,
    seen: Arc<Seen>,
    granted: Arc<Granted>,
    mut stopped: watch::Receiver<bool>,
) -> turmoil::Result {
    let mut clients = JoinSet::new();
    clients.spawn_local(be_a_node(node.clone()));
    for (place, member) in members().into_iter().enumerate() {
        clients.spawn_local(client_history::watch(member, place, seen.clone()));
    }
    clients.spawn_local(client_history::read(members(), seen.clone()));
    clients.spawn_local(async move { hold_locks(&granted).await });
    clients.spawn_local(async move {
        while node.id.get() == 0 {
            tokio::time::sleep(AGAIN_AFTER).await;
        }
        tokio::select! {
            () = client_history::operate(members(), NodeId(node.id.get()), seen) => {}
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    });
    // This passes on the panic of a client.
    clients.join_all().await;
    Ok(())
}

/// A storage node that registers with the leader, again and again.
async fn be_a_node(history: Rc<NodeHistory>) {
    let mut register = register(1, &address(NODE));
    for place in (0..MEMBERS.len()).cycle() {
        let (to, messages) = mpsc::channel(4);
        let first = v1::NodeMessage { message: Some(FromNode::Register(register.clone())) };
        to.send(first).await.unwrap();
        let mut leaders = members().swap_remove(place);
        let session = tokio::time::timeout(CALL_MAX, leaders.session(ReceiverStream::new(messages))).await;
        if let Ok(Ok(session)) = session {
            activate_in_session(place, &to, session.into_inner(), &mut register, &history).await;
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// Reports one activation after the other to the member at `place`, until the session ends.
async fn activate_in_session(
    place: usize,
    to: &mpsc::Sender<v1::NodeMessage>,
    mut from: Streaming<v1::LeaderMessage>,
    register: &mut v1::Register,
    history: &NodeHistory,
) {
    let mut overtaking_views = 0;
    while let Ok(Ok(Some(message))) = tokio::time::timeout(10 * CALL_MAX, from.message()).await {
        match message.message {
            Some(ToNode::Registered(registered)) => {
                assert!([0, registered.node].contains(&history.id.get()), "the node was given another id");
                history.id.set(registered.node);
                register.node = registered.node;
                register.cluster = registered.cluster;
            }
            Some(ToNode::Activated(_)) => {
                history.activations.set(history.activations.get() + 1);
                history.leader.set(place);
                tokio::time::sleep(ACTIVATION_PAUSE).await;
            }
            Some(ToNode::View(_)) => {
                overtaking_views += 1;
                // P58 (proposals end).
                assert!(overtaking_views <= OVERTAKING_VIEWS_MAX, "member {place} leads, but answers no activation");
                continue;
            }
            Some(ToNode::Refused(error)) => {
                let harmless = error.code == types::ErrorCode::NoLeader.number() || history.id.get() == 0;
                assert!(harmless || error.message.contains("newer"), "refused: {}", error.message);
                continue;
            }
            _ => continue,
        }
        overtaking_views = 0;
        // No partition has this term. The group commits the activation all the same, to find that out.
        let activated = FromNode::Activated(v1::Activated { partition: 0, term: 1 });
        if to.send(v1::NodeMessage { message: Some(activated) }).await.is_err() {
            return;
        }
    }
}

/// Asks one member after the other until one answers.
async fn ask(request: Request) -> Vec<Reply> {
    for turn in 0usize.. {
        let mut client = CoordinationClient::new(channel(&address(MEMBERS[turn % MEMBERS.len()])));
        let (to, requests) = mpsc::channel(1);
        to.send(v1::CoordinationRequest { number: 1, request: Some(request.clone()) }).await.unwrap();
        let answered = tokio::time::timeout(CALL_MAX, async {
            let mut replies = client.coordinate(ReceiverStream::new(requests)).await.ok()?.into_inner();
            let mut all = Vec::new();
            loop {
                let reply = replies.message().await.ok()??.reply?;
                let last = !matches!(&reply, Reply::Leases(list) if !list.last);
                all.push(reply);
                if last {
                    return Some(all);
                }
            }
        });
        match answered.await {
            Ok(Some(replies)) if !matches!(replies[..], [Reply::Error(_) | Reply::NotLeader(_)]) => return replies,
            _ => tokio::time::sleep(AGAIN_AFTER).await,
        }
    }
    unreachable!("turns never end")
}

/// Repeatedly takes a new lease, and takes and releases a lock on it.
async fn hold_locks(granted: &Granted) {
    for counter in 1.. {
        let replies =
            ask(Request::Grant(v1::GrantLease { client: CLIENT, counter, ttl_ms: LEASE_MS, ..Default::default() }))
                .await;
        let [Reply::Granted(v1::LeaseGranted { lease, .. })] = replies[..] else { panic!("{replies:?}") };
        assert!(granted.leases.lock().unwrap().insert(lease), "lease {lease} was given twice");
        let (name, client) = ("lock".to_owned(), CLIENT.to_string());
        let acquire = v1::AcquireLock {
            name: name.clone(),
            client: client.clone(),
            lease,
            claim: 1,
            bound: true,
            value: Vec::new().into(),
            ..Default::default()
        };
        let replies = ask(Request::Acquire(acquire)).await;
        let [Reply::Held(v1::LockHeld { token, .. })] = replies[..] else { panic!("{replies:?}") };
        let before = granted.tokens.lock().unwrap().last().copied();
        assert!(before.is_none_or(|before| before < token), "token {token} after {before:?}");
        granted.tokens.lock().unwrap().push(token);
        // If the first answer was lost, the lock is already free when the request is repeated.
        let replies = ask(Request::Release(v1::ReleaseLock { name, client, token })).await;
        assert!(matches!(replies[..], [Reply::Released(_)]), "{replies:?}");
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

async fn leases() -> BTreeSet<u64> {
    let lists = ask(Request::ListLeases(v1::ListLeases { lease: 0 })).await;
    let lists = lists.into_iter().map(|reply| match reply {
        Reply::Leases(list) => list.leases,
        other => panic!("{other:?}"),
    });
    lists.flatten().map(|info| info.lease).collect()
}

/// Prints the seed if its simulation fails.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            #[allow(clippy::print_stderr, reason = "shows how to repeat the failure")]
            {
                eprintln!("seed {} has failed; SIMULATED_SEEDS={}..{} repeats it", self.0, self.0, self.0 + 1);
            }
        }
    }
}

fn seeds() -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("SIMULATED_SEEDS") else { return 0..SEEDS };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    first.parse().unwrap()..end.parse().unwrap()
}

/// Guards against two different views with the same epoch, and against changes, leases and fencing tokens that are lost
/// or issued twice, while members are isolated, cut off in one direction, or killed.
#[test]
#[ignore = "slow"]
fn faults_never_split_the_view_or_lose_what_was_acknowledged() {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for thread in 0..threads {
            scope.spawn(move || seeds().skip(thread).step_by(threads).for_each(simulate));
        }
    });
}

/// Guards against a follower that stays behind after its machine was put back to a snapshot. It needs a snapshot with the first
/// seed, and only entries with the second. The random faults leave this one out: together with others, it may lose entries.
#[test]
#[ignore = "slow"]
fn a_follower_that_has_lost_entries_counts_again() {
    for seed in [0, 3] {
        let directory = simulated_group::directory();
        let mut world = World::new(seed, directory.path());
        world.run_until_it_works();
        let [follower, third] = [1, 2].map(|step| (world.node.leader.get() + step) % MEMBERS.len());
        let (data, copy) = (directory.path().join(follower.to_string()), directory.path().join("copy"));
        copy_directory(&data, &copy);
        world.run_for(Duration::from_secs(2));
        world.sim.crash(MEMBERS[follower]);
        copy_directory(&copy, &data);
        world.mend();
        world.run_for(Duration::from_secs(2));
        world.sim.crash(MEMBERS[third]);
        world.run_until_it_works();
        world.mend();
        world.check();
    }
}

fn simulate(seed: u64) {
    let of_panic = Seed(seed);
    let directory = simulated_group::directory();
    let mut world = World::new(seed, directory.path());
    world.run_until_it_works();
    for _ in 0..FAULTS {
        world.fault();
        let pause = world.random.between_ms(0, 2000);
        world.run_for(pause);
    }
    world.let_each_member_lead();
    world.check();
    drop(of_panic);
}
