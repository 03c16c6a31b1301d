//! `docs/reference/configuration.md` is made from the help of the servers. `UPDATE_GOLDENFILES=1 cargo test -p e2e configuration_page`
//! writes it again.

use anyhow::{Result, ensure};
use e2e::playground::dhtctl;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;

const INTRODUCTION: &str = "# Configuration

<!-- Made from the help of the servers. tests/processes/e2e/tests/all/configuration_page.rs says how. -->

Each setting of a viewleader or storage node can be given in three ways. The first one that is there counts:

1. a flag: `--data-dir /data`
2. a variable: `DHT_DATA_DIR=/data`
3. a line in the file that `--config` names: `data_dir = \"/data\"`

[deploy/](../../deploy/README.md) has files to start from.
";
const ONLY_FLAGS: &str = "It has no file of settings, and a variable only where one is named. It also takes the options of all commands, such as
`--leaders`, `--token-file` and `--identity-dir`.";

/// Flags stand further left than their descriptions.
const FLAG_INDENT: &str = "      ";

#[derive(PartialEq)]
struct Setting {
    flag: String,
    default: String,
    variable: String,
    meaning: String,
}

/// Reads the help text of one setting: its flag, and the lines below.
fn setting(flag: &str, lines: &[&str]) -> Setting {
    let mut text = lines.join(" ");
    let (mut default, mut variable) = (String::new(), String::new());
    // Notes such as `[env: …]` and `[default: …]` come last.
    while let Some((before, note)) = text.strip_suffix(']').and_then(|text| text.rsplit_once('[')) {
        if let Some(value) = note.strip_prefix("default: ") {
            default = format!("`{value}`");
        } else if let Some((condition, value)) = note.strip_prefix("default ").and_then(|it| it.split_once(": ")) {
            default = format!("`{value}` {condition}");
        } else if let Some(name) = note.strip_prefix("env: ") {
            name.trim_end_matches('=').clone_into(&mut variable);
        }
        text = before.trim_end().to_owned();
    }
    let meaning = text.replace(" Possible values: - ", ": ").replace(" - ", "; ").replace('|', "\\|");
    Setting {
        flag: flag.to_owned(),
        default: if default.is_empty() { "–".to_owned() } else { default },
        variable,
        meaning,
    }
}

fn settings(server: &str) -> Result<Vec<Setting>> {
    // Variables would show their values in the help.
    let output = Command::new(dhtctl()).args([server, "--help"]).env_clear().output()?;
    let help = String::from_utf8(output.stdout)?;
    let mut lines = help.lines();
    ensure!(lines.any(|line| line == "Options:"), "{server} --help has no options: {help}");
    let mut found: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in lines.take_while(|line| !line.trim_start().starts_with("-h,")) {
        match (line.strip_prefix(FLAG_INDENT).filter(|line| line.starts_with("--")), found.last_mut()) {
            (Some(flag), _) => found.push((flag.split(' ').next().unwrap_or_default(), Vec::new())),
            (None, Some((_, text))) if !line.trim().is_empty() => text.push(line.trim()),
            _ => {}
        }
    }
    Ok(found.iter().map(|(flag, text)| setting(flag, text)).collect())
}

/// Guards against a reference that is wrong, because somebody has changed a setting.
#[test]
fn configuration_page_shows_all_settings() -> Result<()> {
    let mut page = INTRODUCTION.to_owned();
    let (viewleader, node) = (settings("viewleader")?, settings("storaged")?);
    let (shared, viewleader): (Vec<_>, Vec<_>) = viewleader.into_iter().partition(|setting| node.contains(setting));
    let node = node.into_iter().filter(|setting| !shared.contains(setting)).collect();
    for (title, settings) in [("Both servers", shared), ("Viewleader", viewleader), ("Storage node", node)] {
        writeln!(page, "\n## {title}\n\n| Setting | Default | Meaning |\n| --- | --- | --- |")?;
        for Setting { flag, default, meaning, .. } in settings {
            writeln!(page, "| `{}` | {default} | {meaning} |", flag.trim_start_matches("--").replace('-', "_"))?;
        }
    }
    for (command, title, folder, guide) in
        [("etcd", "Etcd front", "build", "etcd.md"), ("backup", "Archiver", "operate", "backups.md")]
    {
        writeln!(
            page,
            "\n## {title}\n\nThis is `dhtctl {command}`, and [{guide}](../{folder}/{guide}) is its guide.\n{ONLY_FLAGS}"
        )?;
        writeln!(page, "\n| Flag | Default | Meaning |\n| --- | --- | --- |")?;
        for Setting { flag, default, variable, meaning } in settings(command)? {
            let variable = if variable.is_empty() { variable } else { format!(", `{variable}`") };
            writeln!(page, "| `{flag}`{variable} | {default} | {meaning} |")?;
        }
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/configuration.md");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(path, page)?;
        return Ok(());
    }
    let written = std::fs::read_to_string(path)?;
    ensure!(
        written == page,
        "docs/reference/configuration.md is out of date: UPDATE_GOLDENFILES=1 cargo test -p e2e configuration_page"
    );
    Ok(())
}
