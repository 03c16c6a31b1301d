//! How a server was started.

/// How a server was started, so that operators can be told how to start it again.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub enum StartedBy {
    /// By something else than the following.
    #[default]
    Unknown,
    /// By systemd, with the unit in `deploy/`.
    Systemd,
    /// By a command on the only machine of the cluster, as the playground does.
    Command {
        /// The absolute path of the server's data directory.
        data_dir: String,
    },
}
