//! `cluster.json`: the playground's processes, for scripts.

use daemon::Failure;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

pub(crate) const NAME: &str = "cluster.json";

/// Written as the name of the program.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Viewleader,
    Storaged,
    Etcd,
}

impl Role {
    pub(crate) fn program(self) -> &'static str {
        match self {
            Role::Viewleader => "viewleader",
            Role::Storaged => "storaged",
            Role::Etcd => "etcd",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) name: String,
    pub(crate) role: Role,
    /// The latest process ID; 0 before the first start.
    pub(crate) pid: u32,
    /// `host:port`.
    pub(crate) grpc: String,
    /// `host:port`.
    pub(crate) http: String,
    /// `host:port`, for clients of Redis. Only storage nodes have it, and the file of an old playground may lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) redis: Option<String>,
    /// `host:port`, for the tenants of a front.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tenants: Option<String>,
    /// `host:port`, for the metrics of all namespaces of a front.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metrics: Option<String>,
    pub(crate) data_dir: PathBuf,
    /// `add_server` has asked for this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) added: bool,
}

impl Process {
    /// Leaves an etcd front only its port for tenants, which is encrypted and needs credentials.
    pub(super) fn close_plain_ports(&mut self) {
        if let Some(tenants) = self.tenants.clone() {
            (self.grpc, self.http, self.metrics) = (tenants.clone(), tenants, None);
        }
    }

    pub(super) fn serves_only_tenants(&self) -> bool {
        self.tenants.as_ref() == Some(&self.grpc)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ClusterFile {
    pub(crate) processes: Vec<Process>,
}

impl ClusterFile {
    pub(crate) fn read(path: &Path) -> Result<ClusterFile, Failure> {
        let unusable = |why: String| Failure::usage(format!("can't use {}: {why}", path.display()));
        let text = std::fs::read_to_string(path).map_err(|error| unusable(error.to_string()))?;
        serde_json::from_str(&text).map_err(|error| unusable(error.to_string()))
    }

    /// Replaces the file in `directory` in one step, so that scripts never see half of it.
    pub(crate) fn write(&self, directory: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(self).map_err(|error| Failure::bug(error.to_string()))?;
        Ok(daemon::data_directory::write_atomically(&directory.join(NAME), format!("{text}\n").as_bytes())?)
    }

    pub(crate) fn of(&self, role: Role) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(move |process| process.role == role)
    }

    /// Without the nodes that were added.
    pub(crate) fn count(&self, role: Role) -> usize {
        self.of(role).filter(|process| !process.added).count()
    }

    /// The gRPC addresses of the viewleaders.
    pub(crate) fn leaders(&self) -> Vec<String> {
        self.of(Role::Viewleader).map(|process| process.grpc.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against changes that break scripts.
    #[test]
    fn the_file_keeps_its_fields() {
        let process = Process {
            name: "s1".into(),
            role: Role::Storaged,
            pid: 7,
            grpc: "127.0.0.1:38000".into(),
            http: "127.0.0.1:13800".into(),
            redis: Some("127.0.0.1:6379".into()),
            tenants: None,
            metrics: None,
            data_dir: "/data/s1".into(),
            added: false,
        };
        let directory = tempfile::tempdir().unwrap();
        let cluster = ClusterFile { processes: vec![process] };
        cluster.write(directory.path()).unwrap();
        let path = directory.path().join(NAME);
        let json: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(
            json,
            serde_json::json!({ "processes": [{
                "name": "s1", "role": "storaged", "pid": 7, "grpc": "127.0.0.1:38000", "http": "127.0.0.1:13800", "redis": "127.0.0.1:6379",
                "data_dir": "/data/s1",
            }] })
        );
        assert_eq!(ClusterFile::read(&path).unwrap(), cluster);
    }
}
