//! The commands that scripts can use.

use super::display::YEAR_2020_MS;
use super::{Outcome, ScriptedCluster};
use bytes::Bytes;
use goldenscript::Context;
use replcore::{Delays, Event, Proposal, RequestDigest, RoleSummary, TransactionProposal};
use std::str::FromStr;
use std::sync::Arc;
use types::{
    AttemptId, BootId, Condition, Configuration, Edit, EndedGrants, Epoch, Excerpt, Fence, FencingToken, GrantAnswer,
    KeyRange, LeaseId, Lifetime, ListedRange, Mutation, MutationKind, NewLifetime, NodeId, OnFailure, OnlyIf,
    PartitionId, ProtocolLevel, RangePurpose, RangeQuery, RequestId, Seq, Stamp, Term, Transaction,
    TransactionOperation, TransactionPart,
};

/// The commands of a script. Nodes are numbers. A link is `FROM-TO`; a single node stands for all its links.
///
/// After each command, a node syncs what it writes and its state does its work at once, except after `slow` and `busy`.
#[derive(goldenscript::Command)]
pub(crate) enum Command {
    /// `cluster 3`: starts nodes 1 to 3 with empty disks. The keys set limits: with `message_bytes=1`, each entry is
    /// sent alone, and with `chunk_bytes=1` each record of a snapshot. With `log_bytes=0`, no log is kept for followers
    /// that are behind, and with `history_bytes=0` none for watchers.
    Cluster {
        nodes: u64,
        #[arg(key)]
        window_bytes: Option<usize>,
        #[arg(key)]
        uncommitted_bytes: Option<usize>,
        #[arg(key)]
        reads_waiting: Option<usize>,
        #[arg(key)]
        message_bytes: Option<usize>,
        #[arg(key)]
        chunk_bytes: Option<usize>,
        #[arg(key)]
        log_bytes: Option<usize>,
        #[arg(key)]
        history_bytes: Option<usize>,
        #[arg(key)]
        fence_records: Option<usize>,
        #[arg(key)]
        turns: Option<bool>,
    },
    /// `partition 1 nodes=4-5-6`: starts nodes with replicas of another partition. The nodes of `cluster` have
    /// partition 0.
    Partition {
        number: u32,
        #[arg(key)]
        nodes: Numbers,
    },
    /// `view 5 order=1-2-4 prior=1-2-3 learner=5 to=1-2`: sends nodes the view with epoch 5. By default, the term
    /// equals the epoch, and all nodes that the view names get it.
    View {
        epoch: u64,
        #[arg(key)]
        order: Numbers,
        #[arg(key)]
        prior: Option<Numbers>,
        #[arg(key)]
        learner: Option<u64>,
        #[arg(key)]
        to: Option<Numbers>,
        #[arg(key)]
        term: Option<u64>,
    },

    // ------------------------------------------------------------------------------------------ requests
    /// `put 1 a x id=1`: a client puts a=x at node 1. Conditions are `if=absent`, `if=present` or `if=VALUE`. `stamp`,
    /// `forget` (the new limit for remembered requests) and `ttl` are in milliseconds. `fence=lock-7` is a fencing
    /// token, and `fence=lock-7-3` has a second one. `lease=4` binds the key to a lease.
    Put {
        node: u64,
        key: String,
        value: String,
        #[arg(key)]
        id: u64,
        #[arg(key = "if")]
        condition: Option<String>,
        #[arg(key)]
        stamp: Option<u64>,
        #[arg(key)]
        forget: Option<u64>,
        #[arg(key)]
        ttl: Option<u64>,
        #[arg(key)]
        lease: Option<u64>,
        #[arg(key)]
        fence: Option<String>,
    },
    /// `delete 1 a id=2 fence=lock-7`
    Delete {
        node: u64,
        key: String,
        #[arg(key)]
        id: u64,
        #[arg(key)]
        fence: Option<String>,
    },
    /// `txn 1 a/1 b/2 c@ d- id=1 if="a/1 b/absent" else="a/3" fence=lock-7`: puts a and b, reads c, and deletes d if
    /// the conditions hold. A key's first letter tells its partition: a is 0, b is 1. The home is the partition of the
    /// first key. With `cancels=true`, it is all or nothing. With `logs=true`, it is a retry after a lost answer. With
    /// `range=ar@7`, it depends on the keys with the prefix ar, as they were at seq 7.
    Txn {
        node: u64,
        #[arg(key)]
        range: Option<Listed>,
        #[arg(key)]
        cancels: Option<bool>,
        #[arg(key)]
        logs: Option<bool>,
        #[arg(many)]
        then: Vec<String>,
        #[arg(key)]
        id: u64,
        #[arg(key = "if")]
        conditions: Option<String>,
        #[arg(key = "else")]
        otherwise: Option<String>,
        #[arg(key)]
        stamp: Option<u64>,
        #[arg(key)]
        fence: Option<String>,
    },
    /// `via 2 term=3`: the distant node 2 forwards the next request, and vouches for term 3.
    Via {
        node: u64,
        #[arg(key)]
        term: Option<u64>,
    },
    /// `distant_home 2 3`: at node 2, the primaries of all other partitions are on the distant node 3.
    DistantHome { node: u64, home: u64 },
    /// `unsettled 1`: what a backup or an exact count at node 1 has to wait for.
    Unsettled(u64),
    /// `get 1 a`
    Get { node: u64, key: String },
    /// `get_keys 1 a a2`: reads several keys of one partition as of one instant.
    GetKeys {
        node: u64,
        #[arg(many)]
        keys: Vec<String>,
    },
    /// `scan 1 prefix=a after=ab max=2`: reads a page of keys.
    Scan {
        node: u64,
        #[arg(key, optional)]
        prefix: String,
        #[arg(key, optional)]
        after: String,
        #[arg(key)]
        max: Option<usize>,
    },
    /// `list 1 prefix=a after=ab before=ax max=2 descending=true`: reads a page of a list.
    List {
        node: u64,
        #[arg(key, optional)]
        prefix: String,
        #[arg(key, optional)]
        after: String,
        #[arg(key)]
        before: Option<String>,
        #[arg(key)]
        max: Option<usize>,
        #[arg(key, optional)]
        descending: bool,
    },
    /// `check 1 ar@7`: asks whether a key with the prefix ar has changed after seq 7.
    Check { node: u64, range: Listed },
    /// `watch 1 7`: shows what a watcher gets from node 1 that has seen everything up to seq 7.
    Watch { node: u64, after: u64 },
    /// `time_out 1 3`: the client of request #3 waits no longer.
    TimeOut { node: u64, handle: u64 },
    /// `timer_ended 1 a 7`: the timer of version 7 of this key has run out.
    TimerEnded { node: u64, key: String, version: u64 },
    /// `forget 1 5000`: requests with timestamps below 5000 ms may be forgotten.
    Forget { node: u64, before: u64 },

    // ------------------------------------------------------------------------------------------ messages
    /// Delivers all messages, and those that follow from them. With links, only on those links.
    Deliver(#[arg(many, optional)] Vec<Target>),
    /// Delivers the oldest message of a link.
    First(Target),
    /// Delivers the newest message of a link.
    Newest(Target),
    /// Delivers the oldest message of a link, and keeps a copy in flight.
    Repeat(Target),
    /// Holds back the messages in flight on these links until `release`. Later ones overtake them.
    Delay(Vec<Target>),
    /// Puts the delayed messages back in flight.
    Release,
    /// Loses the messages in flight on these links.
    Drop(Vec<Target>),
    /// Loses all messages that are sent on these links from now on.
    Cut(Vec<Target>),
    /// Ends all cuts.
    Mend,
    /// `peer_up 1 2`: node 1 has a new stream to node 2.
    PeerUp { node: u64, peer: u64 },
    /// `turn 1 2 50`: node 1 may refill node 2 with 50 bytes. It needs `cluster 3 turns=true`.
    Turn { node: u64, peer: u64, bytes: usize },

    // ------------------------------------------------------------------------------------------ other partitions
    /// `peer_down 1 2`: the stream from node 1 to node 2 is broken.
    PeerDown { node: u64, peer: u64 },
    /// `new_primary 1 2`: node 1 gets a view in which partition 2 has a new primary.
    NewPrimary { node: u64, partition: u32 },
    /// `receive 4`: node 4 receives the oldest message to its partition.
    Receive(u64),
    /// The same, but a copy of the message stays in flight.
    ReceiveCopy(u64),
    /// Loses the oldest message to this partition.
    Lose(u32),
    /// Holds back all messages to this partition until `release_partition`.
    DelayPartition(u32),
    /// Puts the messages that `delay_partition` has held back into flight.
    ReleasePartition,
    /// `exchange 1 4`: delivers all messages between replicas, and lets these nodes receive those between partitions,
    /// until there are none left.
    Exchange(Vec<u64>),

    // ------------------------------------------------------------------------------------------ disks and states
    /// What these nodes write is on disk only after `sync`.
    Slow(Vec<u64>),
    /// Everything that these nodes have written is on disk.
    Sync(Vec<u64>),
    /// The states of these nodes read, install and delete only at `work`.
    Busy(Vec<u64>),
    /// The states of these nodes do what waits.
    Work(Vec<u64>),
    /// The states of these nodes read what scans ask for. The replicas get the result at `work`.
    ReadState(Vec<u64>),
    /// Committed changes are applied to the states of these nodes.
    Apply(Vec<u64>),
    /// The states of these nodes are on disk.
    Checkpoint(Vec<u64>),
    /// The same, and these nodes need the disk space of their logs.
    MakeRoom(Vec<u64>),

    // ------------------------------------------------------------------------------------------ nodes
    /// `crash 1 lose=2`: node 1 stops, and loses the last two records that are not synced.
    Crash {
        node: u64,
        #[arg(key, optional)]
        lose: usize,
    },
    /// `start 1 accepted=5`: node 1 starts again. The viewleaders accept it at epoch 5.
    Start {
        node: u64,
        #[arg(key)]
        accepted: u64,
    },
    /// `clock 1 30`: at node 1, it is 30 ms after 2020 began.
    Clock { node: u64, time_ms: u64 },
    /// `tick 1 4`: four ticks at node 1. With `slow=2-3 delay=5`, its lines to these nodes have a delay of five ticks.
    Tick {
        node: u64,
        #[arg(optional)]
        times: u64,
        #[arg(key)]
        slow: Option<Numbers>,
        #[arg(key)]
        delay: Option<u64>,
    },
    /// `activated 1 5`: the viewleaders have committed the activation of term 5. `activated 1 5 no`: they refuse it.
    Activated {
        node: u64,
        term: u64,
        #[arg(optional)]
        answer: String,
    },
    /// `ended 1 9 held=4-6`: the viewleaders tell this node that all grants up to token 9 have ended, except 4 and 6.
    Ended {
        node: u64,
        through: u64,
        #[arg(key)]
        held: Option<Numbers>,
    },
    /// `upgrade 1 4`: these nodes learn that the protocol level is 0.8.
    Upgrade(Vec<u64>),
    /// `checked 1 3 tokens=5-6 leases=4`: the leader answers the question of check 3: these have ended. With `silent=true`, it doesn't.
    Checked {
        node: u64,
        check: u64,
        #[arg(key)]
        tokens: Option<Numbers>,
        #[arg(key)]
        leases: Option<Numbers>,
        #[arg(key, optional)]
        silent: bool,
    },
    /// `lease_ended 1 4`: the leader asks node 1 to delete the keys of lease 4.
    LeaseEnded { node: u64, lease: u64 },
    /// The state of this node can no longer be read.
    Damage { node: u64 },
    /// The viewleaders have noted the damage at this epoch.
    DamageNoted { node: u64, epoch: u64 },
    /// Shows the logs of these nodes.
    Log(Vec<u64>),
    /// Shows the states of these nodes, with all their generations.
    State(Vec<u64>),
    /// Shows what keeps the learner of this primary from catching up.
    Hindrance(u64),
}

pub(crate) struct Numbers(Vec<u64>);

impl Numbers {
    fn ids(&self) -> Vec<NodeId> {
        self.0.iter().copied().map(NodeId).collect()
    }
}

impl FromStr for Numbers {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.split('-').map(str::parse).collect::<Result<_, _>>().map(Numbers)
    }
}

/// `PREFIX@SEQ`.
pub(crate) struct Listed(ListedRange);

impl FromStr for Listed {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (prefix, at) = text.split_once('@').unwrap_or_default();
        Ok(Listed(ListedRange::new(KeyRange::of_prefix(prefix.to_owned().into()), Seq(at.parse()?))))
    }
}

/// A link, or all links of a node.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    Link(u64, u64),
    Node(u64),
}

impl FromStr for Target {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text.split_once('-') {
            Some((from, to)) => Target::Link(from.parse()?, to.parse()?),
            None => Target::Node(text.parse()?),
        })
    }
}

impl goldenscript::Runner for ScriptedCluster {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Outcome {
        let mut out = String::new();
        match command {
            Command::Cluster {
                nodes,
                window_bytes,
                uncommitted_bytes,
                reads_waiting,
                message_bytes,
                chunk_bytes,
                log_bytes,
                history_bytes,
                fence_records,
                turns,
            } => {
                let settings = &mut self.settings;
                settings.window_bytes_max = window_bytes.unwrap_or(settings.window_bytes_max);
                settings.uncommitted_bytes_max = uncommitted_bytes.unwrap_or(settings.uncommitted_bytes_max);
                settings.reads_waiting_max = reads_waiting.unwrap_or(settings.reads_waiting_max);
                settings.message_bytes_max = message_bytes.unwrap_or(settings.message_bytes_max);
                settings.chunk_bytes_max = chunk_bytes.unwrap_or(settings.chunk_bytes_max);
                settings.log_bytes_max = log_bytes.unwrap_or(settings.log_bytes_max);
                settings.history_bytes_max = history_bytes.unwrap_or(settings.history_bytes_max);
                settings.takes_turns = turns.unwrap_or(settings.takes_turns);
                settings.fence_records_max = fence_records.unwrap_or(settings.fence_records_max);
                return self.cluster(*nodes);
            }
            Command::View { epoch, order, prior, learner, to, term } => {
                let configuration = Configuration {
                    term: Term(term.unwrap_or(*epoch)),
                    replicas: order.ids(),
                    learner: learner.map(NodeId),
                    prior: prior.as_ref().map(Numbers::ids).unwrap_or_default(),
                };
                let mut named = order.0.clone();
                named.extend(prior.iter().flat_map(|prior| &prior.0).chain(learner).filter(|n| !order.0.contains(n)));
                let to = to.as_ref().map_or(named, |to| to.0.clone());
                self.view(*epoch, configuration, &to, &mut out)?;
            }
            Command::Activated { node, term, answer } => {
                let accepted = answer != "no";
                self.step(*node, Event::ActivationAnswered { term: Term(*term), accepted }, &mut out)?;
            }
            Command::Ended { node, through, held } => {
                let held = held.iter().flat_map(|held| &held.0).copied().map(FencingToken);
                let ended = Arc::new(EndedGrants::new(FencingToken(*through), held));
                self.step(*node, Event::GrantsEnded { ended }, &mut out)?;
            }
            Command::Upgrade(nodes) => {
                for node in nodes {
                    self.replica(*node)?.set_boot(BootId::UNRECORDED, ProtocolLevel::V0_8);
                }
            }
            Command::Checked { node, check, tokens, leases, silent } => {
                let replica = self.replica(*node)?;
                let RoleSummary::Serving(term) = replica.role() else { return Err("it does not serve".into()) };
                let check = AttemptId { home: replica.partition(), term, counter: *check };
                let answer = GrantAnswer {
                    ended_tokens: tokens.iter().flat_map(|it| &it.0).copied().map(FencingToken).collect(),
                    ended_leases: leases.iter().flat_map(|it| &it.0).copied().map(LeaseId).collect(),
                    newest_token: FencingToken(99),
                };
                let answer = (!silent).then(|| Arc::new(answer));
                self.step(*node, Event::GrantsChecked { check, answer }, &mut out)?;
            }
            Command::LeaseEnded { node, lease } => {
                self.step(*node, Event::DeleteKeysOf { lease: LeaseId(*lease) }, &mut out)?;
            }
            Command::Damage { node } => self.step(*node, Event::Damaged, &mut out)?,
            Command::DamageNoted { node, epoch } => {
                self.step(*node, Event::DamageNoted { epoch: Epoch(*epoch) }, &mut out)?;
            }
            Command::Busy(nodes) => {
                for node in nodes {
                    self.node(*node)?.busy = true;
                }
            }
            Command::Work(nodes) => {
                for node in nodes {
                    self.work(*node, &mut out)?;
                }
            }
            Command::Put { node, key, value, id, condition, stamp, forget, ttl, lease, fence: with } => {
                let condition = match condition.as_deref() {
                    None => Condition::None,
                    Some("absent") => Condition::Absent,
                    Some("present") => Condition::Present,
                    Some(value) => Condition::Value(value.to_owned().into()),
                };
                let value = value.clone().into();
                let kind = match ttl.map(Lifetime::Milliseconds).or(lease.map(LeaseId).map(Lifetime::Lease)) {
                    None => MutationKind::Put(value),
                    Some(lifetime) => MutationKind::PutExpiring { value, lifetime },
                };
                let mutation = Mutation { key: key.clone().into(), kind, condition, fence: fence(with.as_deref())? };
                self.mutate(*node, proposal(*id, mutation, *stamp, *forget), &mut out)?;
            }
            Command::Delete { node, key, id, fence: with } => {
                let key = key.clone().into();
                let (kind, condition) = (MutationKind::Delete, Condition::None);
                let mutation = Mutation { key, kind, condition, fence: fence(with.as_deref())? };
                self.mutate(*node, proposal(*id, mutation, None, None), &mut out)?;
            }
            Command::Partition { number, nodes } => return self.partition(*number, &nodes.0),
            Command::Txn { node, range, cancels, logs, then, id, conditions, otherwise, stamp, fence: with } => {
                let otherwise = otherwise.iter().flat_map(|list| list.split(' ')).map(operation);
                let transaction = Transaction {
                    conditions: conditions.iter().flat_map(|list| list.split(' ')).map(condition).collect(),
                    then: then.iter().map(|text| operation(text)).collect(),
                    otherwise: otherwise.collect(),
                    fence: fence(with.as_deref())?,
                };
                let on_failure = if *cancels == Some(true) { OnFailure::Cancel } else { OnFailure::Continue };
                let proposal = TransactionProposal {
                    ranges: range.iter().map(|range| range.0.clone()).collect(),
                    id: RequestId { client: 1, counter: *id },
                    digest: RequestDigest::of_transaction(&transaction, on_failure),
                    stamp: Stamp(stamp.unwrap_or(100_000)),
                    parts: by_first_letter(&transaction),
                    on_failure,
                    logs_outcome: *logs == Some(true),
                    forget_before: Stamp(0),
                };
                self.transact(*node, proposal, &mut out)?;
            }
            Command::GetKeys { node, keys } => self.read_keys(*node, keys, &mut out)?,
            Command::Forget { node, before } => {
                self.step(*node, Event::Forget { before: Stamp(*before) }, &mut out)?;
            }
            Command::TimeOut { node, handle } => self.time_out(*node, *handle, &mut out)?,
            Command::NewPrimary { node, partition } => {
                let partitions = Arc::new([PartitionId(*partition)].into());
                self.step(*node, Event::NewPrimaries { partitions }, &mut out)?;
            }
            Command::Receive(node) => self.receive(*node, false, &mut out)?,
            Command::ReceiveCopy(node) => self.receive(*node, true, &mut out)?,
            Command::Lose(partition) => {
                let at = self.between_partitions.iter().position(|sent| sent.to.0 == *partition);
                let lost = at.and_then(|at| self.between_partitions.remove(at));
                lost.ok_or("there is no message to lose")?;
            }
            Command::DelayPartition(partition) => {
                let (delayed, others) =
                    self.between_partitions.drain(..).partition::<Vec<_>, _>(|sent| sent.to.0 == *partition);
                self.delayed_between_partitions.extend(delayed);
                self.between_partitions.extend(others);
            }
            Command::ReleasePartition => self.between_partitions.append(&mut self.delayed_between_partitions),
            Command::Exchange(nodes) => self.exchange(nodes, &mut out)?,
            Command::Via { node, term } => self.via = Some((*node, *term)),
            Command::DistantHome { node, home } => self.node(*node)?.states.distant_home = Some(NodeId(*home)),
            Command::Unsettled(node) => out = format!("n{node} has unsettled {:?}\n", self.replica(*node)?.unsettled()),
            Command::Get { node, key } => self.read(*node, key, &mut out)?,
            Command::Scan { node, prefix, after, max } => {
                let range = KeyRange::of_prefix(prefix.clone().into()).after(after.as_bytes());
                let query = RangeQuery::new(range, RangePurpose::Scan);
                let query = RangeQuery { records_max: max.unwrap_or(100), bytes_max: 1000, ..query };
                self.read_range(*node, query, Seq(0), &mut out)?;
            }
            Command::List { node, prefix, after, before, max, descending } => {
                let mut range = KeyRange::of_prefix(prefix.clone().into()).after(after.as_bytes());
                range.end = before.clone().map(Bytes::from);
                let mut query = RangeQuery::new(range, RangePurpose::List);
                (query.records_max, query.descending) = (max.unwrap_or(100), *descending);
                self.read_range(*node, query, Seq(0), &mut out)?;
            }
            Command::Check { node, range: Listed(listed) } => {
                let query = RangeQuery::new(listed.range.clone(), RangePurpose::Check);
                self.read_range(*node, query, listed.at, &mut out)?;
            }
            Command::Clock { node, time_ms } => self.node(*node)?.states.now_ms = YEAR_2020_MS + time_ms,
            Command::ReadState(nodes) => {
                for node in nodes {
                    self.node(*node)?.read_states();
                }
            }
            Command::Watch { node, after } => self.watch(*node, *after, &mut out)?,
            Command::TimerEnded { node, key, version } => {
                let keys = vec![(key.clone().into(), Seq(*version))];
                self.step(*node, Event::KeysExpired { keys }, &mut out)?;
            }
            Command::Deliver(targets) if targets.is_empty() => self.deliver_all(&[], &mut out)?,
            Command::Deliver(targets) => {
                let links: Vec<_> = targets.iter().flat_map(|target| self.links(*target)).collect();
                self.deliver_all(&links, &mut out)?;
            }
            Command::First(link) | Command::Newest(link) | Command::Repeat(link) => {
                let links = self.links(*link);
                let mut on_link = self.in_flight.iter().filter(|(_, sent)| links.contains(&(sent.from, sent.to)));
                let found = if matches!(command, Command::Newest(_)) { on_link.next_back() } else { on_link.next() };
                let (id, sent) =
                    found.map(|(id, sent)| (*id, sent.clone())).ok_or("there is no message in flight on this link")?;
                if !matches!(command, Command::Repeat(_)) {
                    self.in_flight.remove(&id);
                }
                self.deliver(sent, &mut out)?;
            }
            Command::Delay(targets) => {
                let links: Vec<_> = targets.iter().flat_map(|target| self.links(*target)).collect();
                let slow = self.in_flight.extract_if(.., |_, sent| links.contains(&(sent.from, sent.to)));
                self.delayed.extend(slow);
            }
            Command::Release => self.in_flight.append(&mut self.delayed),
            Command::Drop(targets) => {
                for target in targets {
                    let links = self.links(*target);
                    self.in_flight.retain(|_, sent| !links.contains(&(sent.from, sent.to)));
                }
            }
            Command::Cut(targets) => {
                for target in targets {
                    let links = self.links(*target);
                    self.cut.extend(links);
                }
            }
            Command::Mend => self.cut.clear(),
            Command::Slow(nodes) => {
                for node in nodes {
                    self.node(*node)?.slow = true;
                }
            }
            Command::Sync(nodes) => {
                for node in nodes {
                    self.sync(*node, &mut out)?;
                }
            }
            Command::Crash { node, lose } => return self.crash(*node, *lose),
            Command::Start { node, accepted } => return self.start(*node, *accepted),
            Command::Tick { node, times, slow, delay } => {
                let slow = slow.iter().flat_map(|nodes| &nodes.0);
                let delays = Delays::new(slow.map(|peer| (NodeId(*peer), delay.unwrap_or(0))), 1);
                for _ in 0..(*times).max(1) {
                    self.step(*node, Event::DelayedTick { delays: delays.clone() }, &mut out)?;
                }
            }
            Command::PeerDown { node, peer } => self.step(*node, Event::PeerDown { peer: NodeId(*peer) }, &mut out)?,
            Command::PeerUp { node, peer } => self.step(*node, Event::PeerUp { peer: NodeId(*peer) }, &mut out)?,
            Command::Turn { node, peer, bytes } => {
                self.step(*node, Event::Turn { to: NodeId(*peer), bytes: *bytes }, &mut out)?;
            }
            Command::Apply(nodes) => {
                for node in nodes {
                    self.apply(*node, &mut out)?;
                }
            }
            Command::Checkpoint(nodes) | Command::MakeRoom(nodes) => {
                for node in nodes {
                    self.checkpoint(*node, matches!(command, Command::MakeRoom(_)), &mut out)?;
                }
            }
            Command::Log(nodes) => {
                for node in nodes {
                    self.show_log(*node, &mut out)?;
                }
            }
            Command::State(nodes) => {
                for node in nodes {
                    self.show_state(*node, &mut out)?;
                }
            }
            Command::Hindrance(node) => out = format!("{:?}\n", self.replica(*node)?.learner_hindrance()),
        }
        Ok(out)
    }
}

impl ScriptedCluster {
    fn links(&self, target: Target) -> Vec<(u64, u64)> {
        match target {
            Target::Link(from, to) => vec![(from, to)],
            Target::Node(node) => self.nodes.keys().flat_map(|other| [(node, *other), (*other, node)]).collect(),
        }
    }
}

/// `k/v` is a put, `k@` a read, and `k-` a delete. Edits see earlier ones: `k+5` adds 5, `k+v` appends another text,
/// `k:20` expires at 20 ms after 2020 began, `k%4` puts a value with lease 4, `k!` creates a record, and `k?` reads what they have done.
fn operation(text: &str) -> TransactionOperation {
    let key = |key: &str| Bytes::copy_from_slice(key.as_bytes());
    let edit = |name, edit| TransactionOperation::Edit { key: key(name), condition: Condition::None, edit };
    if let Some((name, added)) = text.split_once('+') {
        return edit(name, added.parse().map_or_else(|_| Edit::Append(key(added)), Edit::Add));
    }
    if let Some((name, time_ms)) = text.split_once(':') {
        let lifetime = Lifetime::until(YEAR_2020_MS + time_ms.parse::<u64>().unwrap_or_default());
        return edit(name, Edit::Expire { lifetime, only: OnlyIf::Always });
    }
    if let Some((name, lease)) = text.split_once('%') {
        let lifetime = NewLifetime::Begins(Lifetime::Lease(LeaseId(lease.parse().unwrap_or_default())));
        return edit(name, Edit::Set { value: key("leased"), lifetime });
    }
    if let Some(name) = text.strip_suffix('!') {
        return edit(name, Edit::Once { value: key("head"), lifetime: Lifetime::until(YEAR_2020_MS + 100_000) });
    }
    if let Some(name) = text.strip_suffix('?') {
        return TransactionOperation::Inspect { key: key(name), value: Excerpt::Whole };
    }
    match (text.split_once('/'), text.strip_suffix('@')) {
        (Some((name, value)), _) => TransactionOperation::Put { key: key(name), value: key(value) },
        (None, Some(name)) => TransactionOperation::Get { key: key(name) },
        (None, None) => TransactionOperation::Delete { key: key(text.trim_end_matches('-')) },
    }
}

/// `k/absent`, `k/present` or `k/v`.
fn condition(text: &str) -> (Bytes, Condition) {
    let (key, what) = text.split_once('/').unwrap_or((text, "present"));
    let condition = match what {
        "absent" => Condition::Absent,
        "present" => Condition::Present,
        value => Condition::Value(Bytes::copy_from_slice(value.as_bytes())),
    };
    (Bytes::copy_from_slice(key.as_bytes()), condition)
}

/// Divides a transaction by the first letters of its keys.
fn by_first_letter(transaction: &Transaction) -> Vec<(PartitionId, TransactionPart)> {
    let partition = |key: &Bytes| PartitionId(u32::from(key[0] - b'a'));
    let mut partitions: Vec<PartitionId> = Vec::new();
    for key in transaction.keys() {
        if !partitions.contains(&partition(key)) {
            partitions.push(partition(key));
        }
    }
    let of = |wanted: PartitionId| {
        let branch = |operations: &[TransactionOperation]| {
            let numbered = (0..).zip(operations.iter().cloned());
            numbered.filter(|(_, operation)| partition(operation.key()) == wanted).collect()
        };
        let conditions = transaction.conditions.iter().filter(|(key, _)| partition(key) == wanted).cloned().collect();
        let part = TransactionPart {
            conditions,
            then: branch(&transaction.then),
            otherwise: branch(&transaction.otherwise),
            fence: transaction.fence.clone(),
            rank: None,
        };
        (wanted, part)
    };
    partitions.into_iter().map(of).collect()
}

fn fence(text: Option<&str>) -> Result<Option<Fence>, Box<dyn std::error::Error>> {
    let Some(text) = text else { return Ok(None) };
    let (name, tokens) = text.split_once('-').ok_or("a fence is NAME-TOKEN")?;
    let fences = tokens.parse::<Numbers>()?.0.into_iter().map(|token| Fence::new(name.to_owned(), FencingToken(token)));
    Ok(fences.reduce(|all, other| all.and(&other)))
}

fn proposal(id: u64, mutation: Mutation, stamp_ms: Option<u64>, forget_ms: Option<u64>) -> Proposal {
    Proposal {
        id: RequestId { client: 1, counter: id },
        digest: RequestDigest::of_mutation(&mutation),
        stamp: Stamp(stamp_ms.unwrap_or(100_000)),
        mutation,
        forget_before: Stamp(forget_ms.unwrap_or(0)),
    }
}
