//! The keys of a benchmark. It recognises those of earlier runs by their values, and passes over all others.

use bytes::Bytes;
use client::{Client, Error, ScanOptions};
use std::collections::BTreeSet;

const PREFIX: &str = "bench-";
/// Each value repeats this text, cut off at its size.
const PATTERN: &[u8] = b"~dhtctl bench";
/// Names with a lower number have eight digits, so they sort by their numbers.
const SORTED_BELOW: u64 = 100_000_000;

pub(super) fn value(bytes: usize) -> Bytes {
    PATTERN.iter().copied().cycle().take(bytes).collect()
}

fn name(number: u64) -> Bytes {
    format!("{PREFIX}{number:08}").into()
}

/// The keys that have the name of a benchmark's key, but were written by another program.
#[derive(Debug, Default)]
pub(super) struct Taken(BTreeSet<Bytes>);

impl Taken {
    /// Looks as far as a run with `count` keys needs names. An empty value has no pattern, so it counts as a benchmark's only
    /// if `value_bytes` is 0.
    pub(super) async fn find(client: &Client, count: u64, value_bytes: u32) -> Result<Taken, Error> {
        let mut scan = client.clone().loose().scan(ScanOptions { prefix: PREFIX.into(), ..ScanOptions::default() });
        let mut taken = BTreeSet::new();
        while let Some(item) = scan.next().await? {
            let end = count.saturating_add(taken.len() as u64);
            if end < SORTED_BELOW && item.key >= name(end) {
                break;
            }
            let has_pattern = item.value.chunks(PATTERN.len()).all(|chunk| PATTERN.starts_with(chunk));
            if !has_pattern || item.value.is_empty() && value_bytes > 0 {
                taken.insert(item.key);
            }
        }
        Ok(Taken(taken))
    }

    /// The names that a benchmark may write, in order.
    pub(super) fn free_names(&self) -> impl Iterator<Item = Bytes> + '_ {
        (0..u64::MAX).map(name).filter(|name| !self.0.contains(name))
    }

    /// More such names, for the second key of a transaction.
    pub(super) fn free_partners(&self, number: usize) -> impl Iterator<Item = Bytes> + '_ {
        let partner = move |attempt: u64| Bytes::from(format!("{PREFIX}{number:08}-{attempt}"));
        (0..u64::MAX).map(partner).filter(|name| !self.0.contains(name))
    }
}
