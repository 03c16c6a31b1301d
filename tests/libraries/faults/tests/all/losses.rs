//! What a power cut may lose, and what it must keep. Each test lists all outcomes, so it fails both for a disk that is too
//! kind and for one that loses synced data.

use crate::machine::{Machine, assert_outcomes, outcomes};
use faults::power::{Loss, Losses};

#[test]
fn sectors_are_lost_independently_until_they_are_synced() {
    assert_outcomes("write a 0 xy", &["a=oo", "a=oy", "a=xo", "a=xy"]);
    assert_outcomes("write a 0 xy; sync a; write a 1 z", &["a=xy", "a=xz"]);
}

#[test]
fn a_sector_may_have_any_content_that_it_had_since_the_last_sync() {
    assert_outcomes("write a 0 x; write a 0 y", &["a=oo", "a=xo", "a=yo"]);
}

#[test]
fn an_append_may_be_short_or_have_holes() {
    assert_outcomes("append a xy", &["a=oo", "a=oo_", "a=oox", "a=oo__", "a=oox_", "a=oo_y", "a=ooxy"]);
}

#[test]
fn a_lost_truncation_brings_the_data_back() {
    assert_outcomes("resize a 1", &["a=o", "a=oo"]);
    assert_outcomes("create a x", &["a=oo", "a=", "a=_", "a=x"]);
    assert_outcomes("write a 1 x; resize a 1; resize a 2", &["a=oo", "a=ox", "a=o", "a=o_"]);
}

#[test]
fn a_synchronous_write_keeps_only_its_own_sectors() {
    assert_outcomes("write a 0 xx; write-dsync a 1 yz", &["a=oyz", "a=xyz"]);
}

#[test]
fn a_direct_write_is_not_durable() {
    let outcomes = outcomes("write-direct a xxxxxxxx", 40);
    assert!(outcomes.contains("a=oo") && outcomes.contains("a=xxxxxxxx"), "{outcomes:?}");
}

#[test]
fn a_name_and_its_content_are_synced_separately() {
    assert_outcomes("create b x; sync b", &["a=oo", "a=oo b=x"]);
    assert_outcomes("create b x; sync .", &["a=oo b=", "a=oo b=_", "a=oo b=x"]);
    assert_outcomes("mkdir d; create d/b x; sync d/b; sync d", &["a=oo", "a=oo d/ d/b=x"]);
}

#[test]
fn a_rename_is_atomic() {
    assert_outcomes("create b x; sync b; rename b a", &["a=oo", "a=oo b=x", "a=x"]);
    assert_outcomes("create b x; sync b; rename b a; sync .", &["a=x"]);
}

#[test]
fn changes_of_different_names_are_lost_in_any_order() {
    assert_outcomes("mkdir d; remove a", &["a=oo", "a=oo d/", "d/", ""]);
}

#[test]
fn a_removed_file_returns_without_its_unsynced_writes() {
    assert_outcomes("write a 0 x; remove a", &["a=oo", "a=xo", ""]);
}

#[test]
fn a_directory_returns_with_its_files() {
    let created = "mkdir d; create d/b x; sync d/b; sync d; sync .";
    assert_outcomes(&format!("{created}; remove d"), &["a=oo", "a=oo d/", "a=oo d/ d/b=x"]);
    assert_outcomes(&format!("{created}; remove d; sync ."), &["a=oo"]);
    let moved_aside = ["a=oo d/ d/b=x", "a=oo e/ e/b=x", "a=oo d/ e/ e/b=x"];
    assert_outcomes(&format!("{created}; rename d e; mkdir d"), &moved_aside);
}

#[test]
fn a_symbolic_link_is_a_name_of_its_own() {
    assert_outcomes("symlink nothing b; remove b", &["a=oo", "a=oo b->nothing"]);
    assert_outcomes("symlink a b; sync .; write b 0 x", &["a=oo b->a", "a=xo b->a"]);
}

#[test]
fn the_next_process_inherits_what_is_unsynced() {
    assert_outcomes("write a 0 x | write a 1 y", &["a=oo", "a=xo", "a=oy", "a=xy"]);
    assert_outcomes("write a 0 x | sync a", &["a=xo"]);
}

/// Guards against a fault that counts although it has changed nothing.
#[test]
fn only_real_losses_are_reported() {
    for seed in 0..20 {
        let machine = Machine::new();
        machine.run("write a 0 xo");
        let losses = machine.cut_power(seed).unwrap();
        let lost = (machine.files() == "a=oo").then(|| ("a".into(), Loss { sectors: 1, length: false, name: false }));
        assert_eq!(losses, Losses::from_iter(lost));
        assert_eq!(machine.cut_power(seed + 1).unwrap(), Losses::new(), "the rest has become durable");
    }
}

/// Guards against a server whose new way of writing is silently treated as durable.
#[test]
fn a_call_that_cannot_be_undone_fails_the_power_cut() {
    let machine = Machine::new();
    machine.run("link a b");
    let error = machine.cut_power(0).unwrap_err().to_string();
    assert!(error.ends_with("/b can't be undone"), "{error}");
}
