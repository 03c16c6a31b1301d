//! P40 (tenants): one port for all namespaces, their credentials, their limits, and what operators see of them.

use super::support::*;
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use e2e::browser::Browser;
use e2e::dhtctl_commands::exit_code::{DENIED, NOT_FOUND, USAGE};
use e2e::dhtctl_commands::{command, json, run, run_refused};
use e2e::http_client::ask;
use e2e::status::{ALL_RIGHT, await_verdict};
use e2e::{Playground, Role, free_address};
use etcd_front::api::*;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tls::CertificateFiles;

pub(super) fn ports(playground: &Playground) -> Result<Vec<String>> {
    Ok(playground.of(Role::Etcd)?.into_iter().filter_map(|front| front.tenants).collect())
}

/// Returns the ID, and the directory with the files.
pub(super) fn issue(playground: &Playground, name: &str, flags: &str) -> Result<(String, PathBuf)> {
    let files = playground.directory().join(format!("{name}-{}", fastrand::u64(..)));
    let issued = json(&playground.leaders()?, &format!("namespace credentials {name} {} {flags}", files.display()))?;
    Ok((issued["id"].as_str().context("no ID")?.to_owned(), files))
}

pub(super) fn create(playground: &Playground, name: &str, flags: &str) -> Result<PathBuf> {
    run(&playground.leaders()?, &format!("namespace create {name} {flags}"), 0)?;
    Ok(issue(playground, name, "")?.1)
}

async fn is_let_in(address: &str, files: &Path) -> bool {
    let Ok(etcd) = Etcd::of_tenant(address, files).await else { return false };
    etcd.get("a").await.is_ok()
}

async fn metric(address: &str, name: &str, namespace: &str) -> Option<f64> {
    let page = ask(address, "GET", "/metrics", &[], "").await.ok()?.body;
    let series = format!("{name}{{etcd_namespace=\"{namespace}\"}} ");
    str::from_utf8(&page).ok()?.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

/// Returns it with its port for tenants, and that for metrics.
async fn front_of_its_own(playground: &Playground, flags: &str) -> Result<(Front, String, String)> {
    let (address, metrics) = (free_address()?, free_address()?);
    let mut command = command(&playground.leaders()?, &format!("etcd --tenants {address} --metrics {metrics} {flags}"));
    let front = Front(command.stderr(Stdio::null()).spawn()?);
    eventually("the front is ready", async || {
        ask(&metrics, "GET", "/readyz", &[], "").await.is_ok_and(|it| it.status == 200)
    })
    .await?;
    Ok((front, address, metrics))
}

#[tokio::test]
#[ignore = "slow"]
async fn a_certificate_opens_its_namespace_until_it_is_revoked() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, ports) = (playground.leaders()?, ports(&playground)?);
    let (shop, bank) = (create(&playground, "shop", "")?, create(&playground, "bank", "--keep-revisions 5")?);
    let listed = json(&leaders, "namespace list")?;
    ensure!(listed["namespaces"][0]["keep_for_s"] == 0 && listed["namespaces"][2]["keep_for_s"] == 3600, "{listed}");
    let (at_shop, at_bank) = (Etcd::of_tenant(&ports[0], &shop).await?, Etcd::of_tenant(&ports[0], &bank).await?);
    at_shop.put("a", "1").await?;
    ensure!(at_bank.range(all_keys()).await?.count == 0);

    let (id, second) = issue(&playground, "shop", "--user ann")?;
    let mut watches = Vec::new();
    for port in &ports {
        watches.push(Etcd::of_tenant(port, &second).await?.watch(watch_all_from(1)).await?);
        watches.last_mut().context("no watch")?.revisions_until(2).await?;
    }
    run(&leaders, &format!("namespace credentials shop --revoke {id}"), 0)?;
    for watch in &mut watches {
        // Other tests may keep the machine busy. Without the watch of the heads, it would take five seconds.
        ensure!(tokio::time::timeout(Duration::from_secs(3), watch.next()).await?.is_err());
    }
    ensure_refused(&Etcd::of_tenant(&ports[1], &second).await?.get("a").await, "was revoked")?;
    ensure!(at_shop.get("a").await?.is_some(), "the other credentials have ended, too");
    run_refused(&leaders, &format!("namespace credentials shop --revoke {id}"), NOT_FOUND, &["--list"])?;
    run_refused(&leaders, &format!("namespace credentials shop {}", shop.display()), USAGE, &["exists already"])?;
    ensure!(json(&leaders, "namespace credentials shop --list")?["credentials"].as_array().map(Vec::len) == Some(1));

    run(&leaders, "namespace remove shop --yes", 0)?;
    let again = create(&playground, "shop", "")?;
    ensure!(
        is_let_in(&ports[0], &again).await && !is_let_in(&ports[0], &shop).await && at_shop.get("a").await.is_err()
    );
    let audit_log = playground.directory().join("v1/audit.jsonl");
    let has_denial = |line: &str| line.contains("ann") && line.contains(&id) && line.contains("was revoked");
    eventually("the denial is logged", async || {
        std::fs::read_to_string(&audit_log).is_ok_and(|log| log.lines().any(has_denial))
    })
    .await?;
    await_verdict(&leaders, ALL_RIGHT).map(drop)
}

#[tokio::test]
#[ignore = "slow"]
async fn anonymous_clients_get_no_namespace_and_keep_no_tenant_out() -> Result<()> {
    let playground = small_playground(&[])?;
    let (shop, (front, port, _)) = (create(&playground, "shop", "")?, front_of_its_own(&playground, "").await?);
    let trusting = CertificateFiles { own: None, authority: Some(shop.join("ca.pem")) };
    ensure_refused(&Etcd::encrypted(&port, trusting).await?.get("a").await, "needs a client certificate")?;

    let (_, brief) = issue(&playground, "shop", "--valid 4s")?;
    let mut watch = Etcd::of_tenant(&port, &brief).await?.watch(watch_all_from(0)).await?;
    ensure!(watch.next().await?.created && watch.next().await.is_err_and(|error| error.is::<tonic::Status>()));
    eventually("the certificate has expired", async || !is_let_in(&port, &brief).await).await?;

    let foreign = tls::TenantAuthority::create(tls::now_s())?.issue("shop", "root", PATIENCE, tls::now_s())?;
    std::fs::write(brief.join("client.pem"), foreign.certificate_pem())?;
    std::fs::write(brief.join("client.key"), foreign.key_pem())?;
    ensure!(!is_let_in(&port, &brief).await);

    let before_mib = memory_mib(front.0.id(), "VmRSS:")?;
    let silent: Vec<_> = (0..900).map(|_| std::net::TcpStream::connect(&port)).collect::<Result<_, _>>()?;
    let began = Instant::now();
    ensure!(
        is_let_in(&port, &shop).await && began.elapsed() < Duration::from_secs(8),
        "it has waited for the silent ones"
    );
    let files = std::fs::read_dir(format!("/proc/{}/fd", front.0.id()))?.count();
    ensure!(
        files < 600 && memory_mib(front.0.id(), "VmRSS:")? < before_mib + 64,
        "{files} of {} are open",
        silent.len()
    );
    Ok(())
}

/// Guards against a lease that begins again at each load, and against one that no front looks at.
#[tokio::test]
#[ignore = "slow"]
async fn an_idle_namespace_leaves_the_memory_and_its_leases_still_end() -> Result<()> {
    let playground =
        Playground::start(&["--leaders", "1", "--storage", "1"], &[("DHT_REPLICATION", "1"), ("DHT_PARTITIONS", "4")])?;
    let (leaders, shop) = (playground.leaders()?, create(&playground, "shop", "")?);
    let revision = || Some(json(&leaders, "namespace list").ok()?["namespaces"][0]["revision"].clone());
    let (front, port, metrics) = front_of_its_own(&playground, "--unload-after 1s").await?;
    let etcd = Etcd::of_tenant(&port, &shop).await?;
    let (lease, granted) = (etcd.put_for("long", 1000).await?, Instant::now());
    etcd.put_for("short", 5).await?;
    drop(etcd);
    eventually("it is dropped", async || metric(&metrics, "front_namespace_loaded", "shop").await == Some(0.0)).await?;
    eventually("the lease ends", async || revision() == Some(4.into())).await?;
    ensure!(granted.elapsed() >= Duration::from_secs(5));
    let status = await_verdict(&leaders, ALL_RIGHT)?;
    ensure!(status["fronts"][0]["namespaces"][0] == "shop", "{status}");
    eventually("it is dropped", async || metric(&metrics, "front_namespace_loaded", "shop").await == Some(0.0)).await?;
    let (etcd, age_s) = (Etcd::of_tenant(&port, &shop).await?, granted.elapsed().as_secs().cast_signed());
    let left_s =
        etcd.leases().lease_time_to_live(LeaseTimeToLiveRequest { id: lease, keys: false }).await?.into_inner().ttl;
    ensure!(left_s <= 1000 - age_s + 1, "{left_s} s are left after {age_s} s");

    etcd.put_for("short", 3).await?;
    drop(front);
    let _another = front_of_its_own(&playground, "").await?;
    eventually("a front without clients ends the lease", async || revision() == Some(6.into())).await
}

#[tokio::test]
#[ignore = "slow"]
async fn history_is_compacted_by_age_and_rates_are_limited() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, port) = (playground.leaders()?, ports(&playground)?.remove(0));
    let shop = Etcd::of_tenant(&port, &create(&playground, "shop", "--keep-for 3s")?).await?;
    let (first, began) = (shop.put("a", "1").await?, Instant::now());
    shop.put("a", "2").await?;
    let old = RangeRequest { revision: first, ..all_keys() };
    eventually("it is compacted", async || ensure_refused(&shop.range(old.clone()).await, "compacted").is_ok()).await?;
    ensure!(began.elapsed() >= Duration::from_secs(3) && shop.get("a").await?.is_some());

    let bank = Etcd::of_tenant(&port, &create(&playground, "bank", "")?).await?;
    run(&leaders, "namespace set shop --requests-per-second 10", 0)?;
    shop.get("a").await?;
    let flood = async |etcd: &Etcd| futures::future::join_all((0..300).map(|_| etcd.get("a"))).await;
    let began = Instant::now();
    let (limited, free) = tokio::join!(flood(&shop), flood(&bank));
    let (served, allowed) = (limited.iter().flatten().count(), 10.0 * began.elapsed().as_secs_f64() + 11.0);
    ensure!(served >= 30 && served as f64 <= allowed && free.iter().all(Result::is_ok), "{served} were served");
    limited.iter().filter(|it| it.is_err()).try_for_each(|refused| ensure_refused(refused, "too many requests"))?;

    run(&leaders, "namespace set bank --bytes-per-second 100KiB", 0)?;
    bank.get("a").await?;
    bank.put("large", vec![0; 1 << 20]).await?;
    ensure_refused(&bank.get("a").await, "too many requests")
}

/// Guards against a user who may read all keys, and so could pose as a front.
#[tokio::test]
#[ignore = "slow"]
async fn only_operators_read_the_authority_and_a_backup_has_it() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, shop) = (playground.leaders()?, create(&playground, "shop", "")?);
    Etcd::of_tenant(&ports(&playground)?[0], &shop).await?.put("a", "1").await?;
    let backup = playground.directory().join("backup");
    run(&leaders, &format!("backup {}", backup.display()), 0)?;
    let key = types::namespaces::AUTHORITY;
    let client = client::Client::connect(&leaders, client::Options::default()).await?;
    let mut watch = client.watch(client::WatchTarget::Prefix("_etcd/{}".into()), client::WatchFrom::Current)?;
    ensure!(watch.next().await? == client::WatchEvent::Watching, "a scan shows it");
    for key in [key, "_etcd/{}/authority2"] {
        client
            .put(
                key,
                client.get(types::namespaces::AUTHORITY).await?.context("no authority")?.value,
                types::Condition::None,
            )
            .await?;
    }
    ensure!(
        matches!(watch.next().await?, client::WatchEvent::Changed { key: heard, .. } if heard != key),
        "a watch shows it"
    );

    run(&leaders, "user add anyone --allow read,write,watch,operate", 0)?;
    let token = String::from_utf8(run(&leaders, "user add reader --allow read,write,watch --output raw", 0)?.stdout)?;
    for line in [format!("getr {key}"), format!("watch {key}")] {
        ensure!(
            command(&leaders, &line).env("DHT_TOKEN", token.trim()).output()?.status.code() == Some(DENIED),
            "{line}"
        );
    }
    let (node, bearer) = (playground.of(Role::Storaged)?.remove(0), format!("Bearer {}", token.trim()));
    let answer =
        ask(&node.http, "GET", "/kvs/keys/_etcd%2F%7B%7D%2Fauthority", &[("authorization", &bearer)], "").await?;
    ensure!(answer.status == 403, "{answer:?}");

    let new =
        Playground::start(&["--leaders", "1", "--storage", "1"], &[("DHT_REPLICATION", "1"), ("DHT_PARTITIONS", "2")])?;
    let (_front, port, _) = front_of_its_own(&new, "").await?;
    run(&new.leaders()?, &format!("restore {}", backup.display()), 0)?;
    eventually("the old credentials work", async || is_let_in(&port, &shop).await).await?;
    ensure!(Etcd::of_tenant(&port, &shop).await?.get("a").await?.is_some());
    Ok(())
}

#[tokio::test]
#[ignore = "slow"]
async fn printed_credentials_work() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, ports, files) = (playground.leaders()?, ports(&playground)?, playground.directory());
    run(&leaders, "namespace create shop", 0)?;
    let printed = run(&leaders, "namespace credentials shop - --valid 6m", 0)?;
    ensure!(String::from_utf8(printed.stderr)?.contains("they expire in 6m, at 20"));
    let printed: Value = serde_json::from_slice(&printed.stdout)?;
    let secret: Value = serde_json::from_slice(&run(&leaders, "namespace credentials shop --secret db", 0)?.stdout)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().as_bytes().to_vec();
    for contents in [
        ["cacert_pem", "cert_pem", "key_pem"].map(|field| text(&printed[field])),
        ["ca.crt", "tls.crt", "tls.key"]
            .map(|key| BASE64_STANDARD.decode(text(&secret["data"][key])).unwrap_or_default()),
    ] {
        for (name, content) in ["ca.pem", "client.pem", "client.key"].into_iter().zip(contents) {
            std::fs::write(files.join(name), content)?;
        }
        eventually("they work", async || is_let_in(&ports[0], files).await).await?;
    }
    run_refused(&leaders, "namespace credentials shop --secret My_Secret", USAGE, &["lower-case"])?;
    run_refused(&leaders, "namespace credentials shop dir --secret db", USAGE, &["leave the directory out"])?;
    let nowhere = std::fs::File::options().write(true).open("/dev/full")?;
    ensure!(!command(&leaders, "namespace credentials shop -").stdout(nowhere).output()?.status.success());
    let shown: Value = serde_json::from_slice(&run(&leaders, "namespace show shop --json", 0)?.stdout)?;
    ensure!(shown["credentials"] == 2, "credentials that nobody has got are valid: {shown}");
    run(&leaders, "namespace delete shop --yes", 0)?;
    run_refused(&leaders, "namespace show shop", NOT_FOUND, &["shop"])
}

/// Returns a watch that must stay open.
async fn busy_shop_and_full_bank(playground: &Playground) -> Result<Watch> {
    let ports = ports(playground)?;
    let bank = Etcd::of_tenant(&ports[0], &create(playground, "bank", "--quota 1KiB")?).await?;
    let shop = Etcd::of_tenant(&ports[1], &create(playground, "shop", "")?).await?;
    bank.put("a", vec![0; 2000]).await?;
    let watch = shop.watch(watch_all_from(0)).await?;
    tokio::spawn(async move {
        while shop.put("a", "1").await.is_ok() && bank.put("b", "1").await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    Ok(watch)
}

#[tokio::test]
#[ignore = "slow"]
async fn operators_see_all_tenants_and_a_tenant_sees_itself() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, _watch) = (playground.leaders()?, busy_shop_and_full_bank(&playground).await?);
    let is_shown = |top: Value| {
        let (shop, all) = (&top["namespaces"][0], top["namespaces"].as_array().map(Vec::len));
        shop["name"] == "shop"
            && shop["watchers"] == 1
            && shop["writes_per_minute"] != 0
            && shop["p99_us"] != 0
            && all == Some(3)
    };
    eventually("top has the busiest first", async || json(&leaders, "top").is_ok_and(is_shown)).await?;
    let page = String::from_utf8(run(&leaders, "top", 0)?.stdout)?;
    ensure!(page.lines().any(|line| line.starts_with("bank") && line.contains(" full ")), "{page}");
    let is_counted =
        |top: Value| top["namespaces"][0]["name"] == "bank" && top["namespaces"][0]["writes_per_minute"] == 0;
    eventually("refused writes don't count", async || json(&leaders, "top --filter full").is_ok_and(is_counted))
        .await?;

    let front = playground.of(Role::Etcd)?.remove(1);
    let all = front.metrics.context("no port for metrics")?;
    ensure!(metric(&all, "etcd_server_quota_backend_bytes", "bank").await == Some(1024.0));
    ensure!(metric(&all, "front_namespace_loaded", "bank").await == Some(0.0));
    ensure!(metric(&all, "etcd_debugging_mvcc_watcher_total", "shop").await == Some(1.0));
    ensure!(metric(&front.http, "etcd_server_has_leader", "default").await == Some(1.0));
    ensure!(metric(&front.http, "etcd_server_has_leader", "shop").await.is_none());

    let await_states = async |states: &[&str]| {
        let is_listed =
            |top: Value| top["namespaces"].as_array().into_iter().flatten().map(|it| &it["state"]).eq(states);
        eventually("top follows a new tenant", async || json(&leaders, "top --filter fresh").is_ok_and(is_listed)).await
    };
    run(&leaders, "namespace create fresh", 0)?;
    await_states(&["no credentials"]).await?;
    issue(&playground, "fresh", "")?;
    await_states(&["idle"]).await?;
    run(&leaders, "namespace remove fresh --yes", 0)?;
    run(&leaders, "namespace create fresh", 0)?;
    await_states(&["no credentials"]).await?;
    run(&leaders, "namespace remove fresh --yes", 0)?;
    await_states(&[]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs Chromium and its driver"]
async fn the_console_lists_namespaces_and_shows_names_as_text() -> Result<()> {
    let playground = small_playground(&[])?;
    let (_watch, browser) = (busy_shop_and_full_bank(&playground).await?, Browser::start()?);
    let task =
        types::health::Task { usage: Some(Default::default()), ..types::health::Task::new("namespace", "<b>x</b>") };
    let reporter = client::Reporter::new(client::Leaders::new(&playground.leaders()?)?, "front", "<i>y</i>");
    tokio::spawn(async move { reporter.keep_reporting(|| (vec![task.clone()], Vec::new())).await });
    browser.open(&format!("http://{}/", playground.of(Role::Viewleader)?[0].http))?;
    browser.await_text("#namespace-rows", |text| {
        text.starts_with("bank") && text.contains("full") && text.contains("shop") && text.contains("<b>x</b>")
    })?;
    run(&playground.leaders()?, "namespace create fresh", 0)?;
    browser.await_text("#namespace-rows [data-key=fresh] [data-f=state]", |text| text == "no credentials")?;
    browser.evaluate("document.querySelector('#namespaces [value=writes]').click()")?;
    browser.await_text("#namespace-rows", |text| text.starts_with("shop"))?;
    browser.evaluate(
        "Object.assign(document.getElementById('tenant'), { value: 'AN' }).dispatchEvent(new Event('input'))",
    )?;
    browser.await_text("#namespace-rows", |text| text.starts_with("bank") && !text.contains("shop"))?;
    browser.await_text("#front-rows", |text| text.contains("<i>y</i>")).map(drop)
}

/// Guards against a port that serves an encrypted cluster to clients without credentials.
#[tokio::test]
#[ignore = "slow"]
async fn a_secure_playground_serves_only_tenants() -> Result<()> {
    let playground = small_playground(&["--secure"])?;
    let (leaders, directory) = (playground.leaders()?, playground.directory());
    let identity = format!("--identity-dir {}", directory.join("identity").display());
    json(&leaders, &format!("namespace create shop {identity}"))?;
    json(&leaders, &format!("namespace credentials shop {} {identity}", directory.join("shop").display()))?;
    for front in playground.of(Role::Etcd)? {
        Etcd::of_tenant(&front.grpc, &directory.join("shop")).await?.put("a", "1").await?;
        ensure!(Etcd::at(&front.grpc)?.put("a", "2").await.is_err(), "a plain client has written");
        let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", front.pid))?;
        ensure!(!arguments.contains("--listen") && !arguments.contains("--metrics"), "{arguments}");
    }
    Ok(())
}
