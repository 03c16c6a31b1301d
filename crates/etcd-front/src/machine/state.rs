//! Everything that a namespace contains.

use super::accounts::Accounts;
use super::key_range::KeyRange;
use super::keys::Keys;
use super::leases::Leases;
use crate::api::{DeleteRangeRequest, KeyValue, PutRequest};
use bytes::Bytes;

#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) revision: i64,
    pub(crate) keys: Keys,
    pub(super) leases: Leases,
    pub(crate) accounts: Accounts,
    /// Counts the changes that were applied, apart from renewals.
    pub(super) decisions: u64,
}

impl Default for State {
    fn default() -> State {
        State {
            revision: 1,
            keys: Keys::default(),
            leases: Leases::default(),
            accounts: Accounts::default(),
            decisions: 0,
        }
    }
}

/// A slice would keep the whole buffer of a connection or of the log alive.
fn own(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

impl State {
    /// About how much memory it takes. The quota limits this figure.
    pub(crate) fn bytes(&self) -> u64 {
        self.keys.bytes() + self.leases.bytes() + self.accounts.bytes()
    }

    /// When the next lease ends.
    pub(crate) fn next_deadline_ms(&self) -> Option<i64> {
        self.leases.iter().next().map(|(_, lease)| lease.deadline_ms)
    }

    /// The ID of each lease, and when it ends.
    pub(crate) fn deadlines_ms(&self) -> impl Iterator<Item = (i64, i64)> {
        self.leases.iter().map(|(id, lease)| (id, lease.deadline_ms))
    }

    pub(super) fn restart_leases(&mut self, now_ms: i64) {
        for (id, lease) in self.leases.clone().iter() {
            self.leases.start(id, lease.ttl_s, now_ms);
        }
    }

    /// The keys that exist now.
    pub(crate) fn present(&self) -> impl Iterator<Item = &KeyValue> {
        let all = KeyRange::new(&Bytes::new(), &Bytes::from_static(&[0]));
        self.keys.scan(all, self.revision).flatten().map(|version| &**version)
    }

    /// The same contents without history, as if each key had been written again after this revision, in the same order.
    pub(crate) fn rewritten_after(&self, revision: i64) -> State {
        let mut state = State { revision, ..self.without_keys() };
        let mut present: Vec<_> = self.present().collect();
        present.sort_by_key(|version| version.mod_revision);
        for version in present {
            state.revision += 1;
            state.keys.record(KeyValue { mod_revision: state.revision, ..version.clone() });
        }
        state.revision += 1;
        state.keys.compact(state.revision);
        state
    }

    /// Enough to renew leases.
    pub(crate) fn without_keys(&self) -> State {
        State { keys: Keys::default(), ..self.clone() }
    }

    pub(super) fn put(&mut self, put: &PutRequest) {
        let absent = KeyValue { create_revision: self.revision, ..KeyValue::default() };
        let old = self.keys.get(&put.key).map_or(&absent, |old| old);
        self.keys.record(KeyValue {
            key: own(&put.key),
            create_revision: old.create_revision,
            mod_revision: self.revision,
            version: old.version + 1,
            value: if put.ignore_value { old.value.clone() } else { own(&put.value) },
            lease: if put.ignore_lease { old.lease } else { put.lease },
        });
    }

    pub(super) fn restore(&mut self, version: &KeyValue) {
        self.keys.record(KeyValue { key: own(&version.key), value: own(&version.value), ..*version });
    }

    pub(super) fn delete_range(&mut self, delete: &DeleteRangeRequest) {
        let present = self.keys.scan(KeyRange::new(&delete.key, &delete.range_end), self.revision).flatten();
        self.delete(present.map(|version| version.key.clone()).collect());
    }

    pub(super) fn revoke(&mut self, lease: i64) {
        self.delete(self.keys.attached_to(lease).cloned().collect());
        self.leases.remove(lease);
    }

    fn delete(&mut self, keys: Vec<Bytes>) {
        for key in keys {
            self.keys.record(KeyValue { key, mod_revision: self.revision, ..KeyValue::default() });
        }
    }
}
