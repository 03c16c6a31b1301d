//! P38 (tasks): what `dhtctl status` knows about fronts and their namespaces.

use super::support::*;
use anyhow::{Result, ensure};
use e2e::dhtctl_commands::run;
use e2e::playground::signal;
use e2e::status::{ALL_RIGHT, await_status, await_verdict};
use e2e::{Role, free_address};
use serde_json::{Value, json};

fn await_notice(leaders: &[String], words: &str) -> Result<Value> {
    await_status(leaders, words, |status| {
        status["verdict"]["sentence"] == ALL_RIGHT && status["notices"].to_string().contains(words)
    })
}

#[tokio::test]
#[ignore = "slow"]
async fn a_full_namespace_is_a_notice_and_a_damaged_one_is_the_headline() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [front, other]) = (playground.leaders()?, fronts(&playground)?);
    let listed = [&front, &other].map(|it| json!({ "address": it.address, "namespaces": ["default"] }));
    await_status(&leaders, "both fronts are listed", |status| status["fronts"] == json!(listed))?;
    run(&leaders, "namespace set default --quota 100KiB", 0)?;
    front.put("a", vec![0; 90_000]).await?;
    await_notice(&leaders, "namespace default: it is nearly full")?;
    front.put("b", vec![0; 20_000]).await?;
    await_notice(&leaders, "namespace default: it is full")?;

    run(&leaders, "setr _etcd/{default}/head x", 0)?;
    let damaged = await_verdict(&leaders, "Some requests fail.")?;
    ensure!(damaged["verdict"]["meaning"].to_string().contains("damaged"), "{damaged}");
    run(&leaders, "namespace remove default --yes", 0)?;
    await_verdict(&leaders, ALL_RIGHT).map(drop)
}

/// Guards against a viewleader that forgets the namespace, or its dead front, when it restarts too.
#[test]
#[ignore = "slow"]
fn a_namespace_without_fronts_is_named_until_it_is_removed() -> Result<()> {
    let playground = small_playground(&["--restart"])?;
    let (leaders, address) = (playground.leaders()?, free_address()?);
    // A front that first reports after the death of another one takes its place.
    await_status(&leaders, "both fronts are listed", |status| status["fronts"][1].is_object())?;
    let start = || {
        let front = Front::start(&playground, &address, "shop", "")?;
        await_status(&leaders, "the front is listed", |status| status["fronts"].to_string().contains("shop"))?;
        Ok::<_, anyhow::Error>(front)
    };
    let mut stopped = start()?;
    signal(stopped.0.id().cast_signed(), "TERM")?;
    stopped.0.wait()?;
    await_notice(&leaders, "namespace shop: its last front was stopped")?;

    drop(start()?);
    await_verdict(&leaders, "Some requests fail.")?;
    playground.await_restart(&playground.kill_all(Role::Viewleader)?[0])?;
    let lost = await_verdict(&leaders, "Some requests fail.")?;
    ensure!(lost["verdict"]["meaning"].to_string().contains("namespace shop has lost all its fronts"), "{lost}");
    run(&leaders, "namespace remove shop --yes", 0)?;
    // P62 (lasting knowledge): only the death of the front is left.
    let left = await_status(&leaders, "no request fails", |status| status["health"] == "front-missing")?;
    ensure!(
        left["dead_fronts"] == serde_json::json!([address]) && !left["alarms"].to_string().contains("shop"),
        "{left}"
    );
    Ok(())
}
