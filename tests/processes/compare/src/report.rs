//! The result, as a table and as JSON.

use crate::measurement::{Figure, Sample};
use crate::statistics::Comparison;
use crate::stores::Store;
use serde_json::{Value, json};
use std::collections::HashMap;

pub(crate) struct Report {
    /// What was measured: name and description. The working tree is first.
    stores: Vec<(&'static str, String)>,
    rounds: usize,
    figures: Vec<ComparedFigure>,
}

/// One figure of the working tree, compared with each of the other stores.
struct ComparedFigure {
    load: String,
    figure: Figure,
    /// The median of the working tree.
    own: f64,
    comparisons: Vec<Comparison>,
}

impl Report {
    /// Takes the samples of each round for each store: the same figures in the same order.
    pub(crate) fn new(stores: &[Store], rounds: &[Vec<Vec<Sample>>]) -> Report {
        let stores = stores.iter().map(|store| (store.name, store.description.clone())).collect();
        Report::of(stores, rounds)
    }

    fn of(stores: Vec<(&'static str, String)>, rounds: &[Vec<Vec<Sample>>]) -> Report {
        let values = |rounds: &Vec<Vec<Sample>>, index: usize| -> Vec<f64> {
            rounds.iter().filter_map(|round| Some(round.get(index)?.value)).collect()
        };
        let (new, others) = (&rounds[0], &rounds[1..]);
        let compare = |(index, sample): (usize, &Sample)| ComparedFigure {
            load: sample.load.clone(),
            figure: sample.figure,
            own: Comparison::new(&values(new, index), &values(new, index)).new,
            comparisons: others
                .iter()
                .map(|other| Comparison::new(&values(other, index), &values(new, index)))
                .collect(),
        };
        let figures = new.first().into_iter().flatten().enumerate().map(compare).collect();
        Report { stores, rounds: new.len(), figures }
    }

    /// A table for each of the other stores.
    pub(crate) fn text(&self) -> String {
        let mut text = self.descriptions();
        for (at, (other, _)) in self.stores[1..].iter().enumerate() {
            let quotient = format!("new/{other}");
            text.push_str(&format!("\n{:<26}{other:>9}{:>9}{quotient:>11}{:>12}\n", "", "new", "range"));
            let mut load = "";
            for figure in &self.figures {
                if figure.load != load {
                    load = &figure.load;
                    text.push_str(&format!("{load}\n"));
                }
                let comparison = &figure.comparisons[at];
                let range = format!("{:.2}–{:.2}", comparison.lowest, comparison.highest);
                let row = format!(
                    "  {:<24}{:>9}{:>9}{:>11.3}{range:>12}  {}",
                    figure.figure.name(),
                    digits(comparison.old),
                    digits(comparison.new),
                    comparison.ratio,
                    figure.verdict(at).unwrap_or_default()
                );
                text.push_str(&format!("{}\n", row.trim_end()));
            }
        }
        format!("{text}\n{}", self.conclusion())
    }

    /// Leaves out what a load's rate tells already: its CPU time, and a p99 that follows the rate.
    pub(crate) fn brief(mut self) -> Report {
        let rates: HashMap<String, Vec<Comparison>> = (self.figures.iter())
            .filter(|figure| figure.figure == Figure::PerSecond)
            .map(|rate| (rate.load.clone(), rate.comparisons.clone()))
            .collect();
        // Each client waits for its answer, so twice the rate means about half the latency.
        let follows = |(p99, rate): (&Comparison, &Comparison)| (0.5..=2.0).contains(&(p99.ratio * rate.ratio));
        self.figures.retain(|figure| match (figure.figure, rates.get(&figure.load)) {
            (Figure::CpuUs, Some(_)) => false,
            (Figure::P99Ms, Some(rates)) => !figure.comparisons.iter().zip(rates).all(follows),
            _ => true,
        });
        self
    }

    /// One table for all stores. It leaves out the p50, which says little more than the rate.
    pub(crate) fn markdown(&self) -> String {
        let others = &self.stores[1..];
        let own = match others.first().map(|(name, _)| *name) {
            Some("without") => "with",
            Some("old") => "new",
            _ => "Ringleader",
        };
        let mut text = format!("| Per second, unless named | {own} |");
        for (name, _) in others {
            text.push_str(&format!(" {name} | ratio |"));
        }
        text.push_str(&format!("\n| --- | --- |{}\n", " --- | --- |".repeat(others.len())));
        for figure in self.figures.iter().filter(|figure| figure.figure != Figure::P50Ms) {
            let row = match figure.figure {
                Figure::PerSecond => figure.load.clone(),
                other => format!("{}: {}", figure.load, other.name()),
            };
            text.push_str(&format!("| {row} | {} |", grouped(figure.own)));
            for Comparison { old, ratio, lowest, highest, .. } in &figure.comparisons {
                text.push_str(&format!(" {} | **{ratio:.2}** ({lowest:.2}–{highest:.2}) |", grouped(*old)));
            }
            text.push('\n');
        }
        for (name, description) in others.iter().filter(|(name, _)| *name != "without") {
            text.push_str(&format!("\n- {name}: {description}"));
        }
        text
    }

    fn descriptions(&self) -> String {
        self.stores.iter().map(|(name, description)| format!("{name}: {description}\n")).collect()
    }

    fn conclusion(&self) -> String {
        let verdicts =
            |figure: &ComparedFigure| (0..figure.comparisons.len()).filter_map(|at| figure.verdict(at)).count();
        let different: usize = self.figures.iter().map(verdicts).sum();
        match (self.rounds, different) {
            (0..7, _) => "A verdict needs at least 7 rounds.".to_owned(),
            (_, 0) => "No difference is larger than the noise.".to_owned(),
            (_, 1) => "One difference is larger than the noise.".to_owned(),
            (_, count) => format!("{count} differences are larger than the noise."),
        }
    }

    pub(crate) fn json(&self) -> Value {
        let comparison = |(at, (name, description)): (usize, &(&str, String))| {
            let figure = |figure: &ComparedFigure| {
                json!({
                    "load": figure.load,
                    "figure": figure.figure.name(),
                    "other": figure.comparisons[at].old,
                    "new": figure.comparisons[at].new,
                    "ratio": figure.comparisons[at].ratio,
                    "lowest": figure.comparisons[at].lowest,
                    "highest": figure.comparisons[at].highest,
                    "verdict": figure.verdict(at),
                })
            };
            let figures: Vec<Value> = self.figures.iter().map(figure).collect();
            json!({ "other": name, "description": description, "figures": figures })
        };
        let comparisons: Vec<Value> = self.stores[1..].iter().enumerate().map(comparison).collect();
        json!({ "new": self.stores[0].1, "rounds": self.rounds, "comparisons": comparisons })
    }
}

impl ComparedFigure {
    /// `None` if the difference is noise.
    fn verdict(&self, at: usize) -> Option<&'static str> {
        let comparison = &self.comparisons[at];
        let is_more = comparison.ratio > 1.0;
        let verdict = if is_more == self.figure.more_is_better() { "better" } else { "worse" };
        comparison.is_different().then_some(verdict)
    }
}

/// Three or more digits.
fn digits(value: f64) -> String {
    match value {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Like [`digits`], with commas between groups of three.
fn grouped(value: f64) -> String {
    let mut digits = digits(value);
    let whole = digits.find('.').unwrap_or(digits.len());
    for place in (1..whole.saturating_sub(2)).rev().step_by(3) {
        digits.insert(place, ',');
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(rounds: usize) -> Report {
        let round = |per_second, p99| {
            let sample = |figure, value| Sample { load: "put, 64 clients".to_owned(), figure, value };
            vec![sample(Figure::PerSecond, per_second), sample(Figure::P99Ms, p99)]
        };
        let stores = [("new", "the working tree"), ("old", "abc An old commit"), ("etcd", "version 3")];
        let measured = [round(22_000.0, 9.35), round(20_000.0, 8.5), round(5_500.0, 18.7)];
        Report::of(
            stores.map(|(name, description)| (name, description.to_owned())).into(),
            &measured.map(|round| vec![round; rounds]),
        )
    }

    /// Guards against calling a higher latency better, or a lower rate, and against ratios that are upside down.
    #[test]
    fn the_table_says_what_is_better_and_what_is_worse() {
        assert_eq!(
            report(7).text(),
            "\
new: the working tree
old: abc An old commit
etcd: version 3

                                old      new    new/old       range
put, 64 clients
  per second                  20000    22000      1.100   1.10–1.10  better
  p99 (ms)                     8.50     9.35      1.100   1.10–1.10  worse

                               etcd      new   new/etcd       range
put, 64 clients
  per second                   5500    22000      4.000   4.00–4.00  better
  p99 (ms)                     18.7     9.35      0.500   0.50–0.50  better

4 differences are larger than the noise."
        );
        assert!(report(3).text().ends_with("0.50–0.50\n\nA verdict needs at least 7 rounds."), "{}", report(3).text());
    }

    #[test]
    fn digits_come_in_groups_of_three() {
        let figures = [0.5, 35.3, 999.0, 1_000.0, 262_939.0, 1_470_588.0].map(grouped);
        assert_eq!(figures, ["0.50", "35.3", "999", "1,000", "262,939", "1,470,588"]);
    }

    #[test]
    fn a_single_store_gets_its_medians() {
        let round = |value| vec![Sample { load: "import".to_owned(), figure: Figure::PerSecond, value }];
        let report = Report::of(vec![("new", String::new())], &[[300.0, 100.0, 200.0].map(round).into()]);
        assert_eq!(report.markdown(), "| Per second, unless named | Ringleader |\n| --- | --- |\n| import | 200 |\n");
    }

    #[test]
    fn markdown_has_all_stores_in_one_table() {
        assert_eq!(
            report(5).markdown(),
            "\
| Per second, unless named | new | old | ratio | etcd | ratio |
| --- | --- | --- | --- | --- | --- |
| put, 64 clients | 22,000 | 20,000 | **1.10** (1.10–1.10) | 5,500 | **4.00** (4.00–4.00) |
| put, 64 clients: p99 (ms) | 9.35 | 8.50 | **1.10** (1.10–1.10) | 18.7 | **0.50** (0.50–0.50) |

- old: abc An old commit
- etcd: version 3"
        );
        assert_eq!([999.6, 100.0, 123_456.0].map(grouped), ["1,000", "100", "123,456"]);
    }

    #[test]
    fn a_brief_table_has_a_p99_only_if_the_rate_does_not_tell_it() {
        let figures = |p99| {
            let round = |values: [f64; 3]| {
                let figures = [Figure::PerSecond, Figure::P99Ms, Figure::CpuUs].into_iter().zip(values);
                vec![figures.map(|(figure, value)| Sample { load: "put".to_owned(), figure, value }).collect()]
            };
            let stores = vec![("new", String::new()), ("etcd", String::new())];
            let report = Report::of(stores, &[round([2_000.0, p99, 1.0]), round([1_000.0, 10.0, 9.0])]).brief();
            report.figures.iter().map(|figure| figure.figure).collect::<Vec<_>>()
        };
        assert_eq!(figures(5.0), [Figure::PerSecond]);
        assert_eq!(figures(11.0), [Figure::PerSecond, Figure::P99Ms]);
    }

    /// Guards against changes that break scripts.
    #[test]
    fn json_keeps_its_fields() {
        let json = report(7).json();
        assert_eq!((&json["rounds"], &json["new"]), (&json!(7), &json!("the working tree")));
        let old = &json["comparisons"][0];
        assert_eq!((&old["other"], &old["description"]), (&json!("old"), &json!("abc An old commit")));
        assert_eq!(old["figures"][1]["figure"], "p99 (ms)");
        assert_eq!(old["figures"][1]["verdict"], "worse");
        assert_eq!(report(1).json()["comparisons"][0]["figures"][1]["verdict"], Value::Null);
    }
}
