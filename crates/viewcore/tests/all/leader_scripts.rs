//! Golden scripts: what a leader does, and how the view changes, as text.
//!
//! Run the tests with `UPDATE_GOLDENFILES=1` to write the expected output after an intended change, and review the
//! difference.

use goldenscript::Command as Line;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write;
use types::health::Severity;
use types::{
    BootNonce, ClusterId, DirectoryKey, Duty, Epoch, Incarnation, NodeId, Operation, PartitionCount, PartitionId, Term,
};
use viewcore::heartbeats::NodeReport;
use viewcore::verdict::Survey;
use viewcore::{
    Bootstrap, ClusterState, Command, Done, Effect, Event, Heartbeat, Leader, LeaderSettings, Outcome, Refusal,
    Registration, Serving, Step, Symptoms, partition_health,
};

/// A group of one member that commits at once. The leader's proposals are applied before the next line of the script.
struct World {
    state: ClusterState,
    leader: Option<Leader>,
    bootstrap: Bootstrap,
    now_ms: u64,
    /// Nodes whose disks are nearly full.
    low_space: BTreeSet<NodeId>,
    /// Nodes that were started with `--preferred-primary`.
    preferred: BTreeSet<NodeId>,
    symptoms: BTreeMap<NodeId, Symptoms>,
}

fn list(text: &str) -> Result<BTreeSet<NodeId>, Box<dyn Error>> {
    text.split('/').filter(|part| !part.is_empty()).map(|part| Ok(NodeId(part.parse()?))).collect()
}

impl World {
    fn new() -> World {
        let bootstrap = Bootstrap {
            cluster: ClusterId(7),
            partition_count: PartitionCount::new(4).expect("4 is a power of two"),
            replication: 3,
            expected_nodes: 3,
        };
        World {
            state: ClusterState::default(),
            leader: None,
            bootstrap,
            now_ms: 0,
            low_space: BTreeSet::new(),
            preferred: BTreeSet::new(),
            symptoms: BTreeMap::new(),
        }
    }

    fn apply(&mut self, command: &Command) -> (Outcome, String) {
        let before = self.state.epoch();
        let outcome = self.state.apply(command);
        let mut text = match &outcome {
            Ok(Done::Bootstrapped(_)) => "bootstrapped".to_owned(),
            Ok(Done::Registered { node, accepted_at }) => format!("registered {node}, accepted at {accepted_at}"),
            Ok(Done::Changed(_)) => "changed".to_owned(),
            Ok(Done::Activated(accepted)) => format!("activated {accepted:?}"),
            Ok(Done::DamageNoted(epoch)) => format!("damage noted at {epoch}"),
            Ok(Done::Operated(_)) => "operated".to_owned(),
            Ok(Done::Coordinated(outcomes)) => format!("coordinated {outcomes:?}"),
            Ok(Done::Secured(generation)) => format!("trust {generation}"),
            Err(refusal) => format!("refused ({:?}): {refusal}", refusal.code()),
        };
        if self.state.epoch() != before {
            let _ = write!(text, ", view {}", self.state.epoch());
        }
        (outcome, text)
    }

    fn step(&mut self, event: Event, out: &mut String) {
        let Some(leader) = &mut self.leader else { return };
        let effects = leader.step(self.now_ms, event, &self.state);
        for effect in effects {
            match effect {
                Effect::Probe { node, address } => {
                    let _ = writeln!(out, "probe {node} at {address}");
                }
                Effect::Propose(command) => {
                    match &command {
                        Command::Change(change) => {
                            let _ = write!(out, "propose {:?}", change.cause);
                            for (word, nodes) in [("dead", &change.dead), ("alive", &change.alive)] {
                                if !nodes.is_empty() {
                                    let _ = write!(out, " {word} {nodes:?}");
                                }
                            }
                            for (partition, replicas) in &change.placements {
                                let _ = write!(out, " {partition}{replicas:?}");
                            }
                            for (partition, step) in &change.steps {
                                let _ = match step {
                                    Step::Fill { joins, leaves: Some(leaves) } => {
                                        write!(out, " {partition} fills {joins} for {leaves}")
                                    }
                                    Step::Fill { joins, leaves: None } => write!(out, " {partition} fills {joins}"),
                                    Step::Members(replicas) => write!(out, " {partition} becomes {replicas:?}"),
                                    Step::GiveUp => write!(out, " {partition} drops its learner"),
                                };
                            }
                            if !change.forgotten.is_empty() {
                                let _ = write!(out, " forgotten {:?}", change.forgotten);
                            }
                        }
                        other => {
                            let _ = write!(out, "propose {other:?}");
                        }
                    }
                    let _ = writeln!(out, "\n  {}", self.apply(&command).1);
                    self.step(Event::Settled, out);
                }
            }
        }
    }

    fn heartbeat(&self, node: NodeId, serving: Vec<Serving>) -> Heartbeat {
        let low_space = self.low_space.contains(&node);
        let is_preferred = self.preferred.contains(&node);
        let report = NodeReport { epoch: self.state.epoch(), low_space, is_preferred, ..NodeReport::default() };
        let symptoms = self.symptoms.get(&node).cloned().unwrap_or_default();
        Heartbeat { report, serving, symptoms, ..Heartbeat::default() }
    }

    fn registration(line: &Line) -> Result<(Registration, DirectoryKey), Box<dyn Error>> {
        let mut args = line.consume_args();
        let number = |text: Option<&str>, default: u64| text.map_or(Ok(default), str::parse);
        let node = number(args.take_key("node"), 0)?;
        let nonce = number(args.take_key("nonce"), node)?;
        let registration = Registration {
            cluster: ClusterId(u128::from(number(args.take_key("cluster"), if node == 0 { 0 } else { 7 })?)),
            node: (node != 0).then_some(NodeId(node)),
            incarnation: Incarnation(number(args.take_key("incarnation"), 1)?),
            nonce: BootNonce(nonce),
            address: args.take_key("address").map_or_else(|| format!("host:{nonce}"), str::to_owned),
            http_address: String::new(),
            zone: args.take_key("zone").unwrap_or_default().to_owned(),
            weight: number(args.take_key("weight"), 100)? as u32,
            highest_epoch: Epoch(number(args.take_key("epoch"), 0)?),
            highest_promised: Term(number(args.take_key("promised"), 0)?),
        };
        let key = DirectoryKey(number(args.take_key("key"), 0)?);
        args.reject_next()?;
        Ok((registration, key))
    }

    fn print_view(&self, out: &mut String) {
        let Some(view) = self.state.view() else {
            out.push_str("no view\n");
            return;
        };
        let _ = writeln!(out, "{}", view.epoch);
        for node in view.nodes.values() {
            let life = if node.alive { "alive" } else { "dead" };
            let _ = writeln!(out, "{} {} accepted at {} {life}", node.id, node.incarnation, node.accepted_at);
        }
        for (partition, configuration) in self.state.configurations() {
            let _ = write!(out, "{partition} {} {:?}", configuration.term, configuration.replicas);
            if !configuration.prior.is_empty() {
                let _ = write!(out, " prior {:?}", configuration.prior);
            }
            if let Some(learner) = configuration.learner {
                let _ = write!(out, " learner {learner}");
            }
            out.push('\n');
        }
    }
}

impl goldenscript::Runner for World {
    type Command = Line;

    fn run(&mut self, line: &Line, _: &goldenscript::Context) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        let mut args = line.consume_args();
        match line.name.as_str() {
            // cluster [replication=N] [expect=N]: settings of the new cluster. It has 4 partitions.
            "cluster" => {
                self.bootstrap.replication = args.take_key("replication").map_or(Ok(3), str::parse)?;
                self.bootstrap.expected_nodes = args.take_key("expect").map_or(Ok(3), str::parse)?;
                args.reject_next()?;
            }
            // lead: a new leader is elected. It declares nodes dead after 1000 ms.
            "lead" => {
                args.reject_next()?;
                let settings = LeaderSettings {
                    node_timeout_ms: 1000,
                    replace_after_ms: 600_000,
                    bootstrap: self.bootstrap.clone(),
                };
                self.leader = Some(Leader::new(settings, self.now_ms));
                self.step(Event::Tick, &mut out);
            }
            // register [node=N] [incarnation=N] [nonce=N] [key=N] [cluster=N] [zone=Z] [weight=N] [epoch=N] [promised=N]
            // register_slowly: the same, but the leader sees the new state before the node's session begins.
            "register" | "register_slowly" => {
                let (registration, key) = World::registration(line)?;
                let known = registration.node.and_then(|node| self.state.node(node)).map(|info| info.incarnation);
                let restarted = known.is_some_and(|known| known < registration.incarnation);
                let (outcome, text) = self.apply(&Command::RegisterWithKey(registration, key));
                let _ = writeln!(out, "{text}");
                match outcome {
                    Ok(Done::Registered { node, .. }) => {
                        if line.name == "register_slowly" {
                            self.step(Event::Changed, &mut out);
                        }
                        self.step(Event::Registered { node, restarted }, &mut out);
                    }
                    Err(Refusal::SawLaterEpoch { node, seen, .. }) => {
                        self.step(Event::SawLaterEpoch { node, seen }, &mut out);
                    }
                    _ => {}
                }
            }
            // at MS [heard=N/N] [silent=N/N] [deaf=N/N]: time passes until then, in ticks of 50 ms. These nodes send
            // heartbeats, in which they say that the silent ones don't answer them. The deaf ones wait for an answer.
            "at" => {
                let until: u64 = args.next_pos().ok_or("no time")?.parse()?;
                let heard = list(args.take_key("heard").unwrap_or_default())?;
                let silent = list(args.take_key("silent").unwrap_or_default())?;
                let deaf = list(args.take_key("deaf").unwrap_or_default())?;
                args.reject_next()?;
                while self.now_ms < until {
                    self.now_ms = (self.now_ms + 50).min(until);
                    for node in &heard {
                        let mut heartbeat = Heartbeat { silent_peers: silent.clone(), ..self.heartbeat(*node, vec![]) };
                        heartbeat.unanswered_ms = if deaf.contains(node) { 100 } else { 0 };
                        self.step(Event::Heartbeat(*node, heartbeat), &mut out);
                    }
                    self.step(Event::Tick, &mut out);
                }
            }
            // low_space [N/N]: the disks of these nodes are nearly full, as their next heartbeats say.
            "low_space" => {
                self.low_space = list(args.next_pos().unwrap_or_default())?;
                args.reject_next()?;
            }
            // preferred [N/N]: these nodes are preferred as primaries, as their next heartbeats say.
            "preferred" => {
                self.preferred = list(args.next_pos().unwrap_or_default())?;
                args.reject_next()?;
            }
            // symptoms N [disabled=WHY] [unreachable=N/N] [stuck=N/N]: what the node's next heartbeats say.
            "symptoms" => {
                let node = NodeId(args.next_pos().ok_or("no node")?.parse()?);
                let symptoms = Symptoms {
                    troubles: Vec::from_iter(args.take_key("disabled").map(|why| Severity::Disabling.because(why))),
                    unreachable_peers: list(args.take_key("unreachable").unwrap_or_default())?,
                    stuck_followers: list(args.take_key("stuck").unwrap_or_default())?,
                    write_ms: args.take_key("write_ms").map_or(Ok(0), str::parse)?,
                    is_damaged: args.take_key("damaged").is_some(),
                    round_trips_us: Vec::new(),
                };
                args.reject_next()?;
                self.symptoms.insert(node, symptoms);
            }
            // line N N MS: the round trip between two nodes, as the next heartbeats of both say.
            "line" => {
                let mut number = || Ok::<u32, Box<dyn Error>>(args.next_pos().ok_or("two nodes and a time")?.parse()?);
                let (a, b, ms) = (NodeId(number()?.into()), NodeId(number()?.into()), number()?);
                for (from, to) in [(a, b), (b, a)] {
                    self.symptoms.entry(from).or_default().round_trips_us.push((to, ms * 1_000));
                }
            }
            // far: the nodes that are far, as operators are told.
            "far" => {
                let leader = self.leader.as_ref().ok_or("no leader")?;
                for notice in leader.far_notices(&self.state) {
                    let _ = writeln!(out, "{notice}");
                }
            }
            // crashed N: the node has registered after a crash.
            "crashed" => self.step(Event::Crashed(NodeId(args.next_pos().ok_or("no node")?.parse()?)), &mut out),
            // return N: the running node wants a new session.
            "return" => {
                let node = NodeId(args.next_pos().ok_or("no node")?.parse()?);
                let troubles = self.heartbeat(node, vec![]).symptoms.troubles;
                let _ = match self.leader.as_mut().ok_or("no leader")?.judge_return(
                    self.now_ms,
                    node,
                    troubles,
                    &self.state,
                ) {
                    Some(sickness) => writeln!(out, "{node} stays out: {sickness}"),
                    None => writeln!(out, "{node} may register"),
                };
            }
            // sick: what the leader tells operators.
            "sick" => {
                let leader = self.leader.as_ref().ok_or("no leader")?;
                for (node, sickness) in leader.sicknesses().all(&self.state, self.now_ms) {
                    let _ = writeln!(out, "{node}: {sickness}");
                }
                for (from, to) in leader.sicknesses().bad_links(&self.state, self.now_ms) {
                    let _ = writeln!(out, "{from} can't reach {to}");
                }
                let _ = writeln!(out, "{} may fail", leader.tolerates(self.now_ms, &self.state));
            }
            // sleep MS: the leader's process is suspended for this long.
            "sleep" => {
                self.now_ms += args.next_pos().ok_or("no time")?.parse::<u64>()?;
                args.reject_next()?;
                self.step(Event::Tick, &mut out);
            }
            // ended N; suspect N; probed N refused|open
            "ended" => self.step(Event::SessionEnded(NodeId(args.next_pos().ok_or("no node")?.parse()?)), &mut out),
            "suspect" => self.step(Event::Suspect(NodeId(args.next_pos().ok_or("no node")?.parse()?)), &mut out),
            "probed" => {
                let node = NodeId(args.next_pos().ok_or("no node")?.parse()?);
                let refused = args.next_pos().ok_or("refused or open")? == "refused";
                self.step(Event::Probed { node, refused }, &mut out);
            }
            // serve [only=PARTITION] [behind=N/N] [filled=yes]: every living primary of an activated partition reports that it serves,
            // which followers are behind, and whether the learner has caught up.
            "serve" => {
                let behind = list(args.take_key("behind").unwrap_or_default())?;
                let filled = args.take_key("filled").is_some();
                let only: Option<u32> = args.take_key("only").map(str::parse).transpose()?;
                args.reject_next()?;
                let all: Vec<_> = self.state.configurations().map(|(p, c)| (p, c.clone())).collect();
                for (partition, configuration) in all {
                    let Some(primary) = configuration.primary().filter(|node| self.state.is_alive(*node)) else {
                        continue;
                    };
                    if !configuration.is_activated() || only.is_some_and(|only| only != partition.0) {
                        continue;
                    }
                    let filled = configuration.learner.filter(|_| filled);
                    let term = configuration.term;
                    let serving =
                        vec![Serving { partition, term, behind: behind.clone(), filled, ..Serving::default() }];
                    self.step(Event::Heartbeat(primary, self.heartbeat(primary, serving)), &mut out);
                }
            }
            // stuck PARTITION [term=N] [unreachable=N/N] [holder=N] [waited_ms=N]: its primary reports that it is stuck in the
            // present term, or in the given one.
            "stuck" => {
                let partition = PartitionId(args.next_pos().ok_or("no partition")?.parse()?);
                let view = self.state.view().ok_or("no view")?;
                let configuration = view.configuration(partition).ok_or("no such partition")?;
                let node = configuration.primary().ok_or("no primary")?;
                let term = Term(args.take_key("term").map_or(Ok(configuration.term.0), str::parse)?);
                let unreachable = list(args.take_key("unreachable").unwrap_or_default())?;
                let holder = args.take_key("holder").map(str::parse).transpose()?.map(NodeId);
                let waited_ms = args.take_key("waited_ms").map(str::parse).transpose()?;
                args.reject_next()?;
                self.step(Event::Stuck { node, partition, term, unreachable, holder, waited_ms }, &mut out);
            }
            // activated PARTITION TERM; damage NODE PARTITION [TERM]
            "activated" => {
                let partition = PartitionId(args.next_pos().ok_or("no partition")?.parse()?);
                let term = Term(args.next_pos().ok_or("no term")?.parse()?);
                let _ = writeln!(out, "{}", self.apply(&Command::Activate(vec![(partition, term)])).1);
            }
            "damage" => {
                let node = NodeId(args.next_pos().ok_or("no node")?.parse()?);
                let partition = PartitionId(args.next_pos().ok_or("no partition")?.parse()?);
                let configuration = self.state.view().and_then(|view| view.configuration(partition));
                let term = configuration.map_or(Term(0), |configuration| configuration.term);
                let term = args.next_pos().map_or(Ok(term), |text| text.parse().map(Term))?;
                let _ = writeln!(out, "{}", self.apply(&Command::NoteDamage { node, partition, term }).1);
            }
            // drain N
            "drain" => {
                let node = NodeId(args.next_pos().ok_or("no node")?.parse()?);
                let operation = Operation::SetDuty { node, duty: Duty::Draining };
                let _ = writeln!(out, "{}", self.apply(&Command::Operate(operation)).1);
            }
            // continue: an operator accepts that changes are lost.
            "continue" => {
                args.reject_next()?;
                let _ = writeln!(out, "{}", self.apply(&Command::Operate(Operation::ContinueAfterLoss)).1);
            }
            "view" => self.print_view(&mut out),
            // silence: how long each node has been silent, and which ones are gone: dead for so long that they are
            // replaced.
            "silence" => {
                let leader = self.leader.as_ref().ok_or("there is no leader")?;
                for node in self.state.nodes() {
                    let _ = match leader.silent_for_ms(node.id, self.now_ms) {
                        Some(silent_ms) => writeln!(out, "{} silent for {silent_ms} ms", node.id),
                        None => writeln!(out, "{} never heard", node.id),
                    };
                }
                let _ = writeln!(out, "gone {:?}", leader.gone(self.now_ms, &self.state));
            }
            // overdue: the partitions that have not been served for so long that `status` reports them.
            "overdue" => {
                let leader = self.leader.as_ref().ok_or("there is no leader")?;
                let _ = writeln!(out, "overdue {:?}", Survey::new(&self.state, leader, self.now_ms).overdue);
            }
            "status" => {
                let none = viewcore::Heartbeats::default();
                let health =
                    partition_health::check(&self.state, self.leader.as_ref().map_or(&none, Leader::heartbeats));
                let _ = writeln!(out, "without quorum {:?}", health.without_quorum);
                let _ = writeln!(out, "not serving {:?}", health.not_serving);
                let _ = writeln!(out, "under-replicated {:?}", health.under_replicated);
                if !health.catching_up.is_empty() {
                    let _ = writeln!(out, "catching up {:?}", health.catching_up);
                }
                if let Some(leader) = &self.leader
                    && !leader.held_back().is_empty()
                {
                    let _ = writeln!(out, "held back {:?}", leader.held_back());
                }
            }
            name => return Err(format!("unknown command {name}").into()),
        }
        Ok(out)
    }
}

fn run(script: &str) {
    goldenscript::run(&mut World::new(), format!("tests/scripts/{script}")).expect("the script runs");
}

/// P20 (node registration). Guards against two IDs for one node, against accepting a stale copy of a data directory,
/// and against a group that continues after it has lost changes.
#[test]
fn registration() {
    run("registration");
    run("halted");
}

/// Guards against primaries that stay away from preferred nodes, go to ones that can't lead, or move back and forth.
#[test]
fn preferred_primary() {
    run("preferred_primary");
}

/// P79 (far nodes). Guards against a far node that leads, and against partitions that move back and forth with a line.
#[test]
fn far_nodes() {
    run("far_nodes");
}

/// Guards against partitions that keep a dead primary, are moved one by one, or all go to the same surviving node.
#[test]
fn failover() {
    run("failover");
}

/// P19 (failover). Guards against a new leader that declares all nodes dead, and against one that does so because it is
/// cut off from them.
#[test]
fn failure_detector() {
    run("failure_detector");
}

/// P19 (failover). Guards against partitions whose primary changes all the time, and against nodes that keep
/// restarting and still lead partitions.
#[test]
fn backoff() {
    run("backoff");
}

/// Guards against replacing a dead node at once or never, and against declaring a living node dead because another one
/// registers with the same address.
#[test]
fn node_replacement() {
    run("node_replacement");
}

/// P3 (damage). Guards against a damaged replica that becomes primary or counts for a majority.
#[test]
fn damage() {
    run("damage");
}

/// Guards against balancing that gives a partition to a replica that is behind.
#[test]
fn balance() {
    run("balance");
}

/// P18 (terms and members), P21 (replacing a member). Guards against a takeover that asks the wrong members, because
/// the order of the replicas changed in the middle of a move.
#[test]
fn scenario_15() {
    run("scenario_15");
}

/// Guards against a full disk that stops partitions although others have room, and against filling it further.
#[test]
fn low_space() {
    run("low_space");
}

/// P19 (failover). Guards against declaring a node dead between its registration and the start of its session.
#[test]
fn late_session() {
    run("late_session");
}

/// P37 (sick servers). Guards against counting on a node that only sends heartbeats, against giving up one that is needed, and
/// against blaming one that was only paused.
#[test]
fn sickness() {
    run("sickness");
}

/// P55 (slow disks). Guards against a failover that can't help, and against a node that gets primaries between its stalls.
#[test]
fn slow_disks() {
    run("slow_disks");
}

/// P19 (failover). Guards against a partition that passes back and forth between two replicas that can't commit.
#[test]
fn guesses() {
    run("guesses");
}

/// P37 (sick servers). Guards against blaming healthy nodes because their witnesses are cut off.
#[test]
fn cut_off_witnesses() {
    run("cut_off_witnesses");
}

/// P56 (all right). Guards against reporting two short takeovers as one long outage, and against overlooking a long one.
#[test]
fn overdue() {
    run("overdue");
}

/// P109 (refills), P55 (slow disks). Guards against a node that leads while it is catching up, against handovers that cost clients
/// seconds, and against a cluster that stays uneven because its disks are always slow.
#[test]
fn handovers() {
    run("handovers");
}
