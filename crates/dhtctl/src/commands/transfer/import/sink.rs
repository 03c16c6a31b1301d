//! Where the readers of all formats put what they find.

use super::choices::Choices;
use daemon::Failure;
use restore::key_lines::KeyLine;
use std::cell::Cell;
use tokio::sync::mpsc;

#[derive(Debug)]
pub(super) enum Found {
    Format(&'static str),
    /// `unit` is "line" or "entry". The keys of a server have none.
    Key {
        unit: Option<&'static str>,
        number: u64,
        line: KeyLine,
    },
    /// A key that can't be imported.
    LeftOut(Omission),
    /// Data that the source has, and that this reading doesn't reach. The text follows "left out".
    Gap(String),
    /// Something that the user may not expect. It is shown once.
    Remark(String),
    End(Result<(), Failure>),
}

/// Why a key is not imported. The text follows "left out 3 keys".
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Omission {
    /// The import fails, unless it has `--allow-incomplete`.
    Loss(String),
    /// The key means nothing in this cluster, or is here already.
    Harmless(String),
}

pub(super) struct Sink {
    sender: mpsc::Sender<Found>,
    first_number: u64,
    pub(super) choices: Choices,
    has_named_fields: Cell<bool>,
    /// Whether an entry of the present table, or of etcd's present answer, has a value. `None` before its first entry.
    has_any_value: Cell<Option<bool>>,
}

impl Sink {
    pub(super) fn new(sender: mpsc::Sender<Found>, first_number: u64, choices: Choices) -> Sink {
        Sink { sender, first_number, choices, has_named_fields: Cell::new(false), has_any_value: Cell::new(None) }
    }

    pub(super) fn send(&self, found: Found) {
        // The process is ending then.
        let _failed = self.sender.blocking_send(found);
    }

    pub(super) fn remark(&self, text: impl Into<String>) {
        self.send(Found::Remark(text.into()));
    }

    /// `kind` follows "left out 3 keys".
    pub(super) fn lose_key(&self, kind: impl Into<String>) {
        self.send(Found::LeftOut(Omission::Loss(kind.into())));
    }

    pub(super) fn gap(&self, text: impl Into<String>) {
        self.send(Found::Gap(text.into()));
    }

    /// For the formats in which a missing value looks like an empty one.
    pub(super) fn note_value(&self, value: &[u8]) {
        self.has_any_value.set(Some(!value.is_empty() || self.has_any_value.get() == Some(true)));
    }

    /// Fails if all values since the last call were empty. They would overwrite those that exist.
    pub(super) fn refuse_only_empty_values(&self, advice: &str) -> Result<(), String> {
        match self.has_any_value.take() {
            Some(false) if !self.choices.empty_values => {
                Err(format!("no key has a value; {advice}, or give --empty-values if they are all empty"))
            }
            _ => Ok(()),
        }
    }

    /// etcd leaves out an empty value, and with `--keys-only` all values. So only a whole answer tells the two apart.
    pub(super) fn end_etcd_answer(&self) -> Result<(), String> {
        self.refuse_only_empty_values("run etcdctl without --keys-only")
    }

    /// Warns once, however many entries have extra fields.
    pub(super) fn ignores_fields(&self, names: &[&str]) {
        if !self.has_named_fields.replace(true) {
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
                self.send(Found::LeftOut(Omission::Harmless("that depended on leases of the old cluster".to_owned())));
            }
            Ok(line) => self.send(Found::Key { unit: Some(unit), number, line }),
        }
        Ok(())
    }

    pub(super) fn end(&self, outcome: Result<(), Failure>) {
        self.send(Found::End(outcome));
    }
}
