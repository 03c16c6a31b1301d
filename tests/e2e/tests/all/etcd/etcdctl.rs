//! etcd's own client at a front. `tests/etcd` has the larger programs.

use super::support::small_playground;
use anyhow::{Result, ensure};
use e2e::Role;
use std::process::Command;

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_works() -> Result<()> {
    let playground = small_playground(&[])?;
    let fronts = playground.of(Role::Etcd)?;
    for (line, expected) in [
        ("put greeting hello", "OK"),
        ("get --prefix gr", "hello"),
        ("lock job echo holding", "holding"),
        // Version 3.4 sends the whole URL of each member as the authority.
        ("endpoint status --cluster", &format!("http://{}, ", fronts[1].grpc)),
    ] {
        let output = Command::new("etcdctl").args(["--endpoints", &fronts[0].grpc]).args(line.split(' ')).output()?;
        ensure!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{line}: {output:?}"
        );
    }
    Ok(())
}
