//! The rules of `dhtctl restore`. The command adds flags, questions and output.
//!
//! ```text
//! Backup ──at──► Source ──fetch──► its keys ──► a prefix, a namespace, or a whole cluster
//! ```
//!
//! Each restore first reads and verifies all that it needs, and only then changes a key. If it fails after that, its error is
//! [`Error::Unfinished`], and the same restore of the same point finishes the work. P45 (a restore can be finished) has the rules.
//! While it writes, another restore of the same keys is refused: P70 (one restore at a time).
//!
//! Backups, exports and imports use the formats of this crate, too: [`key_lines`], [`manifest`] and [`Setup`].

mod changes;
mod claim;
mod error;
mod exposure;
mod files;
mod journal;
pub mod key_lines;
mod key_writer;
pub mod manifest;
mod namespace;
mod operator;
mod prefix;
mod setup;
mod source;
mod whole;

pub use changes::{Changes, Group};
pub use error::Error;
pub use exposure::PublicKeys;
pub use files::Files;
pub use key_writer::{Existing, KeyWriter};
pub use namespace::RestoredNamespace;
pub use operator::{Meter, Operator, Plan, Stage};
pub use setup::Setup;
pub use source::{Backup, Restore, Source};
pub use whole::RestoredCluster;
