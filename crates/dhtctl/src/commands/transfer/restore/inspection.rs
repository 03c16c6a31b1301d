//! `restore --list` and `restore --check`. Neither needs a cluster.

use crate::commands::transfer::targets;
use crate::commands::transfer::terminal_operator::TerminalOperator;
use crate::terminal::output::{self, Format, counted};
use archive::{GAP_MS, Moment, Reader, time_text};
use daemon::{Exit, Failure};
use restore::Backup;
use serde_json::{Value, json};

/// Points that follow each other without a gap, and can all be restored.
struct PointRange {
    first_ms: u64,
    last_ms: u64,
    count: usize,
}

/// `points` says for each point whether it can be restored.
fn ranges(points: &[(Moment, bool)]) -> Vec<PointRange> {
    let runs = points.chunk_by(|(before, was_whole), (moment, is_whole)| {
        was_whole == is_whole && (before.time_ms..=before.time_ms + GAP_MS).contains(&moment.time_ms)
    });
    let mut ranges = Vec::new();
    for run in runs {
        let (first, is_whole) = run[0];
        let (last, _) = run[run.len() - 1];
        if is_whole {
            ranges.push(PointRange { first_ms: first.time_ms, last_ms: last.time_ms, count: run.len() });
        }
    }
    ranges
}

fn table(ranges: &[PointRange]) -> String {
    if ranges.is_empty() {
        return "no point can be restored".to_owned();
    }
    let row = |range: &PointRange| vec![time_text(range.first_ms), time_text(range.last_ms), range.count.to_string()];
    let rows: Vec<Vec<String>> = ranges.iter().map(row).collect();
    output::table(&["from", "to", "points"], &rows)
}

fn range_json(range: &PointRange) -> Value {
    json!({ "from": time_text(range.first_ms), "to": time_text(range.last_ms), "points": range.count })
}

async fn warn_of_clones(reader: &Reader) -> Result<(), Failure> {
    for time in reader.times_of_two_clusters().await.map_err(|error| targets::failure(reader.name(), error))? {
        output::note(&format!("warning: {time}"));
    }
    Ok(())
}

pub(super) async fn list(format: Format, backup: &Backup) -> Result<Exit, Failure> {
    let points: Vec<(Moment, bool)> = match backup {
        Backup::Files(files) => match files.manifest.time_ms() {
            Some(time_ms) => vec![(Moment::of_time(time_ms), true)],
            None => Vec::new(),
        },
        Backup::Archive(reader) => {
            let name = reader.name();
            let points = reader.restorable().await.map_err(|error| targets::failure(name, error))?;
            if let Some(findings) = reader.findings().text() {
                output::note(&format!("warning: {findings}"));
            }
            warn_of_clones(reader).await?;
            points
        }
    };
    let is_timeless = points.is_empty() && matches!(backup, Backup::Files(..));
    let ranges = ranges(&points);
    let times = || -> Vec<String> {
        let whole_points = points.iter().filter(|(_, is_whole)| *is_whole);
        whole_points.map(|(moment, _)| time_text(moment.time_ms)).collect()
    };
    output::print(
        format,
        || if is_timeless { "it has one point, and doesn't tell its time".to_owned() } else { table(&ranges) },
        || json!({ "ranges": ranges.iter().map(range_json).collect::<Vec<Value>>(), "points": times() }),
        times,
    )
}

/// What `--check` says about an undamaged backup.
struct Summary {
    text: String,
    fields: Value,
    bytes: u64,
}

async fn check_archive(reader: &Reader) -> Result<Summary, Failure> {
    let name = reader.name();
    let failed = |error| targets::failure(name, error);
    let findings = reader.check().await.map_err(failed)?;
    let points = reader.restorable().await.map_err(failed)?;
    warn_of_clones(reader).await?;
    let whole_count = points.iter().filter(|(_, is_whole)| *is_whole).count();
    let whole_points = counted(whole_count, "point");
    // An object may have become unreadable since it was checked.
    let problem = match findings.text().or_else(|| reader.findings().text()) {
        Some(text) => Some(text),
        None if whole_count < points.len() => Some("an old object is missing".to_owned()),
        None if points.is_empty() => Some("its first copy is unfinished".to_owned()),
        None => None,
    };
    if let Some(why) = problem {
        let mut message = format!("{name}: {why}; {whole_points} can be restored");
        if let Some(range) = ranges(&points).last() {
            message += &format!(", the last at {}", time_text(range.last_ms));
        }
        message += match points.last() {
            Some((_, true)) => {
                "; new points are not affected, and an archiver deletes such objects once their points have expired"
            }
            _ => {
                "; start or restart `dhtctl backup --follow`, which then copies those keys again, or make a new backup"
            }
        };
        return Err(Failure::unavailable(message));
    }
    let (objects, bytes) = reader.size();
    Ok(Summary {
        text: format!("{whole_points} in {}", counted(objects, "object")),
        fields: json!({ "points": whole_count, "objects": objects }),
        bytes,
    })
}

pub(super) async fn check(format: Format, backup: &Backup) -> Result<Exit, Failure> {
    let Summary { text, mut fields, bytes } = match backup {
        Backup::Files(files) => {
            files.check(&TerminalOperator::default()).await.map_err(targets::restore_failure)?;
            let manifest = &files.manifest;
            let partitions = manifest.partitions.len();
            Summary {
                text: format!("{partitions} partitions"),
                fields: json!({ "partitions": partitions }),
                bytes: manifest.bytes(),
            }
        }
        Backup::Archive(reader) => check_archive(reader).await?,
    };
    fields["bytes"] = bytes.into();
    output::print(
        format,
        || format!("the backup is complete and undamaged: {text}"),
        || fields,
        || vec![bytes.to_string()],
    )
}
