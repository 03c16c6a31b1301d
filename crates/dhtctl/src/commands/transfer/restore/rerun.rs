//! P45 (a restore can be finished): the command that an error tells the operator to run.

use crate::terminal::output::shell_word;
use archive::time_text;

/// This process's command line, with `--at` and the exact time of a point.
pub(super) fn command(point_ms: Option<u64>) -> String {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    with_time(words, point_ms.map(time_text))
}

fn with_time(mut words: impl Iterator<Item = String>, time: Option<String>) -> String {
    let mut kept = Vec::new();
    // No flag can follow `--`, so the new `--at` goes before it.
    let mut from_separator = Vec::new();
    while let Some(word) = words.next() {
        if word == "--" {
            from_separator.push(word);
            from_separator.extend(words);
            break;
        } else if word == "--at" {
            // Skips the old time.
            words.next();
        } else if !word.starts_with("--at=") && word != "--exact" {
            kept.push(shell_word(&word));
        }
    }
    if let Some(time) = time {
        kept.push(format!("--exact --at {time}"));
    }
    kept.extend(from_separator.iter().map(|word| shell_word(word)));
    kept.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a second run that takes another point, because time has passed.
    #[test]
    fn the_exact_time_replaces_a_relative_one() {
        let again = |line: &str| with_time(line.split('|').map(str::to_owned), Some("T".to_owned()));
        assert_eq!(
            again("dhtctl|restore|b|--at|10m ago|--prefix|it's/"),
            r"dhtctl restore b --prefix 'it'\''s/' --exact --at T"
        );
        assert_eq!(
            again("dhtctl|restore|--at=now|--exact|--prefix||--|-b"),
            "dhtctl restore --prefix '' --exact --at T -- -b"
        );
    }
}
