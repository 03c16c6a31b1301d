//! Tests that read the repository as text, and keep it easy to find one's way in. They take about a second:
//! `cargo test -p structure`.
//!
//! - [`dependencies`]: which crate may use which, and which libraries stay out of the pure crates.
//! - [`import_cycles`]: files and folders of a crate don't import each other in a circle.
//! - [`layers`]: what each top-level folder of a crate may import.
//! - [`protocol_rules`]: the rules that the code cites are those of `docs/internals/protocol.md`.
//! - [`links`]: links between documents lead somewhere.
//! - [`test_switches`]: the product contains no code that only tests use.
#![cfg(test)]

mod dependencies;
mod files;
mod import_cycles;
mod imports;
mod layers;
mod links;
mod protocol_rules;
mod source;
mod test_switches;
