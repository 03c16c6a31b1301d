//! Reads and writes the files of bbolt, the B+ tree in which etcd keeps its data and its snapshots.
//!
//! A file consists of pages. The first two are meta pages, and the newer one names the root of a tree of *buckets*. Each bucket is a
//! tree of its own. A node that doesn't fit into one page takes the following ones, too. All numbers are little-endian.
//!
//! This crate only reads whole files, and only writes new ones. It ignores buckets within buckets.

mod layout;
mod reader;
mod writer;

pub use reader::{ReadAt, is_database, read};
pub use writer::{Bucket, Plan};

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

    fn file_of(keys: &Contents) -> Vec<u8> {
        let buckets = || -> Vec<Bucket<'_>> {
            vec![("empty", Box::new(std::iter::empty())), ("keys", Box::new(keys.clone().into_iter()))]
        };
        let (plan, mut file) = (Plan::of(buckets(), 128), Vec::new());
        plan.write(buckets(), &mut file).unwrap();
        assert_eq!(plan.bytes(), file.len() as u64);
        file
    }

    fn keys_of(file: &[u8]) -> Result<Contents, String> {
        let mut keys = Contents::new();
        read(&file, file.len() as u64, |_, key, value| {
            keys.insert(key.to_vec(), value.to_vec());
            Ok(())
        })?;
        Ok(keys)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn what_is_written_is_read(keys in prop::collection::btree_map(prop::collection::vec(any::<u8>(), 1..9), prop::collection::vec(any::<u8>(), 0..300), 0..300)) {
            prop_assert_eq!(keys_of(&file_of(&keys)), Ok(keys));
        }
    }

    /// Guards against a file that keeps the reader busy for good.
    #[test]
    fn a_cycle_is_refused() {
        let mut file = file_of(&(0..9).map(|key| (vec![key], vec![0; 100])).collect());
        let page = file.chunks(128).rposition(|page| page[8] == 1 && page[10] == 9).unwrap();
        file[page * 128 + 24..][..8].copy_from_slice(&(page as u64).to_le_bytes());
        assert!(keys_of(&file).is_err_and(|why| why.contains("twice")));
    }
}
