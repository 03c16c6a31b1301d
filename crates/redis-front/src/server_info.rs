//! What clients ask about the server: `INFO`, `COMMAND`, `CONFIG` and `HELLO`.

use crate::arguments::{Arguments, Refusal, unknown_subcommand};
use crate::commands::{self, COMMANDS, Command, Word};
use crate::gateway::Gateway;
use crate::reply::{Protocol, Reply};
use crate::statistics::Statistics;

/// The version of Redis whose commands and replies clients can expect.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

pub(crate) fn hello(protocol: Protocol, connection: u64) -> Reply {
    Reply::Map(vec![
        ("server", Reply::text("redis")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Integer(if protocol == Protocol::Resp3 { 3 } else { 2 })),
        ("id", Reply::Integer(connection as i64)),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text("master")),
        ("modules", Reply::List(Vec::new())),
    ])
}

/// The reply to a command that needs nothing of its connection, so that scripts can use it too. `None` for other commands.
pub(crate) fn plain_reply(word: Word, mut arguments: Arguments) -> Option<Reply> {
    Some(match word {
        Word::Ping if arguments.len() > 1 => Reply::error("ERR wrong number of arguments for 'ping' command"),
        Word::Ping | Word::Echo => arguments.word().map_or(Reply::Simple("PONG"), Reply::Bytes),
        Word::Time => {
            let parts = [arguments.now_ms / 1_000, arguments.now_ms % 1_000 * 1_000];
            Reply::List(parts.map(|part| Reply::text(part.to_string())).to_vec())
        }
        _ => return None,
    })
}

/// Whether `INFO` asks for the number of keys.
pub(crate) fn wants_keys(sections: Arguments) -> bool {
    let has_keys = |name: &[u8]| matches!(name, b"keyspace" | b"all" | b"default" | b"everything");
    sections.is_empty() || sections.rest().iter().any(|name| has_keys(&name.to_ascii_lowercase()))
}

/// `INFO [section …]`: always everything, because it is short.
pub(crate) fn info(gateway: &Gateway, statistics: &Statistics) -> Result<Reply, Reply> {
    gateway.check_user()?;
    let dispatcher::Status { node, view, uptime } = gateway.status()?;
    let alive = view.nodes.values().filter(|node| node.alive).count();
    Ok(Reply::text(format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\nringleader_version:{}\r\nredis_mode:standalone\r\narch_bits:64\r\n\
         uptime_in_seconds:{}\r\n\r\n\
         # Replication\r\nrole:master\r\nconnected_slaves:{}\r\n\r\n\
         # Cluster\r\ncluster_enabled:0\r\nringleader_cluster:{}\r\nringleader_node:{}\r\nringleader_epoch:{}\r\n\
         ringleader_nodes_alive:{alive}\r\nringleader_partitions:{}\r\n\r\n{}",
        env!("CARGO_PKG_VERSION"),
        uptime.as_secs(),
        view.replication.saturating_sub(1),
        view.cluster,
        node,
        view.epoch,
        view.partition_count.get(),
        statistics.sections(),
    )))
}

/// `COMMAND [COUNT | LIST | INFO name … | DOCS …]`
pub(crate) fn command(mut arguments: Arguments) -> Result<Reply, Refusal> {
    Ok(match arguments.option().as_deref() {
        None => Reply::List(COMMANDS.iter().map(description).collect()),
        Some("COUNT") => Reply::Integer(COMMANDS.len() as i64),
        Some("LIST") => Reply::List(COMMANDS.iter().map(|command| Reply::text(command.name)).collect()),
        Some("INFO") => {
            let mut described = Vec::new();
            while !arguments.is_empty() {
                described.push(commands::find(&arguments.word()?).map_or(Reply::NullList, description));
            }
            Reply::List(described)
        }
        Some("DOCS") => Reply::Map(Vec::new()),
        Some(other) => return Err(unknown_subcommand(other, "COMMAND")),
    })
}

fn description(command: &Command) -> Reply {
    let (first, last, step) = command.keys;
    let flag = if command.writes { "write" } else { "readonly" };
    let numbers = [first, last, step].map(|number| Reply::Integer(number.into()));
    let mut description = vec![Reply::text(command.name), Reply::Integer(command.arity.into())];
    description.push(Reply::List(vec![Reply::Simple(flag)]));
    description.extend(numbers);
    // Categories, tips, key specifications and subcommands.
    description.extend((0..4).map(|_| Reply::List(Vec::new())));
    Reply::List(description)
}

const NOTIFICATIONS: &str = "notify-keyspace-events";

/// The settings that clients ask for, as they are in effect.
const SETTINGS: &[(&str, &str)] = &[
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("databases", "16"),
    ("maxmemory", "0"),
    (NOTIFICATIONS, "g$xKE"),
    ("save", ""),
];

/// `CONFIG GET pattern …`
pub(crate) fn config(mut arguments: Arguments) -> Result<Reply, Refusal> {
    match arguments.option().as_deref() {
        Some("GET") => {
            let mut found = Vec::new();
            while !arguments.is_empty() {
                let pattern = arguments.word()?.to_ascii_lowercase();
                let fitting = SETTINGS.iter().filter(|(name, _)| crate::glob::fits(&pattern, name.as_bytes()));
                found.extend(fitting.map(|(name, value)| (*name, Reply::text(*value))));
            }
            Ok(Reply::Map(found))
        }
        Some("RESETSTAT") => Ok(Reply::OK),
        // Programs switch notifications on before they subscribe. Here they are always on.
        Some("SET") if arguments.len() == 2 && arguments.word()?.eq_ignore_ascii_case(NOTIFICATIONS.as_bytes()) => {
            Ok(Reply::OK)
        }
        Some("SET" | "REWRITE") => Err("ERR settings can't be changed here; see storaged --help".into()),
        other => Err(unknown_subcommand(other.unwrap_or_default(), "CONFIG")),
    }
}
