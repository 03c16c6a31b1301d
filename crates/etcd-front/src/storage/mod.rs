//! A namespace in the store. Its keys share a hash tag, so they are in one partition:
//!
//! | Key below `_etcd/{NAME}/` | Content |
//! | --- | --- |
//! | `head` | where the log ends, which checkpoint counts, and the settings; it stays when the namespace is removed |
//! | `contended` | present if a front has lost against another one; it only makes them alternate |
//! | `turns` | present while a writer needs the others to wait |
//! | `ID/log/SLOT` | a piece of the log; written together with the head, and never changed |
//! | `ID/checkpoint/SLOT-NONCE/CHUNK` | a piece of the state at that slot; written before the head names it |

mod error;
mod head;
mod log;
mod name;
mod namespaces;
pub(crate) mod revisions;
mod turns;

pub use error::Error;
pub(crate) use error::random;
pub use head::Settings;
pub(crate) use head::{Checkpoint, Head};
pub(crate) use log::{Gap, Log, Precedence, Swap};
pub use name::{Name, Part};
pub use namespaces::{Namespaces, Summary};
