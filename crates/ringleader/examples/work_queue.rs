//! A work queue. If a worker dies, another one takes its job. Each job's result is stored exactly once. `DHT_LEADERS` has the
//! cluster's addresses.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it is a program")]

use ringleader::{
    Bytes, Client, Coordination, Error, LeaseId, ListOptions, Options, Tx, WatchEvent, WatchFrom, WatchTarget,
};
use std::time::Duration;

const USAGE: &str = "work_queue add JOB... | work_queue work";
const QUEUE: &str = "{jobs}/";
const LAST: &str = "{jobs}/last";
const TODO: &str = "{jobs}/todo/";
const CLAIMS: &str = "{jobs}/claims/";
const RESULTS: &str = "results/";

fn key(prefix: &str, number: &[u8]) -> Vec<u8> {
    [prefix.as_bytes(), number].concat()
}

async fn add(tx: Tx, job: &str) -> Result<(), Error> {
    // A read sees the transaction's own writes.
    tx.increment(LAST, 1)?;
    let number = tx.get(LAST).await?.unwrap_or_default();
    tx.put(format!("{TODO}{:0>12}", number.escape_ascii().to_string()), job.to_owned())
}

/// The number and the text of the oldest free job.
async fn claim(tx: Tx, lease: LeaseId) -> Result<Option<(Bytes, Bytes)>, Error> {
    let claims = tx.list(CLAIMS).await?;
    for job in tx.list(ListOptions::prefix(TODO).limit(claims.len() + 1)).await? {
        let number = job.key.slice(TODO.len()..);
        if claims.iter().all(|claim| claim.key != key(CLAIMS, &number)) {
            tx.put_with_lease(key(CLAIMS, &number), lease.0.to_string(), lease)?;
            return Ok(Some((number, job.value)));
        }
    }
    Ok(None)
}

/// Returns false if the claim has ended with its lease.
async fn finish(tx: Tx, lease: LeaseId, number: &[u8], result: Vec<u8>) -> Result<bool, Error> {
    let is_mine = tx.get(key(CLAIMS, number)).await?.is_some_and(|holder| holder == lease.0.to_string());
    if is_mine {
        tx.delete(key(CLAIMS, number))?;
        tx.delete(key(TODO, number))?;
        tx.put(key(RESULTS, number), result)?;
    }
    Ok(is_mine)
}

/// Works until something fails. The end of the lease then frees the job, whatever has become of it.
async fn work(client: &Client, coordination: &Coordination) -> Result<(), Error> {
    let lease = coordination.grant(Duration::from_secs(3)).await?;
    while lease.is_held() {
        // The watch begins first, so it hears of each job that the claim has not seen.
        let mut changes = client.watch(WatchTarget::Prefix(QUEUE.into()), WatchFrom::Now)?;
        while changes.next().await? != WatchEvent::Watching {}
        let Some((number, job)) = client.run_transaction(|tx| claim(tx, lease.id())).await? else {
            changes.next().await?;
            continue;
        };
        // The work.
        tokio::time::sleep(Duration::from_millis(50)).await;
        if client.run_transaction(|tx| finish(tx, lease.id(), &number, job.to_ascii_uppercase())).await? {
            println!("{}", job.escape_ascii());
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let leaders = std::env::var("DHT_LEADERS").unwrap_or_else(|_| "127.0.0.1:39000".to_owned());
    let client = Client::connect(&Vec::from_iter(leaders.split(',').map(str::to_owned)), Options::default()).await?;
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [command, jobs @ ..] if command == "add" => {
            for job in jobs {
                client.run_transaction(|tx| add(tx, job)).await?;
            }
            Ok(())
        }
        [command] if command == "work" => {
            let coordination = Coordination::through(client.leaders().clone(), client.timeout())?;
            loop {
                if let Err(error) = work(&client, &coordination).await {
                    eprintln!("{error}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
        _ => Err(Error::Usage(USAGE.to_owned())),
    }
}
