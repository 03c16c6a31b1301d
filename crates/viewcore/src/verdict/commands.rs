//! Commands for operators. They fit the way in which the servers were started, and can be pasted into a shell.

use super::facts::{Facts, Node, Viewleader};
use crate::hosts;
use std::borrow::Cow;
use types::StartedBy;

/// ` on 10.0.3.2`, or nothing if the whole cluster runs on one machine.
pub(super) fn host(facts: &Facts, address: &str) -> String {
    if runs_here(facts) { String::new() } else { format!(" on {}", hosts::of(address)) }
}

/// Starts a storage node again. `None` if only the operator knows how.
pub(super) fn restart_node(facts: &Facts, node: &Node) -> Option<String> {
    match &node.started_by {
        StartedBy::Command { data_dir } => {
            let known = [("listen", &node.address), ("http", &node.http_address), ("zone", &node.zone)];
            Some(format!("{} --leaders={}", command("storaged", data_dir, known, &node.flags), leaders(facts)))
        }
        StartedBy::Systemd => Some("sudo systemctl restart storaged".to_owned()),
        // A guess could start a new, empty node.
        StartedBy::Unknown => None,
    }
}

/// Starts a viewleader again. `None` if only the operator knows how.
pub(super) fn restart_viewleader(viewleader: &Viewleader) -> Option<String> {
    match &viewleader.started_by {
        StartedBy::Command { data_dir } => {
            let Viewleader { name, address, http_address, flags, .. } = viewleader;
            Some(command("viewleader", data_dir, [("name", name), ("listen", address), ("http", http_address)], flags))
        }
        StartedBy::Systemd => Some("sudo systemctl restart viewleader".to_owned()),
        StartedBy::Unknown => None,
    }
}

/// Builds the command line of a server. `known` are the settings that the viewleaders know, and `flags` those that the server was
/// started with. The flags take precedence.
fn command(program: &str, data_dir: &str, known: [(&str, &String); 3], flags: &[String]) -> String {
    let is_given = |name: &str| flags.iter().any(|flag| flag.starts_with(&format!("--{name}=")));
    let known = known.into_iter().filter(|(name, value)| !value.is_empty() && !is_given(name));
    let known = known.map(|(name, value)| format!(" --{name}={}", quoted(value)));
    let given = flags.iter().map(|flag| format!(" {}", quoted(flag)));
    format!("dhtctl {program} --data-dir={}{}", quoted(data_dir), known.chain(given).collect::<String>())
}

/// Starts a new storage node.
pub(super) fn another_node(facts: &Facts) -> String {
    if uses_systemd(facts) {
        return "sudo systemctl start storaged".to_owned();
    }
    let leaders = leaders(facts);
    if !runs_here(facts) {
        return format!("dhtctl storaged --leaders={leaders}");
    }
    // The system chooses free ports.
    let next = facts.nodes.iter().map(|node| node.id.0).max().unwrap_or(0) + 1;
    format!("dhtctl storaged --data-dir=ringleader-n{next} --listen=127.0.0.1:0 --http=127.0.0.1:0 --leaders={leaders}")
}

/// Where to type [`another_node`].
pub(super) fn elsewhere(facts: &Facts) -> &'static str {
    if runs_here(facts) { "" } else { " on another machine" }
}

/// Starts a new storage node in the zone of this one. With systemd, the zone is in its settings.
pub(super) fn another_node_beside(facts: &Facts, node: &Node) -> String {
    match another_node(facts) {
        command if node.zone.is_empty() || uses_systemd(facts) => command,
        command => format!("{command} --zone={}", quoted(&node.zone)),
    }
}

/// Where to type [`another_node_beside`].
pub(super) fn elsewhere_beside(facts: &Facts, node: &Node) -> String {
    if node.zone.is_empty() { elsewhere(facts).to_owned() } else { format!(" in zone {}", node.zone) }
}

fn leaders(facts: &Facts) -> String {
    let addresses: Vec<&str> = facts.viewleaders.iter().map(|viewleader| viewleader.address.as_str()).collect();
    quoted(&addresses.join(",")).into_owned()
}

fn uses_systemd(facts: &Facts) -> bool {
    facts.viewleaders.iter().any(|viewleader| viewleader.started_by == StartedBy::Systemd)
}

/// Whether the whole cluster runs on one machine.
fn runs_here(facts: &Facts) -> bool {
    facts.viewleaders.iter().all(|viewleader| hosts::is_local(&hosts::of(&viewleader.address)))
}

/// Quotes the text as one word for a shell. Addresses, zones and directories come from other machines, and must not become commands.
fn quoted(word: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,@%+=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return Cow::Borrowed(word);
    }
    Cow::Owned(format!("'{}'", word.replace('\'', r"'\''")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a node that registers with a zone that runs a command in the operator's shell.
    #[test]
    fn words_from_elsewhere_stay_words() {
        assert_eq!(quoted("/tmp/ringleader-Ab1/s3"), "/tmp/ringleader-Ab1/s3");
        assert_eq!(quoted("a b"), "'a b'");
        assert_eq!(quoted("$(reboot);`x`"), "'$(reboot);`x`'");
        assert_eq!(quoted("'; reboot; '"), r"''\''; reboot; '\'''");
        assert_eq!(quoted(""), "''");
    }
}
