//! Sorts the commands in `dhtctl --help` into groups. clap has only one list.

use clap::Command;

/// A test in [`cli`](crate::cli) checks that each command is here once.
pub(crate) const ALL: [(&str, &str); 10] = [
    ("First steps", "playground setr getr delr scan status"),
    ("Tenants, backups and undo", "namespace etcd backup restore"),
    ("Keys", "ls list count ttl incr txn batch watch"),
    ("Moving data", "import export"),
    ("Locks and leases", "lock elect observe lock_get lock_release locks lease"),
    ("Inspecting the cluster", "doctor top verify nodes leaders partitions ring route query_servers"),
    ("Changing the cluster", "add_server rm_server node cluster rebalance recover"),
    ("Access", "user context cert token"),
    ("Tools", "bench range_insert range_search kubernetes completion man version"),
    ("Scratch memory of one node", "print set get query_all_keys"),
];

/// The layout of the help of a program that has these commands.
pub(crate) fn template(commands: &Command) -> String {
    let styles = commands.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in ALL {
        text += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.split(' ').filter_map(|name| commands.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            let aliases = command.get_visible_aliases().collect::<Vec<_>>().join(", ");
            let aliases = if aliases.is_empty() { aliases } else { format!(" [alias: {aliases}]") };
            text += &format!("  {literal}{name:<14}{literal:#}  {about}{aliases}\n");
        }
    }
    text + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}
