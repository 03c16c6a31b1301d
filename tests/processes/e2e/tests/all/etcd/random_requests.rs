//! Seeded requests, valid and invalid, on so few keys and leases that they meet often.

use bytes::Bytes;
use etcd_front::api::compare::TargetUnion;
use etcd_front::api::request_op::Request;
use etcd_front::api::*;
use fastrand::Rng;

/// At most twelve, up to which Go's sort leaves equal items in their order.
const KEYS: [&[u8]; 10] = [b"\0", b"a", b"a/", b"a/1", b"a/2", b"a0", b"b", b"b\0", b"c", b"\xff"];

pub(super) struct Requests {
    pub(super) random: Rng,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// etcd crashes if a transaction deletes a key and then keeps its value, so each request does only one of the two.
    pub(super) deletes_to_the_end: bool,
}

impl Requests {
    pub(super) fn chance(&mut self, percent: u8) -> bool {
        self.random.u8(..100) < percent
    }

    fn key(&mut self) -> Bytes {
        if self.random.u8(..200) == 0 { Bytes::new() } else { KEYS[self.random.usize(..KEYS.len())].into() }
    }

    fn key_range(&mut self, percent: u8) -> (Bytes, Bytes) {
        let (a, b) = (self.key(), self.key());
        match self.random.u8(..10) {
            _ if !self.chance(percent) => (a, Bytes::new()),
            0 => (a, b),
            1..4 => (a, Bytes::from_static(b"\0")),
            _ => (a.clone().min(b.clone()), a.max(b)),
        }
    }

    fn value(&mut self) -> Bytes {
        ["", "x", "y", "xy"][self.random.usize(..4)].into()
    }

    pub(super) fn lease(&mut self) -> i64 {
        [-7, 1, 2, 3][self.random.usize(..4)]
    }

    pub(super) fn some_revision(&mut self) -> i64 {
        match self.random.u8(..10) {
            0 => self.random.i64(-2..3),
            1 | 2 => self.compacted + self.random.i64(-1..2),
            _ => self.revision + self.random.i64(-20..3),
        }
    }

    fn maybe_revision(&mut self, percent: u8) -> i64 {
        if self.chance(percent) { self.some_revision() } else { 0 }
    }

    pub(super) fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.key_range(75);
        RangeRequest {
            key,
            range_end,
            limit: if self.chance(40) { self.random.i64(-1..5) } else { 0 },
            revision: self.maybe_revision(30),
            sort_order: self.random.i32(0..3),
            sort_target: self.random.i32(0..5),
            serializable: self.chance(20),
            keys_only: self.chance(20),
            count_only: self.chance(10),
            min_mod_revision: self.maybe_revision(10),
            max_mod_revision: self.maybe_revision(10),
            min_create_revision: self.maybe_revision(10),
            max_create_revision: self.maybe_revision(10),
        }
    }

    pub(super) fn put(&mut self) -> PutRequest {
        let [ignore_value, ignore_lease] = [(); 2].map(|()| !self.deletes_to_the_end && self.chance(10));
        PutRequest {
            key: self.key(),
            value: if ignore_value && self.chance(90) { Bytes::new() } else { self.value() },
            lease: if self.chance(if ignore_lease { 10 } else { 25 }) { self.lease() } else { 0 },
            prev_kv: self.chance(50),
            ignore_value,
            ignore_lease,
        }
    }

    pub(super) fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.key_range(25);
        DeleteRangeRequest { key, range_end, prev_kv: self.chance(50) }
    }

    fn compare(&mut self) -> Compare {
        let ((key, range_end), target) = (self.key_range(20), self.random.i32(0..5));
        let operand = match if self.chance(95) { target } else { self.random.i32(0..5) } {
            0 => TargetUnion::Version(self.random.i64(0..4)),
            1 => TargetUnion::CreateRevision(self.maybe_revision(50)),
            2 => TargetUnion::ModRevision(self.maybe_revision(70)),
            3 => TargetUnion::Value(self.value()),
            _ => TargetUnion::Lease(self.random.i64(0..3)),
        };
        Compare {
            result: self.random.i32(0..4),
            target,
            key,
            range_end,
            target_union: self.chance(97).then_some(operand),
        }
    }

    fn operation(&mut self, depth: u8) -> RequestOp {
        let request = match self.random.u16(..1000) {
            0 => None,
            1..300 => Some(Request::RequestRange(self.range())),
            300..450 => {
                let mut delete = self.delete();
                if delete.range_end <= delete.key && !(self.deletes_to_the_end && delete.range_end == b"\0"[..]) {
                    delete.range_end.clear();
                }
                Some(Request::RequestDeleteRange(delete))
            }
            450..600 if depth < 3 => Some(Request::RequestTxn(self.transaction(depth + 1))),
            _ => Some(Request::RequestPut(self.put())),
        };
        RequestOp { request }
    }

    pub(super) fn transaction(&mut self, depth: u8) -> TxnRequest {
        let compare = match self.chance(2) {
            true => vec![self.compare(); self.random.usize(122..131)],
            false => (0..self.random.u8(..3)).map(|_| self.compare()).collect(),
        };
        let [success, failure] = [(); 2].map(|()| (0..self.random.u8(..4)).map(|_| self.operation(depth)).collect());
        TxnRequest { compare, success, failure }
    }

    pub(super) fn watch(&mut self) -> WatchCreateRequest {
        let (key, range_end) = self.key_range(75);
        // etcd 3.4 loses a deletion at the revision of the last compaction. Later versions don't.
        let start_revision = Some(self.maybe_revision(60).max(0)).filter(|start| *start != self.compacted).unwrap_or(0);
        WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: false,
            filters: (0..2).filter(|_| self.chance(15)).collect(),
            prev_kv: self.chance(50),
            watch_id: if self.chance(30) { self.random.i64(1..5) } else { 0 },
            fragment: self.chance(20),
        }
    }
}
