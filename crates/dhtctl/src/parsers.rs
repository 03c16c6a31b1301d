//! How nodes, partitions, leases, fencing tokens and lines of words are written.

pub(crate) use client::json::fence;

use std::str::FromStr;
use types::{LeaseId, NodeId, PartitionId};

/// A storage node as people name it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum NodeName {
    /// `n3` or `3`.
    Id(NodeId),
    /// `HOST:PORT`.
    Address(String),
}

impl FromStr for NodeName {
    type Err = String;

    fn from_str(text: &str) -> Result<NodeName, String> {
        match text.strip_prefix('n').unwrap_or(text).parse() {
            Ok(id) if id != 0 => Ok(NodeName::Id(NodeId(id))),
            Err(_) if text.contains(':') => daemon::input::address(text).map(NodeName::Address),
            _ => Err("write a storage node as n3, 3 or HOST:PORT; dhtctl nodes lists them".to_owned()),
        }
    }
}

/// `p7` or `7`.
pub(crate) fn partition(text: &str) -> Result<PartitionId, String> {
    let number = text.strip_prefix('p').unwrap_or(text).parse();
    number.map(PartitionId).map_err(|_| "write a partition as p7 or 7; dhtctl partitions lists them".to_owned())
}

/// `l7` or `7`.
pub(crate) fn lease(text: &str) -> Result<LeaseId, String> {
    match text.strip_prefix('l').unwrap_or(text).parse() {
        Ok(id) if id != 0 => Ok(LeaseId(id)),
        _ => Err("write a lease as l7 or 7; dhtctl lease list shows them".to_owned()),
    }
}

/// A line of a batch, of a transaction, or in the shell.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct Line {
    /// Without the comment. The first one is in lower case.
    pub(crate) words: Vec<String>,
}

impl Line {
    /// The verb of a batch or transaction, without its synonyms, and the other words.
    pub(crate) fn request(&self) -> Option<(&str, &[String])> {
        let (verb, rest) = self.words.split_first()?;
        let verb = match verb.as_str() {
            "put" | "setr" => "set",
            "getr" => "get",
            "del" | "delr" => "delete",
            verb => verb,
        };
        Some((verb, rest))
    }
}

/// Splits a line at spaces. A quoted word is a JSON string. A comment is a line that begins with `#`, or follows a lone `#`.
pub(crate) fn line(text: &str) -> Result<Line, String> {
    const WORDS_MAX: usize = 1000;
    let (mut line, mut rest) = (Line::default(), text.trim_start());
    while let Some(word) = rest.split_whitespace().next() {
        if word == "#" || word.starts_with('#') && line.words.is_empty() {
            break;
        } else if word.starts_with('#') {
            return Err(format!(
                "`{word:.40}` could be a word or a comment; put double quotes around a key or value with #, or a space after \
                 the # of a comment"
            ));
        } else if line.words.len() == WORDS_MAX {
            return Err("there are too many words; put double quotes around a value with spaces".to_owned());
        } else if word.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
            let word = strings.next().and_then(Result::ok);
            line.words.push(word.ok_or(r"a quoted string is not closed, or has an invalid escape; write \ as \\")?);
            rest = &rest[strings.byte_offset()..];
            if rest.starts_with(|next: char| !next.is_whitespace()) {
                return Err(r#"a space must follow a quoted string; write a quote inside it as \""#.to_owned());
            }
        } else if word.starts_with(['\'', '‘', '’', '‚', '“', '”', '„']) {
            return Err(format!(
                "the quote in `{word:.40}` could be part of the word or not; use straight double quotes, as in \"a b\" or \"'a'\""
            ));
        } else {
            line.words.push(word.to_owned());
            rest = &rest[word.len()..];
        }
        rest = rest.trim_start();
    }
    line.words.iter_mut().take(1).for_each(|verb| verb.make_ascii_lowercase());
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a line that is carried out without a part of its key.
    #[test]
    fn a_comment_is_never_guessed() {
        let words = |text| line(text).map(|line| line.words.join("|"));
        assert_eq!(words("#comment"), Ok(String::new()));
        assert_eq!(words(r##"SET A#1 "#7" # why"##), Ok("set|A#1|#7".to_owned()));
        for ambiguous in ["delete order #7", "set colour #fff", r#"set "a"b"#] {
            assert!(words(ambiguous).unwrap_err().contains("quote"), "{ambiguous}");
        }
    }

    /// Guards against a key that is stored with the quotes that a shell would have removed.
    #[test]
    fn only_double_quotes_may_begin_a_word() {
        for ambiguous in ["set 'mode' new", "set mode 'a b'", "set mode “new”", "delete ‘mode’"] {
            assert!(line(ambiguous).unwrap_err().contains("double quotes"), "{ambiguous}");
        }
        assert_eq!(line(r#"set it's "'a'" # 'b'"#).unwrap().words, ["set", "it's", "'a'"]);
    }

    /// Guards against names that commands print but do not accept.
    #[test]
    fn names_are_accepted_as_they_are_printed() {
        assert_eq!("n3".parse(), Ok(NodeName::Id(NodeId(3))));
        assert_eq!("3".parse(), Ok(NodeName::Id(NodeId(3))));
        assert_eq!("n3.example:38000".parse(), Ok(NodeName::Address("n3.example:38000".into())));
        for invalid in ["", "n", "n0", "0", "bob", "p3", "-1"] {
            assert!(invalid.parse::<NodeName>().is_err(), "{invalid}");
        }
        assert_eq!((partition("p7"), partition("7")), (Ok(PartitionId(7)), Ok(PartitionId(7))));
        assert!(partition("n7").is_err());
        assert_eq!((lease("l7"), lease("7")), (Ok(LeaseId(7)), Ok(LeaseId(7))));
        assert!(lease("l0").is_err() && lease("n7").is_err());
    }
}
