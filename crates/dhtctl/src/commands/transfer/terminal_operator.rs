//! Shows what a restore has to say, and asks its questions.

use crate::terminal::output::{self, counted};
use crate::terminal::progress::Progress;
use crate::terminal::question;
use daemon::{Exit, Failure};
use restore::{Changes, Group, Meter, Operator, Plan, Stage};
use std::cell::OnceCell;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct TerminalOperator {
    /// `--yes`.
    pub(super) is_confirmed: bool,
    /// `--dry-run`: it agrees to nothing.
    pub(super) is_dry_run: bool,
    /// The plan that it has declined for that reason, also as text.
    pub(super) declined: OnceCell<(Changes, String)>,
}

impl Operator for TerminalOperator {
    fn note(&self, text: &str) {
        output::note(text);
    }

    fn confirm(&self, plan: &Plan<'_>) -> Result<(), Failure> {
        let remark = plan.remark.map(|remark| format!("\n  {remark}")).unwrap_or_default();
        let text = format!("{}:\n{}{remark}", plan.heading, describe(plan.changes));
        if self.is_dry_run {
            self.declined.get_or_init(|| (plan.changes.clone(), text));
            return Err(Failure::new(Exit::Done, ""));
        }
        output::note(&text);
        if self.is_confirmed { Ok(()) } else { question::confirm("", "restore", "restored") }
    }

    fn begin(&self, stage: Stage) -> Meter {
        let progress = match stage {
            Stage::Reading { bytes } => Progress::of_bytes(bytes),
            Stage::Writing => Progress::of_keys(),
        };
        progress.say(if stage == Stage::Writing { "writing" } else { "reading" });
        Arc::new(move |done| progress.add(done))
    }
}

/// A line for each thing that happens to some keys.
pub(super) fn describe(changes: &Changes) -> String {
    let groups = [
        ("bring back", &changes.created, ""),
        ("change", &changes.replaced, ""),
        ("reset the TTL of", &changes.retimed, ""),
        ("delete", &changes.deleted, ""),
        ("keep", &changes.kept, " from later, unless you add --delete"),
        ("leave out", &changes.of_leases, " that depended on leases"),
    ];
    let line = |(verb, Group { count, examples }, remark): (&str, &Group, &str)| {
        let shown: Vec<String> = examples.iter().map(|key| format!("{:.80}", output::text_bytes(key))).collect();
        let more = if *count > shown.len() { ", …" } else { "" };
        format!("  {verb} {}{remark}: {}{more}\n", counted(*count, "key"), shown.join(", "))
    };
    let lines: String = groups.into_iter().filter(|(_, group, _)| group.count > 0).map(line).collect();
    format!("{lines}  leave {} unchanged", counted(changes.unchanged, "key"))
}
