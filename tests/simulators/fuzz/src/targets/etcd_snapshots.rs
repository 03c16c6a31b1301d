//! A snapshot of etcd. Whatever is accepted can be served, and is the same after it was written and read again.

use super::etcd_logs::{read_everything, sample};
use crate::Target;
use crate::machine::{Draft, HashCheck, Snapshot, State, read_snapshot};
use sha2::{Digest, Sha256};

pub(super) const TARGET: Target = Target { name: "etcd_snapshots", seeds, check };

/// With small pages, few bytes are padding, and the trees have branches.
fn file_of(state: &State) -> Vec<u8> {
    let mut file = Vec::new();
    Snapshot::of(state).write(128, |_| &mut file).expect("a vector grows");
    file
}

fn seeds() -> Vec<Vec<u8>> {
    vec![file_of(&sample().state)]
}

/// It gets its hash here, because no damaged input would have the right one.
fn read(file: &[u8]) -> Result<State, String> {
    let whole = [file, &Sha256::digest(file)].concat();
    read_snapshot(&&whole[..], whole.len() as u64, u64::MAX, HashCheck::Required)
}

fn check(input: &[u8]) {
    let Ok(state) = read(input) else { return };
    let again = read(&file_of(&state)).expect("it was written here");
    assert!(again.present().eq(state.present()));
    read_everything(&mut Draft::new(state, u64::MAX, 0));
}
