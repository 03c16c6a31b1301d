//! The node's scratch memory: names and values that only this process knows. It never touches the cluster's keys, so nothing
//! that is done here can change what clients read from the cluster.

use daemon::gate::Principal;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};
use types::access::Action;
use wire::v1;
use wire::v1::scratch_server::Scratch;

/// The limit for all names and values together, in bytes.
const BYTES_MAX: usize = 1 << 20;
/// What an entry needs besides its name and value, roughly.
const ENTRY_BYTES: usize = 64;

#[derive(Default)]
pub(crate) struct ScratchMemory {
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    values: BTreeMap<String, String>,
    bytes: usize,
}

impl Entries {
    /// Returns `false`, and changes nothing, if the entry would exceed [`BYTES_MAX`].
    fn set(&mut self, name: String, value: String) -> bool {
        let size = |name: &str, value: &str| name.len() + value.len() + ENTRY_BYTES;
        let replaced = self.values.get(&name).map_or(0, |old| size(&name, old));
        let bytes = self.bytes - replaced + size(&name, &value);
        let fits = bytes <= BYTES_MAX;
        if fits {
            self.bytes = bytes;
            self.values.insert(name, value);
        }
        fits
    }
}

impl ScratchMemory {
    fn with<T>(&self, action: impl FnOnce(&mut Entries) -> T) -> T {
        action(&mut self.entries.lock())
    }
}

/// Checks the caller's permissions. Those for keys apply to scratch names too, although the two are unrelated.
fn check<T>(request: &Request<T>, action: impl FnOnce(&T) -> Action<'_>) -> Result<(), Status> {
    let checked = Principal::of(request)?.check(&action(request.get_ref()));
    checked.map_err(|denied| Status::permission_denied(denied.to_string()))
}

#[tonic::async_trait]
impl Scratch for ScratchMemory {
    async fn print(&self, request: Request<v1::PrintRequest>) -> Result<Response<v1::PrintReply>, Status> {
        check(&request, |_| Action::Operate)?;
        tracing::info!(text = request.into_inner().text, "a client prints");
        Ok(Response::new(v1::PrintReply {}))
    }

    async fn set(&self, request: Request<v1::ScratchEntry>) -> Result<Response<v1::SetReply>, Status> {
        check(&request, |entry| Action::Write(entry.name.as_bytes()))?;
        let v1::ScratchEntry { name, value } = request.into_inner();
        if !self.with(|entries| entries.set(name, value)) {
            return Err(Status::resource_exhausted(format!(
                "the scratch memory of this node is full: it has {BYTES_MAX} bytes; use setr to store keys in the cluster"
            )));
        }
        Ok(Response::new(v1::SetReply {}))
    }

    async fn get(&self, request: Request<v1::GetScratchRequest>) -> Result<Response<v1::GetScratchReply>, Status> {
        check(&request, |wanted| Action::Read(wanted.name.as_bytes()))?;
        let value = self.with(|entries| entries.values.get(&request.get_ref().name).cloned());
        Ok(Response::new(v1::GetScratchReply { value }))
    }

    async fn list(&self, request: Request<v1::ListScratchRequest>) -> Result<Response<v1::ListScratchReply>, Status> {
        check(&request, |_| Action::Read(b""))?;
        let entry = |(name, value): (&String, &String)| v1::ScratchEntry { name: name.clone(), value: value.clone() };
        let entries = self.with(|entries| entries.values.iter().map(entry).collect());
        Ok(Response::new(v1::ListScratchReply { entries }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a client that fills the memory of the node.
    #[test]
    fn the_memory_is_limited() {
        let mut entries = Entries::default();
        assert!(!entries.set("a".into(), "x".repeat(BYTES_MAX)));
        let half = "x".repeat(BYTES_MAX / 2);
        assert!(entries.set("a".into(), half.clone()) && entries.set("a".into(), half.clone()), "a value is replaced");
        assert!(!entries.set("b".into(), half));
        assert_eq!(entries.values.len(), 1);
    }
}
