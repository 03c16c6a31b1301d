//! The two formats in which a transaction can be written: lines of words, and JSON.
//!
//! ```text
//! # move 5 from a to b if a still has 10
//! if   a = 10
//! if   b absent
//! set  a 5
//! set  b 5
//! else
//! get  a
//! ```
//!
//! Words are separated by spaces. A word that contains spaces or other special characters is written as a JSON string.
//! A text that begins with `{` is JSON, in which bytes that are not UTF-8 are written as `{"base64": "…"}`.

use crate::parsers;
use bytes::Bytes;
use types::{Condition, Edit, Seq, Transaction, TransactionOperation};

/// # Errors
/// One line that says what is wrong, and where.
pub(super) fn parse(text: &str) -> Result<Transaction, String> {
    if text.trim_start().starts_with('{') {
        return client::json::transaction(text.as_bytes());
    }
    let mut transaction = Transaction::default();
    let mut in_else = false;
    for (number, line) in (1..).zip(text.lines()) {
        let at = |problem: String| format!("line {number}: {problem}");
        let words = parsers::words(line).map_err(at)?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let bytes = |word: &str| Bytes::copy_from_slice(word.as_bytes());
        let step = match words.as_slice() {
            [] => continue,
            ["else"] if !in_else => {
                in_else = true;
                continue;
            }
            ["if", key, condition @ ..] => {
                let condition = match condition {
                    ["=", value] => Condition::Value(bytes(value)),
                    ["absent"] => Condition::Absent,
                    ["present"] => Condition::Present,
                    ["version", version] => {
                        let invalid = |_| at(format!("`{version}` is not a version; versions are numbers"));
                        Condition::Version(Seq(version.parse().map_err(invalid)?))
                    }
                    _ => {
                        let expected = "after `if KEY` comes `= VALUE`, `version N`, `absent` or `present`";
                        return Err(at(expected.to_owned()));
                    }
                };
                transaction.conditions.push((bytes(key), condition));
                continue;
            }
            ["fence", fence] => {
                let fence = parsers::fence(fence).map_err(at)?;
                if transaction.fence.replace(fence).is_some() {
                    return Err(at("a transaction can have only one fence".to_owned()));
                }
                continue;
            }
            ["set", key, value] => TransactionOperation::Put { key: bytes(key), value: bytes(value) },
            ["delete", key] => TransactionOperation::Delete { key: bytes(key) },
            ["get", key] => TransactionOperation::Get { key: bytes(key) },
            ["incr", key, by @ ..] if by.len() < 2 => {
                let invalid = |_| at(format!("`{}` is not an integer", by.concat()));
                let by = by.first().map_or(Ok(1), |by| by.parse()).map_err(invalid)?;
                TransactionOperation::Edit { key: bytes(key), condition: Condition::None, edit: Edit::Add(by) }
            }
            ["append", key, value] => TransactionOperation::Edit {
                key: bytes(key),
                condition: Condition::None,
                edit: Edit::Append(bytes(value)),
            },
            _ => {
                let expected = "expected `if KEY …`, `set KEY VALUE`, `delete KEY`, `get KEY`, `incr KEY [N]`, \
                                `append KEY VALUE`, `fence LOCK:TOKEN` or `else`";
                return Err(at(format!("{expected}; see dhtctl txn --help")));
            }
        };
        if in_else { &mut transaction.otherwise } else { &mut transaction.then }.push(step);
    }
    Ok(transaction)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &str = "# a comment\n\
        if a = 10\n\
        if \"b c\" absent   # another\n\
        if d version 7\n\
        set a \"5 \\u00e9\\n\"\n\
        delete \"b c\"\n\n\
        get d\n\
        incr e\n\
        incr e -3\n\
        append f x\n\
        fence l:7\n\
        else\n\
        get a\n";
    const JSON: &str = r#"{"if": [{"key": "a", "value": "10"}, {"key": "b c", "absent": true}, {"key": "d", "version": 7}],
        "then": [{"set": "a", "value": "5 é\n"}, {"delete": {"base64": "YiBj"}}, {"get": "d"},
                 {"incr": "e"}, {"incr": "e", "by": -3}, {"append": "f", "value": "x"}],
        "else": [{"get": "a"}], "fence": "l:7"}"#;

    #[test]
    fn both_formats_mean_the_same() {
        let transaction = parse(LINES).unwrap();
        assert_eq!(parse(JSON).unwrap(), transaction);
        assert_eq!((transaction.conditions.len(), transaction.then.len(), transaction.otherwise.len()), (3, 6, 1));
        assert_eq!(transaction.then[0], TransactionOperation::Put { key: "a".into(), value: "5 é\n".into() });
    }

    /// Guards against a mistake that is executed as something else.
    #[test]
    fn mistakes_are_reported_with_their_line() {
        for (text, expected) in [
            ("set a", "line 1: expected `if KEY …`"),
            ("get a\nif a is 5", "line 2: after `if KEY`"),
            ("if a version x", "line 1: `x` is not a version"),
            ("incr a b", "line 1: `b` is not an integer"),
            ("else\nget a\nelse", "line 3: expected `if KEY …`"),
            ("fence l", "line 1: write a fence as LOCK:TOKEN"),
            ("fence l:1\nfence l:2", "line 2: a transaction can have only one fence"),
            ("get \"a", "line 1: a quoted string"),
            ("{", "the transaction is not understood"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains('\n'), "{text}: {error}");
        }
    }
}
