//! P73 (client tunnels): a program that reaches a single storage node of an encrypted cluster.

use anyhow::{Context, Result, anyhow, ensure};
use client::{Client, Connector, Coordination, Leaders, LockRequest, Options, ScanOptions, Sender, Token};
use client::{WatchEvent, WatchFrom, WatchTarget};
use e2e::playground::dhtctl;
use e2e::{Playground, Role};
use futures::future::BoxFuture;
use std::io;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tls::Credentials;
use types::{Condition, ErrorCode};
use wire::Link;
use wire::connector::Dial;

/// No packet goes there: [`Forward`] gets all attempts to connect.
const DOOR: &str = "192.0.2.1:7000";

/// A network on which only [`DOOR`] answers. It leads to this address.
#[derive(Debug)]
struct Forward(String);

impl Dial for Forward {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Link>> {
        Box::pin(async move {
            match address {
                DOOR => Connector::default().dial_within(&self.0, Duration::from_secs(5)).await.link,
                _ => Err(io::ErrorKind::HostUnreachable.into()),
            }
        })
    }
}

/// The way in of a new user, who may use the keys that begin with `app/`.
fn through_the_door(playground: &Playground) -> Result<Leaders> {
    let mut add = Command::new(dhtctl());
    add.args(["user", "add", "ann", "--allow", "read,write,watch,lock:app/", "--output", "raw"]);
    add.env("DHT_LEADERS", playground.leaders()?.join(","));
    let added = add.env("DHT_IDENTITY_DIR", playground.directory().join("identity")).output()?;
    ensure!(added.status.success(), "{added:?}");
    let token = Token::parse(&String::from_utf8(added.stdout)?).map_err(|why| anyhow!(why))?;
    let pinned = Credentials::pinned(token.authority().context("the token tells whom to trust")?)?;
    let connector =
        Connector::new(None, pinned).dialing(Arc::new(Forward(playground.of(Role::Storaged)?.remove(0).grpc)));
    Ok(Leaders::through(connector, &[DOOR.to_owned()])?.on_behalf_of(Sender::Token(token)))
}

/// Guards against calls that need a second address, and against a tunnel that lends its relay's rights to the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn one_address_is_enough_and_gives_no_further_rights() -> Result<()> {
    let playground = Playground::start(&["--secure"], e2e::FEW_PARTITIONS)?;
    use_everything(through_the_door(&playground)?).await.with_context(|| playground.log_tails())
}

async fn use_everything(leaders: Leaders) -> Result<()> {
    let client = Client::connect_through(leaders.clone(), Options::default()).await?;
    let mut watch = client.watch(WatchTarget::Prefix("app/".into()), WatchFrom::Now)?;
    ensure!(watch.next().await? == WatchEvent::Watching);
    for number in 0..50 {
        client.put(format!("app/{number}"), vec![number; 20_000], Condition::None).await?;
        watch.next().await?;
    }
    let (mut scan, mut listed) = (client.scan(ScanOptions { prefix: "app/".into(), ..ScanOptions::default() }), 0);
    while scan.next().await?.is_some() {
        listed += 1;
    }
    ensure!(listed == 50, "{listed} keys were listed");

    let coordination = Coordination::through(leaders, Options::default().timeout)?;
    let lease = coordination.grant(Duration::from_secs(10)).await?;
    let claim = || LockRequest { client: "ann".to_owned(), ends_with_lease: true, value: "".into(), wait: None };
    coordination.lock("app/lock", &lease, claim()).await?;

    let refused = [client.get("other").await.map(drop), coordination.lock("other", &lease, claim()).await.map(drop)];
    let is_denied =
        |it: &Result<(), client::Error>| matches!(it, Err(client::Error::NotDone { code: ErrorCode::Refused, .. }));
    ensure!(refused.iter().all(is_denied), "{refused:?}");
    Ok(())
}

/// Guards against an error that names only an address that the user has never seen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_node_that_gives_no_tunnels_says_so() -> Result<()> {
    let variables = [e2e::FEW_PARTITIONS, &[("DHT_CLIENT_TUNNELS", "0")]].concat();
    let playground = Playground::start(&["--secure"], &variables)?;
    let options = Options { timeout: Duration::from_secs(3) };
    let client = Client::connect_through(through_the_door(&playground)?, options).await?;
    let error = client.get("app/key").await.err().context("a key was read without a tunnel")?.to_string();
    ensure!(error.contains(DOOR) && error.contains("--client-tunnels"), "{error}");
    Ok(())
}
