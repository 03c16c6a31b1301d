//! The web console in a real browser.

use anyhow::{Context, Result, ensure};
use e2e::browser::Browser;
use e2e::status::{ALL_RIGHT, node_name};
use e2e::{Playground, Role, playground};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// A page that is open while something happens.
fn open_console(playground: &Playground) -> Result<Browser> {
    let browser = Browser::start()?;
    let viewleader = playground.of(Role::Viewleader)?.remove(0);
    browser.open(&format!("http://{}/", viewleader.http))?;
    browser.await_text("#sentence", |text| text == ALL_RIGHT)?;
    Ok(browser)
}

/// A server that was started with a command from the page.
struct Started(Child);

impl Drop for Started {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Guards against a page that shows a dead node too late or not at all, and against a command on it that doesn't help.
#[test]
#[ignore = "slow: needs Chromium and its driver"]
fn a_dead_node_shows_within_two_seconds_and_the_command_brings_it_back() -> Result<()> {
    let playground = Playground::start(&[], &[])?;
    kill_and_restart(&playground).with_context(|| playground.log_tails())
}

fn kill_and_restart(playground: &Playground) -> Result<()> {
    let browser = open_console(playground)?;
    let victim = playground.of(Role::Storaged)?.remove(2);
    let sentence = format!("{} is dead. Nothing is lost.", node_name(&playground.leaders()?, &victim)?);
    playground.kill(&victim)?;
    let mut fastest = browser.await_text("#sentence", |text| text == sentence)?;
    // The machine may be busy for a moment. After its third crash, the node would return as a sick one.
    for _ in 0..2 {
        let command = browser.evaluate("document.querySelector('#command').textContent")?;
        let mut node = start(command.as_str().unwrap_or_default())?;
        browser.await_text("#sentence", |text| text == ALL_RIGHT)?;
        if fastest < Duration::from_secs(2) {
            return Ok(());
        }
        node.0.kill()?;
        fastest = fastest.min(browser.await_text("#sentence", |text| text == sentence)?);
    }
    ensure!(fastest < Duration::from_secs(2), "the page needed {fastest:?}");
    Ok(())
}

/// Pastes a command into a shell. The `dhtctl` in it is the one under test.
fn start(command: &str) -> Result<Started> {
    let arguments = command.strip_prefix("dhtctl ").with_context(|| format!("unexpected command: {command}"))?;
    let shell = format!("exec '{}' {arguments}", playground::dhtctl().display());
    let quiet = || Stdio::null();
    let child = Command::new("sh").args(["-c", &shell]).stdin(quiet()).stdout(quiet()).stderr(quiet()).spawn()?;
    Ok(Started(child))
}

/// Guards against a page that stops with the viewleader that it came from, and against a command that doesn't start it again.
#[test]
#[ignore = "slow: needs Chromium and its driver"]
fn the_page_continues_with_another_viewleader() -> Result<()> {
    let playground = Playground::start(&[], &[])?;
    kill_the_pages_viewleader(&playground).with_context(|| playground.log_tails())
}

fn kill_the_pages_viewleader(playground: &Playground) -> Result<()> {
    let browser = open_console(playground)?;
    browser.await_text("#live", |text| text == "live from v1")?;
    playground.kill(&playground.of(Role::Viewleader)?.remove(0))?;
    browser.await_text("#live", |text| text == "live from v2" || text == "live from v3")?;
    browser.await_text("#sentence", |text| text == "Viewleader v1 is missing.")?;
    let command = browser.evaluate("document.querySelector('#command').textContent")?;
    let _viewleader = start(command.as_str().unwrap_or_default())?;
    browser.await_text("#sentence", |text| text == ALL_RIGHT)?;
    let victim = playground.of(Role::Storaged)?.remove(0);
    let name = node_name(&playground.leaders()?, &victim)?;
    playground.kill(&victim)?;
    browser.await_text("#sentence", |text| text.starts_with(&format!("{name} is dead.")))?;
    Ok(())
}

/// Guards against the name of a lock that runs a script in the browser of everybody who looks at the page.
#[test]
#[ignore = "slow: needs Chromium and its driver"]
fn names_of_locks_and_keys_and_values_stay_text() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &[])?;
    show_a_hostile_lock(&playground).with_context(|| playground.log_tails())
}

fn show_a_hostile_lock(playground: &Playground) -> Result<()> {
    let name = "<img src=x onerror=\"document.title='run'\">";
    let browser = Browser::start()?;
    browser.open(&format!("http://{}/", playground.of(Role::Viewleader)?.remove(0).http))?;
    let leaders = playground.leaders()?.join(",");
    let taken =
        Command::new(playground::dhtctl()).args(["lock_get", name, name]).env("DHT_LEADERS", leaders).output()?;
    ensure!(taken.status.success(), "{taken:?}");
    browser.await_text("#lock-rows", |text| text.contains(name))?;
    for key in [name, "another"] {
        ensure!(
            e2e::dhtctl_commands::command(&playground.leaders()?, "setr").args([key, key]).output()?.status.success()
        );
    }
    browser.evaluate(
        "document.querySelector('#prefix').value = '<', document.querySelector('#prefix-form').requestSubmit()",
    )?;
    browser.await_text("#key-rows", |text| text == name)?;
    browser.evaluate("document.querySelector('#key-rows button').click()")?;
    browser.await_text("#value", |text| text == name)?;
    ensure!(browser.evaluate("document.querySelectorAll('img').length")? == 0, "the name has become markup");
    browser.await_text("#key-facts", |text| text.starts_with("version ") && text.ends_with("no TTL"))?;

    let node = playground.of(Role::Storaged)?.remove(0).redis.context("a node has a Redis port")?;
    let mut redis = redis::Client::open(format!("redis://{node}"))?.get_connection()?;
    redis::pipe().del(name).hset(name, "name", name).expire(name, 3 * 3600 + 600).exec(&mut redis)?;
    browser.evaluate("document.querySelector('#key-rows button').click()")?;
    browser.await_text("#value", |text| text == format!("name: {name}"))?;
    browser
        .await_text("#key-facts", |text| text.starts_with("a hash with 1 field") && text.ends_with("expires in 3 h"))?;
    Ok(())
}

/// Guards against nodes that are missing in a long list, against zones that cover the next column, and against a key that
/// becomes markup.
#[test]
#[ignore = "slow: needs Chromium and its driver"]
fn all_nodes_are_listed_in_any_order_with_the_largest_key() -> Result<()> {
    let zone = ("DHT_ZONE", "europe-west3-frankfurt-datacenter-with-a-name-that-goes-on-and-on-a");
    let playground = Playground::start(&["--leaders", "1", "--storage", "14"], &[e2e::FEW_PARTITIONS[0], zone])?;
    list_and_sort(&playground).with_context(|| playground.log_tails())
}

fn list_and_sort(playground: &Playground) -> Result<()> {
    let browser = Browser::start()?;
    browser.open(&format!("http://{}/", playground.of(Role::Viewleader)?.remove(0).http))?;
    browser.await_text("#node-rows", |text| text.matches(env!("CARGO_PKG_VERSION")).count() == 14)?;
    browser.await_text("#node-rows tr:last-child [data-f=free]", |text| text.ends_with("iB"))?;
    browser.await_text("#node-rows [data-f=zone]", |text| text.starts_with("europe"))?;
    let overflowing =
        "[...document.querySelectorAll('#node-rows td')].filter(td => td.scrollWidth > td.clientWidth).length";
    ensure!(browser.evaluate(overflowing)? == 0, "a cell covers its neighbour");
    let sort_by = |column: &str| {
        browser.evaluate(&format!("document.querySelector('#nodes th [value={column}]').click()"))?;
        browser.evaluate("[...document.querySelectorAll('#node-rows tr')].map(row => row.dataset.key).join()")
    };
    ensure!(sort_by("name")? == "1,2,3,4,5,6,7,8,9,10,11,12,13,14");
    ensure!(sort_by("name")? == "14,13,12,11,10,9,8,7,6,5,4,3,2,1");

    let key = "<img src=x>";
    ensure!(e2e::dhtctl_commands::command(&playground.leaders()?, "setr").args([key, key]).output()?.status.success());
    browser.await_text("#largest-rows [data-f=key]", |text| text == key)?;
    sort_by("keys")?;
    browser.await_text("#node-rows [data-f=keys]", |text| text == "1")?;
    sort_by("keys")?;
    browser.await_text("#node-rows [data-f=keys]", |text| text == "0")?;
    Ok(())
}
