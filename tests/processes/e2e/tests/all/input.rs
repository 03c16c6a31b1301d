//! What people type and save is understood as they meant it, or refused with the cause.

use anyhow::Result;
use e2e::dhtctl_commands::exit_code::{NOT_FOUND, USAGE};
use e2e::dhtctl_commands::{command, feed, json, run, run_refused};
use e2e::http_client::ask;
use e2e::playground::await_condition;
use e2e::{Playground, Role};
use std::process::Stdio;

pub(crate) fn small_playground() -> Result<Playground> {
    Playground::start(&["--leaders", "1", "--storage", "1"], &[("DHT_SEGMENT_SIZE", "4MiB"), ("DHT_PARTITIONS", "16")])
}

pub(crate) fn value(leaders: &[String], key: &str) -> Result<String> {
    Ok(String::from_utf8(run(leaders, &format!("getr {key} --output raw"), 0)?.stdout)?)
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn transactions_and_batches_do_what_they_say() -> Result<()> {
    let playground = small_playground()?;
    let leaders = &playground.leaders()?;
    feed(leaders, "txn -", "\u{feff}set alice 10\r\nPUT bob \"10\\n\"\rsetr order x ttl 1h", 0)?;
    assert!(feed(leaders, "txn -", "incr alice -5\nincr bob 5\n", USAGE)?.contains("\"bob\""));
    assert_eq!(value(leaders, "alice")?, "10");
    let late_condition = "if a present\nset a 1\nelse\nif b present\nset b 1\n";
    assert!(feed(leaders, "txn -", late_condition, USAGE)?.contains("conditions come first"));
    run(leaders, "getr b", NOT_FOUND)?;
    feed(leaders, "txn -", r#"{"then":[{"set":"a","value":5,"ttl_ms":600000},{"set":"b","value":{"z":1,"a":2}}]}"#, 0)?;
    assert_eq!([value(leaders, "a")?, value(leaders, "b")?], ["5", r#"{"a":2,"z":1}"#]);
    assert!(json(leaders, "ttl a")?["ttl_ms"].is_u64());

    assert!(feed(leaders, "batch -", "delete order #7\n", USAGE)?.contains("double quotes"));
    assert!(json(leaders, "ttl order")?["ttl_ms"].is_u64());
    assert!(feed(leaders, "batch -", "put a 'x'\n", USAGE)?.contains("double quotes"));
    for (text, expected) in [("SET a 1".into(), "1"), ("\u{feff}put a 2\r\n".into(), "2"), (utf16("put a ë\r\n"), "ë")]
    {
        feed(leaders, "batch -", text, 0)?;
        assert_eq!(value(leaders, "a")?, expected);
    }
    for bytes in [&b"a=1\r\nb=2\r\n"[..], b"\xff\xfea\0", b"two\nlines\n"] {
        feed(leaders, "setr c -", bytes, 0)?;
        assert_eq!(run(leaders, "getr c", 0)?.stdout, bytes);
    }
    assert!(feed(leaders, "setr cold -5 --ttl 5M", "", USAGE)?.contains("months"));
    run(leaders, "setr cold -5 --ttl 5m", 0)?;
    assert_eq!(run(leaders, "getr cold", 0)?.stdout, b"-5\n");
    for endless in ["batch /dev/zero", "--config /dev/zero status", "status --token-file /dev/zero"] {
        run_refused(leaders, endless, USAGE, &["limit"])?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_words_of_other_stores_work() -> Result<()> {
    let playground = small_playground()?;
    let said = |line: &str| feed(&playground.leaders()?, line, "", 0);
    ["put user/ann 1", "put user/bob 2", "put other 3", "del user/bob"]
        .iter()
        .try_for_each(|line| said(line).map(drop))?;
    assert_eq!([said("ls user/")?, said("ls")?], ["user/ann\n", "other\nuser/ann\n"]);
    assert_eq!(said("version")?, said("--version")?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn http_stores_what_was_sent_or_nothing() -> Result<()> {
    let playground = small_playground()?;
    let (leaders, node) = (&playground.leaders()?, playground.of(Role::Storaged)?.remove(0).http);
    let with_lease = format!(r#"{{"value":"l","lease":{}}}"#, json(leaders, "lease grant 1h")?["lease"]);
    for (body, status, stored) in [
        ("\u{feff}{\"value\":\"1\"}", 201, &b"1"[..]),
        (r#"{"value":"x","lease":9999}"#, 400, b"1"),
        (r#"{"value":"x","if_value":null}"#, 400, b"1"),
        (r#"{"value":"x","if_version":null}"#, 400, b"1"),
        (r#"{"value":"x","fence":"jobs:77"}"#, 403, b"1"),
        (
            r#"{"value": [94.52706955539223, 12345678901234567890123, 19.90]}"#,
            200,
            b"[94.52706955539223,12345678901234567890123,19.90]",
        ),
        (r#"{"value":{"base64":"/wE="}}"#, 200, b"\xff\x01"),
        (r#"{"value":"{\"base64\":\"/wA=\"}"}"#, 200, br#"{"base64":"/wA="}"#),
        (r#"{"value":"/wA=","encoding":"base64"}"#, 200, b"\xff\0"),
        (&with_lease, 200, b"l"),
    ] {
        let answer = ask(&node, "PUT", "/kvs/keys/user/ann", &[], body).await?;
        assert_eq!(answer.status, status, "{body}: {answer:?}");
        assert_eq!(run(leaders, "getr user/ann --output raw", 0)?.stdout, stored, "{body}");
    }
    assert_eq!(ask(&node, "GET", "/kvs/keys/user%2Fann", &[], "").await?.json()?["value"], "l");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_node_joins_with_settings_from_windows() -> Result<()> {
    let playground = small_playground()?;
    let (leaders, home) = (&playground.leaders()?, tempfile::tempdir()?);
    let address = &leaders[0];
    let settings =
        format!("log = \"warning\"\r\ndata_dir = \"~/data\"\r\nleaders = \"http://{address}, {address}\"\r\n");
    std::fs::write(home.path().join("node.toml"), utf16(&settings))?;
    let line = "storaged --config=~/node.toml --listen 127.0.0.1:0 --http 127.0.0.1:0 --insecure --exit-with-parent";
    let mut node = command(leaders, line);
    let node =
        node.env_remove("DHT_LEADERS").env("HOME", home.path()).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    await_condition("the node has joined", || Ok(json(leaders, "nodes")?[1].is_object()))?;
    let log = String::from_utf8(node.wait_with_output()?.stderr)?;
    assert!(log.contains("WARN") && !log.contains("INFO"), "{log}");
    assert!(home.path().join("data").is_dir());
    run_refused(leaders, "storaged --log verbose", USAGE, &["`verbose`", "warn"])
}
