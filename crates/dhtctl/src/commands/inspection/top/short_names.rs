//! Fits names into a column, and leaves out a part in which they don't differ.

use std::collections::HashSet;

const GAP: char = '…';

/// Which letters of a long name are kept.
#[derive(Clone, Copy)]
enum Kept {
    /// So many at the beginning, and the rest at the end.
    Ends { first: usize },
    /// Those from here on.
    Middle { from: usize },
}

/// Each name with at most `width` letters. All long names are cut in the same place: the one that keeps most of them apart.
pub(super) fn shortened<'a>(names: impl Iterator<Item = &'a str>, width: usize) -> Vec<String> {
    let names: Vec<Vec<char>> = names.map(|name| name.chars().collect()).collect();
    let longest = names.iter().map(Vec::len).max().unwrap_or(0);
    if longest <= width || width < 3 {
        return names.iter().map(String::from_iter).collect();
    }
    let mut firsts = Vec::from_iter(0..width);
    firsts.sort_by_key(|first| first.abs_diff(width / 3));
    let ends = firsts.into_iter().map(|first| Kept::Ends { first });
    let (mut best, mut most_distinct) = (Vec::new(), 0);
    for kept in ends.chain((1..longest - width + 2).map(|from| Kept::Middle { from })) {
        let short = Vec::from_iter(names.iter().map(|name| cut(name, width, kept)));
        let distinct = short.iter().collect::<HashSet<_>>().len();
        if distinct > most_distinct {
            (best, most_distinct) = (short, distinct);
        }
        if distinct == names.len() {
            break;
        }
    }
    best
}

fn cut(name: &[char], width: usize, kept: Kept) -> String {
    let last = |count: usize| &name[name.len() - count..];
    let parts: [&[char]; 3] = match kept {
        _ if name.len() <= width => [name, &[], &[]],
        Kept::Ends { first } => [&name[..first], &[GAP], last(width - first - 1)],
        Kept::Middle { from } if from + width > name.len() => [&[GAP], last(width - 1), &[]],
        Kept::Middle { from } => [&[GAP], &name[from..from + width - 2], &[GAP]],
    };
    parts.concat().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against rows that look alike, wherever their names differ.
    #[test]
    fn names_stay_apart_wherever_they_differ() {
        let text = "customer-production-europe-west-kubernetes";
        for at in 0..=text.len() {
            let mut names = Vec::from_iter((0..500).map(|n| format!("{}{n:03}{}", &text[..at], &text[at..])));
            names.push("default".to_owned());
            let short = shortened(names.iter().map(String::as_str), 19);
            assert_eq!(short.iter().collect::<HashSet<_>>().len(), names.len(), "{:?}", &short[..3]);
            assert!(short.iter().all(|name| name.chars().count() <= 19) && short[500] == "default");
        }
    }
}
