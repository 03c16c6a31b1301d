//! A namespace in the store. Its keys share a hash tag, so they are in one partition:
//!
//! | Key below `_etcd/{NAME}/` | Content |
//! | --- | --- |
//! | `head` | where the log ends, which checkpoint counts, the settings and the credentials |
//! | `contended` | present if a front has lost against another one; it only makes them alternate |
//! | `turns` | present while a writer needs the others to wait |
//! | `ID/log/SLOT` | a piece of the log; written together with the head, and never changed |
//! | `ID/checkpoint/SLOT-NONCE/CHUNK` | a piece of the state at that slot; written before the head names it |
//! | `ID/checkpoint/SLOT-NONCE/progress` | how many of those there are, and later that a head has named them; readers don't need it |

mod ages;
mod contents;
mod credentials;
mod error;
mod head;
mod log;
mod name;
mod namespaces;
mod revisions;
mod turns;
mod used_names;

pub use contents::{Contents, Recipient};
pub use error::Error;
pub(crate) use head::{Checkpoint, Head, Position};
pub use head::{Credential, Settings};
pub(crate) use log::{Gap, Log, Precedence, PreparedSwap, Swap};
pub use name::{Name, Part};
pub use namespaces::{Namespaces, Summary};
pub(crate) use turns::LOSSES_MAX;
