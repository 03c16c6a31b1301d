//! P63 (honest repairs): a node whose repair can't succeed says so, and doesn't try it again and again.

use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::{exit_code::NOT_FOUND, run};
use e2e::playground::{await_condition, signal};
use e2e::status::{ALL_RIGHT, await_status, await_verdict};
use e2e::{Playground, Role, Server};
use std::fs;

/// The long values are on a volume of their own, and their file is lost. The first repair has no room, and the second one's copy
/// doesn't open. The third succeeds.
#[test]
#[ignore = "slow"]
fn a_repair_is_done_only_when_its_copy_is_in_use() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[("DHT_PARTITIONS", "4")])?;
    let (leaders, node) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
    let (state, volume) = (node.data_dir.join("state"), playground.directory().join("volume"));
    run(&leaders, &format!("setr long {}", "v".repeat(5_000)), 0)?;
    await_condition("the store has the value", || Ok(state.join("values/00000001").exists()))?;
    run(&leaders, "verify", 0)?;
    playground.kill(&node)?;
    fs::remove_dir_all(state.join("values"))?;
    fs::create_dir(&volume)?;
    std::os::unix::fs::symlink(&volume, state.join("values"))?;
    let await_alarm = |words: &str| await_status(&leaders, words, |it| it["alarms"].to_string().contains(words));
    let copies = |server: &Server| server.log().matches("copying what can be read").count();

    let without_room = Server::start(&node, &leaders, &[("DHT_DISK_RESERVE", "1000000GiB")])?;
    await_alarm("has no room for a copy of the store").with_context(|| without_room.log())?;
    ensure!(copies(&without_room) == 0, "{}", without_room.log());
    // A node that stops needs no reserve, so it makes the copy now.
    signal(without_room.pid(), "TERM")?;
    without_room.ensure_refused(0, &[])?;
    fs::write(state.join("rebuilt/damaged"), "a test says so")?;

    let server = Server::start(&node, &leaders, &[("DHT_VERIFY_EVERY", "1s")])?;
    await_alarm("a test says so").with_context(|| server.log())?;
    await_condition("three passes have found the damage", || {
        Ok(server.log().matches("the verification has found damaged data").count() >= 3)
    })?;
    ensure!(copies(&server) == 0, "{}", server.log());

    run(&leaders, "verify", NOT_FOUND)?;
    await_verdict(&leaders, ALL_RIGHT).with_context(|| server.log())?;
    run(&leaders, "verify", 0)?;
    ensure!(copies(&server) == 1 && fs::read_link(state.join("values"))? == volume, "{}", server.log());
    Ok(())
}
