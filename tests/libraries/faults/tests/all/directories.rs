//! A server that was killed may have left names unsynced. The next one relies on them, so it has to sync them first.

use crate::machine::assert_outcomes;

#[test]
fn opening_a_data_directory_makes_it_and_its_small_files_durable() {
    let killed = "mkdir d; create d/identity.new x; sync d/identity.new; rename d/identity.new d/identity";
    assert_outcomes(&format!("{killed} | open-data-directory d"), &["a=oo d/ d/identity=x"]);
}

#[test]
fn the_directory_of_a_log_is_made_durable_even_if_it_exists() {
    assert_outcomes("mkdir wal | create-log-directory wal", &["a=oo wal/"]);
}
