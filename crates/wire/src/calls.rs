//! The permission matrix: what the sender of each call needs. docs/operate/users.md shows it to people.

use types::access::Needs;

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// How the paths of this project's calls begin.
const PACKAGE: &str = "/ringleader.v1.";

impl Call {
    /// What the sender of this call needs.
    pub fn needs(self) -> Needs {
        match self {
            Call::KvStream | Call::KvCall | Call::KvWatch | Call::KvWatchMany => Needs::Permissions,
            Call::CoordinationCoordinate => Needs::Permissions,
            Call::ScratchPrint | Call::ScratchSet | Call::ScratchGet | Call::ScratchList => Needs::Permissions,
            Call::RelayPing | Call::RelayClientTunnel => Needs::User,
            Call::KvSizes | Call::KvTopPartitions | Call::LeadersGetView | Call::LeadersWatchView => Needs::User,
            Call::LeadersStatus | Call::LeadersMoves => Needs::User,
            // A new host proves itself with a join token.
            Call::IdentityEnrol | Call::IdentityFollow => Needs::Permissions,
            Call::IdentitySecure | Call::KvHoldWrites | Call::DiagnosisExamine => Needs::Operate,
            Call::LeadersOperate | Call::LeadersRemoveMember | Call::LeadersListUsers => Needs::Operate,
            Call::VerificationVerify | Call::VerificationCompact => Needs::Operate,
            Call::LeadersAudit | Call::LeadersReport => Needs::Operate,
            Call::PeerExchange | Call::PeerProbe | Call::RelayReach | Call::RelayTunnel => Needs::Node,
            Call::RaftVouch => Needs::Node,
            Call::RaftAppendStream => Needs::Viewleader,
            Call::LeadersSession | Call::LeadersLastMark => Needs::NewNode,
            Call::RaftAppendEntries | Call::RaftPreVote | Call::RaftVote | Call::RaftInstallSnapshot => {
                Needs::Viewleader
            }
            Call::RaftHello | Call::RaftMoved | Call::ConsoleIntroduce | Call::ConsoleOverview => Needs::Viewleader,
            Call::LeadersJoin => Needs::NewViewleader,
        }
    }
}

/// What the call with this HTTP path needs; `None` if there is no such call.
pub fn needs(path: &str) -> Option<Needs> {
    let name = path.strip_prefix(PACKAGE)?;
    Call::ALL.iter().find(|call| call.name() == name).map(|call| call.needs())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a call that is missing in the page for operators, or stands there with other needs.
    #[test]
    fn the_documentation_has_every_call() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operate/users.md");
        let page = std::fs::read_to_string(page).unwrap();
        let row = |call: &Call| {
            let needs = match call.needs() {
                Needs::Permissions => "for each request",
                Needs::User => "any user",
                Needs::Operate => "`operate`",
                Needs::Node => "storage nodes",
                Needs::NewNode => "storage nodes and new hosts",
                Needs::Viewleader => "viewleaders",
                Needs::NewViewleader => "viewleaders and new hosts",
            };
            format!("| `{}` | {needs} |", call.name())
        };
        let rows: Vec<String> = Call::ALL.iter().map(row).collect();
        let missing: Vec<&String> = rows.iter().filter(|row| !page.contains(row.as_str())).collect();
        assert!(missing.is_empty(), "docs/operate/users.md lacks these rows: {missing:#?}");
        let documented = page.lines().filter(|line| line.starts_with("| `") && line.contains("/")).count();
        assert_eq!(documented, rows.len(), "docs/operate/users.md has rows for calls that don't exist");
    }

    /// Guards against a call that nobody checks because its path is read wrongly.
    #[test]
    fn paths_are_understood() {
        assert_eq!(needs("/ringleader.v1.Raft/Vote"), Some(Needs::Viewleader));
        assert_eq!(needs("/ringleader.v1.Kv/Stream"), Some(Needs::Permissions));
        for other in ["/ringleader.v1.Kv/Strea", "/ringleader.v2.Kv/Stream", "/Kv/Stream", ""] {
            assert_eq!(needs(other), None, "{other}");
        }
    }
}
