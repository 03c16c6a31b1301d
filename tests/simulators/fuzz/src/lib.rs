//! Feeds every decoder of bytes from outside with damaged input.
//!
//! A [`Target`] is a decoder with valid input to begin with. Two programs run the targets: `tests/all` changes the valid
//! input at random for a moment in every test run, and `src/bin/libfuzzer.rs` searches for as long as it is told, guided
//! by the code that it reaches.
//!
//! Some decoders are private to their crates. Their files are compiled here a second time, so that the servers need no
//! entry points for tests.

// Clippy also checks this library as a test program, in which the tests of the included modules would not compile.
#![cfg(not(test))]

mod mutation;
mod samples;
mod targets;

#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../crates/client/src/transport/address_cache.rs"]
mod address_cache;
#[path = "../../../../crates/storaged/src/messaging/codec/mod.rs"]
mod codec;
/// What the viewleaders' messages need of `crates/viewleader/src/identity.rs`.
mod identity {
    pub(crate) type MemberId = u64;
    pub(crate) type DirectoryId = u64;
}
#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../crates/dhtctl/src/parsers.rs"]
mod parsers;
/// What the addresses that clients remember need of `crates/client/src/transport/server_list.rs`.
mod server_list {
    pub(crate) struct Server {
        pub(crate) address: String,
    }
}
mod target;
#[path = "../../../../crates/dhtctl/src/commands/keys/txn/transaction_file.rs"]
mod transaction_file;

// The state machine of the etcd front.
use etcd_front::api;
#[expect(dead_code, unused_imports, reason = "only some of it is used here")]
#[path = "../../../../crates/etcd-front/src/machine/mod.rs"]
mod machine;
#[expect(dead_code, unreachable_pub, reason = "only some of it is used here")]
#[path = "../../../../crates/etcd-front/src/refusal.rs"]
mod refusal;

// What the storage engine's decoders need of their crate.
use engine::{Keyspace, NAME_BYTES_MAX, VALUE_BYTES_MAX};
struct EngineError;
impl EngineError {
    fn corrupt_in(_: Keyspace, _: impl Into<String>) -> EngineError {
        EngineError
    }
}

pub use mutation::Mutator;
pub use target::Target;
pub use targets::TARGETS;

/// The target with this name.
///
/// # Panics
/// If there is none. The message lists all names.
pub fn target(name: &str) -> &'static Target {
    let names = || TARGETS.iter().map(|target| target.name).collect::<Vec<_>>().join(", ");
    TARGETS
        .iter()
        .find(|target| target.name == name)
        .unwrap_or_else(|| panic!("no target {name:?}; there are {}", names()))
}

/// Limits the address space of this process, so that a decoder which believes a wrong length fails instead of reserving
/// gigabytes.
pub fn limit_memory() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    const BYTES_MAX: u64 = 4 << 30;
    let hard = getrlimit(Resource::As).maximum;
    // Where this is not possible, the other checks still work.
    let _unlimited =
        setrlimit(Resource::As, Rlimit { current: Some(BYTES_MAX.min(hard.unwrap_or(u64::MAX))), maximum: hard });
}
