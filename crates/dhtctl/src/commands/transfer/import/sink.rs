//! Where the readers of all formats put what they find.

use daemon::Failure;
use restore::key_lines::KeyLine;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

/// No program can tell which of the many older encodings a file has.
pub(super) const NOT_UTF8: &str =
    "it is not UTF-8; name its encoding, for example --encoding windows-1252 for a western European Excel";

#[derive(Debug)]
pub(super) enum Found {
    Format(&'static str),
    /// `unit` is "line" or "entry". The keys of a server have none.
    Key {
        unit: Option<&'static str>,
        number: u64,
        line: KeyLine,
    },
    /// A key that can't be imported. The text follows "left out 3 keys".
    LeftOut(String),
    /// Something that the user may not expect. It is shown once.
    Remark(String),
    End(Result<(), Failure>),
}

pub(super) struct Sink {
    sender: mpsc::Sender<Found>,
    first_number: u64,
    has_named_fields: AtomicBool,
}

impl Sink {
    pub(super) fn new(sender: mpsc::Sender<Found>, first_number: u64) -> Sink {
        Sink { sender, first_number, has_named_fields: AtomicBool::new(false) }
    }

    pub(super) fn send(&self, found: Found) {
        // The process is ending then.
        let _failed = self.sender.blocking_send(found);
    }

    pub(super) fn remark(&self, text: impl Into<String>) {
        self.send(Found::Remark(text.into()));
    }

    /// Warns once, however many entries have extra fields.
    pub(super) fn ignores_fields(&self, names: &[&str]) {
        if !self.has_named_fields.swap(true, Ordering::Relaxed) {
            let names = Vec::from_iter(names.iter().take(5).map(|name| format!("`{name:.40}`"))).join(", ");
            self.remark(format!("warning: fields other than key, value, ttl and ttl_ms are ignored, such as {names}"));
        }
    }

    /// Whether `--from-line` skips this line.
    pub(super) fn skips(&self, number: u64) -> bool {
        number < self.first_number
    }

    /// Takes the line or entry with this number. Before `--from-line`, even a wrong one is skipped.
    pub(super) fn key(&self, unit: &'static str, number: u64, line: Result<KeyLine, String>) -> Result<(), String> {
        match line {
            _ if self.skips(number) => {}
            Err(why) => return Err(format!("{unit} {number}: {why}")),
            Ok(KeyLine { value: None, .. }) => {
                return Err(format!("{unit} {number}: it has no value; add one, or remove the {unit}"));
            }
            Ok(line) if line.lease().is_some() => {
                self.send(Found::LeftOut("that depended on leases of the old cluster".to_owned()));
            }
            Ok(line) => self.send(Found::Key { unit: Some(unit), number, line }),
        }
        Ok(())
    }

    pub(super) fn end(&self, outcome: Result<(), Failure>) {
        self.send(Found::End(outcome));
    }
}
