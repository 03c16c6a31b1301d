use super::*;
use proptest::prelude::*;

const CLUSTER: ClusterId = ClusterId(0xabcd << 96);

fn prefix(prefix: &'static str) -> WatchTarget {
    WatchTarget::Prefix(prefix.into())
}

fn key(key: &'static str) -> WatchTarget {
    WatchTarget::Key(key.into())
}

fn partitions(count: u32) -> PartitionCount {
    PartitionCount::new(count).unwrap().with_hash_tags()
}

/// The partitions are led by so many nodes in turn.
fn cursor_of(target: &WatchTarget, count: u32, nodes: u32, lowest_seq: u64) -> Cursor {
    let mut cursor = Cursor::new(CLUSTER, target);
    let position =
        |id: u32| LogPosition { seq: Seq(lowest_seq + u64::from(id) * 3_001), boot: BootId(0x8000_0000 + id % nodes) };
    cursor.extend(target.partitions(partitions(count)).map(|id| (id, position(id.0))));
    cursor
}

/// Guards against a watch that continues from the position of other keys, and so skips changes of its own.
#[test]
fn a_cursor_fits_its_keys_and_any_part_of_them() {
    let fits =
        |of: WatchTarget, target: WatchTarget| match cursor_of(&of, 4, 3, 0).fitted(CLUSTER, partitions(4), &target) {
            Ok(fitted) => {
                assert_eq!(fitted, cursor_of(&target, 4, 3, 0));
                true
            }
            Err(error) => {
                assert!(matches!(error, Error::Invalid(_)), "{error}");
                false
            }
        };
    for target in [prefix("a/"), prefix("a/b"), prefix("a/{tag}/"), key("a/"), key("a/b")] {
        assert!(fits(prefix("a/"), target.clone()), "{target:?}");
    }
    for target in [prefix("b/"), prefix("a"), prefix(""), key("b/a/")] {
        assert!(!fits(prefix("a/"), target.clone()), "{target:?}");
    }
    assert!(fits(key("{t}a"), key("{t}a")));
    assert!(!fits(key("{t}a"), prefix("{t}a")) && !fits(key("{t}a"), key("{t}ab")));
    assert!(!fits(prefix("{t}/a"), prefix("{t}/b")), "the partition is the same");
}

#[test]
fn a_cursor_of_another_cluster_asks_to_start_again() {
    for text in [cursor_of(&prefix(""), 2, 1, 0).to_string(), "0000abcd-0-1f.3".to_owned()] {
        let fitted = |cluster| text.parse::<Cursor>().unwrap().fitted(cluster, partitions(2), &prefix(""));
        assert!(fitted(CLUSTER).is_ok());
        assert!(matches!(fitted(ClusterId(0xabce << 96)), Err(Error::Compacted { .. })));
    }
}

/// Users have stored these texts.
#[test]
fn the_texts_of_all_releases_resume() {
    let all = BTreeMap::from([(PartitionId(0), Seq(31)), (PartitionId(1), Seq(3))]);
    for text in ["0:31,1:3", r#"{"0":31,"1":3}"#, "{\"1\": 3, \"0\": 31}\r\n", "0000abcd-0-1f.3"] {
        let cursor: Cursor = text.parse().unwrap();
        assert_eq!(cursor.fitted(CLUSTER, partitions(2), &prefix("a/")).unwrap().positions, all, "{text}");
        let of_tag = cursor.fitted(CLUSTER, partitions(2), &prefix("{t}/")).unwrap();
        assert_eq!(of_tag.positions.len(), 1, "release 0.6 had all partitions for a hash tag");
        for count in [1, 4] {
            assert!(cursor.fitted(CLUSTER, partitions(count), &prefix("a/")).is_err(), "{text} with {count}");
        }
    }
    let stored = "c1_AQAAq80BAQIc8XhZAAUCgAAAAIAAAAEBAAIA8y6y-dr-";
    assert_eq!(cursor_of(&prefix("a/"), 2, 2, 5).to_string(), stored);
}

#[test]
fn a_cursor_from_the_time_of_loading_keeps_no_position() {
    let loading = Cursor { lacks_values: true, ..cursor_of(&prefix("a/"), 4, 3, 0) };
    for cursor in [loading.to_string().parse().unwrap(), loading] {
        let fitted = cursor.fitted(CLUSTER, partitions(4), &prefix("a/")).unwrap();
        assert!(fitted.lacks_values() && fitted.positions.is_empty());
    }
}

/// Proxies take headers of 4 to 8 KiB.
#[test]
fn a_cursor_fits_into_a_header() {
    let bytes = |nodes| cursor_of(&prefix("a/"), 256, nodes, 1 << 52).to_string().len();
    assert!(bytes(3) < 1_400 && bytes(256) < 3_000, "{} and {}", bytes(3), bytes(256));
}

#[test]
fn a_text_that_is_cut_or_changed_is_refused() {
    let text = cursor_of(&prefix("a/"), 4, 3, 0).to_string();
    for at in 0..text.len() {
        let other = if &text[at..=at] == "A" { "B" } else { "A" };
        for wrong in [&text[..at], &[&text[..at], other, &text[at + 1..]].concat()] {
            assert!(wrong.parse::<Cursor>().is_err(), "{wrong}");
        }
    }
}

proptest! {
    #[test]
    fn a_cursor_is_read_as_it_was_written(
        positions in prop::collection::btree_map(prop_oneof![0..6_u32, any::<u32>()], any::<(u64, u32)>(), 0..8),
    ) {
        let mut cursor = Cursor::new(CLUSTER, &prefix("a/"));
        let position = |(id, (seq, boot))| (PartitionId(id), LogPosition { seq: Seq(seq), boot: BootId(boot) });
        cursor.extend(positions.into_iter().map(position));
        prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
    }
}
