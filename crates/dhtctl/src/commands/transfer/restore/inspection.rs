//! `restore --list` and `restore --check`. Neither needs a cluster.

use crate::commands::transfer::targets;
use crate::commands::transfer::terminal_operator::TerminalOperator;
use archive::time_text;
use restore::{Backup, check_files};
const GAP_MS: u64 = 120_000;
use crate::terminal::output::{self, Format, counted};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Points that follow each other and can be restored: the first, the last, and their number.
fn ranges(points: &BTreeMap<u64, bool>) -> Vec<(u64, u64, usize)> {
    let points = Vec::from_iter(points);
    let runs = points.chunk_by(|(before_ms, was_whole), (time_ms, is_whole)| {
        was_whole == is_whole && *time_ms - *before_ms <= GAP_MS
    });
    runs.filter(|run| *run[0].1).map(|run| (*run[0].0, *run[run.len() - 1].0, run.len())).collect()
}

fn table(points: &BTreeMap<u64, bool>) -> String {
    let row = |(first_ms, last_ms, count): (u64, u64, usize)| {
        vec![time_text(first_ms), time_text(last_ms), count.to_string()]
    };
    match ranges(points) {
        ranges if ranges.is_empty() => "no point can be restored".to_owned(),
        ranges => output::table(&["from", "to", "points"], &ranges.into_iter().map(row).collect::<Vec<_>>()),
    }
}

pub(super) async fn list(format: Format, backup: &Backup) -> Result<Exit, Failure> {
    let points = match backup {
        Backup::Files(_, manifest) => manifest.time_ms().into_iter().map(|time_ms| (time_ms, true)).collect(),
        Backup::Archive(reader) => {
            let name = reader.name();
            let points = reader.restorable().await.map_err(|error| targets::failure(name, error))?;
            reader.findings().await.text().iter().for_each(|findings| output::note(&format!("warning: {findings}")));
            points
        }
    };
    let is_timeless = points.is_empty() && matches!(backup, Backup::Files(..));
    let times =
        || points.iter().filter(|(_, is_whole)| **is_whole).map(|(time_ms, _)| time_text(*time_ms)).collect::<Vec<_>>();
    let range =
        |(first_ms, last_ms, count)| json!({ "from": time_text(first_ms), "to": time_text(last_ms), "points": count });
    output::print(
        format,
        || if is_timeless { "it has one point, and doesn't tell its time".to_owned() } else { table(&points) },
        || json!({ "ranges": ranges(&points).into_iter().map(range).collect::<Vec<Value>>(), "points": times() }),
        times,
    )
}

pub(super) async fn check(format: Format, backup: &Backup) -> Result<Exit, Failure> {
    let (text, mut fields, bytes) = match backup {
        Backup::Files(directory, manifest) => {
            check_files(directory, manifest, &TerminalOperator::default()).await?;
            let partitions = manifest.partitions.len();
            (format!("{partitions} partitions"), json!({ "partitions": partitions }), manifest.bytes())
        }
        Backup::Archive(reader) => {
            let name = reader.name();
            let failed = |error| targets::failure(name, error);
            let (findings, points) =
                (reader.check().await.map_err(failed)?, reader.restorable().await.map_err(failed)?);
            let whole = points.values().filter(|is_whole| **is_whole).count();
            let lack = (whole < points.len()).then(|| "an old object is missing".to_owned());
            if let Some(why) =
                findings.text().or(lack).or(points.is_empty().then(|| "its first copy is unfinished".to_owned()))
            {
                let left =
                    ranges(&points).last().map(|(_, last_ms, _)| format!(", the last at {}", time_text(*last_ms)));
                return Err(Failure::unavailable(format!(
                    "{name}: {why}; {} can be restored{}",
                    counted(whole, "point"),
                    left.unwrap_or_default()
                )));
            }
            let (objects, bytes) = reader.size().await;
            (
                format!("{} in {}", counted(whole, "point"), counted(objects, "object")),
                json!({ "points": whole, "objects": objects }),
                bytes,
            )
        }
    };
    fields["bytes"] = bytes.into();
    output::print(
        format,
        || format!("the backup is complete and undamaged: {text}"),
        || fields,
        || vec![bytes.to_string()],
    )
}
