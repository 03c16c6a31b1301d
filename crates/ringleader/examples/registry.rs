//! A registry of services, and a local cache of it. `DHT_LEADERS` has the cluster's addresses.

#![allow(clippy::print_stdout, reason = "it is a program")]

use ringleader::{Bytes, Client, Condition, Coordination, Error, Found, Options};
use std::collections::BTreeMap;
use std::time::Duration;

const USAGE: &str = "registry register NAME ADDRESS | registry follow";
const SERVICES: &str = "services/";

/// Keeps the service registered until its lease is lost.
async fn register(client: &Client, coordination: &Coordination, name: &str, address: &str) -> Result<(), Error> {
    let lease = coordination.grant(Duration::from_secs(3)).await?;
    client.put_with_lease(format!("{SERVICES}{name}"), address.to_owned(), lease.id(), Condition::None, None).await?;
    lease.lost().await;
    Ok(())
}

/// Calls `show` with all services whenever they change.
async fn follow(client: &Client, show: impl Fn(&BTreeMap<Bytes, Found>)) -> Result<(), Error> {
    let mut cache = client.cache(SERVICES).await?;
    loop {
        cache.read(&show);
        cache.changed().await?;
    }
}

fn print(services: &BTreeMap<Bytes, Found>) {
    let text = |(key, address): (&Bytes, &Found)| {
        format!("{}={}", key[SERVICES.len()..].escape_ascii(), address.value.escape_ascii())
    };
    println!("{}", Vec::from_iter(services.iter().map(text)).join(" "));
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let leaders = std::env::var("DHT_LEADERS").unwrap_or_else(|_| "127.0.0.1:39000".to_owned());
    let client = Client::connect(&Vec::from_iter(leaders.split(',').map(str::to_owned)), Options::default()).await?;
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [command] if command == "follow" => follow(&client, print).await,
        [command, name, address] if command == "register" => {
            let coordination = Coordination::through(client.leaders().clone(), client.timeout())?;
            loop {
                if let Err(error) = register(&client, &coordination, name, address).await {
                    println!("{error}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
        _ => Err(Error::Usage(USAGE.to_owned())),
    }
}
