//! `setr`, `getr` and `delr`: write, read and delete one key.

use crate::commands::coordination::lease;
use crate::commands::keys::prefixes;
use crate::connection::client_errors::{error_json, to_failure};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers;
use crate::terminal::output::{self, Format};
use bytes::Bytes;
use clap::Args;
use client::{DeleteOutcome, Error, Found, PutOutcome, Written};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;
use types::limits::VALUE_BYTES_MAX;
use types::{Condition, Fence, LeaseId, ProtocolLevel, Seq};

#[derive(Clone, Debug, Args)]
pub(crate) struct SetrFlags {
    /// The key, 1 to 1024 bytes.
    key: OsString,
    /// The value, up to 1 MiB. `-` reads it from standard input.
    #[arg(required_unless_present = "value_file", conflicts_with = "value_file")]
    value: Option<OsString>,
    /// Read the value from a file.
    #[arg(long, value_name = "FILE")]
    value_file: Option<PathBuf>,
    /// Write only if the key does not exist.
    #[arg(long, group = "condition")]
    if_absent: bool,
    /// Only if the key's value has this version.
    #[arg(long, value_name = "N", group = "condition")]
    if_version: Option<u64>,
    /// Only if the key has this value.
    #[arg(long, value_name = "V", group = "condition")]
    if_value: Option<OsString>,
    /// Delete the key after this time, unless it is written again.
    #[arg(long, value_name = "TIME", value_parser = daemon::settings::duration)]
    ttl: Option<Duration>,
    /// Delete the key when this lease ends, unless it is written again.
    #[arg(long, value_name = "LEASE", value_parser = parsers::lease, conflicts_with = "ttl")]
    lease: Option<LeaseId>,
    /// Fail if this grant of a lock has ended. The token comes from lock_get. Inside `dhtctl lock`, the fence is inherited.
    #[arg(long, value_name = "LOCK:TOKEN", value_parser = parsers::fence)]
    fence: Option<Fence>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "A file or pipe gets the value's bytes. One line of text also gets a line end, unless you use --output raw. A \
                  terminal shows unprintable values in base64."
)]
pub(crate) struct GetrFlags {
    /// The key, 1 to 1024 bytes.
    key: OsString,
    /// Read as the holder of this lock: fail if the grant has ended.
    #[arg(long, value_name = "LOCK:TOKEN", value_parser = parsers::fence)]
    fence: Option<Fence>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DelrFlags {
    /// The key, 1 to 1024 bytes.
    #[arg(required_unless_present = "many", conflicts_with_all = ["many", "dry_run"])]
    key: Option<OsString>,
    /// Delete all keys that begin with this, in many steps.
    #[arg(long, group = "many", conflicts_with_all = ["condition", "fence"])]
    prefix: Option<OsString>,
    /// Delete every key of the cluster.
    #[arg(long, group = "many", conflicts_with_all = ["condition", "fence"])]
    all: bool,
    /// Only show what --prefix or --all would delete.
    #[arg(long)]
    dry_run: bool,
    /// Don't ask before --all deletes every key.
    #[arg(long)]
    yes: bool,
    /// Only if the key's value has this version.
    #[arg(long, value_name = "N", group = "condition")]
    if_version: Option<u64>,
    /// Only if the key has this value.
    #[arg(long, value_name = "V", group = "condition")]
    if_value: Option<OsString>,
    /// Fail if this grant of a lock has ended. The token comes from lock_get. Inside `dhtctl lock`, the fence is inherited.
    #[arg(long, value_name = "LOCK:TOKEN", value_parser = parsers::fence)]
    fence: Option<Fence>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn setr(globals: &GlobalFlags, flags: SetrFlags) -> Result<Exit, Failure> {
    let value = match (flags.value, &flags.value_file) {
        (_, Some(path)) => {
            let cannot = |error| Failure::usage(format!("can't read {}: {error}; check --value-file", path.display()));
            read_value(&mut daemon::input::open(path).map_err(cannot)?).map_err(cannot)?
        }
        (Some(value), None) if value == "-" => read_value(&mut std::io::stdin().lock())
            .map_err(|error| Failure::usage(format!("can't read standard input: {error}")))?,
        (Some(value), None) => bytes(value),
        (None, None) => return Err(Failure::usage("the value is missing; give VALUE or --value-file")),
    };
    let key = bytes(flags.key);
    let condition = if flags.if_absent { Condition::Absent } else { condition(flags.if_version, flags.if_value) };
    let client = globals.connect_for_keys(&flags.cluster).await?;
    let outcome = match (flags.ttl, flags.lease) {
        (None, None) => client.put_fenced(key.clone(), value, condition, flags.fence).await,
        (Some(ttl), _) => client.put_with_ttl(key.clone(), value, ttl, condition, flags.fence).await,
        (None, Some(lease)) => {
            // At level 0.7, the storage nodes would accept an ended lease, and delete the key at once.
            if client.view().level < ProtocolLevel::V0_8
                && globals.coordination(&flags.cluster)?.lease(lease).await.map_err(to_failure)?.is_none()
            {
                return Err(lease::not_found(lease));
            }
            client.put_with_lease(key.clone(), value, lease, condition, flags.fence).await
        }
    };
    finish(
        globals.output,
        &key,
        match outcome {
            Ok(PutOutcome::Done(written)) => Outcome::Written("stored", written),
            Ok(PutOutcome::ConditionFailed(version)) => Outcome::ConditionFailed(version),
            Err(error) => Outcome::Failed(error),
        },
    )
}

pub(crate) async fn getr(globals: &GlobalFlags, flags: GetrFlags) -> Result<Exit, Failure> {
    let key = bytes(flags.key);
    let outcome = globals.connect_for_keys(&flags.cluster).await?.get_fenced(key.clone(), flags.fence).await;
    finish(
        globals.output,
        &key,
        match outcome {
            Ok(Some(found)) => Outcome::Found(found),
            Ok(None) => Outcome::NotFound,
            Err(error) => Outcome::Failed(error),
        },
    )
}

pub(crate) async fn delr(globals: &GlobalFlags, flags: DelrFlags) -> Result<Exit, Failure> {
    let Some(key) = flags.key.map(bytes) else {
        let prefix = bytes(flags.prefix.unwrap_or_default());
        if prefix.is_empty() && !flags.all {
            return Err(Failure::usage("the prefix is empty; to delete every key, use --all"));
        }
        if flags.all && !flags.dry_run && !flags.yes {
            prefixes::confirm_deleting_all(globals, &flags.cluster).await?;
        }
        return prefixes::delete(globals, &flags.cluster, prefix, flags.dry_run).await;
    };
    let condition = condition(flags.if_version, flags.if_value);
    let outcome =
        globals.connect_for_keys(&flags.cluster).await?.delete_fenced(key.clone(), condition, flags.fence).await;
    finish(
        globals.output,
        &key,
        match outcome {
            Ok(DeleteOutcome::Done(written)) => Outcome::Written("deleted", written),
            Ok(DeleteOutcome::NotFound) => Outcome::NotFound,
            Ok(DeleteOutcome::ConditionFailed(version)) => Outcome::ConditionFailed(version),
            Err(error) => Outcome::Failed(error),
        },
    )
}

/// The outcome of a request for one key.
#[derive(Debug)]
enum Outcome {
    Written(&'static str, Written),
    Found(Found),
    NotFound,
    ConditionFailed(Option<Seq>),
    Failed(Error),
}

/// Prints the outcome and returns its exit code.
fn finish(format: Format, key: &[u8], settled: Outcome) -> Result<Exit, Failure> {
    match format {
        Format::Json => output::write_json(&as_json(key, &settled))?,
        Format::Raw => match &settled {
            Outcome::Found(found) => output::write(&found.value)?,
            Outcome::Written(_, written) => output::line(&written.version.0.to_string())?,
            _ => {}
        },
        Format::Table => match &settled {
            Outcome::Found(found) if !std::io::stdout().is_terminal() && !is_one_line(&found.value) => {
                output::write(&found.value)?;
            }
            Outcome::Found(found) => output::line(&output::text_bytes(&found.value))?,
            Outcome::Written(verb, written) => output::text(&written_text(verb, key, written))?,
            _ => {}
        },
    }
    let key = output::text_bytes(key);
    match settled {
        Outcome::Written(..) | Outcome::Found(_) => Ok(Exit::Done),
        Outcome::NotFound => Err(Failure::new(Exit::NotFound, format!("not found: {key}"))),
        Outcome::ConditionFailed(version) => {
            let found = version.map_or("does not exist".to_owned(), |version| format!("has version {}", version.0));
            Err(Failure::new(Exit::NotFound, format!("condition false: {key} {found}; nothing was changed")))
        }
        Outcome::Failed(error) => Err(to_failure(error)),
    }
}

/// Scripts read such a value as a line, so it gets a line end also in a pipe.
fn is_one_line(value: &[u8]) -> bool {
    !value.contains(&b'\n') && output::text_bytes(value).as_bytes() == value
}

fn written_text(verb: &str, key: &[u8], written: &Written) -> String {
    let replicas = output::counted(written.durable_on as usize, "replica");
    format!("{verb} {}, version {}, on {replicas}", output::text_bytes(key), written.version.0)
}

fn as_json(key: &[u8], settled: &Outcome) -> Value {
    let mut object = match settled {
        Outcome::Written(_, written) => json!({
            "outcome": "done",
            "version": written.version.0,
            "replaced": written.replaced,
            "durable_on": written.durable_on,
            "node": written.node.0,
            "term": written.term.0,
        }),
        Outcome::Found(found) => {
            json!({ "outcome": "done", "value": output::json_bytes(&found.value), "version": found.version.0 })
        }
        Outcome::NotFound => json!({ "outcome": "not_found" }),
        Outcome::ConditionFailed(version) => {
            json!({ "outcome": "condition_failed", "version": version.map(|version| version.0) })
        }
        Outcome::Failed(error) => error_json(error),
    };
    object["key"] = output::json_bytes(key);
    object
}

fn bytes(text: OsString) -> Bytes {
    Bytes::from(text.into_vec())
}

fn condition(version: Option<u64>, value: Option<OsString>) -> Condition {
    match (version, value) {
        (Some(version), _) => Condition::Version(Seq(version)),
        (None, Some(value)) => Condition::Value(bytes(value)),
        (None, None) => Condition::None,
    }
}

/// Reads at most one byte more than a value may have, so that the client can reject it.
fn read_value(source: &mut impl Read) -> std::io::Result<Bytes> {
    let mut value = Vec::new();
    source.take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value)?;
    Ok(Bytes::from(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ErrorCode, NodeId, Term};

    fn written() -> Written {
        Written { version: Seq(7), replaced: true, durable_on: 2, term: Term(4), node: NodeId(3) }
    }

    #[test]
    fn a_write_is_reported_in_one_line() {
        assert_eq!(written_text("stored", b"hello", &written()), "stored hello, version 7, on 2 replicas");
    }

    /// Guards against changes that break scripts.
    #[test]
    fn json_names_the_outcome() {
        assert_eq!(
            as_json(b"hello", &Outcome::Written("stored", written())),
            json!({"key": "hello", "outcome": "done", "version": 7, "replaced": true, "durable_on": 2, "node": 3, "term": 4})
        );
        let found = Found { value: Bytes::from_static(&[0xff]), version: Seq(7) };
        assert_eq!(
            as_json(b"hello", &Outcome::Found(found)),
            json!({"key": "hello", "outcome": "done", "value": {"base64": "/w=="}, "version": 7})
        );
        assert_eq!(as_json(&[0xfe], &Outcome::NotFound), json!({"key": {"base64": "/g=="}, "outcome": "not_found"}));
        assert_eq!(
            as_json(b"k", &Outcome::ConditionFailed(None)),
            json!({"key": "k", "outcome": "condition_failed", "version": null})
        );
        let failed = Outcome::Failed(Error::NotDone { code: ErrorCode::Unavailable, message: "no".into() });
        assert_eq!(
            as_json(b"k", &failed),
            json!({"key": "k", "outcome": "not_done", "error": "unavailable", "message": "not done: no", "safe_to_retry": true})
        );
        let failed = as_json(b"k", &Outcome::Failed(Error::Unknown { message: "x".into() }));
        assert_eq!((&failed["outcome"], &failed["safe_to_retry"]), (&json!("unknown"), &json!(false)));
    }

    #[test]
    fn exit_codes_follow_the_outcome() {
        let exit = |settled| finish(Format::Raw, b"k", settled).unwrap_or_else(|failure| failure.exit);
        assert_eq!(exit(Outcome::NotFound), Exit::NotFound);
        assert_eq!(exit(Outcome::ConditionFailed(Some(Seq(1)))), Exit::NotFound);
        assert_eq!(exit(Outcome::Failed(Error::Unknown { message: String::new() })), Exit::Unknown);
    }

    /// Guards against a command that reads gigabytes and then fails.
    #[test]
    fn a_value_that_is_too_long_is_not_read_completely() {
        let value = read_value(&mut std::io::repeat(1)).unwrap();
        assert_eq!(value.len(), VALUE_BYTES_MAX + 1);
    }
}
