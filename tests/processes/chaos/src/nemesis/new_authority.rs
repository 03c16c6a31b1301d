//! Replaces the authority of an encrypted cluster, as `dhtctl cert rotate` does. Meanwhile a server is killed, and misses a part
//! of it.

use super::FaultContext;
use crate::error::Error;
use client::{Leaders, SecurityStep};
use daemon::identity_directory::Holder;
use std::time::{Duration, Instant};

/// How long all servers and clients may take for a step.
const STEP_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// All three steps take about eight seconds.
const KILL_WITHIN: Duration = Duration::from_secs(8);

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let access = context.cluster.access().clone();
    let Some(directory) = access.identity.clone() else {
        return Err(Error::NotLanded("the cluster is not encrypted".to_owned()));
    };
    let (outdated, leaders) = (access.leaders()?, context.cluster.leaders().clone());
    let target = context.choose(None)?;
    let name = context.name(target);
    context.begin(format!("the authority; {name}"));
    let kill_after = context.random.between(Duration::ZERO, KILL_WITHIN);
    let conditions = context.cluster.conditions.clone();
    let replacing = async {
        for step in SecurityStep::NEW_AUTHORITY {
            conditions.set_retires_authority(Some(&step) == SecurityStep::NEW_AUTHORITY.last());
            let taken = take(&leaders, step).await;
            conditions.set_retires_authority(false);
            taken?;
        }
        Ok::<(), Error>(())
    };
    let killing = async {
        tokio::time::sleep(kill_after).await;
        context.cluster.kill(target).await?;
        context.hold().await;
        context.cluster.start_at(target).await
    };
    let (replaced, killed) = tokio::join!(replacing, killing);
    replaced.and(killed)?;
    let machine = Error::machine("store the operator's certificate");
    if let Some(file) = leaders.connector().credentials.to_file() {
        // With the directory's lock, because the servers renew the host's certificate at the same time.
        directory.replace(Holder::User, file).await.map_err(|error| machine(std::io::Error::other(error)))?;
    }
    context.end();
    match outdated.view().await {
        Ok(_) => Err(Error::Cluster("a certificate of the old authority is still accepted".to_owned())),
        Err(_) => Ok(format!("old certificates are refused; {name} was killed after {} ms", kill_after.as_millis())),
    }
}

/// Repeats a step until it is done.
async fn take(leaders: &Leaders, step: SecurityStep) -> Result<(), Error> {
    let began = Instant::now();
    loop {
        match leaders.take_security_step(step).await {
            Err(_) if began.elapsed() < STEP_MAX => tokio::time::sleep(POLL_INTERVAL).await,
            taken => return Ok(taken?),
        }
    }
}
