//! How commands print their results: tables for people, JSON for programs, raw bytes for pipes.

pub(crate) use client::json::from_bytes as json_bytes;

use crate::terminal::waiting;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use comfy_table::{CellAlignment, Table, TableStyle};
use daemon::plain_text::{escape_controls, escape_json, escape_line};
use daemon::{Exit, Failure};
use serde_json::Value;
use std::io::{self, Write};
use std::time::Duration;
use types::{NodeId, PartitionId};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub(crate) enum Format {
    /// Text for people.
    #[default]
    Table,
    /// JSON for programs. Bytes that are not UTF-8 appear as {"base64": "…"}.
    Json,
    /// Only the result, for pipes.
    Raw,
}

/// Writes to stdout. It is not an error if the reader has gone, as with `| head`.
pub(crate) fn write(bytes: &[u8]) -> Result<(), Failure> {
    waiting::end();
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::new(Exit::Unavailable, format!("cannot write the result: {error}; check where stdout goes")))
        }
        _ => Ok(()),
    }
}

pub(crate) fn line(text: &str) -> Result<(), Failure> {
    write(format!("{text}\n").as_bytes())
}

/// A line for people. Names and errors in it come from servers and other clients.
pub(crate) fn text(text: &str) -> Result<(), Failure> {
    line(&escape_controls(text))
}

/// Buffered stdout for commands that print many lines. They end without an error when the reader has gone.
pub(crate) struct Lines {
    stdout: io::BufWriter<io::Stdout>,
}

impl Lines {
    pub(crate) fn new() -> Lines {
        waiting::end();
        Lines { stdout: io::BufWriter::with_capacity(64 << 10, io::stdout()) }
    }

    /// Returns `false` if the reader has gone.
    pub(crate) fn line(&mut self, text: &[u8]) -> Result<bool, Failure> {
        let written = self.stdout.write_all(text).and_then(|()| self.stdout.write_all(b"\n"));
        reader_is_there(written)
    }

    /// Returns `false` if the reader has gone.
    pub(crate) fn flush(&mut self) -> Result<bool, Failure> {
        reader_is_there(self.stdout.flush())
    }
}

fn reader_is_there(written: io::Result<()>) -> Result<bool, Failure> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => {
            Err(Failure::new(Exit::Unavailable, format!("cannot write the result: {error}; check where stdout goes")))
        }
    }
}

/// Prints a remark to stderr. It is not an error if stderr is closed.
pub(crate) fn note(text: &str) {
    waiting::end();
    let _closed = writeln!(io::stderr(), "{}", escape_controls(text));
}

/// For commands by which people judge the speed.
pub(crate) fn note_debug_build() {
    if cfg!(debug_assertions) {
        note(
            "this is a debug build, which is slow; for the fast one, run `cargo build --release` and use target/release/dhtctl",
        );
    }
}

pub(crate) fn write_json(value: &Value) -> Result<(), Failure> {
    line(&escape_json(&format!("{value:#}")))
}

/// JSON on one line.
pub(crate) fn json_line(value: &Value) -> String {
    escape_json(&value.to_string()).into_owned()
}

/// Bytes for people: as they are if they are printable, otherwise base64.
pub(crate) fn text_bytes(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if escape_controls(text) == text => text.to_owned(),
        _ => format!("base64:{}", BASE64_STANDARD.encode(bytes)),
    }
}

/// A value for people. A Redis hash appears as its fields.
pub(crate) fn text_value(value: &[u8]) -> String {
    let Ok(fields) = types::hash::decode(value) else { return text_bytes(value) };
    let word = |bytes| match text_bytes(bytes) {
        text if text.is_empty() || text.contains(|c: char| c.is_whitespace() || c == '"') => json_line(&text.into()),
        text => text,
    };
    fields
        .into_iter()
        .fold("hash:".to_owned(), |text, (name, value)| text + &format!(" {}={}", word(name), word(value)))
}

/// A table without lines. Numbers are aligned to the right.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    table.load_style(TableStyle::new()).force_no_tty();
    table.set_header(header.iter().copied());
    table.add_rows(rows.iter().map(|row| row.iter().map(|cell| escape_line(cell).into_owned())));
    for (index, column) in table.column_iter_mut().enumerate() {
        let numbers = rows.iter().filter_map(|row| row.get(index)).all(|cell| is_number(cell));
        column.set_padding((2, 0));
        column.set_cell_alignment(if numbers && !rows.is_empty() { CellAlignment::Right } else { CellAlignment::Left });
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

fn is_number(cell: &str) -> bool {
    cell.starts_with(|c: char| c.is_ascii_digit()) && !cell.contains(':') || cell == "–"
}

/// How many partitions a list names before it only counts the rest.
const PARTITIONS_NAMED_MAX: usize = 8;

/// Prints a result in the chosen format. `raw` has one entry per line.
pub(crate) fn print(
    format: Format,
    text: impl FnOnce() -> String,
    json: impl FnOnce() -> Value,
    raw: impl FnOnce() -> Vec<String>,
) -> Result<Exit, Failure> {
    match format {
        Format::Table => self::text(&text())?,
        Format::Json => write_json(&json())?,
        Format::Raw => raw().iter().try_for_each(|text| line(text))?,
    }
    Ok(Exit::Done)
}

/// `1 partition`, `3 partitions`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// With quotes, if a shell needs them.
pub(crate) fn shell_word(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "/._-+:,=".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// `3.0 MiB`.
pub(crate) fn bytes(count: u64) -> String {
    bytesize::ByteSize(count).to_string()
}

/// A duration in whole seconds: `1m 12s`, `3s`, `under 1s`.
pub(crate) fn whole_seconds(time: Duration) -> String {
    if time < Duration::from_secs(1) {
        return "under 1s".to_owned();
    }
    humantime::format_duration(Duration::from_secs(time.as_secs())).to_string()
}

/// `1m 12s 300ms`.
pub(crate) fn duration(time: Duration) -> String {
    humantime::format_duration(Duration::from_millis(time.as_millis() as u64)).to_string()
}

/// `p1, p2, p3 and 14 more`.
pub(crate) fn partition_list(partitions: &[PartitionId]) -> String {
    let names: Vec<String> = partitions.iter().take(PARTITIONS_NAMED_MAX).map(ToString::to_string).collect();
    let more = partitions.len().saturating_sub(PARTITIONS_NAMED_MAX);
    if more == 0 { names.join(", ") } else { format!("{} and {more} more", names.join(", ")) }
}

/// `n1, n2`, or `–` for an empty list.
pub(crate) fn node_list(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    if names.is_empty() { "–".to_owned() } else { names.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Guards against bytes that are changed by printing them, or that control the terminal.
    #[test]
    fn unprintable_bytes_become_base64() {
        assert_eq!(json_bytes("wörld".as_bytes()), json!("wörld"));
        assert_eq!(json_bytes(b""), json!(""));
        assert_eq!(json_bytes(&[0xff, 0x00]), json!({ "base64": "/wA=" }));
        assert_eq!(text_bytes(b"two\nlines"), "two\nlines");
        assert_eq!(text_bytes(b"\x1b[2J"), "base64:G1sySg==", "escape sequences must not reach a terminal");
    }

    #[test]
    fn columns_are_aligned() {
        let rows =
            [vec!["n1".into(), "127.0.0.1:38000".into(), "9".into()], vec!["n12".into(), "h:1".into(), "170".into()]];
        assert_eq!(
            table(&["node", "address", "keys"], &rows),
            "  node  address          keys\n  n1    127.0.0.1:38000     9\n  n12   h:1               170"
        );
    }

    /// Guards against names that fake rows of a table, or control the terminal.
    #[test]
    fn cells_stay_in_their_rows() {
        let rows = [vec!["n1\nn2".into(), "\x1b[31mred".into()]];
        assert_eq!(table(&["node", "zone"], &rows), "  node    zone\n  n1\\nn2  \\u{1b}[31mred");
    }

    #[test]
    fn long_lists_of_partitions_are_cut() {
        let list: Vec<PartitionId> = (0..11).map(PartitionId).collect();
        assert_eq!(partition_list(&list), "p0, p1, p2, p3, p4, p5, p6, p7 and 3 more");
        assert_eq!(partition_list(&list[..2]), "p0, p1");
    }
}
