//! Reads the strings and hashes of a running Redis. It changes nothing there.

use super::sink::{Found, Sink};
use crate::commands::transfer::key_lines::KeyLine;
use bytes::Bytes;
use daemon::{Exit, Failure};
use redis::{Connection, IntoConnectionInfo, RedisResult, Value, cmd, from_owned_redis_value, pipe};
use std::time::Duration;
use types::hash;
use types::limits::{HASH_FIELDS_MAX, VALUE_BYTES_MAX};

/// Keys that are read together.
const BATCH_KEYS: usize = 64;
const BEYOND_LIMITS: &str =
    "beyond our limits: a name has 1 to 1,024 bytes, a string 1 MiB, a hash 10,000 fields and 512 KiB";

pub(super) fn read(url: &str, timeout: Duration, sink: &Sink) -> Result<(), Failure> {
    // The URL may have a password, so no error repeats it.
    let invalid = |error| Failure::usage(format!("--from: {error}; write it as redis://HOST:PORT"));
    let mut server = url.trim().into_connection_info().map_err(invalid)?;
    server.redis.password = server.redis.password.or_else(|| std::env::var("REDISCLI_AUTH").ok());
    let (address, database) = (server.addr.to_string(), server.redis.db);
    let copy = || {
        let mut connection = redis::Client::open(server)?.get_connection_with_timeout(timeout)?;
        connection.set_read_timeout(Some(timeout))?;
        sink.send(Found::Format("Redis"));
        // Not every user may ask for this.
        remark_on_other_keys(&cmd("INFO").query::<String>(&mut connection).unwrap_or_default(), database, sink);
        let mut cursor = 0;
        loop {
            let (next, keys): (u64, Vec<Vec<u8>>) =
                cmd("SCAN").arg(cursor).arg("COUNT").arg(1000).query(&mut connection)?;
            keys.chunks(BATCH_KEYS).try_for_each(|keys| read_keys(&mut connection, keys, sink))?;
            if next == 0 {
                return RedisResult::Ok(());
            }
            cursor = next;
        }
    };
    copy().map_err(|error| {
        let is_denied = error.kind() == redis::ErrorKind::AuthenticationFailed || error.code() == Some("NOAUTH");
        let (exit, advice) = match is_denied {
            true => (Exit::Denied, "give its password in REDISCLI_AUTH"),
            false => (Exit::Unavailable, "check --from"),
        };
        Failure::new(exit, format!("can't read the Redis at {address}: {error}; {advice}"))
    })
}

fn remark_on_other_keys(info: &str, database: i64, sink: &Sink) {
    if info.contains("cluster_enabled:1") {
        sink.remark("this is one node of a Redis cluster; import from each of its primaries");
    }
    let databases = info.lines().filter_map(|line| line.strip_prefix("db")?.split_once(":keys="));
    for (other, _) in databases.filter(|(number, _)| number.parse() != Ok(database)) {
        sink.remark(format!("database {other} also has keys; a URL that ends in /{other} imports them"));
    }
}

fn read_keys(connection: &mut Connection, keys: &[Vec<u8>], sink: &Sink) -> RedisResult<()> {
    let kinds: Vec<String> = ask(connection, keys.iter().map(|key| ("TYPE", key)))?;
    let mut wanted = Vec::new();
    for (key, kind) in keys.iter().zip(kinds) {
        match kind.as_str() {
            "string" | "hash" => wanted.push((key, kind == "hash")),
            "none" => {}
            other => sink.send(Found::LeftOut(format!("of the type {other:.40}"))),
        }
    }
    // A value of Redis can have 512 MiB.
    let sizes = wanted.iter().map(|(key, is_hash)| (if *is_hash { "HLEN" } else { "STRLEN" }, *key));
    let mut sizes = ask::<usize>(connection, sizes)?.into_iter();
    let is_large = |is_hash, size| size > Some(if is_hash { HASH_FIELDS_MAX } else { VALUE_BYTES_MAX });
    for _ in wanted.extract_if(.., |(_, is_hash)| is_large(*is_hash, sizes.next())) {
        sink.send(Found::LeftOut(BEYOND_LIMITS.to_owned()));
    }
    let values = wanted.iter().map(|(key, is_hash)| (if *is_hash { "HGETALL" } else { "GET" }, *key));
    let values: Vec<Value> = ask(connection, values)?;
    let ttls: Vec<i64> = ask(connection, wanted.iter().map(|(key, _)| ("PTTL", *key)))?;
    for (((key, is_hash), value), ttl_ms) in wanted.into_iter().zip(values).zip(ttls) {
        let is_gone = matches!(ttl_ms, -2 | 0) || value == Value::Nil || value == Value::Array(Vec::new());
        if !is_gone {
            let line = |value| KeyLine::new(key.clone().into(), Some(value), u64::try_from(ttl_ms).ok(), 0).ok();
            let line = stored(value, is_hash)?.and_then(line);
            sink.send(line.map_or_else(|| Found::LeftOut(BEYOND_LIMITS.to_owned()), |line| Found::Key(0, line)));
        }
    }
    Ok(())
}

/// Sends commands with one key each, in a pipeline.
fn ask<'a, T: redis::FromRedisValue>(
    connection: &mut Connection,
    commands: impl Iterator<Item = (&'static str, &'a Vec<u8>)>,
) -> RedisResult<Vec<T>> {
    let mut pipeline = pipe();
    for (name, key) in commands {
        pipeline.cmd(name).arg(key);
    }
    if pipeline.is_empty() { Ok(Vec::new()) } else { pipeline.query(connection) }
}

/// The bytes to store, if the value fits.
fn stored(value: Value, is_hash: bool) -> RedisResult<Option<Bytes>> {
    if is_hash {
        let fields: std::collections::BTreeMap<Vec<u8>, Vec<u8>> = from_owned_redis_value(value)?;
        return Ok(hash::encode(&fields.iter().map(|(name, value)| (&name[..], &value[..])).collect()).ok());
    }
    let string: Vec<u8> = from_owned_redis_value(value)?;
    Ok((!hash::is_hash(&string)).then(|| string.into()))
}
