//! P56 (all right): the alarm and the case for viewleaders that answer, but lack committed changes.

use super::claims::{Text, next_viewleader_failure};
use super::commands::host;
use super::facts::{Facts, Viewleader};
use super::sentence::{Level, Verdict, said};

fn behind(facts: &Facts) -> impl Iterator<Item = &Viewleader> {
    facts.viewleaders.iter().filter(|viewleader| viewleader.is_behind)
}

pub(super) fn alarms(facts: &Facts) -> impl Iterator<Item = String> {
    behind(facts).map(|Viewleader { id, address, .. }| {
        format!(
            "viewleader {id} ({address}) is behind, so it can't confirm changes: wait if it has just started, or check its \
             log, its disk and its network"
        )
    })
}

pub(super) fn viewleader_behind(facts: &Facts) -> Option<Verdict> {
    let first = behind(facts).next()?;
    let meaning = Text::from("It lacks changes, so it can't confirm new ones.").and(next_viewleader_failure(facts));
    let place = host(facts, &first.address);
    let advice = format!("Wait if it has just started. Otherwise check its log, its disk and its network{place}.");
    Some(said(Level::Care, format!("Viewleader {} is behind.", first.name()), meaning).advise(advice, ""))
}
