//! The locks around a command. `dhtctl lock` names them in a variable, and the commands for keys take their fence from it.

use daemon::Failure;
use serde::{Deserialize, Serialize};
use types::{ClusterId, Fence, FencingToken};

pub(crate) const VARIABLE: &str = "DHT_LOCK_FENCES";

/// The innermost lock comes last.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(crate) struct HeldLocks(Vec<Grant>);

#[derive(Debug, Serialize, Deserialize)]
struct Grant {
    /// Addresses don't tell whether two commands use the same cluster.
    cluster: String,
    name: String,
    token: u64,
}

impl HeldLocks {
    pub(crate) fn inherited() -> Result<HeldLocks, Failure> {
        HeldLocks::parse(&std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())
    }

    fn parse(text: &str) -> Result<HeldLocks, Failure> {
        if text.is_empty() {
            return Ok(HeldLocks::default());
        }
        serde_json::from_str(text).map_err(|error| {
            Failure::usage(format!(
                "{VARIABLE} is not as dhtctl lock has set it: {error}; unset it to go on without a fence"
            ))
        })
    }

    pub(crate) fn add(&mut self, cluster: ClusterId, name: &str, token: FencingToken) {
        self.0.push(Grant { cluster: cluster.to_string(), name: name.to_owned(), token: token.0 });
    }

    /// The value of [`VARIABLE`].
    pub(crate) fn text(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// The fence of all locks of this cluster, named after the innermost one.
    pub(crate) fn fence(self, cluster: ClusterId) -> Option<Fence> {
        let grants = self.0.into_iter().filter(|grant| grant.cluster == cluster.to_string());
        grants.map(|grant| Fence::new(grant.name, FencingToken(grant.token))).reduce(|outer, inner| inner.and(&outer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against an outer lock that is forgotten, and against a token that is sent to another cluster.
    #[test]
    fn all_locks_of_the_same_cluster_count() {
        let mut text = String::new();
        for (cluster, name, token) in [(1, "outer", 7), (1, "a \"b\":c", 3), (2, "elsewhere", 9)] {
            let mut locks = HeldLocks::parse(&text).unwrap();
            locks.add(ClusterId(cluster), name, FencingToken(token));
            text = locks.text();
        }
        let fence = |cluster| HeldLocks::parse(&text).unwrap().fence(ClusterId(cluster));
        let nested = Fence { name: "a \"b\":c".into(), token: FencingToken(3), others: vec![FencingToken(7)] };
        assert_eq!([1, 2, 3].map(fence), [Some(nested), Some(Fence::new("elsewhere", FencingToken(9))), None]);
        assert!(HeldLocks::parse("jobs:7").unwrap_err().message.contains(VARIABLE));
    }
}
