//! Reads the strings and hashes of a running Redis. It changes nothing there.

use super::sink::{Found, Sink};
use bytes::Bytes;
use daemon::{Exit, Failure};
use dispatcher::Database;
use redis::{Connection, IntoConnectionInfo, RedisResult, Value, cmd, from_owned_redis_value, from_redis_value, pipe};
use restore::key_lines::KeyLine;
use std::time::Duration;
use types::hash;
use types::limits::{HASH_FIELDS_MAX, VALUE_BYTES_MAX};

/// Keys that are read together.
const BATCH_KEYS: usize = 64;
const BEYOND_LIMITS: &str =
    "beyond our limits: a name has 1 to 1,024 bytes, a string 1 MiB, a hash 10,000 fields and 512 KiB";
const EXPIRING_FIELDS: &str = "of the type hash whose fields have TTLs of their own, which HPERSIST removes";

type Fields = std::collections::BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn read(url: &str, timeout: Duration, sink: &Sink) -> Result<(), Failure> {
    // The URL may have a password, so no error repeats it.
    let invalid = |error| Failure::usage(format!("--from: {error}; write it as redis://HOST:PORT"));
    let mut server = url.trim().into_connection_info().map_err(invalid)?;
    server.redis.password = server.redis.password.or_else(|| std::env::var("REDISCLI_AUTH").ok());
    let (address, number) = (server.addr.to_string(), server.redis.db);
    let database = Database::new(number).ok_or_else(|| {
        Failure::usage(format!(
            "--from: the databases here are 0 to 15; move the keys of {number} into one of those first"
        ))
    })?;
    if number != 0 {
        let stored = database.key("NAME".into());
        sink.remark(format!(
            "the keys go into database {number}; other protocols see them as {}",
            stored.escape_ascii()
        ));
    }
    let names_database = url.trim().rsplit_once('/').is_some_and(|(_, last)| last.parse() == Ok(number));
    let copy = || {
        let mut connection = redis::Client::open(server)?.get_connection_with_timeout(timeout)?;
        connection.set_read_timeout(Some(timeout))?;
        sink.send(Found::Format("Redis"));
        // Not every user may ask for this.
        let info = cmd("INFO").query::<String>(&mut connection).unwrap_or_default();
        note_other_keys(&info, number, names_database, sink);
        let mut cursor = 0;
        loop {
            let (next, keys): (u64, Vec<Vec<u8>>) =
                cmd("SCAN").arg(cursor).arg("COUNT").arg(1000).query(&mut connection)?;
            keys.chunks(BATCH_KEYS).try_for_each(|keys| read_keys(&mut connection, database, keys, sink))?;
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

/// A URL that names its database asks for no other.
fn note_other_keys(info: &str, database: i64, names_database: bool, sink: &Sink) {
    if info.contains("cluster_enabled:1") {
        sink.gap("the other nodes of this Redis cluster: import from each of its primaries");
    }
    let databases = info.lines().filter_map(|line| line.strip_prefix("db")?.split_once(":keys="));
    for (other, _) in databases.filter(|(number, _)| number.parse() != Ok(database)) {
        if names_database {
            sink.remark(format!("database {other} also has keys; a URL that ends in /{other} imports them"));
        } else {
            sink.gap(format!("database {other}: import each database with a URL that ends in /{database} or /{other}"));
        }
    }
}

fn read_keys(connection: &mut Connection, database: Database, keys: &[Vec<u8>], sink: &Sink) -> RedisResult<()> {
    let kinds: Vec<String> = ask(connection, keys.iter().map(|key| ("TYPE", key)))?;
    let mut wanted = Vec::new();
    for (key, kind) in keys.iter().zip(kinds) {
        match kind.as_str() {
            // It would overwrite a key of another database.
            _ if Database::split(&database.key(key.clone().into())).0 != database => {
                sink.lose_key(format!("that begin with {}", Database::RESERVED_PREFIX));
            }
            "string" | "hash" => wanted.push((key, kind == "hash")),
            "none" => {}
            other => sink.lose_key(format!("of the type {other:.40}")),
        }
    }
    // A value of Redis can have 512 MiB.
    let sizes = wanted.iter().map(|(key, is_hash)| (if *is_hash { "HLEN" } else { "STRLEN" }, *key));
    let mut sizes = ask::<usize>(connection, sizes)?.into_iter();
    let is_large = |is_hash, size| size > Some(if is_hash { HASH_FIELDS_MAX } else { VALUE_BYTES_MAX });
    for _ in wanted.extract_if(.., |(_, is_hash)| is_large(*is_hash, sizes.next())) {
        sink.lose_key(BEYOND_LIMITS);
    }
    let values = wanted.iter().map(|(key, is_hash)| (if *is_hash { "HGETALL" } else { "GET" }, *key));
    let values: Vec<Value> = ask(connection, values)?;
    let ttls: Vec<i64> = ask(connection, wanted.iter().map(|(key, _)| ("PTTL", *key)))?;
    let hashes = wanted.iter().zip(&values).filter(|((_, is_hash), _)| *is_hash);
    let expiring = with_expiring_fields(connection, hashes.map(|((key, _), fields)| (*key, fields)), sink)?;
    for (((key, is_hash), value), ttl_ms) in wanted.into_iter().zip(values).zip(ttls) {
        let is_gone = matches!(ttl_ms, -2 | 0) || value == Value::Nil || value == Value::Array(Vec::new());
        if expiring.contains(&key) {
            sink.lose_key(EXPIRING_FIELDS);
        } else if !is_gone {
            let (key, ttl_ms) = (database.key(key.clone().into()), u64::try_from(ttl_ms).ok());
            match stored(value, is_hash)?.and_then(|value| KeyLine::new(key, Some(value), ttl_ms, 0).ok()) {
                Some(line) => sink.send(Found::Key { unit: None, number: 0, line }),
                None => sink.lose_key(BEYOND_LIMITS),
            }
        }
    }
    Ok(())
}

/// The hashes in which a field has a TTL of its own. Each comes with its answer to `HGETALL`.
fn with_expiring_fields<'a, 'b>(
    connection: &mut Connection,
    hashes: impl Iterator<Item = (&'a Vec<u8>, &'b Value)>,
    sink: &Sink,
) -> RedisResult<Vec<&'a Vec<u8>>> {
    let (mut pipeline, mut keys) = (pipe(), Vec::new());
    for (key, fields) in hashes {
        let names: Vec<Vec<u8>> = from_redis_value::<Fields>(fields)?.into_keys().collect();
        if !names.is_empty() {
            pipeline.cmd("HPTTL").arg(key).arg("FIELDS").arg(names.len()).arg(names);
            keys.push(key);
        }
    }
    let ttls: Vec<Vec<i64>> = match if keys.is_empty() { Ok(Vec::new()) } else { pipeline.query(connection) } {
        // Before Redis 7.4, fields have no TTLs.
        Err(error) if error.detail().is_some_and(|why| why.starts_with("unknown command")) => Vec::new(),
        Err(error) if error.code() == Some("NOPERM") => {
            sink.gap("any TTLs of fields, because this user may not use HPTTL");
            Vec::new()
        }
        ttls => ttls?,
    };
    Ok(keys.into_iter().zip(ttls).filter(|(_, ttls)| ttls.iter().any(|ttl| *ttl >= 0)).map(|(key, _)| key).collect())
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
        let fields: Fields = from_owned_redis_value(value)?;
        return Ok(hash::encode(&fields.iter().map(|(name, value)| (&name[..], &value[..])).collect()).ok());
    }
    let string: Vec<u8> = from_owned_redis_value(value)?;
    Ok((!hash::is_hash(&string)).then(|| string.into()))
}
