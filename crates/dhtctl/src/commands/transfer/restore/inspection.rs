//! `restore --list` and `restore --check`. Neither needs a cluster.

use crate::commands::transfer::targets;
use crate::commands::transfer::terminal_operator::TerminalOperator;
use crate::terminal::output::{self, Format, counted};
use archive::{GAP_MS, Moment, time_text};
use daemon::{Exit, Failure};
use restore::{Backup, check_files};
use serde_json::{Value, json};

/// Points that follow each other and can be restored: the first, the last, and their number.
fn ranges(points: &[(Moment, bool)]) -> Vec<(u64, u64, usize)> {
    let runs = points.chunk_by(|(before, was_whole), (moment, is_whole)| {
        was_whole == is_whole && (before.time_ms..=before.time_ms + GAP_MS).contains(&moment.time_ms)
    });
    runs.filter(|run| run[0].1).map(|run| (run[0].0.time_ms, run[run.len() - 1].0.time_ms, run.len())).collect()
}

fn table(points: &[(Moment, bool)]) -> String {
    let row = |(first_ms, last_ms, count): (u64, u64, usize)| {
        vec![time_text(first_ms), time_text(last_ms), count.to_string()]
    };
    match ranges(points) {
        ranges if ranges.is_empty() => "no point can be restored".to_owned(),
        ranges => output::table(&["from", "to", "points"], &ranges.into_iter().map(row).collect::<Vec<_>>()),
    }
}

pub(super) async fn list(format: Format, backup: &Backup) -> Result<Exit, Failure> {
    let points: Vec<(Moment, bool)> = match backup {
        Backup::Files(_, manifest) => {
            manifest.time_ms().into_iter().map(|time_ms| (Moment::of_time(time_ms), true)).collect()
        }
        Backup::Archive(reader) => {
            let name = reader.name();
            let points = reader.restorable().await.map_err(|error| targets::failure(name, error))?;
            if let Some(findings) = reader.findings().text() {
                output::note(&format!("warning: {findings}"));
            }
            points
        }
    };
    let is_timeless = points.is_empty() && matches!(backup, Backup::Files(..));
    let times = || {
        points.iter().filter(|(_, is_whole)| *is_whole).map(|(moment, _)| time_text(moment.time_ms)).collect::<Vec<_>>()
    };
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
            let whole = points.iter().filter(|(_, is_whole)| *is_whole).count();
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
            let (objects, bytes) = reader.size();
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
