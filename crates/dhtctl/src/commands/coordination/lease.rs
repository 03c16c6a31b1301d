//! `lease …`: leases, which end after a while unless they are renewed.

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers;
use crate::terminal::output::{self, counted, duration, print};
use clap::{Args, Subcommand};
use client::LeaseStatus;
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::time::Duration;
use types::LeaseId;

#[derive(Clone, Debug, Subcommand)]
#[command(rename_all = "kebab-case")]
pub(crate) enum LeaseAction {
    /// Create a lease and print its ID. It ends after TTL unless it is renewed.
    Grant(GrantFlags),
    /// Renew a lease until this command is stopped.
    KeepAlive(KeepAliveFlags),
    /// End a lease, and with it the locks and keys that depend on it.
    Revoke(LeaseFlags),
    /// List all leases.
    List(ClusterFlags),
    /// Show how much time a lease has left.
    Ttl(LeaseFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct GrantFlags {
    /// How long the lease lasts without a renewal, from 1s to 1day.
    #[arg(value_name = "TTL", value_parser = daemon::settings::duration)]
    ttl: Duration,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct LeaseFlags {
    /// The lease's ID, for example l7.
    #[arg(value_name = "LEASE", value_parser = parsers::lease)]
    lease: LeaseId,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct KeepAliveFlags {
    #[command(flatten)]
    lease: LeaseFlags,
    /// Renew it once and exit.
    #[arg(long)]
    once: bool,
}

pub(crate) async fn run(globals: &GlobalFlags, action: LeaseAction) -> Result<Exit, Failure> {
    match action {
        LeaseAction::Grant(GrantFlags { ttl, cluster }) => {
            let coordination = globals.coordination(&cluster)?;
            let lease = coordination.grant_without_renewal(ttl).await.map_err(to_failure)?;
            print(
                globals.output,
                || format!("lease {lease} ends in {}; renew it with: dhtctl lease keep-alive {lease}", duration(ttl)),
                || json!({ "lease": lease.0, "ttl_ms": ttl.as_millis() as u64 }),
                || vec![lease.0.to_string()],
            )
        }
        LeaseAction::KeepAlive(flags) => keep_alive(globals, &flags).await,
        LeaseAction::Revoke(LeaseFlags { lease, cluster }) => {
            if !globals.coordination(&cluster)?.revoke(lease).await.map_err(to_failure)? {
                return Err(not_found(lease));
            }
            print(
                globals.output,
                || format!("revoked lease {lease}"),
                || json!({ "revoked": lease.0 }),
                || vec![lease.0.to_string()],
            )
        }
        LeaseAction::List(cluster) => {
            let leases = globals.coordination(&cluster)?.leases().await.map_err(to_failure)?;
            print(
                globals.output,
                || leases_text(&leases),
                || leases.iter().map(lease_json).collect(),
                || leases.iter().map(|status| status.lease.0.to_string()).collect(),
            )
        }
        LeaseAction::Ttl(LeaseFlags { lease, cluster }) => {
            let status = globals.coordination(&cluster)?.lease(lease).await.map_err(to_failure)?;
            let status = status.ok_or_else(|| not_found(lease))?;
            print(
                globals.output,
                || format!("lease {lease}: {} of {} left", duration(status.remaining), duration(status.ttl)),
                || lease_json(&status),
                || vec![status.remaining.as_millis().to_string()],
            )
        }
    }
}

async fn keep_alive(globals: &GlobalFlags, flags: &KeepAliveFlags) -> Result<Exit, Failure> {
    let LeaseFlags { lease, cluster } = &flags.lease;
    let coordination = globals.coordination(cluster)?;
    if flags.once {
        coordination.keep_alive(*lease).await.map_err(to_failure)?;
        return print(
            globals.output,
            || format!("renewed lease {lease}"),
            || json!({ "renewed": lease.0 }),
            || vec![lease.0.to_string()],
        );
    }
    let renewed = coordination.adopt(*lease).await.map_err(to_failure)?;
    let ttl = duration(renewed.ttl());
    output::note(&format!("renewing lease {lease}; press Ctrl-C to stop, and it ends {ttl} later"));
    tokio::select! {
        () = renewed.lost() => Err(not_found(*lease)),
        stopped = daemon::shutdown::requested(false) => match stopped {
            Ok(_) => Ok(Exit::Done),
            Err(error) => Err(Failure::unavailable(format!("can't catch signals: {error}"))),
        },
    }
}

pub(crate) fn not_found(lease: LeaseId) -> Failure {
    Failure::new(Exit::NotFound, format!("not found: lease {lease} has expired or was revoked"))
}

fn leases_text(leases: &[LeaseStatus]) -> String {
    let row = |status: &LeaseStatus| {
        let locks = if status.locks.is_empty() { "–".to_owned() } else { status.locks.join(", ") };
        vec![status.lease.to_string(), duration(status.ttl), duration(status.remaining), locks]
    };
    let rows: Vec<_> = leases.iter().map(row).collect();
    let count = counted(leases.len(), "lease");
    if rows.is_empty() {
        count
    } else {
        format!("{}\n\n{count}", output::table(&["lease", "ttl", "left", "locks"], &rows))
    }
}

fn lease_json(status: &LeaseStatus) -> Value {
    json!({
        "lease": status.lease.0, "ttl_ms": status.ttl.as_millis() as u64,
        "remaining_ms": status.remaining.as_millis() as u64, "locks": status.locks,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_shows_which_locks_depend_on_a_lease() {
        let lease = |id, locks: &[&str]| LeaseStatus {
            lease: LeaseId(id),
            ttl: Duration::from_secs(10),
            remaining: Duration::from_millis(7_250),
            locks: locks.iter().map(|lock| (*lock).to_owned()).collect(),
        };
        assert_eq!(
            leases_text(&[lease(7, &[]), lease(12, &["a", "b"])]),
            "  lease  ttl      left  locks\n  l7     10s  7s 250ms  –\n  l12    10s  7s 250ms  a, b\n\n2 leases"
        );
    }
}
