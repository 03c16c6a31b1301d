//! `--count N`: several nodes from one command, each a process of its own. The first node uses the given ports and the directory
//! `1` in the data directory; the others use the ports and numbers after them.

use daemon::{Exit, Failure, shutdown};
use std::ffi::OsString;
use std::future::pending;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::process::{ChildStdin, Command};
use tokio::task::JoinSet;

/// The settings from which the nodes' command lines are built.
pub(crate) struct SeveralNodes {
    pub(crate) count: u16,
    pub(crate) data_dir: PathBuf,
    /// The addresses of the first node.
    pub(crate) listen: String,
    pub(crate) http: String,
    pub(crate) redis: Option<String>,
    pub(crate) exit_with_parent: bool,
    /// Everything that was on the command line.
    pub(crate) arguments: Vec<OsString>,
}

/// Flags that are not passed on as given: they differ between the nodes, or are meant for the parent process.
const OWN_FLAGS: [&str; 6] = ["--count", "--data-dir", "--listen", "--http", "--redis", "--exit-with-parent"];

/// Runs the nodes until the process should stop, or all of them have ended.
///
/// # Errors
/// If a node can't be started, or if all have failed.
pub(crate) async fn run(nodes: &SeveralNodes) -> Result<Exit, Failure> {
    let (mut running, mut pipes) = (JoinSet::new(), Vec::new());
    for number in 0..nodes.count {
        let (pipe, ended) = start(nodes, number)?;
        pipes.push(pipe);
        running.spawn(ended);
    }
    let stop = shutdown::requested(nodes.exit_with_parent);
    tokio::pin!(stop);
    let mut failed = Ok(Exit::Done);
    loop {
        tokio::select! {
            _ = &mut stop, if !pipes.is_empty() => {
                // Each node ends when its pipe closes.
                pipes.clear();
                failed = Ok(Exit::Done);
            }
            ended = running.join_next() => match ended {
                None => return failed,
                Some(Ok(Err(failure))) if !pipes.is_empty() => {
                    tracing::error!("{failure}");
                    failed = Err(failure);
                }
                Some(_) => {}
            },
        }
    }
}

/// Starts a node. It ends when the returned pipe closes, however this process ends.
fn start(
    nodes: &SeveralNodes,
    number: u16,
) -> Result<(ChildStdin, impl Future<Output = Result<(), Failure>> + use<>), Failure> {
    let name = number + 1;
    let cannot = |error: std::io::Error| Failure::unavailable(format!("can't start node {name}: {error}"));
    let listen = following(&nodes.listen, number)?;
    let redis = nodes.redis.as_ref().map(|address| following(address, number)).transpose()?;
    let mut command = Command::new(std::env::current_exe().map_err(cannot)?);
    // The program may be `dhtctl`, which acts as this server when it is called by this name.
    command.arg0("storaged");
    let mut child = command
        .args(for_all(&nodes.arguments))
        .args(["--count=1", "--exit-with-parent"])
        .arg(format!("--data-dir={}", nodes.data_dir.join(name.to_string()).display()))
        .arg(format!("--listen={listen}"))
        .arg(format!("--http={}", following(&nodes.http, number)?))
        .args(redis.map(|address| format!("--redis={address}")))
        .stdin(Stdio::piped())
        // Otherwise Ctrl-C would reach the nodes twice.
        .process_group(0)
        .spawn()
        .map_err(cannot)?;
    let pipe = child.stdin.take().ok_or_else(|| Failure::bug(format!("node {name} has no pipe")))?;
    let ended = async move {
        match child.wait().await {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(Failure::unavailable(format!("node {name} at {listen} ended: {status}"))),
            Err(_) => pending().await,
        }
    };
    Ok((pipe, ended))
}

/// The arguments without [`OWN_FLAGS`] and without the program's name.
fn for_all(arguments: &[OsString]) -> Vec<OsString> {
    let (mut kept, mut skips_value) = (Vec::new(), false);
    for argument in arguments.iter().skip(1) {
        let text = argument.to_string_lossy();
        let (name, has_value) = text.split_once('=').map_or((&*text, false), |(name, _)| (name, true));
        if std::mem::take(&mut skips_value) {
            continue;
        }
        if OWN_FLAGS.contains(&name) {
            skips_value = !has_value && name != "--exit-with-parent";
        } else {
            kept.push(argument.clone());
        }
    }
    kept
}

/// The address with the port increased by `number`. Port 0 stays 0: the system chooses.
fn following(address: &str, number: u16) -> Result<String, Failure> {
    let invalid =
        || Failure::usage(format!("invalid address {address}; it must be HOST:PORT, with room for --count ports"));
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    match port.parse::<u16>().map_err(|_| invalid())? {
        0 => Ok(address.to_owned()),
        port => Ok(format!("{host}:{}", port.checked_add(number).ok_or_else(invalid)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against nodes that share a port or a directory, or that start nodes themselves.
    #[test]
    fn each_node_gets_its_own_flags() {
        let line =
            "storaged --count 3 --leaders a:1 --data-dir=/x --listen b:1 --redis c:1 --exit-with-parent --zone z";
        let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        assert_eq!(for_all(&arguments), ["--leaders", "a:1", "--zone", "z"]);
        assert_eq!(following("[::1]:38000", 2).unwrap(), "[::1]:38002");
        assert_eq!(following("127.0.0.1:0", 2).unwrap(), "127.0.0.1:0");
        assert!(following("127.0.0.1:65535", 1).is_err());
    }
}
