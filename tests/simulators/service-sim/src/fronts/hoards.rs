//! A client that writes much: it fills a front's memory if that is short, and otherwise causes checkpoints.

use super::client::Client;
use super::stage::{CONTENTS_BYTES, Stage, Tenant};
use crate::world::Moment;
use bytes::Bytes;
use etcd_front::api::{CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// The log is then long enough for a checkpoint.
const CHURNED_MIB: usize = 13;

pub(super) async fn keep_hoarding(stage: &Stage, tenant: &Tenant) -> Infallible {
    let is_short = stage.duties.memory_bytes.is_some();
    loop {
        stage.world.wait_up_to(Duration::from_secs(if is_short { 80 } else { 700 })).await;
        let Some(client) = Client::connect(stage, tenant).await else { continue };
        if is_short {
            hoard(stage, &client).await;
        } else {
            tenant.checkpoints.update(|count| count + 1);
            churn(&client).await;
            tenant.checkpoints.update(|count| count + 1);
        }
    }
}

async fn hoard(stage: &Stage, client: &Client<'_>) {
    for _ in 0..stage.world.between(5, 50) {
        match client.put(&format!("/h/{}", stage.serial()), vec![0; 6 << 10].into(), 0).await {
            Err(why) if why.message().contains("no memory left") => return stage.world.count(Moment::MemoryFull),
            _ => sleep(Duration::from_millis(400)).await,
        }
    }
}

async fn churn(client: &Client<'_>) -> Option<()> {
    let value = Bytes::from(vec![0; 1 << 20]);
    for _ in 0..CHURNED_MIB {
        let revision = client.put("/h", value.clone(), 0).await.ok()?;
        let _: CompactionResponse =
            client.call("KV/Compact", CompactionRequest { revision, physical: false }).await.ok()?;
    }
    let delete = DeleteRangeRequest { key: "/h".into(), ..DeleteRangeRequest::default() };
    client.call::<DeleteRangeResponse>("KV/DeleteRange", delete).await.ok().map(drop)
}

/// Call it in a calm, when nobody writes.
pub(super) async fn judge_warning(stage: &Stage) {
    sleep(Duration::from_secs(2)).await;
    let used_bytes: u64 =
        stage.tenants.iter().filter_map(|tenant| stage.head(&tenant.name)?["used_bytes"].as_u64()).sum();
    let percent = stage.duties.memory_bytes.map_or(0, |_| 100 * used_bytes / CONTENTS_BYTES);
    for front_core in (0..stage.fronts()).filter_map(|front| stage.front_core(front)) {
        match (front_core.troubles().iter().any(|trouble| trouble.what.contains("--memory")), percent) {
            (true, 60..) => stage.world.count(Moment::MemoryWarned),
            (false, ..85) => {}
            (has_warned, _) => {
                stage.world.violate("P51: status warns of memory", format_args!("{has_warned} at {percent} %"));
            }
        }
    }
}
