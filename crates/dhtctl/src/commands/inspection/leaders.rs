//! `leaders` and `leaders remove`: the viewleaders. A new one joins when it is started with `--join`.

use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted, print};
use clap::{Args, Subcommand};
use client::MemberStatus;
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use wire::MemberRole;

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "To add a viewleader, start it with: dhtctl viewleader --join HOST:PORT,…"
)]
pub(crate) struct LeadersFlags {
    #[command(subcommand)]
    action: Option<LeadersAction>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Subcommand)]
enum LeadersAction {
    /// Remove a viewleader from the group. Its process then ends.
    Remove(RemoveFlags),
}

#[derive(Clone, Debug, Args)]
struct RemoveFlags {
    /// The viewleader's ID or address, as `dhtctl leaders` lists them.
    #[arg(value_name = "ID|ADDRESS")]
    member: String,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: &LeadersFlags) -> Result<Exit, Failure> {
    match &flags.action {
        None => list(globals, &flags.cluster).await,
        Some(LeadersAction::Remove(flags)) => remove(globals, flags).await,
    }
}

async fn list(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let members = Admin::new(globals, flags)?.status().await?.members;
    print(
        globals.output,
        || {
            let reachable = members.iter().filter(|member| is_reachable(member)).count();
            let count = counted(members.len(), "viewleader");
            format!("{}\n\n{reachable} of {count} reachable", members_table(&members))
        },
        || members.iter().map(member_json).collect(),
        || members.iter().map(|member| member.address.clone()).collect(),
    )
}

async fn remove(globals: &GlobalFlags, flags: &RemoveFlags) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, &flags.cluster)?;
    let member = match flags.member.parse() {
        Ok(id) => id,
        // The request must name the ID. If it is repeated, the address may already belong to another viewleader.
        Err(_) => member_at(&admin.with_retries(async || admin.status().await).await?.members, &flags.member)?,
    };
    admin.remove_viewleader(member).await?;
    print(
        globals.output,
        || format!("removed viewleader {member}"),
        || json!({ "removed": member }),
        || vec![member.to_string()],
    )
}

fn member_at(members: &[MemberStatus], address: &str) -> Result<u64, Failure> {
    let found: Vec<&MemberStatus> = members.iter().filter(|member| member.address == address).collect();
    match found[..] {
        [member] => Ok(member.id),
        [] => {
            let known: Vec<&str> = members.iter().map(|member| member.address.as_str()).collect();
            Err(Failure::usage(format!("there is no viewleader at {address}, only at {}", known.join(", "))))
        }
        [first, second, ..] => Err(Failure::usage(format!(
            "viewleaders {} and {} both have the address {address}; use the ID",
            first.id, second.id
        ))),
    }
}

pub(crate) fn members_table(members: &[MemberStatus]) -> String {
    let has_zones = members.iter().any(|member| !member.zone.is_empty());
    let row = |member: &MemberStatus| {
        let name = if member.name.is_empty() { "–".to_owned() } else { member.name.clone() };
        let known = |number: u64| if is_reachable(member) { number.to_string() } else { "–".to_owned() };
        let (term, applied) = (known(member.raft_term.0), known(member.last_applied));
        let zone = has_zones.then(|| if member.zone.is_empty() { "–".to_owned() } else { member.zone.clone() });
        [member.id.to_string(), name, member.address.clone(), member.role.clone(), term, applied]
            .into_iter()
            .chain(zone)
            .collect()
    };
    let rows: Vec<_> = members.iter().map(row).collect();
    let titles = ["id", "name", "address", "role", "term", "applied"].into_iter().chain(has_zones.then_some("zone"));
    output::table(&Vec::from_iter(titles), &rows)
}

fn is_reachable(member: &MemberStatus) -> bool {
    role(member).is_reachable()
}

pub(crate) fn member_json(member: &MemberStatus) -> Value {
    json!({
        "id": member.id, "name": member.name, "address": member.address, "role": member.role,
        "raft_term": member.raft_term.0, "last_applied": member.last_applied, "http_address": member.http_address,
        "zone": member.zone,
    })
}

pub(crate) fn role(member: &MemberStatus) -> MemberRole {
    MemberRole::from_name(&member.role)
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Term;

    fn member(id: u64, address: &str, role: &str) -> MemberStatus {
        let (name, role) = (if role == "unreachable" { String::new() } else { format!("v{id}") }, role.to_owned());
        let (address, http_address) = (address.to_owned(), String::new());
        MemberStatus {
            id,
            name,
            address,
            role,
            raft_term: Term(3),
            last_applied: 17,
            http_address,
            zone: String::new(),
        }
    }

    #[test]
    fn an_unreachable_viewleader_shows_no_numbers() {
        let members = [member(1, "a:1", "leader"), member(3, "b:1", "unreachable"), member(4, "c:1", "learner")];
        assert_eq!(
            members_table(&members),
            "  id  name  address  role         term  applied\n   1  v1    a:1      leader          3       17\n   \
             3  –     b:1      unreachable     –        –\n   4  v4    c:1      learner         3       17"
        );
    }

    /// Guards against an address that selects the wrong viewleader.
    #[test]
    fn an_address_must_belong_to_one_viewleader() {
        let members = [member(1, "a:1", "leader"), member(2, "b:1", "unreachable"), member(4, "b:1", "learner")];
        assert_eq!(member_at(&members, "a:1"), Ok(1));
        assert!(member_at(&members, "b:1").unwrap_err().message.contains("2 and 4"));
        let unknown = member_at(&members, "c:1").unwrap_err();
        assert_eq!(unknown.exit, Exit::Usage);
    }
}
