//! The continuous backup. An *archiver* (`dhtctl backup --follow`) writes every change of a cluster into an *archive*, in a directory
//! or a bucket. A *reader* gets the keys back as they were at any *point*.
//!
//! ```text
//! cluster ──► archiver ──► recording ──► packs in the target ──► catalog ──► history ──► reader ──► choice, fetch
//!                 └── reading back, and upkeep: merges packs, and deletes the rest ◄──┘
//! ```
//!
//! An archive is a set of *packs*, which never change. They consist of blocks, and each block states a fact:
//!
//! | Block | Fact |
//! | --- | --- |
//! | changes | all changes of one partition between two positions |
//! | values, base | all values of one partition, read while it went from one position to another |
//! | points | the positions of all partitions at some instants, with the users and settings |
//!
//! A partition at a point is a base, and the changes from there to the point's position. No block refers to a pack, and a fact that is
//! there twice does no harm. So packs can be merged at any time, and two archivers can't damage each other's work. Facts fit together
//! only within one *chain*. A new chain begins whenever the cluster may have used a position twice.
//!
//! P41 to P47 and P67 to P69 have the promises, and `tests/simulators/service-sim` checks them.

mod agreed_time;
mod archiver;
mod block;
mod catalog;
mod choice;
mod claim;
mod continuity;
mod error;
mod fetch;
mod findings;
mod history;
mod moment;
mod naming;
mod pack;
mod progress;
mod reader;
mod recording;
mod retention;
mod session;
mod spool;
#[cfg(test)]
mod stories;
mod targets;
mod upkeep;

pub use archiver::{Archiver, Setup};
pub use block::{Expiry, Point, Record};
pub use choice::{Choice, Chosen, choose};
pub use error::Error;
pub use fetch::Fetched;
pub use findings::Findings;
pub use moment::{GAP_MS, Moment, time_text};
pub use naming::forgetting;
pub use pack::Key;
pub use progress::Progress;
pub use reader::Reader;
pub use targets::{Objects, Target, is_clutter};
