//! The crash matrix, with one seed for each crash point.

/// Guards against a crash between two outputs of one event that loses data or prevents recovery, and against a new kind
/// of record or message that the matrix does not cover.
#[test]
fn a_crash_at_any_output_is_survived() {
    let report = sim::crash_matrix::run(1, 2);
    assert!(report.holds(), "{report}\nMore seeds: cargo run --release -p sim -- matrix");
}
