//! `watch`: prints changes of a key, of all keys with a prefix, or of the view, as they happen.

use super::cursor_file;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, Lines};
use bytes::Bytes;
use clap::Args;
use client::{Client, Cursor, Error, Watch, WatchEvent, WatchFrom, WatchStatus, WatchTarget, WatchUpdate};
use daemon::{Exit, Failure};
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};
use types::{Seq, View};

/// A watch that is killed repeats the changes of about this time.
const SAVE_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Prints one line per change: `set`, the key and the value, or `deleted` and the key, with tabs in \
                  between. Current values begin with `present`. With --output json, each line is an object, which has \
                  \"more\": true if the next line belongs to the same transaction. With --output raw, it is only the value.\n\n\
                  Every change is printed once. The changes of one key are in order; there is no order between keys.\n\n\
                  Changes are not kept for ever. If those after --from or --cursor are gone, the command fails with \
                  `compacted at …`. It also fails if the cursor is of another cluster or of other keys. Delete the \
                  file then, and start again with --with-current."
)]
pub(crate) struct WatchFlags {
    /// The key to watch.
    #[arg(required_unless_present_any = ["prefix", "view"])]
    key: Option<OsString>,
    /// Watch all keys that begin with this. An empty prefix stands for all keys.
    #[arg(long, conflicts_with = "key")]
    prefix: Option<OsString>,
    /// Watch the view instead of keys: a line for each change of nodes or partitions.
    #[arg(long, conflicts_with_all = ["key", "prefix", "from", "with_current", "cursor"])]
    view: bool,
    /// Begin with the changes after this version of the key.
    #[arg(long, value_name = "VERSION", requires = "key", conflicts_with_all = ["prefix", "with_current", "cursor"])]
    from: Option<u64>,
    /// Begin with the current values, followed by every change.
    #[arg(long)]
    with_current: bool,
    /// Save the position in this file every second, and continue from it the next time. `dhtctl list` writes such a file too.
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
    /// Stop after this many lines.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: WatchFlags) -> Result<Exit, Failure> {
    let client = globals.connect_for_keys(&flags.cluster).await?;
    if flags.view {
        return views(globals.output, &client, flags.limit).await;
    }
    let bytes = |text: OsString| Bytes::from(text.into_vec());
    let what = match (flags.key, flags.prefix) {
        (Some(key), _) => WatchTarget::Key(bytes(key)),
        (None, prefix) => WatchTarget::Prefix(prefix.map(bytes).unwrap_or_default()),
    };
    let saved = flags.cursor.as_deref().map(cursor_file::read).transpose()?.flatten();
    let from = match (&what, flags.from, saved) {
        (_, _, Some(cursor)) => WatchFrom::After(cursor),
        (WatchTarget::Key(key), Some(version), None) => {
            let partition = client.view().partition_of(key);
            WatchFrom::After(Cursor::at([(partition, Seq(version))]))
        }
        _ if flags.with_current => WatchFrom::Current,
        _ => WatchFrom::Now,
    };
    let cursor_path = flags.cursor.as_deref();
    let loads_again = matches!(&from, WatchFrom::After(cursor) if cursor.lacks_values());
    let watch = client.watch(what, from).map_err(|error| failure(error, cursor_path))?;
    if loads_again {
        output::note("the last run had not printed all current values; they follow again");
    }
    Printer { watch, format: globals.output, cursor_path, saved: None, loads_again }.run(flags.limit).await
}

/// Names the file that is in the way.
fn failure(mut error: Error, cursor_path: Option<&Path>) -> Failure {
    if let (Error::Compacted { message } | Error::Invalid(message), Some(path)) = (&mut error, cursor_path) {
        message.push_str(&format!(": delete {}, and give --with-current", path.display()));
    }
    to_failure(error)
}

struct Printer<'a> {
    watch: Watch,
    format: Format,
    cursor_path: Option<&'a Path>,
    saved: Option<Cursor>,
    /// Until it is set up, the watch restarts all partitions.
    loads_again: bool,
}

impl Printer<'_> {
    /// Call it only when all events that were taken are printed.
    fn save(&mut self) -> Result<(), Failure> {
        if let Some(path) = self.cursor_path.filter(|_| self.saved.as_ref() != Some(self.watch.cursor())) {
            cursor_file::write(path, self.saved.insert(self.watch.cursor().clone()))?;
        }
        Ok(())
    }

    async fn run(mut self, limit: Option<u64>) -> Result<Exit, Failure> {
        let (mut lines, mut printed, mut is_away) = (Lines::new(), 0, false);
        let (stop, mut saves) = (daemon::shutdown::requested(false), interval(SAVE_EVERY));
        saves.set_missed_tick_behavior(MissedTickBehavior::Delay);
        tokio::pin!(stop);
        self.save()?;
        while limit.is_none_or(|limit| printed < limit) {
            let update = tokio::select! {
                biased;
                _ = &mut stop => break,
                _ = saves.tick() => {
                    self.save()?;
                    continue;
                }
                update = self.watch.next_update() => update,
            };
            let event = match update {
                Ok(WatchUpdate::Event(event)) => event,
                Ok(WatchUpdate::Status(WatchStatus::Away { partition, .. })) if !is_away => {
                    is_away = true;
                    output::note(&format!("{partition} is away; its changes follow when it is back"));
                    continue;
                }
                Ok(WatchUpdate::Status(WatchStatus::Current)) if is_away => {
                    is_away = false;
                    output::note("all partitions are back");
                    continue;
                }
                Ok(_) => continue,
                Err(error) => return self.save().and(Err(failure(error, self.cursor_path))),
            };
            match &event {
                WatchEvent::Watching => {
                    self.save()?;
                    self.loads_again = false;
                    output::note("watching");
                }
                WatchEvent::Restarted { .. } if self.loads_again => {}
                WatchEvent::Restarted { partition } => {
                    output::note(&format!("changes of {partition} were lost; its current values follow"));
                }
                WatchEvent::Present { .. } | WatchEvent::Changed { .. } => printed += 1,
            }
            // Each change must appear at once.
            if let Some(line) = line(self.format, &event)
                && !(lines.line(&line)? && lines.flush()?)
            {
                // The cursor is after a line that was not read, so it is not saved.
                return Ok(Exit::Done);
            }
        }
        self.save().map(|()| Exit::Done)
    }
}

fn line(format: Format, event: &WatchEvent) -> Option<Vec<u8>> {
    let (word, key, value) = match event {
        WatchEvent::Watching => return None,
        _ if format == Format::Json => return Some(output::json_line(&client::json::watch_event(event)).into_bytes()),
        WatchEvent::Restarted { .. } => return None,
        WatchEvent::Present { key, value, .. } => ("present", key, Some(value)),
        WatchEvent::Changed { key, value: Some(value), .. } => ("set", key, Some(value)),
        WatchEvent::Changed { key, value: None, .. } => ("deleted", key, None),
    };
    if format == Format::Raw {
        return Some(value.map(|value| value.to_vec()).unwrap_or_default());
    }
    let value = value.map(|value| format!("\t{}", output::text_bytes(value))).unwrap_or_default();
    Some(format!("{word}\t{}{value}", output::text_bytes(key)).into_bytes())
}

async fn views(format: Format, client: &Client, limit: Option<u64>) -> Result<Exit, Failure> {
    let mut views = client.watch_views();
    let mut lines = Lines::new();
    let mut before = None;
    let mut printed = 0;
    while limit.is_none_or(|limit| printed < limit) {
        let view = views.next().await;
        if !lines.line(view_line(format, before.as_deref(), &view).as_bytes())? || !lines.flush()? {
            break;
        }
        before = Some(view);
        printed += 1;
    }
    Ok(Exit::Done)
}

fn view_line(format: Format, before: Option<&View>, view: &View) -> String {
    let alive = view.nodes.values().filter(|node| node.alive).count();
    let changed = match before {
        None => view.configurations.len(),
        Some(before) => view.changes_since(before).count(),
    };
    match format {
        Format::Json => {
            json!({ "epoch": view.epoch.0, "nodes": view.nodes.len(), "alive": alive, "partitions_changed": changed })
                .to_string()
        }
        Format::Raw => view.epoch.0.to_string(),
        Format::Table => format!(
            "{}: {}, {alive} alive, {} changed",
            view.epoch,
            output::counted(view.nodes.len(), "storage node"),
            output::counted(changed, "partition")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against changes that break scripts.
    #[test]
    fn each_format_has_one_line_per_event() {
        let set = WatchEvent::Changed {
            key: "k".into(),
            value: Some("v".into()),
            version: Seq(7),
            lifetime: None,
            expired: false,
            more: false,
        };
        let deleted = WatchEvent::Changed {
            key: "k".into(),
            value: None,
            version: Seq(8),
            lifetime: None,
            expired: false,
            more: true,
        };
        let present =
            WatchEvent::Present { key: "k".into(), value: vec![0xff].into(), version: Seq(6), lifetime: None };
        let text = |format, event: &WatchEvent| line(format, event).map(|line| String::from_utf8(line).unwrap());
        assert_eq!(text(Format::Table, &set).unwrap(), "set\tk\tv");
        assert_eq!(text(Format::Table, &deleted).unwrap(), "deleted\tk");
        assert_eq!(text(Format::Table, &present).unwrap(), "present\tk\tbase64:/w==");
        assert_eq!(text(Format::Json, &set).unwrap(), r#"{"event":"set","key":"k","value":"v","version":7}"#);
        assert_eq!(text(Format::Json, &deleted).unwrap(), r#"{"event":"deleted","key":"k","more":true,"version":8}"#);
        assert_eq!(text(Format::Table, &WatchEvent::Watching), None);
    }
}
