//! Reads a range in chunks, all at one revision. Together they are the answer of `Range`.
//!
//! Each chunk is read from the newest state, so a slow client keeps no old one in memory. As in etcd, a compaction can end a listing.
//!
//! The last key comes together with the header, `more` and the count, and only an empty answer has a chunk without keys. Kubernetes
//! stops reading when its page is full. So a chunk waits until the listing has found another key to send, or has counted all keys.

use super::key_range::KeyRange;
use super::range::check_revision;
use super::rights::Rights;
use super::state::State;
use crate::api::range_request::{SortOrder, SortTarget};
use crate::api::{KeyValue, RangeRequest, RangeResponse, header};
use crate::refusal::Refusal;
use bytes::Bytes;

/// A chunk ends with the key that makes it this large.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_KEYS: usize = 1024;
/// How many keys are looked at before other work gets a turn.
const STEP_KEYS: usize = 1024;

#[derive(Debug)]
pub(crate) struct Listing {
    /// Its key is the first one that has not been looked at.
    request: RangeRequest,
    /// The namespace's revision when the listing began.
    began_at: i64,
    count: i64,
    /// The keys of the next chunk. Empty while the client reads the previous one.
    unsent: Vec<KeyValue>,
    unsent_bytes: usize,
}

impl Listing {
    pub(crate) fn begin(request: RangeRequest, state: &State) -> Result<Listing, Refusal> {
        let RangeRequest { min_mod_revision, max_mod_revision, min_create_revision, max_create_revision, .. } = request;
        if request.sort_target() != SortTarget::Key || request.sort_order() == SortOrder::Descend {
            return Err(Refusal::Unimplemented("RangeStream with a custom sort order, nor does etcd".to_owned()));
        } else if [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] != [0; 4] {
            return Err(Refusal::Unimplemented("RangeStream with revision filters, nor does etcd".to_owned()));
        }
        let revision = if request.revision > 0 { request.revision } else { state.revision };
        let limit = if request.limit > 0 { request.limit } else { i64::MAX };
        let request = RangeRequest { revision, limit, ..request };
        Ok(Listing { request, began_at: state.revision, count: 0, unsent: Vec::new(), unsent_bytes: 0 })
    }

    /// Looks at more keys, and returns a chunk if one is ready. Only the last chunk has a header, `more` and the count.
    pub(crate) fn step(&mut self, state: &State, rights: &Rights) -> Result<Option<RangeResponse>, Refusal> {
        let RangeRequest { ref key, ref range_end, revision, limit, keys_only, count_only, .. } = self.request;
        rights.read(key, range_end)?;
        check_revision(state, revision)?;
        let keys = state.keys.scan_with_keys(KeyRange::new(key, range_end), revision);
        for (looked_at, (key, version)) in keys.enumerate() {
            let is_wanted = version.is_some() && !count_only && self.count < limit;
            let begins_chunk = is_wanted && (self.unsent.len() == CHUNK_KEYS || self.unsent_bytes >= CHUNK_BYTES);
            if begins_chunk || looked_at == STEP_KEYS {
                self.request.key = key.clone();
                return Ok(begins_chunk.then(|| self.take_chunk()));
            }
            let Some(version) = version else { continue };
            self.count += 1;
            if is_wanted {
                let value = if keys_only { Bytes::new() } else { version.value.clone() };
                self.unsent_bytes += key.len() + value.len();
                self.unsent.push(KeyValue { key: key.clone(), value, ..**version });
            }
        }
        let more = !count_only && self.count > limit;
        Ok(Some(RangeResponse { header: header(self.began_at), more, count: self.count, ..self.take_chunk() }))
    }

    fn take_chunk(&mut self) -> RangeResponse {
        self.unsent_bytes = 0;
        RangeResponse { kvs: std::mem::take(&mut self.unsent), ..RangeResponse::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::draft::Draft;
    use super::*;
    use crate::api::{DeleteRangeRequest, PutRequest};
    use proptest::prelude::*;

    fn key(number: usize) -> Bytes {
        format!("{number:04}").into()
    }

    fn put(draft: &mut Draft, number: usize, bytes: usize) {
        let put = PutRequest { key: key(number), value: vec![0; bytes].into(), ..PutRequest::default() };
        draft.run(|draft| draft.put(&put)).unwrap();
    }

    fn delete(draft: &mut Draft, first: usize, count: usize) {
        let delete = DeleteRangeRequest { key: key(first), range_end: key(first + count), prev_kv: false };
        draft.run(|draft| draft.delete(&delete)).unwrap();
    }

    fn all() -> RangeRequest {
        RangeRequest { key: key(0), range_end: vec![0].into(), ..RangeRequest::default() }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// Guards against a key that is skipped or repeated between two chunks, and against writes that show in later chunks.
        #[test]
        fn the_chunks_are_the_answer_of_range(
            deleted in (0..3_000_usize, 0..1_500_usize),
            limit in prop_oneof![Just(0), 1..3_000_i64],
            revision in prop_oneof![Just(0), 1..3_000_i64],
            keys_only: bool,
            count_only in prop::bool::weighted(0.2),
        ) {
            let mut draft = Draft::new(State::default(), u64::MAX, 0);
            (0..3_000).for_each(|number| put(&mut draft, number, if number % 100 == 0 { 50_000 } else { 1 }));
            delete(&mut draft, deleted.0, deleted.1);
            let request = RangeRequest { limit, revision, keys_only, count_only, ..all() };
            let expected = draft.run(|draft| draft.range(&request)).unwrap();
            let mut listing = Listing::begin(request, &draft.state).unwrap();
            let mut merged = RangeResponse::default();
            while merged.header.is_none() {
                if let Some(chunk) = listing.step(&draft.state, &Rights::ALL).unwrap() {
                    prop_assert!(chunk.kvs.iter().map(|it| it.value.len()).sum::<usize>() < CHUNK_BYTES + 50_000);
                    prop_assert!(!chunk.kvs.is_empty() || (expected.kvs.is_empty() && chunk.header.is_some()));
                    merged = RangeResponse { kvs: [merged.kvs, chunk.kvs].concat(), ..chunk };
                }
                delete(&mut draft, 2_900, 50);
                put(&mut draft, 2_999, 2);
                put(&mut draft, 3_001, 2);
            }
            prop_assert!(merged == expected);
        }
    }

    /// The number of keys in each chunk.
    fn chunk_sizes(state: &State, request: RangeRequest) -> Vec<usize> {
        let (mut listing, mut sizes) = (Listing::begin(request, state).unwrap(), Vec::new());
        loop {
            let Some(chunk) = listing.step(state, &Rights::ALL).unwrap() else { continue };
            sizes.push(chunk.kvs.len());
            if chunk.header.is_some() {
                return sizes;
            }
        }
    }

    /// Guards against a header that comes after the last key. Kubernetes doesn't read that far, and fails the list.
    #[test]
    fn the_last_key_comes_with_the_header() {
        let mut draft = Draft::new(State::default(), u64::MAX, 0);
        (0..3_000).for_each(|number| put(&mut draft, number, if number < 2_998 { 1 } else { CHUNK_BYTES }));
        let page = |first, limit| RangeRequest { key: key(first), limit, ..all() };
        // Many keys remain to be counted.
        assert_eq!(chunk_sizes(&draft.state, page(0, 1)), [1]);
        assert_eq!(chunk_sizes(&draft.state, page(0, 500)), [500]);
        assert_eq!(chunk_sizes(&draft.state, page(0, 1_025)), [1_024, 1]);
        // The page ends together with a chunk.
        assert_eq!(chunk_sizes(&draft.state, page(0, 1_024)), [1_024]);
        assert_eq!(chunk_sizes(&draft.state, page(2_998, 1)), [1]);
        assert_eq!(chunk_sizes(&draft.state, page(2_998, 2)), [1, 1]);
        assert_eq!(chunk_sizes(&draft.state, RangeRequest { count_only: true, ..all() }), [0]);
        // Only deleted keys follow.
        delete(&mut draft, 1_024, 2_000);
        assert_eq!(chunk_sizes(&draft.state, all()), [1_024]);
        assert_eq!(chunk_sizes(&draft.state, page(1_000, 500)), [24]);
        assert_eq!(chunk_sizes(&draft.state, page(1_024, 500)), [0]);
    }

    /// Guards against a list that silently lacks the keys which a compaction has dropped.
    #[test]
    fn a_compaction_ends_a_listing() {
        let mut draft = Draft::new(State::default(), u64::MAX, 0);
        (0..2).for_each(|number| put(&mut draft, number, CHUNK_BYTES));
        let mut listing = Listing::begin(all(), &draft.state).unwrap();
        assert_eq!(listing.step(&draft.state, &Rights::ALL).unwrap().unwrap().kvs.len(), 1);
        delete(&mut draft, 1, 1);
        draft.run(|draft| draft.compact(4)).unwrap();
        assert_eq!(listing.step(&draft.state, &Rights::ALL), Err(Refusal::Compacted));
    }
}
