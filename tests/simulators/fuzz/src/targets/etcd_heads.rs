//! The head of an etcd namespace. Its numbers must not end a front.

#![expect(dead_code, unreachable_pub, reason = "only the decoder is used here")]

#[path = "../../../../../crates/etcd-front/src/storage/ages.rs"]
mod ages;
#[path = "../../../../../crates/etcd-front/src/storage/error.rs"]
mod error;
#[path = "../../../../../crates/etcd-front/src/storage/head.rs"]
mod head;
#[path = "../../../../../crates/etcd-front/src/storage/name.rs"]
mod name;
#[path = "../../../../../crates/etcd-front/src/storage/revisions.rs"]
mod revisions;

use crate::Target;
use crate::machine::NUMBER_MAX;
use bytes::Bytes;
use client::Found;
use head::Head;
use types::Seq;

pub(super) const TARGET: Target = Target { name: "etcd_heads", seeds, check };

/// Random changes seldom make a number large, so each one is large in some seed.
fn seeds() -> Vec<Vec<u8>> {
    let head = r#"{"format":1,"id":7,"cluster":"c","settings":{"quota_bytes":7,"keep_revisions":7,"keep_for_s":7},"revision":7,
        "ages":[[3,3],[7,7]],"lease_left_s":7,"credentials":[{"id":"a","user":"b","expires_s":7}],"used_bytes":7,
        "end":{"slot":7,"checksum":1,"bytes":7},"is_removed":false,
        "checkpoint":{"at":{"slot":3,"checksum":1,"bytes":3},"nonce":7,"end":{"slot":7,"checksum":1,"bytes":7}}}"#;
    let large = [1 << 62, (1 << 63) - (4 << 20), u64::MAX].map(|number| number.to_string());
    let places = head.match_indices(['3', '7']).map(|(place, _)| place);
    let changed = places.flat_map(|at| large.iter().map(move |number| [&head[..at], number, &head[at + 1..]].concat()));
    changed.chain([head.to_owned()]).map(String::into_bytes).collect()
}

fn check(input: &[u8]) {
    let name = "a".parse().expect("it is a name");
    let decode = |value: Bytes| Head::decode(&name, Found { value, version: Seq(1) }).map(|it| it.encode());
    let Ok(mut head) = Head::decode(&name, Found { value: Bytes::copy_from_slice(input), version: Seq(1) }) else {
        return;
    };
    assert_eq!(decode(head.encode()).ok(), Some(head.encode()));
    head.end = head.end.after(input);
    head.complete(1 << 30);
    std::hint::black_box((head.excess(), head.is_full(), head.compactions(&Default::default()).count()));
    assert!((head.revision..=NUMBER_MAX).contains(&revisions::unused_at(head.revision, 1_800_000_000_000)));
}
