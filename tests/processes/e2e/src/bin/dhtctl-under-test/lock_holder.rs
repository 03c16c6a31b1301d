//! Takes a lock and writes with its fencing token, without ever checking whether it still holds the lock. So it behaves
//! like a process that is paused between checking and writing.
//!
//! Arguments: the viewleaders, the lock, a client name, the lease's TTL in milliseconds, and the keys to write. It
//! prints a line for each event: `holds TOKEN`, `wrote KEY VERSION TOKEN` or `fenced TOKEN`.

use anyhow::{Context, Result};
use client::{Client, Coordination, Error, LockRequest, Options, PutOutcome};
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;
use types::{Condition, Fence, FencingToken};

/// Runs until it is killed.
pub(crate) fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(hold_and_write()));
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn hold_and_write() -> Result<()> {
    let mut arguments = std::env::args().skip(2);
    let mut next = |what: &str| arguments.next().with_context(|| what.to_owned());
    let leaders: Vec<String> = next("viewleaders")?.split(',').map(str::to_owned).collect();
    let (lock, name, ttl_ms) = (next("lock")?, next("name")?, next("ttl_ms")?.parse()?);
    let keys: Vec<String> = next("keys")?.split(',').map(str::to_owned).collect();
    let client = Client::connect(&leaders, Options::default()).await?;
    let coordination = Coordination::new(&leaders, Duration::from_secs(30))?;
    loop {
        let lease = coordination.grant(Duration::from_millis(ttl_ms)).await?;
        let claimed =
            LockRequest { client: name.clone(), ends_with_lease: true, value: Default::default(), wait: None };
        let token = match coordination.lock(&lock, &lease, claimed).await {
            Ok(guard) => guard.token,
            // The process was paused while it waited for the lock.
            Err(Error::LeaseGone { .. }) => continue,
            Err(error) => return Err(error.into()),
        };
        tell(&format!("holds {}", token.0))?;
        write(&client, &lock, token, &keys).await?;
    }
}

/// Writes until another client has used a newer token.
async fn write(client: &Client, lock: &str, token: FencingToken, keys: &[String]) -> Result<()> {
    for key in keys.iter().cycle() {
        let fence = Fence::new(lock.to_owned(), token);
        match client.put_fenced(key.clone(), token.0.to_string(), Condition::None, Some(fence)).await {
            Ok(PutOutcome::Done(written)) => tell(&format!("wrote {key} {} {}", written.version.0, token.0))?,
            Ok(PutOutcome::ConditionFailed(_)) => anyhow::bail!("there was no condition"),
            Err(Error::Fenced { .. }) => return tell(&format!("fenced {}", token.0)),
            // The storage nodes were busy. That says nothing about the lock.
            Err(Error::NotDone { .. } | Error::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

fn tell(line: &str) -> Result<()> {
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{line}")?;
    Ok(stdout.flush()?)
}
