//! The sessions from the readmes of the systems that this project descends from: `tests/processes/ancestors/*.sh`.

use anyhow::{Context, Result, ensure};
use e2e::playground::dhtctl;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Ten times as long as the slowest session takes beside other tests.
const SECONDS_MAX: &str = "300";
/// The sessions use the ports of the readmes. In a network of its own, nothing else can have them, and outgoing connections
/// must not get them either, as they would on a server: `deploy/README.md`.
const OWN_NETWORK: &str = "ip link set lo up
    echo 38000-38099,39000-39099 > /proc/sys/net/ipv4/ip_local_reserved_ports
    exec \"$@\"";

fn run(session: &str) -> Result<()> {
    let script: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ancestors").join(session);
    let has_own_network = Command::new("unshare").args(["--net", "true"]).output();
    let mut command = Command::new("timeout");
    command.args(["--kill-after=20", SECONDS_MAX]);
    if has_own_network.is_ok_and(|output| output.status.success()) {
        command.args(["unshare", "--net", "sh", "-c", OWN_NETWORK, "sh"]);
    }
    let output =
        command.arg(&script).arg(dhtctl()).output().with_context(|| format!("can't run {}", script.display()))?;
    let (said, log) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{session}: {} (124 after {SECONDS_MAX} s)\n{said}\n{log}", output.status);
    Ok(())
}

/// Guards against servers that can't join through any other one, and against `batch` and `ring`.
#[test]
#[ignore = "slow: needs bash and pkill"]
fn a_chord_ring() -> Result<()> {
    run("chord_ring.sh")
}

/// Guards against a server's own memory that can be mistaken for the cluster's keys, and against locks that two clients
/// hold.
#[test]
#[ignore = "slow: needs bash and pkill"]
fn a_viewleader_with_locks() -> Result<()> {
    run("viewleader_and_locks.sh")
}

/// Guards against a write that happens on some servers and not on others, and against a dead server that stops the rest.
#[test]
#[ignore = "slow: needs bash and pkill"]
fn a_distributed_commit() -> Result<()> {
    run("distributed_commit.sh")
}

/// Guards against requests of old HTTP clients that are refused, and against keys that a view change loses.
#[test]
#[ignore = "slow: needs bash, pkill and curl"]
fn a_sharded_http_store() -> Result<()> {
    run("sharded_http_store.sh")
}

/// Guards against keys that are lost while servers leave and join, without a pause between the steps.
#[test]
#[ignore = "slow: needs bash and pkill"]
fn a_main_server_with_ten_servers() -> Result<()> {
    run("main_server.sh")
}
