//! The worlds: what may happen in each, and how often.

use crate::size::Size;

/// One world. The numbers say how often each thing may happen.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationWorld {
    /// The name on the command line.
    pub name: &'static str,
    pub description: &'static str,
    pub size: Size,
    /// Storage nodes. The first three are the replicas, and the first is the primary.
    pub nodes: u64,
    /// Writes of the same key, each with its own value.
    pub writes: u8,
    /// Writes that the client sends again.
    pub retries: u8,
    pub reads: u8,
    /// Reads arrive at followers, which vouch for them. Messages wait for their views, as in a real node.
    pub vouching: bool,
    /// The followers have confirmed a read before, so the primary asks for their counts.
    pub counting: bool,
    /// Processes that die and lose some or all of what was not synced.
    pub crashes: u8,
    /// Failovers.
    pub takeovers: u8,
    /// Messages that arrive twice.
    pub duplicates: u8,
    /// Messages between two nodes keep their order.
    pub ordered: bool,
    /// Node 4 replaces node 3.
    pub member_change: bool,
    /// The world begins when node 4 has caught up as a learner, and the viewleaders have made it a member. No node knows that yet.
    pub members_decided: bool,
    /// Only the first primary and the member that leaves can be late with a view. Together, they can still commit in the old term.
    pub prompt_views: bool,
    /// No node is late with a view.
    pub instant_views: bool,
    /// P103 (early answers): this node has forwarded all requests.
    pub forwarder: Option<u64>,
    /// See [`crate::explore::World::expecting_violation`].
    pub expect_violation: bool,
}

/// A world in which nothing happens.
pub(crate) const NOTHING: ReplicationWorld = ReplicationWorld {
    name: "",
    description: "",
    size: Size::Small,
    nodes: 3,
    writes: 0,
    retries: 0,
    reads: 0,
    vouching: false,
    counting: false,
    crashes: 0,
    takeovers: 0,
    duplicates: 0,
    ordered: false,
    member_change: false,
    members_decided: false,
    prompt_views: false,
    instant_views: false,
    forwarder: None,
    expect_violation: false,
};

pub(crate) const REPLICATION_WORLDS: &[ReplicationWorld] = &[
    ReplicationWorld {
        name: "writes",
        description: "two writes, a duplicated message",
        writes: 2,
        duplicates: 1,
        ..NOTHING
    },
    ReplicationWorld {
        name: "retry",
        description: "a write, its retry, a read",
        writes: 1,
        retries: 1,
        reads: 1,
        ..NOTHING
    },
    ReplicationWorld { name: "crash", description: "two writes, a crash", writes: 2, crashes: 1, ..NOTHING },
    ReplicationWorld { name: "takeover", description: "a write, a failover", writes: 1, takeovers: 1, ..NOTHING },
    ReplicationWorld {
        name: "takeover-read",
        description: "a write, a read, a failover; ordered messages",
        writes: 1,
        reads: 1,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "vouched-read",
        description: "a write, a read that a follower forwards, a failover; ordered messages",
        writes: 1,
        reads: 1,
        vouching: true,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "counted-read",
        description: "a write, a read that a follower's count confirms, a failover; ordered messages",
        writes: 1,
        reads: 1,
        counting: true,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "takeover-reads",
        description: "two reads, a write, a failover; ordered messages",
        writes: 1,
        reads: 2,
        takeovers: 1,
        ordered: true,
        size: Size::Large,
        ..NOTHING
    },
    ReplicationWorld {
        name: "takeover-writes",
        description: "two writes, a failover; ordered messages",
        writes: 2,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "members",
        description: "a write, node 4 replaces node 3; ordered messages",
        nodes: 4,
        writes: 1,
        member_change: true,
        ordered: true,
        size: Size::Large,
        ..NOTHING
    },
    ReplicationWorld {
        name: "two-takeovers",
        description: "a write, two failovers; ordered messages",
        size: Size::Large,
        writes: 1,
        takeovers: 2,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "crash-takeover",
        description: "a write, a crash, a failover; ordered messages",
        size: Size::Large,
        writes: 1,
        crashes: 1,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "everything",
        description: "two writes, a crash, a failover; ordered messages",
        size: Size::Large,
        writes: 2,
        crashes: 1,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "new-member-takeover",
        description: "a write and a failover while node 4, already filled, replaces node 3; only nodes 1 and 3 get views late; ordered messages",
        size: Size::Large,
        nodes: 4,
        writes: 1,
        takeovers: 1,
        member_change: true,
        members_decided: true,
        prompt_views: true,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "members-takeover",
        description: "a write, node 4 replaces node 3, a failover; ordered messages",
        size: Size::TooLarge,
        nodes: 4,
        writes: 1,
        takeovers: 1,
        member_change: true,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "members-crash",
        description: "node 4 replaces node 3, a crash; ordered messages",
        size: Size::Large,
        nodes: 4,
        crashes: 1,
        member_change: true,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "early-reads",
        description: "two writes and two reads that node 3 forwards and answers early; ordered messages",
        writes: 2,
        reads: 2,
        vouching: true,
        forwarder: Some(3),
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "early-crash",
        description: "a write that node 3 answers early, a crash; ordered messages",
        writes: 1,
        crashes: 1,
        forwarder: Some(3),
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "early-takeover",
        description: "a write and a read that node 3 answers early, a failover; ordered messages",
        writes: 1,
        reads: 1,
        vouching: true,
        takeovers: 1,
        forwarder: Some(3),
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "early-takeovers",
        description: "a write that node 3 answers early, then three failovers; no late views; ordered messages",
        size: Size::Large,
        writes: 1,
        takeovers: 3,
        instant_views: true,
        forwarder: Some(3),
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "early-joining",
        description: "a write that node 4 forwards while it replaces node 3, a failover; no late views; ordered messages",
        size: Size::Large,
        nodes: 4,
        writes: 1,
        takeovers: 1,
        member_change: true,
        instant_views: true,
        forwarder: Some(4),
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "early-leaving",
        description: "a write that node 3 answers early while node 4, already filled, replaces it; only nodes 1 and 3 get views late; ordered messages",
        nodes: 4,
        writes: 1,
        member_change: true,
        members_decided: true,
        prompt_views: true,
        forwarder: Some(3),
        ordered: true,
        ..NOTHING
    },
];
