//! Lists, numbers and times as people read them.

/// `a, b and c`, or `7 nodes` if there are more than `named_max`.
pub(crate) fn list(names: &[String], named_max: usize, what: &str) -> String {
    match names {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] if names.len() <= named_max => format!("{} and {last}", first.join(", ")),
        _ => format!("{} {what}", names.len()),
    }
}

/// `1 partition`, `65,536 partitions`.
pub(crate) fn partitions(count: usize) -> String {
    format!("{} partition{}", number(count), if count == 1 { "" } else { "s" })
}

/// `65,536`.
pub(crate) fn number(number: usize) -> String {
    let digits = number.to_string();
    let group = |start: usize| &digits[start.saturating_sub(3)..start];
    let mut groups: Vec<&str> = (1..=digits.len()).rev().step_by(3).map(group).collect();
    groups.reverse();
    groups.join(",")
}

/// `12 s`, `9 min`, `3 h`, rounded up.
pub(crate) fn duration(ms: u64) -> String {
    match ms.div_ceil(1000) {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..7200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3600)),
    }
}

/// `700 MiB`, `12 GiB`, rounded up.
pub(crate) fn size(bytes: u64) -> String {
    match bytes.div_ceil(1 << 20).max(1) {
        mib @ ..10_240 => format!("{} MiB", number(mib as usize)),
        mib => format!("{} GiB", number(mib.div_ceil(1 << 10) as usize)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a wrong comma, which would change the number.
    #[test]
    fn numbers_and_lists_are_readable() {
        let numbers = [0, 7, 100, 1_000, 65_536, 1_234_567].map(number);
        assert_eq!(numbers, ["0", "7", "100", "1,000", "65,536", "1,234,567"]);
        let names = ["a", "b", "c"].map(str::to_owned);
        assert_eq!([0, 1, 2, 3].map(|count| list(&names[..count], 2, "nodes")), ["", "a", "a and b", "3 nodes"]);
        assert_eq!([0, 59_001, 60_001, 7_200_001].map(duration), ["0 s", "1 min", "2 min", "3 h"]);
        assert_eq!([0, (1 << 30) + 1, (10 << 30) + 1].map(size), ["1 MiB", "1,025 MiB", "11 GiB"]);
    }
}
