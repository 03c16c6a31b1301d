//! Recognises the rows of a table that may be no keys: a header with unknown names, and totals.

use super::columns::word;
use super::rows::Row;

/// What spreadsheets call a row of totals, in the form of [`word`].
const TOTALS: [&str; 12] = [
    "total",
    "totals",
    "subtotal",
    "sub_total",
    "grand_total",
    "sum",
    "summe",
    "gesamt",
    "gesamtsumme",
    "gesamtergebnis",
    "somme",
    "totale",
];
/// A cell that is longer is no label.
pub(super) const LABEL_BYTES_MAX: usize = 40;

/// Whether the first row of two columns may name them, or be a title. It can't if it holds data that no column is called, or
/// resembles one of the `later` rows.
pub(super) fn may_be_header(first: &Row, later: &[Row]) -> bool {
    let (key, value) = pair(first);
    let is_literal = is_number(&value) && !is_year(&value) || ["true", "false"].contains(&&*value.to_lowercase());
    let resembles = |(other_key, other_value): (String, String)| {
        let shares_folder = folder(&key).is_some() && folder(&key) == folder(&other_key);
        // Files that were joined repeat their header.
        other_key != key && (shares_folder || !value.is_empty() && other_value == value)
    };
    !(is_literal || is_number(&key) || value.contains("://") || later.iter().map(pair).any(resembles))
}

fn pair(row: &Row) -> (String, String) {
    let cell = |at| String::from_utf8_lossy(row.cells.get(at).unwrap_or_default()).trim().to_owned();
    (cell(0), cell(1))
}

/// `app` for `app/port`.
fn folder(key: &str) -> Option<&str> {
    key.split_once(['/', ':', '.']).map(|(folder, _)| folder)
}

/// With a decimal point or comma.
fn is_number(text: &str) -> bool {
    text.replace(',', ".").parse::<f64>().is_ok_and(f64::is_finite)
}

/// Reports often name a column by its year.
fn is_year(text: &str) -> bool {
    text.parse().is_ok_and(|year: u32| (1900..2100).contains(&year))
}

/// Whether a row with this key and value is labelled like totals, and has a figure or nothing for its value.
pub(super) fn may_be_totals(row: &Row, key: &[u8], value: &[u8]) -> bool {
    let is_labelled = if key.trim_ascii().is_empty() { row.cells.iter().any(is_label) } else { is_label(key) };
    is_labelled && (value.trim_ascii().is_empty() || value.iter().any(u8::is_ascii_digit))
}

/// Such as `Total:`, `Total (3 items)` or `Europe Total`, but not `total_users`.
fn is_label(cell: &[u8]) -> bool {
    let mut parts = cell.trim_ascii().split(|byte| *byte == b' ');
    let is_total = |part: &[u8]| TOTALS.contains(&word(part).as_str());
    cell.len() <= LABEL_BYTES_MAX && [parts.next(), parts.next_back()].into_iter().flatten().any(is_total)
}
