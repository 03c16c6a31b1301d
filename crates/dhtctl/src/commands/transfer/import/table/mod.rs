//! CSV, TSV and the tables of Markdown, as spreadsheets save them and people type them.
//!
//! The row that names the [columns](Columns) of the keys and values also tells the delimiter. Without such a row, exactly one delimiter must
//! give two columns, and the first row must show that it is no header. A row in [doubt](doubts) is refused, unless a flag settles it.

mod columns;
mod doubts;
mod rows;

pub(super) use columns::Columns;

use super::choices::{Spaces, Totals};
use super::sink::{Found, Sink};
use bytes::Bytes;
use columns::word;
use doubts::LABEL_BYTES_MAX;
use restore::key_lines::{KeyLine, milliseconds};
use rows::{Row, Rows};
use std::io::Read;
use std::path::Path;

pub(super) const DELIMITERS: [u8; 4] = *b"\t;,|";
/// How much is looked at to find the layout.
pub(super) const HEAD_BYTES: usize = 64 << 10;
const HEAD_ROWS: usize = 30;
/// Without a header, the keys begin within this many rows.
const TITLE_ROWS: usize = 3;
/// A row that has only such cells is probably a header.
const USUAL_COLUMNS: [&str; 9] = ["key", "name", "value", "ttl", "ttl_ms", "description", "comment", "note", "notes"];
const UNKNOWN_LAYOUT: &str = "the format is not recognised; if it is a table, add a row that names the columns key and value, or \
                              choose its columns with --key-column and --value-column; dhtctl import --help lists all formats";

/// The first rows, as each delimiter splits them.
type Tables = [(u8, Vec<Row>); DELIMITERS.len()];

/// Whether the file is called `prices.csv` or `prices.tsv`.
pub(super) fn is_named(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("csv") || ending.eq_ignore_ascii_case("tsv"))
}

pub(super) fn read(text: impl Read, no_header: bool, columns: &Columns, sink: &Sink) -> Result<(), String> {
    let (head, text) =
        daemon::input::peek(text, HEAD_BYTES).map_err(|error| format!("can't read the input: {error}"))?;
    let mut tables = DELIMITERS.map(|delimiter| {
        let mut rows = Rows::new(&head[..], delimiter);
        (delimiter, std::iter::from_fn(|| rows.next().ok()?).take(HEAD_ROWS).collect())
    });
    let declared = declared_delimiter(&head);
    if let Some(delimiter) = declared {
        follow_declaration(&mut tables, delimiter);
    }
    let layout = if no_header { Layout::of_two_columns(&tables)? } else { Layout::find(&tables, columns, sink)? };
    sink.send(Found::Format(if layout.delimiter == b'\t' { "TSV" } else { "CSV" }));
    let (mut rows, mut header_line, mut is_drawn) = (Rows::new(text, layout.delimiter), None, false);
    while let Some(row) = rows.next()? {
        let follows_header = header_line.is_some_and(|line| row.line == line + 1);
        if declared.is_some() && row.line == 1 {
            continue;
        }
        if layout.is_header(&row) {
            header_line = Some(row.line);
        } else if layout.has_header && is_rule(&row, layout.delimiter, follows_header) {
            is_drawn = layout.delimiter == b'|';
        } else if row.line < layout.first_line {
            layout.skip_title(&row, sink)?;
        } else if layout.has_header && is_usual_header(&row, &layout.names) {
            let why = "it looks like the header of another table; import each table by itself";
            sink.key("line", row.line, Err(why.to_owned()))?;
        } else if sink.choices.totals != Some(Totals::Keep) && layout.may_be_totals(&row) {
            skip_totals(&row, sink)?;
        } else {
            sink.note_value(layout.cell(&row, layout.columns.value()));
            sink.key("line", row.line, layout.key_line(&row, is_drawn, sink.choices.spaces))?;
        }
    }
    sink.refuse_only_empty_values("check the column of the values")
}

/// Excel takes a first line such as `sep=;` for the name of the delimiter.
pub(super) fn declared_delimiter(head: &[u8]) -> Option<u8> {
    let line = head.split(|byte| b"\r\n".contains(byte)).next()?;
    let line = line.strip_prefix(b"\"").and_then(|line| line.strip_suffix(b"\"")).unwrap_or(line);
    let (delimiter, word) = line.split_last()?;
    (word.eq_ignore_ascii_case(b"sep=") && DELIMITERS.contains(delimiter)).then_some(*delimiter)
}

/// Drops the declaration. If its delimiter occurs in the table, no other one is considered.
fn follow_declaration(tables: &mut Tables, declared: u8) {
    for (_, rows) in tables.iter_mut() {
        rows.retain(|row| row.line > 1);
    }
    if tables.iter().any(|(delimiter, rows)| *delimiter == declared && rows.iter().any(|row| row.cells.len() > 1)) {
        tables.iter_mut().filter(|(delimiter, _)| *delimiter != declared).for_each(|(_, rows)| rows.clear());
    }
}

fn skip_totals(row: &Row, sink: &Sink) -> Result<(), String> {
    if sink.choices.totals == Some(Totals::Skip) {
        sink.remark(format!("line {} is skipped as totals", row.line));
        return Ok(());
    }
    let why =
        format!("`{:.80}` may be a row of totals; give --totals skip, or --totals keep if it is a key", row.text());
    sink.key("line", row.line, Err(why))
}

/// Whether the row names a key column and another one, and has only usual names or those of this table.
fn is_usual_header(row: &Row, own_names: &[String]) -> bool {
    let is_key = |cell: &[u8]| cell.len() <= LABEL_BYTES_MAX && ["key", "name"].contains(&word(cell).as_str());
    if !row.cells.iter().any(is_key) {
        return false;
    }
    let (names, filled) = (Columns::default().names(row), |cell: &&[u8]| !cell.trim_ascii().is_empty());
    let is_usual =
        |name: &String| name.is_empty() || USUAL_COLUMNS.contains(&name.as_str()) || own_names.contains(name);
    let named = names.iter().filter(|name| !name.is_empty()).count();
    named > 1 && (names == own_names || named == row.cells.iter().filter(filled).count() && names.iter().all(is_usual))
}

/// Whether the row is a line that Markdown or a database's shell draws.
fn is_rule(row: &Row, delimiter: u8, follows_header: bool) -> bool {
    let text = row.cells.as_slice();
    let dashes_min = match (delimiter, follows_header) {
        (b'|', true) => 1,
        (b'|', false) | (_, true) => 3,
        (_, false) => return false,
    };
    text.iter().all(|byte| b"-+: ".contains(byte)) && text.split(|byte| *byte == b'-').count() > dashes_min
}

struct Layout {
    delimiter: u8,
    has_header: bool,
    /// Of each column, in lower case.
    names: Vec<String>,
    columns: Columns,
    first_line: u64,
    /// The header has spaces after its delimiters, so those in other rows are no data either.
    is_padded: bool,
}

impl Layout {
    fn find(tables: &Tables, columns: &Columns, sink: &Sink) -> Result<Layout, String> {
        let rows = tables.iter().flat_map(|(delimiter, rows)| rows.iter().map(|row| (*delimiter, row)));
        let headers = rows.clone().filter_map(|(delimiter, row)| Layout::of_header(delimiter, row, columns));
        if let Some(layout) = headers.min_by_key(|layout| layout.first_line) {
            for (at, name) in layout.names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
                if ![columns.key(), columns.value(), "ttl", "ttl_ms"].contains(&name.as_str()) {
                    sink.remark(format!("the column `{name:.40}` is ignored"));
                } else if layout.column(name) != Some(at) {
                    return Err(format!("line {}: the column `{name}` is there twice; rename one", layout.first_line));
                }
            }
            return Ok(layout);
        }
        if columns.are_named() {
            return Err(columns.not_found(rows.map(|(_, row)| row)));
        }
        tables.iter().try_for_each(|(delimiter, rows)| refuse_incomplete_header(*delimiter, rows, sink))?;
        let layout = Layout::of_two_columns(tables)?;
        let table = tables.iter().find(|(delimiter, _)| *delimiter == layout.delimiter).map_or(&[][..], |it| &it.1);
        match &table[table.partition_point(|row| row.line < layout.first_line)..] {
            [first, later @ ..] if !sink.skips(first.line) && doubts::may_be_header(first, later) => Err(format!(
                "line {} may be a header or a title: `{:.80}`; give --from-line {} to skip it, or --no-header if it is data",
                first.line,
                first.text(),
                first.line + 1
            )),
            _ => Ok(layout),
        }
    }

    /// The cell in the column with this name. It is empty if the row is too short.
    fn cell<'a>(&self, row: &'a Row, name: &str) -> &'a [u8] {
        self.column(name).and_then(|at| row.cells.get(at)).unwrap_or_default()
    }

    fn may_be_totals(&self, row: &Row) -> bool {
        doubts::may_be_totals(row, self.cell(row, self.columns.key()), self.cell(row, self.columns.value()))
    }

    /// Sorting a file can put keys above its header.
    fn skip_title(&self, row: &Row, sink: &Sink) -> Result<(), String> {
        let is_filled = |name| !self.cell(row, name).trim_ascii().is_empty();
        // As in `Prices, March`.
        let is_prose = !self.is_padded && row.cells.iter().skip(1).any(|cell| cell.starts_with(b" "));
        if is_filled(self.columns.key()) && is_filled(self.columns.value()) && !is_prose {
            let why = format!(
                "it may be a title, or a key above the header; give --from-line {} to skip it, or move the header up",
                self.first_line
            );
            return sink.key("line", row.line, Err(why));
        }
        sink.remark(format!("line {} is skipped as a title", row.line));
        Ok(())
    }

    fn of_header(delimiter: u8, row: &Row, columns: &Columns) -> Option<Layout> {
        let is_padded = row.cells.iter().skip(1).all(|cell| cell.is_empty() || cell.starts_with(b" "));
        let is_padded = is_padded && row.cells.iter().any(|cell| cell.starts_with(b" "));
        let (names, first_line) = (columns.names(row), row.line);
        let layout = Layout { delimiter, has_header: true, names, columns: columns.clone(), first_line, is_padded };
        layout.column(columns.key()).and(layout.column(columns.value())).filter(|_| row.cells.len() > 1).map(|_| layout)
    }

    fn of_two_columns(tables: &Tables) -> Result<Layout, String> {
        let mut fitting = tables.iter().filter_map(|(delimiter, rows)| {
            let first = rows.iter().take(TITLE_ROWS).find(|row| row.cells.len() > 1)?;
            let has_two = rows.iter().all(|row| row.cells.iter().skip(2).all(<[u8]>::is_empty));
            let is_regular = rows.iter().rev().skip(1).all(|row| row.line < first.line || row.cells.len() > 1);
            (has_two && is_regular).then_some((*delimiter, first.line))
        });
        // A tab is rarely a part of a cell.
        let found = fitting.next().filter(|(delimiter, _)| *delimiter == b'\t' || fitting.next().is_none());
        let (delimiter, first_line) = found.ok_or(UNKNOWN_LAYOUT)?;
        Ok(Layout {
            delimiter,
            has_header: false,
            names: vec!["key".into(), "value".into()],
            columns: Columns::default(),
            first_line,
            is_padded: false,
        })
    }

    fn column(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|known| known == name)
    }

    /// Whether the row is this table's header, or repeats it.
    fn is_header(&self, row: &Row) -> bool {
        let key =
            self.column(self.columns.key()).filter(|_| self.has_header).and_then(|at| row.cells.get(at)).map(word);
        key.is_some_and(|key| key == self.columns.key() || key == "name") && self.columns.names(row) == self.names
    }

    fn key_line(&self, row: &Row, is_drawn: bool, spaces: Option<Spaces>) -> Result<KeyLine, String> {
        if row.cells.iter().skip(self.names.len()).any(|cell| !cell.trim_ascii().is_empty()) {
            let delimiter = char::from(self.delimiter);
            return Err(format!(
                "it has more cells than there are columns; put double quotes around a cell with {delimiter:?}"
            ));
        }
        let is_quoted_late =
            |cell: &[u8]| self.is_padded && cell.starts_with(b" \"") || cell.starts_with("\u{feff}\"".as_bytes());
        let Some(quoting) = row.quoting.as_ref().filter(|_| !row.cells.iter().any(is_quoted_late)) else {
            return Err(
                "a quote is not closed, or is not at the edge of its cell; write a quote in a cell as \"\"".to_owned()
            );
        };
        let cell = |name| {
            let Some((at, cell)) = self.column(name).and_then(|at| Some((at, row.cells.get(at)?))) else {
                return Ok(None);
            };
            let text = std::str::from_utf8(cell).map_err(|_| "a cell is not text")?;
            // Files that were joined have several byte order marks.
            let text = text.strip_prefix('\u{feff}').filter(|_| at == 0).unwrap_or(text);
            let trims = spaces.map_or(self.is_padded || is_drawn, |spaces| spaces == Spaces::Trim);
            let text = if trims { text.trim() } else { text };
            let is_marked = |mark: &str| text.strip_prefix(mark).is_some_and(|rest| rest.ends_with(mark));
            match is_drawn && (is_marked("`") || is_marked("**") || text.ends_with('\\')) {
                true => Err("a cell has Markdown's marks or escapes; remove them, or save the table as CSV"),
                false => Ok(Some(text)),
            }
        };
        let (key, value) = (self.columns.key(), self.columns.value());
        let ttl = |name| if [key, value].contains(&name) { Ok(None) } else { cell(name) };
        let ttl_ms = match (ttl("ttl_ms")?.unwrap_or("").trim(), ttl("ttl")?.unwrap_or("").trim()) {
            ("", "") => Ok(None),
            (ttl_ms, "") => milliseconds(ttl_ms).map(Some),
            ("", ttl) => {
                daemon::settings::duration(ttl).map(|ttl| Some(ttl.as_millis().try_into().unwrap_or(u64::MAX)))
            }
            _ => Err("give ttl or ttl_ms, not both".to_owned()),
        };
        let ttl_ms = ttl_ms.map_err(|why| format!("the TTL is not understood: {why}"))?;
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let data = |name| match cell(name)? {
            Some(text)
                if spaces.is_none() && text.trim() != text && !self.column(name).is_some_and(|at| quoting[at]) =>
            {
                Err(format!("`{text:.80}` begins or ends with a space; give --spaces trim or --spaces keep"))
            }
            text => Ok(text.map(bytes)),
        };
        KeyLine::new(data(key)?.unwrap_or_default(), data(value)?, ttl_ms, 0)
    }
}

/// A user who skips the header with `--from-line` has seen it.
fn refuse_incomplete_header(delimiter: u8, rows: &[Row], sink: &Sink) -> Result<(), String> {
    for (at, row) in rows.iter().enumerate().take(TITLE_ROWS).filter(|(_, row)| row.cells.len() > 1) {
        let has = |name| row.cells.iter().any(|cell| word(cell) == name);
        let is_underlined = rows.get(at + 1).is_some_and(|next| is_rule(next, delimiter, true));
        if (has("key") || has("value") || is_underlined || is_usual_header(row, &[])) && !sink.skips(row.line) {
            return Err(format!(
                "line {} looks like a header, but doesn't name both columns key and value: `{:.80}`; choose the \
                 columns with --key-column and --value-column, or give --no-header if the line is data",
                row.line,
                row.text()
            ));
        }
        // A title has one cell, and may be followed by the header.
        if row.cells.iter().filter(|cell| !cell.is_empty()).count() > 1 {
            break;
        }
    }
    Ok(())
}
