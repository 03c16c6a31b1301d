//! The catalogue of bugs: do our tests notice when the code breaks a rule?
//!
//! Each bug is a small text change, described in `bugs/CRATE.toml`: find this expression, replace it with that one. The
//! runner copies the workspace, turns every change into a run-time switch ([`switches`]), and builds the copy once
//! ([`scratch`]). Then it switches on one bug after another and runs the tests that are expected to fail ([`run`]).
//!
//! The product's own code contains none of this. Nothing else is written for a bug either: the tests that catch it are
//! the simulator, the model, and the tests of the crates.

pub mod bug;
pub mod last_seeds;
pub mod run;
pub mod scratch;
pub mod switches;
pub mod table;

pub use bug::{Bug, Catalogue, Catcher};

/// The root of the workspace that this program was built from.
pub fn workspace() -> &'static std::path::Path {
    std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."))
}
