//! The busiest and the largest partitions, on the page and in JSON.

use super::short_names::shortened;
use bytesize::ByteSize;
use client::json::from_bytes;
use client::{TopPartition, TopPartitions};
use ratatui::Frame;
use ratatui::layout::{Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Row, Table};
use serde_json::{Value, json};
use types::NodeId;

/// Room for the first partition of each list.
pub(super) const LINES_MIN: u16 = 5;
/// The widths of the columns before the key.
const WIDTHS: [u16; 4] = [7, 7, 10, 10];
/// The most nodes that are named for not answering.
const NODES_NAMED: usize = 3;

/// The lines for both lists with their headers, and for one more that parts them from the next table.
pub(super) fn height(top: &TopPartitions) -> u16 {
    match [&top.busiest, &top.largest].map(|rows| if rows.is_empty() { 0 } else { rows.len() as u16 + 1 }) {
        [0, 0] => 0,
        [busiest, largest] => busiest + largest + 1,
    }
}

pub(super) fn draw(top: &TopPartitions, frame: &mut Frame<'_>, area: Rect) {
    let lists = [&top.busiest, &top.largest].into_iter().filter(|rows| !rows.is_empty()).count() as u16;
    let lines_each = area.height.saturating_sub(1) / lists.max(1);
    let lines = |rows: &[TopPartition]| match rows.len() as u16 {
        0 => 0,
        rows if area.height < height(top) => lines_each.min(rows + 1),
        rows => rows + 1,
    };
    let [busiest, largest, note] = Layout::vertical([lines(&top.busiest), lines(&top.largest), 1]).areas(area);
    let header = ["busiest", "primary", "reads/s", "writes/s", "key or tag with most requests"];
    let rates = |row: &TopPartition| [row.reads.to_string(), row.writes.to_string()];
    frame.render_widget(table(header, &top.busiest, rates, area.width), busiest);
    let header = ["largest", "primary", "keys", "data", "key or tag with most bytes"];
    let sizes = |row: &TopPartition| [row.keys.to_string(), ByteSize(row.bytes).to_string()];
    frame.render_widget(table(header, &top.largest, sizes, area.width), largest);
    if !top.unanswered.is_empty() {
        frame.render_widget(Line::from(without(&top.unanswered)).yellow(), note);
    }
}

fn table(
    header: [&'static str; 5],
    rows: &[TopPartition],
    figures: fn(&TopPartition) -> [String; 2],
    width: u16,
) -> Table<'static> {
    let key_width = width.saturating_sub(WIDTHS.iter().map(|width| width + 1).sum());
    let labels = Vec::from_iter(rows.iter().map(TopPartition::label));
    let labels = shortened(labels.iter().map(String::as_str), key_width.into());
    let rows = rows.iter().zip(labels).map(|(row, label)| {
        let [first, second] = figures(row);
        Row::new([row.partition.to_string(), row.primary.to_string(), first, second, label])
    });
    Table::new(rows, WIDTHS.into_iter().chain([key_width])).header(Row::new(header).bold())
}

fn without(nodes: &[NodeId]) -> String {
    let named = Vec::from_iter(nodes.iter().take(NODES_NAMED).map(NodeId::to_string)).join(", ");
    let more =
        if nodes.len() > NODES_NAMED { format!(" and {} more", nodes.len() - NODES_NAMED) } else { String::new() };
    format!("without {named}{more}: no answer")
}

pub(super) fn as_json(top: &TopPartitions) -> Value {
    let row = |row: &TopPartition| {
        json!({
            "partition": row.partition.0, "primary": row.primary.0, "keys": row.keys, "bytes": row.bytes,
            "reads": row.reads, "writes": row.writes, "key": row.key.as_deref().map(from_bytes),
            "tag": row.tag.as_deref().map(from_bytes), "key_is_hidden": row.key_is_hidden, "label": row.label(),
        })
    };
    let [largest, busiest] = [&top.largest, &top.busiest].map(|rows| Vec::from_iter(rows.iter().map(row)));
    let unanswered = Vec::from_iter(top.unanswered.iter().map(|node| node.0));
    json!({ "largest": largest, "busiest": busiest, "unanswered": unanswered })
}
