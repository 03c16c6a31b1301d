//! What can follow on a line.

use clap::Command;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Completion {
    Words(Vec<String>),
    /// A key that begins with this.
    Keys(String),
}

/// Completes the last word of a line. Returns where that word begins.
pub(super) fn complete(commands: &Command, line: &str) -> (usize, Completion) {
    let is_quoted = line.matches('"').count() % 2 == 1;
    let begins = if is_quoted { line.rfind('"') } else { line.rfind(char::is_whitespace).map(|space| space + 1) };
    let start = begins.unwrap_or(0);
    let (before, word) = (&line[..start], &line[start..]);
    let (mut command, mut arguments) = (commands, 0);
    for word in before.split_whitespace() {
        match command.find_subcommand(word) {
            Some(found) => command = found,
            None if word.starts_with('-') => {}
            None => arguments += 1,
        }
    }
    let takes_key =
        command.get_positionals().next().is_some_and(|first| matches!(first.get_id().as_str(), "key" | "prefix"));
    let mut words: Vec<String> = if word.starts_with('-') {
        command.get_arguments().filter_map(|flag| flag.get_long()).map(|name| format!("--{name}")).collect()
    } else if takes_key && arguments == 0 {
        return (start, Completion::Keys(word.trim_start_matches('"').to_owned()));
    } else {
        command.get_subcommands().filter(|it| !it.is_hide_set()).map(|it| it.get_name().to_owned()).collect()
    };
    words.retain(|candidate| candidate.starts_with(word));
    words.sort_unstable();
    (start, Completion::Words(words))
}

/// A key as a word of a line.
pub(super) fn quoted(key: &str) -> String {
    let is_plain = !key.is_empty() && !key.starts_with(['"', '#', '-']) && !key.contains(char::is_whitespace);
    if is_plain { key.to_owned() } else { serde_json::Value::from(key).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Arg;

    proptest::proptest! {
        #[test]
        fn a_completed_key_reads_back(key in r#"[ -$a\\\n\té-]{0,6}"#) {
            let words = crate::parsers::line(&format!("getr {}", quoted(&key))).unwrap().words;
            proptest::prop_assert_eq!(words, ["getr", &key]);
        }
    }

    /// Guards against wrong candidates.
    #[test]
    fn commands_flags_and_keys_are_completed() {
        let getr = Command::new("getr").arg(Arg::new("key")).arg(Arg::new("t").long("timeout"));
        let node = Command::new("node").subcommands([Command::new("drain"), Command::new("cordon")]);
        let list = Command::new("list").arg(Arg::new("prefix"));
        let commands = Command::new("dhtctl").subcommands([getr, list, node, Command::new("get")]);
        let words_of = |line: &str| match complete(&commands, line) {
            (start, Completion::Words(words)) => (start, words.join(" ")),
            other => panic!("{other:?}"),
        };
        assert_eq!(words_of("ge"), (0, "get getr".to_owned()));
        assert_eq!(words_of("node "), (5, "cordon drain".to_owned()));
        assert_eq!(words_of("getr k --t"), (7, "--timeout".to_owned()));
        assert_eq!(complete(&commands, "getr us"), (5, Completion::Keys("us".into())));
        assert_eq!(complete(&commands, "getr \"a b"), (5, Completion::Keys("a b".into())));
        assert_eq!(complete(&commands, "list us"), (5, Completion::Keys("us".into())));
        assert_eq!(words_of("getr user x"), (10, String::new()));
    }
}
