//! Turns text changes into run-time switches, so that one build contains every bug.
//!
//! An expression `FIND` becomes `(if crate::broken(N) { REPLACE } else { FIND })`. Where `FIND` ends in `;` or `}` it
//! is a statement and gets no parentheses. Two bugs may change the same text, or one may change a part of what another
//! changes.

use std::cmp::Reverse;
use std::fmt::Write;
use std::ops::Range;

/// One change of one file.
#[derive(Clone, Copy, Debug)]
pub struct Switch<'a> {
    /// What [`broken_function`] knows the bug by.
    pub number: usize,
    pub name: &'a str,
    pub find: &'a str,
    pub replace: &'a str,
}

/// The source with all of its switches.
///
/// # Errors
/// One line for each text that does not occur exactly once, or that overlaps another without containing it.
pub fn add_switches(source: &str, switches: &[Switch<'_>]) -> Result<String, Vec<String>> {
    let mut problems = Vec::new();
    let mut placed = Vec::new();
    for switch in switches {
        let name = switch.name;
        let places: Vec<usize> = source.match_indices(switch.find).map(|(place, _)| place).collect();
        match places[..] {
            [start] => placed.push((start..start + switch.find.len(), *switch)),
            [] => problems.push(format!("{name}: the code no longer contains `{}`; update `find`", switch.find)),
            _ => problems.push(format!(
                "{name}: `{}` occurs {} times; make `find` longer, so that it occurs once",
                switch.find,
                places.len()
            )),
        }
    }
    placed.sort_by_key(|(range, switch)| (range.start, Reverse(range.end), switch.number));
    for (index, (range, switch)) in placed.iter().enumerate() {
        let partly = |other: &Range<usize>| other.start < range.end && other.end > range.end;
        for (_, other) in placed[index + 1..].iter().filter(|(other, _)| partly(other)) {
            let (name, other) = (switch.name, other.name);
            problems.push(format!("{name} and {other} overlap; `find` of one must contain that of the other"));
        }
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let mut text = String::with_capacity(source.len() * 2);
    write_part(source, 0..source.len(), &placed, &mut text);
    Ok(text)
}

/// Writes a part of the source; `placed` are the switches within it, outer ones first.
fn write_part(source: &str, part: Range<usize>, mut placed: &[(Range<usize>, Switch<'_>)], text: &mut String) {
    let mut written = part.start;
    while let Some((range, first)) = placed.first() {
        let same = placed.iter().take_while(|(other, _)| other == range).count();
        let inside = placed[same..].iter().take_while(|(other, _)| other.start < range.end).count();
        text.push_str(&source[written..range.start]);
        let is_statement = first.find.ends_with([';', '}']);
        text.push_str(if is_statement { "" } else { "(" });
        for (_, Switch { number, name, replace, .. }) in &placed[..same] {
            // Writing to a string does not fail.
            let _infallible = write!(text, "if crate::broken({number} /* {name} */) {{ {replace} }} else ");
        }
        text.push_str("{ ");
        write_part(source, range.clone(), &placed[same..same + inside], text);
        text.push_str(if is_statement { " }" } else { " })" });
        written = range.end;
        placed = &placed[same + inside..];
    }
    text.push_str(&source[written..part.end]);
}

/// The function that the switches ask. Each crate gets its own copy at the end of its `lib.rs`.
pub fn broken_function<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    format!(
        r#"
/// Whether `RINGLEADER_BUG` names this bug of `tests/repository/catalogue`.
#[allow(dead_code)]
pub(crate) fn broken(bug: usize) -> bool {{
    static SWITCHED_ON: std::sync::LazyLock<Option<usize>> = std::sync::LazyLock::new(|| {{
        let name = std::env::var("RINGLEADER_BUG").ok()?;
        let number = BUGS.iter().position(|bug| *bug == name);
        Some(number.unwrap_or_else(|| panic!("RINGLEADER_BUG: there is no bug {{name}}")))
    }});
    const BUGS: &[&str] = &{names:?};
    *SWITCHED_ON == Some(bug)
}}
"#
    )
}
