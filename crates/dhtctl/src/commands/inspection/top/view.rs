//! What the reader of `top` has chosen with keys.

use super::tenants::Selection;
use ratatui::crossterm::event::KeyCode;

const PAGE_ROWS: usize = 10;

#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) selection: Selection,
    /// The first node and the first namespace that are shown.
    pub(super) scrolled: usize,
    /// Keys go into the filter.
    pub(super) is_typing: bool,
}

impl View {
    /// `rows` is the length of the longest table.
    pub(super) fn press(&mut self, key: KeyCode, rows: usize) {
        let scrolled = match key {
            KeyCode::Down => self.scrolled + 1,
            KeyCode::PageDown => self.scrolled + PAGE_ROWS,
            KeyCode::Up => self.scrolled.saturating_sub(1),
            KeyCode::PageUp => self.scrolled.saturating_sub(PAGE_ROWS),
            _ => {
                self.select(key);
                0
            }
        };
        self.scrolled = scrolled.min(rows.saturating_sub(1));
    }

    fn select(&mut self, key: KeyCode) {
        let Selection { filter, sort } = &mut self.selection;
        match (self.is_typing, key) {
            (true, KeyCode::Char(letter)) => filter.push(letter),
            (true, KeyCode::Backspace) => drop(filter.pop()),
            (true, KeyCode::Enter) => self.is_typing = false,
            (true, KeyCode::Esc) | (false, KeyCode::Char('/')) => {
                filter.clear();
                self.is_typing = !self.is_typing;
            }
            (false, KeyCode::Char('s')) => *sort = Some(sort.unwrap_or_default().next()),
            _ => {}
        }
    }

    pub(super) fn hint(&self) -> String {
        let Selection { filter, sort } = &self.selection;
        if self.is_typing {
            return format!("filter: {filter}▏ enter keeps it, escape drops it");
        }
        let filtered = if filter.is_empty() { String::new() } else { format!(" ({filter})") };
        format!("q quits, ↑ ↓ scroll, / filters{filtered}, s sorts (by {})", sort.unwrap_or_default().name())
    }
}
