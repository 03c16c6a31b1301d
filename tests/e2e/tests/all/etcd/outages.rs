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
