//! An operator who follows our advice on an encrypted cluster keeps her access, and so do her fronts.

use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::command;
use e2e::dhtctl_commands::exit_code::DENIED;
use e2e::{Playground, free_address};
use std::process::Stdio;

fn start(flags: &[&str]) -> Result<Playground> {
    let settings = [("DHT_SEGMENT_SIZE", "4MiB"), ("DHT_PARTITIONS", "4")];
    Playground::start(&[&["--leaders", "1", "--storage", "1"], flags].concat(), &settings)
}

/// All that a command prints. It runs in the playground's directory, which is also its home.
fn said(playground: &Playground, line: &str, variables: &[(&str, &str)]) -> Result<String> {
    let mut command = command(&playground.leaders()?, line);
    if line.contains("--context") {
        command.env_remove("DHT_LEADERS");
    }
    command.current_dir(playground.directory()).env("XDG_CONFIG_HOME", playground.directory());
    let output = command.envs(variables.iter().copied()).output()?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "dhtctl {line}: {said}");
    Ok(said.trim().to_owned())
}

fn add_root(playground: &Playground) -> Result<String> {
    let added = said(
        playground,
        "user add root --allow read,write,watch,lock,operate --output raw --identity-dir identity",
        &[],
    )?;
    Ok(added.lines().next().context("no token")?.to_owned())
}

fn fingerprint_in(text: &str) -> Result<&str> {
    text.split(|c: char| !c.is_ascii_hexdigit()).find(|word| word.len() == 64).context(text.to_owned())
}

#[test]
#[ignore = "slow"]
fn an_operator_with_a_token_replaces_the_authority() -> Result<()> {
    let playground = start(&["--secure"])?;
    let token = add_root(&playground)?;
    std::fs::write(playground.directory().join("token"), &token)?;
    said(&playground, &format!("context add prod --leaders {} --token-file token", playground.leaders()?[0]), &[])?;
    said(&playground, "context add copy --leaders 127.0.0.1:1 --token-file token", &[])?;

    let rotated = said(&playground, "cert rotate --token-file token", &[])?;
    ensure!(!token.ends_with(fingerprint_in(&rotated)?) && !rotated.contains("copy"), "{rotated}");
    said(&playground, "setr a 1 --token-file token", &[])?;
    let shown = said(&playground, "cert show --context prod", &[])?;
    ensure!(fingerprint_in(&shown)? == fingerprint_in(&rotated)?, "{shown}");

    let token = std::fs::read_to_string(playground.directory().join("token"))?;
    let rotated = said(&playground, "cert rotate", &[("DHT_TOKEN", &token)])?;
    let advice = rotated.split("run: ").nth(1).and_then(|rest| rest.lines().next()).context(rotated.clone())?;
    let mut shell = std::process::Command::new("sh");
    let token =
        shell.args(["-c", &format!("{advice}; echo $DHT_TOKEN")]).env("DHT_TOKEN", token.trim()).output()?.stdout;
    said(&playground, "getr a", &[("DHT_TOKEN", &String::from_utf8(token)?)]).map(drop)
}

#[test]
#[ignore = "slow"]
fn a_restore_says_how_the_old_tokens_work() -> Result<()> {
    let (old, backup) = (start(&["--secure"])?, tempfile::tempdir()?);
    let (token, backup) = (add_root(&old)?, backup.path().display());
    let (secret, _) = token.split_once('.').context("a token names the authority")?;
    said(&old, "setr a 1", &[("DHT_TOKEN", &token)])?;
    said(&old, &format!("backup {backup}"), &[("DHT_TOKEN", &token)])?;

    let encrypted = start(&["--secure"])?;
    let restored = said(&encrypted, &format!("restore {backup} --identity-dir identity"), &[])?;
    ensure!(!restored.contains("old tokens"), "{restored}");
    said(&encrypted, "getr a", &[("DHT_TOKEN", &format!("{secret}.{}", fingerprint_in(&restored)?))])?;

    // Release 0.3 doesn't note the authority.
    for is_of_release in [false, true] {
        if is_of_release {
            let path = format!("{backup}/backup.json");
            let mut manifest: serde_json::Value = serde_json::from_slice(&std::fs::read(&path)?)?;
            manifest["setup"].as_object_mut().and_then(|setup| setup.remove("authority")).context("no authority")?;
            std::fs::write(path, manifest.to_string())?;
        }
        let plain = start(&[])?;
        for flags in ["", "--dry-run", "--prefix a --yes"] {
            let line = format!("restore {backup} {flags}");
            e2e::dhtctl_commands::run_refused(&plain.leaders()?, line.trim(), DENIED, &["--allow-anyone"])?;
        }
        said(&plain, &format!("restore {backup} --keys-only --dry-run"), &[])?;
        ensure!(said(&plain, &format!("restore {backup} --allow-anyone"), &[])?.contains("dhtctl user remove anyone"));
        ensure!(said(&plain, "export", &[])?.contains(r#""key":"a""#));
        said(&plain, "user remove anyone", &[("DHT_TOKEN", secret)])?;
        ensure!(said(&plain, "getr a", &[]).is_err() && said(&plain, "getr a", &[("DHT_TOKEN", secret)])? == "1");
    }
    Ok(())
}

/// Guards against a front that tries for good with a token that will never work again.
#[test]
#[ignore = "slow"]
fn a_front_ends_when_its_token_no_longer_counts() -> Result<()> {
    let playground = start(&["--secure"])?;
    let (token, address) = (add_root(&playground)?, free_address()?);
    let mut front = command(&playground.leaders()?, &format!("etcd --listen {address} --exit-with-parent"));
    let mut front = front.env("DHT_TOKEN", &token).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let _keeps_it_running = front.stdin.take();
    crate::etcd::await_loaded(&address)?;
    said(&playground, "user token root --identity-dir identity", &[])?;
    e2e::playground::await_condition("the front ends", || Ok(front.try_wait()?.is_some()))?;
    let ended = front.wait_with_output()?;
    let log = String::from_utf8(ended.stderr)?;
    ensure!(ended.status.code() == Some(DENIED) && log.trim_end().ends_with("start it with a valid token"), "{log}");
    Ok(())
}
