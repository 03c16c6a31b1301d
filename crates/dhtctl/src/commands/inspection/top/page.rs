//! Draws the page of `top`. It fits into 80 columns and 24 lines, and uses more if there is more.

use super::partitions;
use super::short_names::shortened;
use super::tenants::{Order, Tenant};
use super::view::View;
use crate::commands::inspection::leaders::role;
use crate::commands::inspection::nodes::{duty_name, while_alive};
use crate::commands::inspection::status::fronts;
use bytesize::ByteSize;
use client::{ClusterStatus, Move, Moves, NodeStatus, TopPartitions};
use ratatui::backend::TestBackend;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Sparkline, Table};
use ratatui::{Frame, Terminal};
use types::Duty;
use types::health::Usage;

/// The size of the page without a terminal.
const COLUMNS: u16 = 80;
const LINES_MIN: u16 = 24;
/// The most moves that are listed.
const MOVES_SHOWN: usize = 4;
/// The columns after a namespace's name, with their widths. The last is left out if names would not fit otherwise.
const FIGURES: [(&str, u16); 7] =
    [("state", 14), ("size", 10), ("quota", 10), ("reads/s", 7), ("writes/s", 8), ("p99", 7), ("watchers", 8)];
/// All of them, with their gaps.
const FIGURES_COLUMNS: u16 = 71;
/// The width of the rows of nodes and of fronts, without the address.
const NODE_COLUMNS: u16 = 58;
const FRONT_COLUMNS: u16 = 57;

/// What the servers have said.
pub(super) struct Figures {
    pub(super) status: ClusterStatus,
    pub(super) moves: Moves,
    pub(super) partitions: TopPartitions,
}

#[derive(Clone, Copy)]
pub(super) struct Page<'a> {
    pub(super) status: &'a ClusterStatus,
    pub(super) moves: &'a Moves,
    pub(super) partitions: &'a TopPartitions,
    pub(super) view: &'a View,
    /// Why the figures are old.
    pub(super) failure: Option<&'a str>,
    pub(super) is_live: bool,
}

impl<'a> Page<'a> {
    pub(super) fn new(Figures { status, moves, partitions }: &'a Figures, view: &'a View) -> Page<'a> {
        Page { status, moves, partitions, view, failure: None, is_live: false }
    }

    fn namespaces(self) -> Vec<Tenant<'a>> {
        self.view.selection.apply(&self.status.tasks, Some(Order::State))
    }

    /// The page as text, large enough for all nodes and namespaces.
    pub(super) fn to_text(self) -> String {
        let lines = self
            .heights()
            .into_iter()
            .fold(15 + partitions::height(self.partitions), u16::saturating_add)
            .max(LINES_MIN);
        let longest_name = self.namespaces().iter().map(|tenant| tenant.name.len().min(200) as u16).max();
        let columns = COLUMNS.max(longest_name.unwrap_or(0) + FIGURES_COLUMNS);
        let Ok(mut terminal) = Terminal::new(TestBackend::new(columns, lines));
        let Ok(_) = terminal.draw(|frame| self.draw(frame));
        let buffer = terminal.backend().buffer();
        let line = |row: &[ratatui::buffer::Cell]| row.iter().map(|cell| cell.symbol()).collect::<String>();
        let lines = buffer.content().chunks(columns.into()).map(|row| line(row).trim_end().to_owned());
        lines.collect::<Vec<_>>().join("\n").trim_end().to_owned()
    }

    /// The lines of the tables of nodes, fronts and namespaces.
    fn heights(self) -> [u16; 3] {
        let rows = [self.status.nodes.len(), fronts(self.status).count(), self.namespaces().len()];
        rows.map(|rows| if rows == 0 { 0 } else { rows.min(20_000) as u16 + 2 })
    }

    pub(super) fn draw(self, frame: &mut Frame<'_>) {
        let moves = self.moves_lines();
        // A table that doesn't fit leaves the later ones their part.
        let ([for_nodes, for_fronts, for_namespaces], free) =
            (self.heights(), frame.area().height.saturating_sub(8 + moves.len() as u16));
        let tables = [for_nodes, for_fronts, for_namespaces];
        let left_over = tables.into_iter().fold(free, u16::saturating_sub);
        let share = free / (1 + tables.iter().filter(|lines| **lines > 0).count() as u16);
        let for_partitions = partitions::height(self.partitions).min(left_over.max(share).max(partitions::LINES_MIN));
        let free = free.saturating_sub(for_partitions);
        let for_fronts = for_fronts.min(free.saturating_sub(for_nodes + for_namespaces).max(free / 4));
        let for_nodes = for_nodes.min((free - for_fronts).saturating_sub(for_namespaces).max(free / 3));
        let for_namespaces = for_namespaces.min(free.saturating_sub(for_nodes + for_fronts));
        let heights = [
            Constraint::Length(3),
            Constraint::Length(4),
            Constraint::Length(for_namespaces),
            Constraint::Length(for_fronts),
            Constraint::Length(for_partitions),
            Constraint::Fill(1),
            Constraint::Length(moves.len() as u16),
            Constraint::Length(1),
        ];
        let [head, traffic, of_namespaces, of_fronts, of_partitions, nodes, moving, foot] =
            Layout::vertical(heights).areas(frame.area());
        frame.render_widget(Paragraph::new(self.head_lines()), head);
        self.draw_traffic(frame, traffic);
        partitions::draw(self.partitions, frame, of_partitions);
        self.draw_nodes(frame, nodes);
        self.draw_fronts(frame, of_fronts);
        self.draw_namespaces(frame, of_namespaces);
        frame.render_widget(Paragraph::new(moves), moving);
        let foot_line = match self.failure {
            Some(why) => Line::from(format!("old figures: {why}")).red(),
            None if self.is_live => Line::from(self.view.hint()).dim(),
            None => Line::default(),
        };
        frame.render_widget(foot_line, foot);
    }

    fn head_lines(self) -> Vec<Line<'static>> {
        let status = self.status;
        let (sentence, style) = (status.verdict.sentence.clone(), style_of(&status.verdict.level));
        let voting = status.members.iter().filter(|member| role(member).is_voting());
        let facts = format!(
            "epoch {}, {} partitions with {} replicas, {} of {} viewleaders",
            status.epoch.0,
            status.partition_count,
            status.replication,
            voting.count(),
            status.members.len(),
        );
        vec![Line::from(Span::styled(sentence, style.bold())), Line::from(facts)]
    }

    fn draw_traffic(self, frame: &mut Frame<'_>, area: Rect) {
        let now = self.status.traffic.last().copied().unwrap_or_default();
        let [figures, chart] = Layout::horizontal([Constraint::Length(44), Constraint::Min(10)]).areas(area);
        let lines = vec![
            Line::from(format!("reads   {:>9}/s    half within {:>8}", now.reads, time(now.p50_us))),
            Line::from(format!("writes  {:>9}/s    99 % within {:>8}", now.writes, time(now.p99_us))),
        ];
        frame.render_widget(Paragraph::new(lines), figures);
        let [chart, _] = Layout::vertical([Constraint::Length(3), Constraint::Min(0)]).areas(chart);
        let shown = usize::from(chart.width.saturating_sub(2));
        let skipped = self.status.traffic.len().saturating_sub(shown);
        let requests = self.status.traffic.iter().skip(skipped).map(|second| second.reads + second.writes);
        let [_, chart] = Layout::horizontal([Constraint::Length(2), Constraint::Min(0)]).areas(chart);
        frame.render_widget(Sparkline::default().data(requests.collect::<Vec<u64>>()), chart);
    }

    fn draw_nodes(self, frame: &mut Frame<'_>, area: Rect) {
        let widths = [
            Constraint::Length(5),
            Constraint::Min(15),
            Constraint::Length(8),
            Constraint::Length(10),
            Constraint::Length(9),
            Constraint::Length(10),
            Constraint::Length(10),
        ];
        let header = Row::new(["node", "address", "state", "requests/s", "leads/has", "keys", "data"]);
        let addresses = self.status.nodes.iter().map(|node| node.info.address.as_str());
        let addresses = shortened(addresses, area.width.saturating_sub(NODE_COLUMNS).max(15).into());
        let rows = self.visible(&self.status.nodes, area).iter().zip(self.visible(&addresses, area));
        let rows = rows.map(|(node, address)| node_row(node, address));
        frame.render_widget(Table::new(rows, widths).header(header.bold()), area);
    }

    /// Scrolling ends when the last row is visible.
    fn visible<T>(self, rows: &[T], area: Rect) -> &[T] {
        &rows[self.view.scrolled.min(rows.len().saturating_sub(usize::from(area.height.saturating_sub(1))))..]
    }

    fn draw_fronts(self, frame: &mut Frame<'_>, area: Rect) {
        let mut all: Vec<_> = fronts(self.status).map(|front| (front, front.usage())).collect();
        all.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.calls_per_minute()));
        let addresses = all.iter().map(|(front, _)| front.address.as_str());
        let addresses = shortened(addresses, area.width.saturating_sub(FRONT_COLUMNS).into());
        let rows = all.iter().zip(addresses).map(|((front, usage), address)| {
            usage_row(
                [address, format!("{}/{}", usage.loaded, front.tasks.len()), usage.connections.to_string()],
                usage,
            )
        });
        frame.render_widget(usage_table(["front", "loaded", "clients"], rows), area);
    }

    fn draw_namespaces(self, frame: &mut Frame<'_>, area: Rect) {
        let all = self.namespaces();
        let longest_name = all.iter().map(|tenant| tenant.name.chars().count()).max().unwrap_or(0);
        let is_wide = usize::from(area.width.saturating_sub(FIGURES_COLUMNS)) >= longest_name;
        let figures = &FIGURES[..FIGURES.len() - usize::from(!is_wide)];
        let name_width = area.width.saturating_sub(figures.iter().map(|(_, width)| width + 1).sum());
        // The last line parts it from the next table.
        let area = Rect { height: area.height.saturating_sub(1), ..area };
        let names = shortened(all.iter().map(|tenant| tenant.name), name_width.into());
        let rows = self.visible(&names, area).iter().zip(self.visible(&all, area));
        let rows = rows.map(|(name, tenant)| namespace_row(name.clone(), tenant, figures.len()));
        let widths = [name_width].into_iter().chain(figures.iter().map(|(_, width)| *width));
        let header = Row::new(["namespace"].into_iter().chain(figures.iter().map(|(title, _)| *title)));
        frame.render_widget(Table::new(rows, widths).header(header.bold()), area);
    }

    fn moves_lines(self) -> Vec<Line<'static>> {
        let (underway, planned) = (&self.moves.underway, self.moves.planned.len());
        if underway.is_empty() && planned == 0 {
            return vec![Line::from("nothing moves")];
        }
        let paused = if self.moves.paused { ", paused" } else { "" };
        let first = format!("moving: {} partitions, {planned} more planned{paused}", underway.len());
        let each = underway.iter().take(MOVES_SHOWN).map(move_line);
        std::iter::once(Line::from(first).bold()).chain(each).collect()
    }
}

fn style_of(level: &str) -> Style {
    match level {
        "fine" => Style::new().green(),
        "care" => Style::new().yellow(),
        _ => Style::new().red(),
    }
}

fn node_row(node: &NodeStatus, address: &str) -> Row<'static> {
    let (state, style) = match (node.info.alive, node.info.duty) {
        (false, _) => ("dead", Style::new().red()),
        (true, Duty::Active) => ("alive", Style::new()),
        (true, duty) => (duty_name(duty), Style::new().yellow()),
    };
    Row::new([
        Cell::from(node.info.id.to_string()),
        Cell::from(address.to_owned()),
        Cell::from(state).style(style),
        Cell::from(node.requests.to_string()),
        Cell::from(format!("{}/{}", node.primaries, node.partitions)),
        Cell::from(while_alive(node, node.keys.to_string())),
        Cell::from(while_alive(node, ByteSize(node.bytes).to_string())),
    ])
}

/// With the first `count` of [`FIGURES`].
fn namespace_row(name: String, Tenant { usage, state, rank, .. }: &Tenant<'_>, count: usize) -> Row<'static> {
    let size = |bytes| if usage.quota_bytes == 0 { "–".to_owned() } else { ByteSize(bytes).to_string() };
    let figures = [
        (*state).to_owned(),
        size(usage.used_bytes),
        size(usage.quota_bytes),
        per_second(usage.reads_per_minute),
        per_second(usage.writes_per_minute),
        time(usage.p99_us.try_into().unwrap_or(u32::MAX)),
        usage.watchers.to_string(),
    ];
    let style = if *rank == 0 { Style::new() } else { Style::new().yellow() };
    Row::new([name].into_iter().chain(figures.into_iter().take(count))).style(style)
}

fn per_second(per_minute: u64) -> String {
    format!("{:.1}", per_minute as f64 / 60.0)
}

fn usage_table(first: [&'static str; 3], rows: impl Iterator<Item = Row<'static>>) -> Table<'static> {
    let widths = [Constraint::Fill(1)].into_iter().chain([10, 10, 8, 8, 8, 7].map(Constraint::Length));
    Table::new(rows, widths)
        .header(Row::new(first.into_iter().chain(["reads/s", "writes/s", "watchers", "p99"])).bold())
}

fn usage_row(first: [String; 3], usage: &Usage) -> Row<'static> {
    let rates = [usage.reads_per_minute, usage.writes_per_minute].map(per_second);
    let rest = [usage.watchers.to_string(), time(usage.p99_us.try_into().unwrap_or(u32::MAX))];
    Row::new(first.into_iter().chain(rates).chain(rest))
}

fn move_line(moving: &Move) -> Line<'static> {
    let joins = moving.joins.map(|node| format!(" to {node}")).unwrap_or_default();
    let leaves = moving.leaves.map(|node| format!(" from {node}")).unwrap_or_default();
    let size = ByteSize(moving.bytes);
    match &moving.blocked {
        Some(why) => Line::from(format!("  {}{leaves}{joins}: {why}", moving.partition)).red(),
        None => Line::from(format!("  {}{leaves}{joins}, {size}", moving.partition)),
    }
}

/// `840 µs`, `12 ms`.
fn time(us: u32) -> String {
    match us {
        0 => "–".to_owned(),
        1..1_000 => format!("{us} µs"),
        1_000..10_000 => format!("{:.1} ms", f64::from(us) / 1000.0),
        _ => format!("{} ms", us / 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::inspection::status::tests::status;
    use client::{TopPartition, TrafficSecond};
    use ratatui::crossterm::event::KeyCode;
    use types::health::Task;
    use types::{NodeId, PartitionId};

    fn figures() -> Figures {
        let (moves, partitions) = Default::default();
        Figures { status: status(), moves, partitions }
    }

    /// Guards against a page whose figures are cut off in an ordinary terminal.
    #[test]
    fn the_page_fits_into_80_columns() {
        let busy = TrafficSecond { reads: 123_456, writes: 98_765, p50_us: 840, p99_us: 12_345 };
        let status = ClusterStatus { traffic: vec![busy; 60], ..status() };
        let text = Page::new(&Figures { status, ..figures() }, &View::default()).to_text();
        assert!(text.lines().count() <= LINES_MIN.into(), "{text}");
        for part in [
            "n2 is dead. Nothing is lost.",
            "123456/s",
            "98765/s",
            "840 µs",
            "12 ms",
            "127.0.0.1:38001",
            "dead",
            "1/2",
            "1200",
            "3.0 MiB",
            "nothing moves",
        ] {
            assert!(text.contains(part), "{part:?} is missing in\n{text}");
        }
    }

    /// The lines of a terminal of the usual size, after these keys.
    fn screen(figures: &Figures, keys: &str) -> Vec<String> {
        let mut view = View::default();
        for key in keys.chars() {
            view.press(if key == '\n' { KeyCode::Enter } else { KeyCode::Char(key) }, figures.status.tasks.len());
        }
        let Ok(mut terminal) = Terminal::new(TestBackend::new(COLUMNS, LINES_MIN));
        let Ok(_) = terminal.draw(|frame| Page::new(figures, &view).draw(frame));
        let lines = terminal.backend().buffer().content().chunks(COLUMNS.into());
        lines.map(|line| line.iter().map(ratatui::buffer::Cell::symbol).collect()).collect()
    }

    /// Guards against one table that pushes the other off the screen, and against an incomplete list that looks complete.
    #[test]
    fn partitions_and_thirty_nodes_share_the_screen() {
        let row = |rank: u32| {
            let mut row = TopPartition::default();
            (row.partition, row.primary, row.writes, row.bytes) =
                (PartitionId(4095 - rank), NodeId(30), 98_765, 3 << 30);
            row.key = Some(format!("{}/{rank}", "long".repeat(50)).into());
            row
        };
        let mut figures = figures();
        figures.status.nodes = vec![figures.status.nodes[0].clone(); 30];
        (figures.partitions.busiest, figures.partitions.largest) =
            ((0..5).map(row).collect(), (5..10).map(row).collect());
        let count = |lines: &[String], part: &str| lines.iter().filter(|line| line.contains(part)).count();
        let lines = screen(&figures, "");
        assert_eq!(Vec::from_iter(lines[8].split_whitespace().take(4)), ["p4095", "n30", "0", "98765"], "{lines:#?}");
        assert!(
            lines[8].ends_with("long/0") && lines[11].contains("3.0 GiB") && lines[11].ends_with("long/5"),
            "{lines:#?}"
        );
        assert!(count(&lines, "alive") >= 7 && count(&lines, "no answer") == 0, "{lines:#?}");
        figures.partitions.unanswered = (1..=12).map(NodeId).collect();
        let lines = Vec::from_iter(Page::new(&figures, &View::default()).to_text().lines().map(str::to_owned));
        assert_eq!(
            ["long/", "alive", "n1, n2, n3 and 9 more"].map(|part| count(&lines, part)),
            [10, 30, 1],
            "{lines:#?}"
        );
    }

    /// Guards against a namespace that is missing because no front serves it, and against a state that the filter doesn't find.
    #[test]
    fn each_tenant_is_listed_and_found_by_its_state() {
        let usage = |connections| Some(Usage { quota_bytes: 1 << 20, connections, ..Usage::default() });
        let trouble = Some(types::health::Severity::Failure.because("it has lost all its fronts"));
        let tenants = [
            ("no credentials", Task { usage: usage(0), ..Task::new(Task::UNSERVED, "t1") }),
            ("idle", Task { usage: usage(0), ..Task::new(Task::NAMESPACE, "t2") }),
            ("in use", Task { usage: usage(1), ..Task::new(Task::NAMESPACE, "t3") }),
            ("not served", Task { trouble, ..Task::new(Task::NAMESPACE, "t4") }),
            ("unknown", Task::new(Task::NAMESPACE, "t5")),
        ];
        let mut figures = figures();
        figures.status.tasks.extend(tenants.iter().map(|(_, task)| task.clone()));
        figures.status.tasks.push(Task::new(Task::BACKUP, "t6"));
        let listed =
            |keys: &str| Vec::from_iter(screen(&figures, keys).into_iter().filter(|line| line.starts_with('t')));
        assert!(listed("").len() == tenants.len() && listed("")[0].starts_with("t4"), "{:#?}", listed(""));
        for (state, task) in &tenants {
            let found = listed(&format!("/{state}\n"));
            assert!(found.len() == 1 && found[0].starts_with(&task.name) && found[0].contains(state), "{found:#?}");
        }
    }

    #[test]
    fn the_one_tenant_in_trouble_is_found_among_500() {
        let task = |number: u64| {
            let usage = Usage {
                used_bytes: if number == 77 { 1 << 20 } else { number },
                quota_bytes: 1 << 20,
                reads_per_minute: number * 60,
                limited_per_minute: (number == 300).into(),
                ..Usage::default()
            };
            Task { usage: Some(usage), ..Task::new(Task::NAMESPACE, format!("customer-production-europe-{number:03}")) }
        };
        let mut figures = figures();
        figures.status.tasks.extend((0..500).map(task));
        let has = |line: &str, parts: [&str; 2]| parts.iter().all(|part| line.contains(part));
        let lines = screen(&figures, "");
        assert!(has(&lines[8], ["-077", "full"]) && has(&lines[9], ["-300", "throttled"]), "{lines:#?}");
        assert!(has(&lines[10], ["-499", "499.0"]) && lines.iter().any(|line| line.contains("dead ")), "{lines:#?}");
        assert!(screen(&figures, "s")[8].contains("-000"));
        let found = screen(&figures, "/pe-12\n");
        assert!(found[8].contains("-129") && found.iter().all(|line| !line.contains("-077")), "{found:#?}");
    }
}
