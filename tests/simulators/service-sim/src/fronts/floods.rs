//! A tenant with a rate limit floods a front, while its neighbour goes on writing.

use super::client::Client;
use super::stage::{Stage, Tenant};
use crate::world::Moment;
use etcd_front::Settings;
use etcd_front::api::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures::future::join_all;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NEIGHBOUR_WAIT_MAX: Duration = Duration::from_secs(1);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3);

/// Call it in a calm. Returns `None` if a tenant has no credentials or no room.
pub(super) async fn flood(stage: &Stage) -> Option<()> {
    let (world, front) = (&stage.world, stage.any_front());
    let connect = async |tenant| Client::at(stage, front, tenant, stage.valid_credentials(tenant)?).await.ok();
    let (loud_tenant, rate) = (&stage.tenants[0], world.between(2, 20));
    let (loud, quiet) = (connect(loud_tenant).await?, connect(&stage.tenants[1]).await?);
    let (own_lease, quiet_lease) = (grant(&loud).await?, grant(&quiet).await?);
    limit(stage, loud_tenant, rate).await?;
    loud.range("/none").await.ok()?;

    let began = Instant::now();
    let reads = join_all((0..world.between(150, 300)).map(|_| loud.range("/none")));
    let renewals = join_all((0..world.between(0, 300)).map(|_| renew(&loud, own_lease)));
    let neighbour = async { renew(&quiet, quiet_lease).await.map(|()| began.elapsed()) };
    let (reads, _, waited) = futures::join!(reads, renewals, neighbour);
    if waited.is_none_or(|waited| waited > NEIGHBOUR_WAIT_MAX) {
        world.violate("P52: a flood delays no neighbour", format_args!("{waited:?}"));
    }
    let served = reads.iter().flatten().count() as u64;
    if served > rate * (began.elapsed().as_secs() + 2) + 1 {
        world.violate("P52: a flood gets only its rate", format_args!("{served} calls at {rate} a second"));
    }

    sleep(FORGOTTEN_AFTER).await;
    let began = Instant::now();
    match loud.range("/none").await {
        Ok(_) if began.elapsed() < NEIGHBOUR_WAIT_MAX => world.count(Moment::FloodForgotten),
        late => world.violate("P52: a burst is forgotten", format_args!("{late:?} after {:?}", began.elapsed())),
    }
    Some(())
}

async fn limit(stage: &Stage, tenant: &Tenant, requests_per_second: u64) -> Option<()> {
    let limited = |settings| Settings { requests_per_second, ..settings };
    stage.namespaces.configure(&tenant.name, limited).await.ok().map(drop)
}

async fn grant(client: &Client<'_>) -> Option<i64> {
    let granted = client.call("Lease/LeaseGrant", LeaseGrantRequest { ttl: 60, id: 0 }).await;
    granted.ok().map(|granted: LeaseGrantResponse| granted.id)
}

/// A write that needs no memory.
async fn renew(client: &Client<'_>, id: i64) -> Option<()> {
    client.call::<LeaseKeepAliveResponse>("Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id }).await.ok().map(drop)
}
