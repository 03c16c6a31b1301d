//! P84 (cursors know their history): a watch continues exactly, or says that it can't.

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Cursor, Error, Options, Watch, WatchEvent, WatchFrom, WatchTarget};
use e2e::dhtctl_commands::exit_code::{UNAVAILABLE, USAGE};
use e2e::dhtctl_commands::{command, run, run_refused};
use e2e::http_client::open;
use e2e::playground::{await_condition, signal};
use e2e::{Playground, Process, Role, Server, insist};
use http_body_util::BodyExt;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::timeout;
use types::Condition;

const PARTITIONS: (&str, &str) = ("DHT_PARTITIONS", "4");
const PATIENCE: Duration = Duration::from_secs(60);

fn start() -> Result<(Playground, Vec<String>)> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &[PARTITIONS])?;
    let leaders = playground.leaders()?;
    Ok((playground, leaders))
}

async fn put(client: &Client, keys: impl IntoIterator<Item = String>) -> Result<()> {
    for key in keys {
        insist(|| client.put(key.clone(), "v", Condition::None)).await?;
    }
    Ok(())
}

fn numbered(name: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{name}{number}")).collect()
}

fn resume(client: &Client, cursor: &Cursor) -> Result<Watch, Error> {
    client.watch(WatchTarget::Prefix("{t}/".into()), WatchFrom::After(cursor.clone()))
}

async fn next_key(watch: &mut Watch) -> Result<Result<String, Error>> {
    loop {
        match timeout(PATIENCE, watch.next()).await? {
            Ok(WatchEvent::Watching) => {}
            Ok(WatchEvent::Changed { key, .. }) => return Ok(Ok(String::from_utf8(key.into())?)),
            Ok(other) => bail!("{other:?}"),
            Err(error) => return Ok(Err(error)),
        }
    }
}

/// The events of an HTTP watch, up to the first that contains `last`.
async fn events(node: &Process, query: &str, last_id: &str, last: &str) -> Result<String> {
    let path = format!("/kvs/watch?{query}");
    let mut body = open(&node.http, "GET", &path, &[("last-event-id", last_id)], "").await?.into_body();
    let mut text = String::new();
    while !text.contains(last) {
        let frame = timeout(PATIENCE, body.frame()).await.ok().flatten().with_context(|| text.clone())??;
        text += str::from_utf8(frame.data_ref().context("data")?)?;
    }
    Ok(text)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let _may_be_missing = std::fs::remove_dir_all(to);
    ensure!(Command::new("cp").arg("-R").arg(from).arg(to).status()?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_cursor_outlasts_restarts_but_not_a_cold_copy_that_is_put_back() -> Result<()> {
    let (playground, leaders) = start()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    let before_the_copy = client.list("{t}/").await?.cursor;
    put(&client, numbered("{t}/copied", 1)).await?;
    let processes = [playground.kill_all(Role::Storaged)?, playground.kill_all(Role::Viewleader)?].concat();
    let start_all =
        || processes.iter().map(|it| Server::start(it, &leaders, &[PARTITIONS])).collect::<Result<Vec<_>>>();
    processes.iter().try_for_each(|it| copy(&it.data_dir, &it.data_dir.with_extension("copy")))?;

    let servers = start_all()?;
    put(&client, numbered("{t}/lost", 10)).await?;
    ensure!(next_key(&mut resume(&client, &before_the_copy)?).await?? == "{t}/copied0");
    let lost = client.list("{t}/").await?.cursor;
    let mut running = resume(&client, &lost)?;
    drop(servers);
    processes.iter().try_for_each(|it| copy(&it.data_dir.with_extension("copy"), &it.data_dir))?;

    let _servers = start_all()?;
    let ended = next_key(&mut running).await?;
    ensure!(matches!(ended, Err(Error::Compacted { .. })), "while the log is shorter: {ended:?}");
    let client = Client::connect(&leaders, Options::default()).await?;
    // The feed of the HTTP front is then exactly where the lost cursor points.
    while insist(|| client.list("{t}/")).await?.cursor.positions != lost.positions {
        put(&client, numbered("{t}/new", 1)).await?;
    }
    for _ in 0..2 {
        let ended = next_key(&mut resume(&client, &lost)?).await?;
        ensure!(matches!(ended, Err(Error::Compacted { .. })), "once the log is as long: {ended:?}");
        let heard = events(&processes[0], "prefix=%7Bt%7D/", &lost.to_string(), "ended").await?;
        ensure!(heard.contains("not in the history") && !heard.contains("{t}/"), "{heard}");
        put(&client, numbered("{t}/later", 1)).await?;
    }
    ensure!(next_key(&mut resume(&client, &before_the_copy)?).await?? == "{t}/copied0");
    events(&processes[0], "prefix=%7Bt%7D/", &before_the_copy.to_string(), "{t}/later0").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_cursor_file_misses_no_change_however_its_watch_ends() -> Result<()> {
    let (playground, leaders) = start()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    let file = |name: &str| playground.directory().join(name).display().to_string();
    let printed = |line: &str| Ok::<_, anyhow::Error>(String::from_utf8(run(&leaders, line, 0)?.stdout)?);
    for name in ["HUP", "KILL"] {
        let line = format!("watch --prefix {name}/ --cursor {}", file(name));
        let mut watch = command(&leaders, &line).stderr(Stdio::piped()).spawn()?;
        let mut notes = BufReader::new(watch.stderr.take().context("piped")?).lines();
        ensure!(notes.next().context("a note")??.contains("watching"));
        signal(watch.id().cast_signed(), name)?;
        watch.wait()?;
        put(&client, [format!("{name}/missed")]).await?;
        ensure!(printed(&format!("{line} --limit 1"))? == format!("set\t{name}/missed\tv\n"));
    }

    let line = format!("watch --prefix KILL/ --cursor {}", file("KILL"));
    let mut watch = command(&leaders, &line).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    put(&client, ["KILL/seen".to_owned()]).await?;
    let seen = client.list("KILL/").await?.cursor.positions;
    let is_saved = || Ok(std::fs::read_to_string(file("KILL"))?.parse::<Cursor>()?.positions == seen);
    let saved = await_condition("a running watch has saved its position", is_saved);
    watch.kill().and_then(|()| watch.wait())?;
    saved?;

    put(&client, ["KILL/unread".to_owned()]).await?;
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    command(&leaders, &line).stdout(writer).stderr(Stdio::null()).status()?;
    ensure!(printed(&format!("{line} --limit 1"))?.contains("KILL/unread"), "after a closed pipe");

    let other_keys = format!("watch --prefix HUP/ --cursor {}", file("KILL"));
    run_refused(&leaders, &other_keys, USAGE, &["not for these keys", &file("KILL")])?;
    let other_cluster = Cursor::new(types::ClusterId(1), &WatchTarget::Prefix("KILL/".into()));
    std::fs::write(file("KILL"), other_cluster.to_string())?;
    run_refused(&leaders, &line, UNAVAILABLE, &["another cluster"])?;
    let errors = String::from_utf8(run(&leaders, "watch k --from 999999", UNAVAILABLE)?.stderr)?;
    ensure!(errors.contains("not in the history"), "{errors}");

    put(&client, numbered("u/", 20)).await?;
    let line = format!("watch --prefix u/ --with-current --cursor {}", file("loading"));
    printed(&format!("{line} --limit 3"))?;
    let (loading, node) = (std::fs::read_to_string(file("loading"))?, playground.of(Role::Storaged)?.remove(0));
    let heard = events(&node, "prefix=u/&with_current=true", loading.trim(), "watching").await?;
    ensure!(heard.starts_with(r#"data: {"event":"restarted"}"#) && heard.matches("present").count() == 20, "{heard}");
    let again = printed(&format!("{line} --limit 20 --output json"))?;
    ensure!((again.matches("restarted").count(), again.matches("present").count()) == (4, 20), "{again}");
    Ok(())
}
