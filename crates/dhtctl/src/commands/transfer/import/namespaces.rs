//! What an import does with the keys of etcd namespaces. Written over those of a namespace, they would undo its writes.

use super::sink::Omission;
use crate::commands::transfer::targets::restore_failure;
use crate::connection::client_errors::namespace_failure;
use daemon::Failure;
use etcd_front::{Name, Namespaces, Part, Summary};
use restore::KeyWriter;
use restore::key_lines::KeyLine;
use std::collections::BTreeMap;

/// Brings in the namespaces that don't exist.
pub(super) struct NamespaceImport {
    namespaces: Namespaces,
    states: BTreeMap<Name, State>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Exists,
    WithoutHead,
    Imported,
    /// The source had only what a removed namespace leaves.
    Removed,
}

/// What to do with a line.
pub(super) enum Verdict {
    Write,
    /// It is stored, or doesn't need to be.
    Done,
    LeaveOut(Omission),
}

impl NamespaceImport {
    pub(super) fn new(namespaces: Namespaces) -> NamespaceImport {
        NamespaceImport { namespaces, states: BTreeMap::new() }
    }

    /// An export has a namespace's head after its other keys. Without a `writer`, this is a dry run.
    pub(super) async fn take(&mut self, line: &KeyLine, writer: Option<&mut KeyWriter>) -> Result<Verdict, Failure> {
        // Only `export --from-dir` has it.
        if types::namespaces::is_secret(&line.key) {
            let is_taken = writer.is_none()
                || self
                    .namespaces
                    .restore_authority(line.value.clone().unwrap_or_default(), |name| {
                        self.states.get(name) == Some(&State::Imported)
                    })
                    .await
                    .map_err(namespace_failure)?;
            let why = "with the tenants' authority, because this cluster has another; issue new credentials";
            return Ok(if is_taken { Verdict::Done } else { Verdict::LeaveOut(Omission::Harmless(why.to_owned())) });
        }
        if line.key == types::namespaces::USED_NAMES {
            if let Some(stored) = line.value.as_ref().filter(|_| writer.is_some()) {
                self.namespaces.restore_used_names(stored).await.map_err(namespace_failure)?;
            }
            return Ok(Verdict::Done);
        }
        let Some((name, part)) = Name::of_key(&line.key) else {
            return Ok(Verdict::LeaveOut(Omission::Loss("under _etcd/{ that belong to no namespace".to_owned())));
        };
        if part == Part::Hint {
            return Ok(Verdict::Done);
        }
        if !self.states.contains_key(&name) {
            let exists = self.namespaces.exists(&name).await.map_err(namespace_failure)?;
            self.states.insert(name.clone(), if exists { State::Exists } else { State::WithoutHead });
        }
        Ok(match (self.states[&name], part) {
            (State::WithoutHead, Part::Body) => Verdict::Write,
            (State::WithoutHead, Part::Head) => {
                let mut state = State::Imported;
                if let Some(writer) = writer {
                    writer.finish().await.map_err(restore_failure)?;
                    let imported = self.namespaces.import(&name, line.value.clone().unwrap_or_default()).await;
                    state = if imported.map_err(namespace_failure)? { State::Imported } else { State::Removed };
                }
                self.states.insert(name, state);
                Verdict::Done
            }
            _ => {
                let kind = format!("of the etcd namespace {name}, which exists; to replace it, remove it first");
                let is_lost = part == Part::Head && self.is_another(&name, line).await?;
                Verdict::LeaveOut(if is_lost { Omission::Loss(kind) } else { Omission::Harmless(kind) })
            }
        })
    }

    /// Whether this head stands for data, while the cluster's namespace of that name has another origin. A front may have created it.
    async fn is_another(&self, name: &Name, head: &KeyLine) -> Result<bool, Failure> {
        let head = head.value.clone().unwrap_or_default();
        let has_data = Summary::of_stored(name, head.clone()).is_some_and(|summary| summary.used_bytes > 0);
        Ok(has_data && !self.namespaces.stems_from(name, head).await.map_err(namespace_failure)?)
    }

    /// The namespaces that were brought in.
    ///
    /// # Errors
    /// If the source has ended within one.
    pub(super) fn finish(&self) -> Result<Vec<String>, Failure> {
        let with = |wanted| self.states.iter().filter(move |(_, state)| **state == wanted).map(|(name, _)| name);
        match with(State::WithoutHead).next() {
            Some(name) => Err(namespace_failure(etcd_front::Error::Incomplete(name.clone()))),
            None => Ok(with(State::Imported).map(Name::to_string).collect()),
        }
    }
}
