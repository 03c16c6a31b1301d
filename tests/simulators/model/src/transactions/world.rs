//! The worlds: their partitions and requests, and what may happen in each.

use crate::size::Size;
use bytes::Bytes;
use std::sync::LazyLock;
use types::{PartitionCount, PartitionId};

/// Node 1 has the first partition, and node 2 the other.
pub(super) const PARTITIONS: [PartitionId; 2] = [PartitionId(0), PartitionId(1)];

/// A key of each partition.
pub(super) static KEYS: LazyLock<[Bytes; 2]> = LazyLock::new(|| {
    PARTITIONS.map(|partition| {
        let names = (0u32..).map(|number| Bytes::from(format!("k{number}")));
        names.into_iter().find(|key| count().partition_of(key) == partition).expect("every partition has keys")
    })
});

pub(super) fn count() -> PartitionCount {
    PartitionCount::new(2).expect("two is a power of two")
}

pub(super) fn place(partition: PartitionId) -> usize {
    usize::from(partition.0 != 0)
}

/// A client's request. Its home is the first partition if its number is even, otherwise the second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request {
    WriteBoth,
    /// Appends to both values.
    AppendBoth,
    ReadBoth,
    WriteOne,
}

impl Request {
    /// Whether the request writes the partition's key.
    pub(super) fn writes(self, number: u8, partition: PartitionId) -> bool {
        match self {
            Request::WriteBoth | Request::AppendBoth => true,
            Request::ReadBoth => false,
            Request::WriteOne => home_of(number) == partition,
        }
    }
}

pub(super) fn home_of(number: u8) -> PartitionId {
    PARTITIONS[usize::from(number) % 2]
}

/// One world. The numbers say how often each thing may happen.
#[derive(Clone, Copy, Debug)]
pub struct TransactionWorld {
    /// The name on the command line.
    pub name: &'static str,
    pub description: &'static str,
    pub size: Size,
    /// In any order. The position of a request is its number.
    pub requests: &'static [Request],
    /// Requests that the client sends again.
    pub retries: u8,
    /// Reads of one key.
    pub reads: u8,
    /// Processes that die and lose some or all of what was not synced.
    pub crashes: u8,
    /// How often nodes may repeat messages that were not answered.
    pub ticks: u8,
    /// Messages that arrive twice.
    pub duplicates: u8,
    /// See [`crate::explore::World::expecting_violation`].
    pub expect_violation: bool,
}

const NOTHING: TransactionWorld = TransactionWorld {
    name: "",
    description: "",
    size: Size::Small,
    requests: &[],
    retries: 0,
    reads: 0,
    crashes: 0,
    ticks: 0,
    duplicates: 0,
    expect_violation: false,
};

pub(crate) const TRANSACTION_WORLDS: &[TransactionWorld] = &[
    TransactionWorld {
        name: "transaction",
        description: "a transaction over two partitions, its retry, a read, two crashes",
        requests: &[Request::WriteBoth],
        retries: 1,
        reads: 1,
        crashes: 2,
        ticks: 2,
        ..NOTHING
    },
    TransactionWorld {
        name: "transactions",
        description: "two transactions on the same keys with different homes, reads, a duplicated message",
        requests: &[Request::WriteBoth, Request::WriteBoth],
        reads: 2,
        ticks: 1,
        duplicates: 1,
        ..NOTHING
    },
    TransactionWorld {
        name: "transactions-crash",
        description: "two transactions on the same keys with different homes, a read, a crash",
        requests: &[Request::WriteBoth, Request::WriteBoth],
        reads: 1,
        crashes: 1,
        ticks: 2,
        ..NOTHING
    },
    TransactionWorld {
        name: "transaction-reads",
        description: "two writes, a transaction that reads both keys, a read, a crash",
        requests: &[Request::WriteOne, Request::WriteOne, Request::ReadBoth],
        reads: 1,
        crashes: 1,
        ticks: 1,
        ..NOTHING
    },
    TransactionWorld {
        name: "transaction-torn",
        description: "a transaction that writes both keys, one that reads both, a crash",
        requests: &[Request::WriteBoth, Request::ReadBoth],
        reads: 1,
        crashes: 1,
        ticks: 2,
        ..NOTHING
    },
    TransactionWorld {
        name: "transaction-edits",
        description: "a transaction that appends to both values, its retry, a write, a crash",
        requests: &[Request::AppendBoth, Request::WriteOne],
        retries: 1,
        crashes: 1,
        ticks: 1,
        ..NOTHING
    },
    TransactionWorld {
        name: "transactions-fork",
        description: "two writes, two transactions that read both keys, with different homes, a crash",
        requests: &[Request::WriteOne, Request::WriteOne, Request::ReadBoth, Request::ReadBoth],
        crashes: 1,
        ticks: 1,
        ..NOTHING
    },
    TransactionWorld {
        name: "transactions-read",
        description: "a transaction that writes both keys, a write, a transaction that reads both keys, a read, a crash",
        requests: &[Request::WriteBoth, Request::WriteOne, Request::ReadBoth],
        reads: 1,
        crashes: 1,
        ticks: 1,
        ..NOTHING
    },
    TransactionWorld {
        name: "transactions-reads",
        description: "like transactions-read, with two reads and a duplicated message",
        size: Size::Large,
        requests: &[Request::WriteBoth, Request::WriteOne, Request::ReadBoth],
        reads: 2,
        crashes: 1,
        ticks: 1,
        duplicates: 1,
        ..NOTHING
    },
    TransactionWorld {
        name: "transactions-crashes",
        description: "two transactions on the same keys with different homes, two reads, a retry, two crashes",
        size: Size::TooLarge,
        requests: &[Request::WriteBoth, Request::WriteBoth],
        retries: 1,
        reads: 2,
        crashes: 2,
        ticks: 2,
        duplicates: 1,
        ..NOTHING
    },
];
