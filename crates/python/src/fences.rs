//! The fences of one call: the one that it names, and those of the locks whose blocks its caller is in.

use crate::errors::LostError;
use crate::lease::{Grant, Lease};
use client::Client;
use pyo3::prelude::*;
use types::{Fence, FencingToken};

/// A lock's name and token, and the locks around the call. The innermost one comes last.
pub(crate) type FenceArgument = (Option<(String, u64)>, Vec<Py<Lease>>);

/// The blocks of its locks wait for it to be dropped before they release them.
pub(crate) struct Fences {
    given: Option<Fence>,
    grants: Vec<Grant>,
}

impl Fences {
    pub(crate) fn new((given, locks): FenceArgument) -> PyResult<Fences> {
        let given = given.map(|(name, token)| Fence::new(name, FencingToken(token)));
        let grants = locks.iter().filter_map(|lock| lock.get().lend().transpose()).collect::<PyResult<_>>()?;
        Ok(Fences { given, grants })
    }

    /// The client for a read, and the fence that the read names.
    pub(crate) fn reader(&self, client: &Client) -> (Client, Option<Fence>) {
        (fenced(client, self.of_locks(client)), self.given.clone())
    }

    pub(crate) fn writer(&self, client: &Client) -> PyResult<Client> {
        Ok(fenced(client, self.of_write(client)?))
    }

    /// Fails if a lock is known to be lost.
    pub(crate) fn of_write(&self, client: &Client) -> PyResult<Option<Fence>> {
        if let Some(lost) = self.grants_in(client).find(|grant| !grant.is_held) {
            let name = String::from_utf8_lossy(&lost.fence.name);
            let advice = "leave its block, or write with fence=ringleader.UNFENCED";
            return Err(LostError::new_err(format!("not done: the lock {name} is lost; {advice}")));
        }
        Ok(self.given.clone().into_iter().chain(self.of_locks(client)).reduce(|given, locks| given.and(&locks)))
    }

    fn of_locks(&self, client: &Client) -> Option<Fence> {
        let innermost = self.grants_in(client).next_back()?.fence.clone();
        let all =
            Fence { others: self.grants_in(client).map(|grant| grant.fence.token).collect(), ..innermost.clone() };
        Some(innermost.and(&all))
    }

    /// A token means nothing to another cluster.
    fn grants_in(&self, client: &Client) -> impl DoubleEndedIterator<Item = &Grant> {
        let cluster = (!self.grants.is_empty()).then(|| client.view().cluster);
        self.grants.iter().filter(move |grant| Some(grant.cluster) == cluster)
    }
}

fn fenced(client: &Client, fence: Option<Fence>) -> Client {
    fence.map_or_else(|| client.clone(), |fence| client.with_fence(fence))
}
