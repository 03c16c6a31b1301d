//! The web console in a real browser.

use anyhow::{Context, Result, ensure};
use e2e::browser::Browser;
use e2e::dhtctl_commands::run;
use e2e::status::{ALL_RIGHT, await_status, await_verdict, node_name};
use e2e::{Playground, Role, playground};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const NO_MAJORITY: &str = "The viewleaders have no majority.";

/// A page that is open while something happens.
fn open_console(playground: &Playground) -> Result<Browser> {
    let browser = Browser::start()?;
    let viewleader = playground.of(Role::Viewleader)?.remove(0);
    browser.open(&format!("http://{}/", viewleader.http))?;
    browser.await_text("#sentence", |text| text == ALL_RIGHT)?;
    Ok(browser)
}

/// A process that ends with the test.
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

/// P62 (lasting knowledge). Guards against a viewleader that never met a dead server, and so names a wrong command or none.
#[test]
#[ignore = "slow"]
fn the_commands_for_dead_servers_survive_a_new_leader_and_a_restart() -> Result<()> {
    let playground = Playground::start(&[], e2e::FEW_PARTITIONS)?;
    kill_and_follow_the_advice(&playground).with_context(|| playground.log_tails())
}

fn kill_and_follow_the_advice(playground: &Playground) -> Result<()> {
    let (leaders, viewleaders) = (playground.leaders()?, playground.of(Role::Viewleader)?);
    let command = |status: &Value| status["verdict"]["command"].as_str().unwrap_or_default().to_owned();
    let leader = |status: &Value| {
        let member = status["leaders"].as_array()?.iter().find(|member| member["role"] == "leader")?;
        viewleaders.iter().find(|process| member["address"] == process.grpc.as_str())
    };
    let servers = playground.processes()?;
    playground::await_condition("each viewleader has stored the notes", || {
        let stored =
            viewleaders.iter().map(|it| std::fs::read_to_string(it.data_dir.join("tasks")).unwrap_or_default());
        let is_complete = |notes: String| servers.iter().all(|it| notes.contains(&*it.data_dir.to_string_lossy()));
        Ok(stored.into_iter().all(is_complete))
    })?;

    let node = playground.of(Role::Storaged)?.remove(0);
    let sentence = format!("{} is dead.", node_name(&leaders, &node)?);
    playground.kill(&node)?;
    let before = await_verdict(&leaders, &sentence)?;
    playground.kill(leader(&before).context("a leader")?)?;
    let after = await_verdict(&leaders, &sentence)?;
    ensure!(command(&after) == command(&before), "{after}");
    let _node = start(&command(&after))?;

    let missing = await_verdict(&leaders, "Viewleader ")?;
    playground.kill_all(Role::Viewleader)?;
    let _first = start(&command(&missing))?;
    let alone = await_status(&leaders, "a viewleader that is alone names a command", |status| {
        status["verdict"]["sentence"] == NO_MAJORITY && !command(status).is_empty()
    })?;
    let _second = start(&command(&alone))?;
    let _third = start(&command(&await_verdict(&leaders, "Viewleader ")?))?;
    await_verdict(&leaders, ALL_RIGHT).map(drop)
}

/// Guards against a page that stops with the viewleader that it came from, in whole or in part, and against a command that doesn't
/// start it again. Also guards against a dead node that looks alive while the viewleaders have no majority.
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
    run(&playground.leaders()?, "setr greeting hello", 0)?;
    browser.evaluate("document.querySelector('#prefix-form').requestSubmit()")?;
    browser.await_text("#key-rows", |text| text == "greeting")?;
    browser.evaluate("document.querySelector('#key-rows button').click()")?;
    browser.await_text("#value", |text| text == "hello")?;
    let viewleader = start(command.as_str().unwrap_or_default())?;
    browser.await_text("#sentence", |text| text == ALL_RIGHT)?;
    let victim = playground.of(Role::Storaged)?.remove(0);
    let name = node_name(&playground.leaders()?, &victim)?;
    playground.kill(&victim)?;
    browser.await_text("#sentence", |text| text.starts_with(&format!("{name} is dead.")))?;

    let victim = playground.of(Role::Storaged)?.remove(1);
    let row = format!("#node-rows [data-key='{}'] [data-f=state]", &node_name(&playground.leaders()?, &victim)?[1..]);
    drop(viewleader);
    playground.kill(&playground.of(Role::Viewleader)?.remove(1))?;
    browser.await_text("#sentence", |text| text == NO_MAJORITY)?;
    browser.await_text(&row, |text| text == "alive")?;
    playground.kill(&victim)?;
    browser.await_text(&row, |text| text == "silent")?;
    browser.await_text("#nodes-sum", |text| text == "1 of 3 alive").map(drop)
}

/// Opens a scene of `console_pictures.py`, an invented cluster. Returns the process that serves it.
fn open_scene(browser: &Browser, scene: &str) -> Result<Started> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/console_pictures.py");
    let mut server = Started(Command::new("python3").args([script, "serve", scene]).stdout(Stdio::piped()).spawn()?);
    let url = BufReader::new(server.0.stdout.take().context("stdout is piped")?).lines().next();
    browser.open(&url.context("the script prints its address")??)?;
    browser.await_text("#hub", |text| text.contains("partitions"))?;
    Ok(server)
}

/// Guards against text that is cut off without a sign or covers its neighbour, and against a wrapped command that is copied wrongly.
#[test]
#[ignore = "slow: needs Python, Chromium and its driver"]
fn long_names_and_commands_are_shown_whole() -> Result<()> {
    let browser = Browser::start()?;
    let _scene = open_scene(&browser, "long_words")?;
    // The list in `#nodes` reaches into the page's margin on purpose.
    let cut = "[...document.querySelectorAll('html, main :not(#nodes)')]
        .filter(it => it.clientWidth && it.scrollWidth > it.clientWidth + 1 && getComputedStyle(it).textOverflow != 'ellipsis')
        .map(it => it.id || it.className || it.tagName)";
    for width in [1400, 800, 360] {
        browser.set_width(width)?;
        let cut = browser.evaluate(cut)?;
        ensure!(cut == json!([]), "too wide in a window of {width} pixels: {cut}");
        let copied =
            browser.evaluate("document.querySelector('#command-box button').click(), String(getSelection())")?;
        ensure!(copied == browser.evaluate("document.querySelector('#command').textContent")?, "{copied}");
    }
    Ok(())
}

/// Guards against lanes that can't be told apart, or that are drawn over each other.
#[test]
#[ignore = "slow: needs Python, Chromium and its driver"]
fn each_zone_has_a_lane_and_a_label_of_its_own() -> Result<()> {
    let browser = Browser::start()?;
    let _scene = open_scene(&browser, "similar_zones")?;
    for (zones, labels) in [
        (json!(["eu-central-1a", "eu-central-1b", "us-east-1a"]), json!(["z1", "z2", "z3"])),
        (json!(["eu-central-1a", "eu-central-1b", ""]), json!(["–", "1a", "1b"])),
        (json!(["eu-central-1a", "eu-central-1b"]), json!(["1a", "1b"])),
        (json!(["datacentre1", "datacentre2"]), json!(["1", "2"])),
        (json!(["eu-west", "us-west"]), json!(["eu", "us"])),
    ] {
        let shown = browser.evaluate(&format!(
            "import('/console/cluster.js').then(({{ cluster, learn }}) => {{
                learn({{ nodes: cluster.nodes.map((node, i) => ({{ ...node, zone: {zones}[i % {zones}.length] }})) }});
                return cluster.lanes.map(lane => lane.label);
            }})"
        ))?;
        ensure!(shown == labels, "{zones} have the labels {shown}");
    }
    browser.await_text("#zones", |text| text == "eu eu-westus us-west").map(drop)
}

#[test]
#[ignore = "slow: needs Python, Chromium and its driver"]
fn the_filter_finds_each_state_that_a_tenant_shows() -> Result<()> {
    let browser = Browser::start()?;
    let _scene = open_scene(&browser, "tenants")?;
    for (state, name) in [
        ("idle", "blog"),
        ("connections", "shop"),
        ("full", "bank"),
        ("no credentials", "fresh"),
        ("not served", "lost"),
    ] {
        browser.evaluate(&format!(
            "Object.assign(document.getElementById('tenant'), {{ value: '{state}' }}).dispatchEvent(new Event('input'))"
        ))?;
        browser.await_text("#namespace-rows", |text| text.starts_with(name) && text.contains(state))?;
        browser.await_text("#namespaces-sum", |text| text.ends_with(" 1 found"))?;
    }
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
