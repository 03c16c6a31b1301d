//! A front that can't serve says so at once.

use super::support::*;
use anyhow::{Result, ensure};
use e2e::dhtctl_commands::command;
use e2e::http_client::{ask, open};
use e2e::playground::signal;
use e2e::{Role, free_address};
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const LEADER: &[(&str, &str)] = &[("grpc-metadata-hasleader", "true")];
const KEY: &str = r#"{"key": "YQ=="}"#;
const WATCH: &str = r#"{"create_request": {"key": "YQ=="}}"#;

/// The store stays paused, so no call can be answered but by a refusal. Guards against gRPC connections that are accepted before
/// the namespace is loaded, and against calls that wait although their clients have asked for a leader.
#[tokio::test]
#[ignore = "slow"]
async fn a_front_without_the_store_sends_its_clients_on() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([cut_off, _], node) = (fronts(&playground)?, playground.of(Role::Storaged)?.remove(0));
    let mut patient = cut_off.watch(watch_all_from(1)).await?;
    ensure!(patient.next().await?.created);
    let watch = open(&cut_off.address, "POST", "/v3/watch", LEADER, WATCH).await?;
    let loading = free_address()?;
    signal(node.pid, "STOP")?;
    let mut start = command(&playground.leaders()?, &format!("etcd --listen {loading}"));
    let _front = Front(start.stderr(std::process::Stdio::null()).spawn()?);
    let refusals = async {
        eventually("it lives", async || ask(&loading, "GET", "/livez", &[], "").await.is_ok_and(|it| it.status == 200))
            .await?;
        let (mut grpc, mut answer) = (TcpStream::connect(&loading).await?, Vec::new());
        grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
        ensure!(grpc.read_to_end(&mut answer).await.is_err() || answer.is_empty(), "HTTP/2 is answered: {answer:?}");
        ensure!(watch.into_body().collect().await?.to_bytes().ends_with(b"etcdserver: no leader\"}}\n"));
        for address in [&loading, &cut_off.address] {
            ensure!(ask(address, "GET", "/readyz", &[], "").await?.status == 503);
            for (route, body) in [("kv/range", KEY), ("kv/put", KEY), ("lease/keepalive", "{}"), ("watch", WATCH)] {
                let answer = ask(address, "POST", &format!("/v3/{route}"), LEADER, body).await?;
                ensure!(
                    answer.status == 503 && answer.json()?.to_string().contains("no leader"),
                    "{route}: {answer:?}"
                );
            }
        }
        Ok(())
    };
    let refused = timeout(PATIENCE, refusals).await;
    signal(node.pid, "CONT")?;
    refused??;
    await_loaded(&loading)?;
    let loaded = Etcd::at(&loading)?;
    eventually("the front writes", async || loaded.put("a", "").await.is_ok()).await?;
    ensure!(patient.revisions_until(2).await?[0] == 2);
    let serves =
        async || ask(&cut_off.address, "POST", "/v3/kv/range", LEADER, KEY).await.is_ok_and(|it| it.status == 200);
    eventually("the outage ends", serves).await
}

/// Guards against a front that holds the calls of its old connections while it loads a large namespace again.
#[tokio::test]
#[ignore = "slow"]
async fn a_front_that_has_fallen_behind_sends_its_clients_on() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([busy, late], pid) = (fronts(&playground)?, playground.of(Role::Etcd)?[1].pid);
    let store = client::Client::connect(&playground.leaders()?, client::Options::default()).await?;
    let mut idle = TcpStream::connect(&late.address).await?;
    idle.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await?;
    idle.read_u8().await?;
    let overtake = async {
        for number in 0..50 {
            busy.compact(busy.put(&format!("key-{}", number % 18), vec![0; 1_000_000]).await?).await?;
        }
        eventually("old slots are deleted", async || store.count("_etcd/").await.is_ok_and(|keys| keys < 70)).await
    };
    signal(pid, "STOP")?;
    let overtaken = overtake.await;
    signal(pid, "CONT")?;
    overtaken?;
    timeout(PATIENCE, idle.read_to_end(&mut Vec::new())).await??;
    eventually("it serves", async || late.range(all_keys()).await.is_ok_and(|all| all.count == 18)).await
}
