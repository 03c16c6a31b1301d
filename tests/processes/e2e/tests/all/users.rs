//! Users and their tokens, with `dhtctl` and real processes.

use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::exit_code::{DENIED, NOT_FOUND, USAGE};
use e2e::dhtctl_commands::{command, run, run_refused};
use e2e::{Playground, Role};
use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

/// How long a line of the audit log may take.
const LOG_MAX: Duration = Duration::from_secs(10);

/// Runs a command that must end with this exit code.
fn finish(mut command: Command, code: i32) -> Result<Output> {
    let output = command.output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(code), "{command:?}: {:?}, expected {code}: {errors}", output.status);
    Ok(output)
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Guards against a way past the permissions in any of the commands, against tokens that are lost or that others can read, and
/// against dead viewleaders that lock users out or let anonymous clients in.
#[test]
fn a_closed_cluster_serves_only_its_users() -> Result<()> {
    let playground = Playground::start(&[], e2e::FEW_PARTITIONS)?;
    close_and_use(&playground).with_context(|| playground.log_tails())
}

fn close_and_use(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    for key in ["app/x", "secret/x"] {
        run(&leaders, &format!("setr {key} old"), 0)?;
    }
    run_refused(&leaders, "user add root --allow read", DENIED, &["--allow operate"])?;
    let root = text(&run(&leaders, "user add root --allow read,write,watch,lock,operate --output raw", 0)?);
    run_refused(&leaders, "getr app/x", DENIED, &["DHT_TOKEN"])?;
    run_refused(&leaders, "user list", DENIED, &["DHT_TOKEN"])?;
    let as_user = |token: &str, line: &str, code| {
        let mut command = command(&leaders, line);
        command.env("DHT_TOKEN", token);
        finish(command, code)
    };
    let add = "user add ann --allow read,write,watch:app/ --allow lock:ann- --output raw";
    let ann = text(&as_user(&root, add, 0)?);
    for (line, code) in [
        ("getr app/x", 0),
        ("setr app/x new --if-value old", 0),
        ("scan --prefix app/", 0),
        ("lock ann-jobs -- true", 0),
        ("status", 0),
        ("getr secret/x", DENIED),
        ("setr secret/x new", DENIED),
        ("scan", DENIED),
        ("list app/", 0),
        ("list a --after app/ --before app0", DENIED),
        ("watch --prefix s", DENIED),
        ("lock jobs -- true", DENIED),
        ("node cordon n1", DENIED),
        ("user add eve --allow operate", DENIED),
    ] {
        as_user(&ann, line, code).with_context(|| format!("ann: {line}"))?;
    }
    as_user("rl_0123456789abcdef", "getr app/x", DENIED)?;
    as_user("short", "getr app/x", USAGE)?;

    // A context has the token, and knows where the cluster is.
    let configuration = tempfile::tempdir()?;
    let with_context = |line: &str| {
        let mut command = command(&[], line);
        command.env_remove("DHT_LEADERS").env("XDG_CONFIG_HOME", configuration.path());
        command
    };
    let line = format!("context add test --leaders {} --token-file -", leaders.join(","));
    let mut adding = with_context(&line).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    adding.stdin.take().context("stdin is piped")?.write_all(ann.as_bytes())?;
    ensure!(adding.wait()?.success(), "{line}");
    ensure!(text(&finish(with_context("getr app/x --output raw"), 0)?) == "new");
    finish(with_context("getr secret/x"), DENIED)?;
    // The token belongs to the context's cluster, not to every server that the user names.
    let mut elsewhere = with_context("getr app/x");
    elsewhere.env("DHT_LEADERS", leaders.join(","));
    finish(elsewhere, DENIED)?;

    for viewleader in playground.of(Role::Viewleader)? {
        playground.kill(&viewleader)?;
    }
    let node = vec![playground.of(Role::Storaged)?.remove(0).grpc];
    let at_node = |token: &str| {
        let mut command = command(&node, "getr app/x");
        command.env("DHT_TOKEN", token);
        command
    };
    finish(at_node(&ann), 0)?;
    finish(at_node(""), DENIED)?;
    Ok(())
}

/// Guards against a removed user who still gets in, against commands that are not in the audit log, and against tokens in it.
#[test]
#[ignore = "slow"]
fn removed_users_are_out_and_everything_is_logged() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], e2e::FEW_PARTITIONS)?;
    let leaders = playground.leaders()?;
    let root = text(&run(&leaders, "user add root --allow read,operate --output raw", 0)?);
    let as_user = |token: &str, line: &str, code| {
        let mut command = command(&leaders, line);
        command.env("DHT_TOKEN", token);
        finish(command, code)
    };
    let ann = text(&as_user(&root, "user add ann --allow read:x --output raw", 0)?);
    as_user(&ann, "getr x", NOT_FOUND)?;
    as_user(&ann, "getr secret", DENIED)?;
    as_user(&root, "user remove bob", NOT_FOUND)?;
    as_user(&root, "user remove ann", 0)?;
    // The command has waited until the storage node knew it.
    as_user(&ann, "getr x", DENIED)?;
    let new = text(&as_user(&root, "user token root --output raw", 0)?);
    as_user(&root, "getr x", DENIED)?;
    as_user(&new, "getr x", NOT_FOUND)?;
    // Requests don't wait for the log.
    let log = |role, last_words: &str| -> Result<String> {
        let path = playground.of(role)?.remove(0).data_dir.join("audit.jsonl");
        let begun = Instant::now();
        loop {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            if text.contains(last_words) {
                return Ok(text);
            }
            ensure!(begun.elapsed() < LOG_MAX, "{} lacks {last_words:?}: {text}", path.display());
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    let viewleader = log(Role::Viewleader, "new token for user root")?;
    let storage_node = log(Role::Storaged, "\"denied\"")?;
    for words in ["add user ann with read", "remove user ann"] {
        ensure!(
            viewleader.lines().any(|line| line.contains(words) && line.contains("127.0.0.1")),
            "{words}: {viewleader}"
        );
    }
    ensure!(![&root, &ann, &new].iter().any(|token| format!("{viewleader}{storage_node}").contains(token.as_str())));
    Ok(())
}
