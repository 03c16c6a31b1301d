//! etcd's own client at a front. `tests/foreign/etcd` has the larger programs.

use super::support::{Front, small_playground};
use anyhow::{Result, ensure};
use e2e::{Role, free_address};
use std::process::Command;

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_works() -> Result<()> {
    let playground = small_playground(&[])?;
    let fronts = playground.of(Role::Etcd)?;
    let (first, unadvertised) = (&fronts[0].grpc, free_address()?);
    let _front = Front::start(&playground, &unadvertised, "default", "")?;
    let by_name = unadvertised.replace("127.0.0.1", "localhost");
    for (endpoint, line, expected) in [
        (first, "put greeting hello", "OK"),
        (first, "get --prefix gr", "hello"),
        (first, "lock job echo holding", "holding"),
        // Version 3.4 sends the whole URL of each member as the authority.
        (first, "endpoint status --cluster", &format!("http://{}, ", fronts[1].grpc)),
        (&by_name, "member list", &format!("http://{by_name}, ")),
    ] {
        let output = Command::new("etcdctl").args(["--endpoints", endpoint]).args(line.split(' ')).output()?;
        ensure!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{line}: {output:?}"
        );
    }
    Ok(())
}
