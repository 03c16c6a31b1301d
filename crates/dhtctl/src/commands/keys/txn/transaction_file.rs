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
use types::limits::TRANSACTION_STEPS_MAX;
use types::{Condition, Edit, Lifetime, NewLifetime, OnFailure, OnlyIf, Seq, Transaction, TransactionOperation};

const EXPECTED: &str = "expected `if KEY …`, `set KEY VALUE [ttl TIME]`, `delete KEY`, `get KEY`, `incr KEY [N]`, \
                        `append KEY VALUE`, `fence LOCK:TOKEN` or `else`; see dhtctl txn --help";

/// # Errors
/// One line that says what is wrong, and where.
pub(super) fn parse(text: &str) -> Result<(Transaction, OnFailure), String> {
    if text.trim_start().starts_with('{') {
        return client::json::transaction_request(text.as_bytes(), OnFailure::Cancel);
    }
    let mut transaction = Transaction::default();
    let mut in_else = false;
    for (number, line) in (1..).zip(text.lines()) {
        let at = |problem: String| format!("line {number}: {problem}");
        let line = parsers::line(line).map_err(at)?;
        match line.request() {
            None => {}
            Some(("else", [])) if !in_else => in_else = true,
            Some(("if", _)) if in_else => {
                return Err(
                    at("conditions come first; an `if` after `else` needs a transaction of its own".to_owned()),
                );
            }
            Some(("if", [key, kind, rest @ ..])) => {
                let condition = condition(kind, rest).map_err(at)?;
                if !transaction.then.is_empty() {
                    return Err(at("conditions come first, and guard all steps; move this line up".to_owned()));
                }
                transaction.conditions.push((bytes(key), condition));
            }
            Some(("fence", [_])) if transaction.fence.is_some() => {
                return Err(at("a transaction can have only one fence".to_owned()));
            }
            Some(("fence", [fence])) => transaction.fence = Some(parsers::fence(fence).map_err(at)?),
            Some((verb, [key, rest @ ..])) => {
                let branch = if in_else { &mut transaction.otherwise } else { &mut transaction.then };
                branch.push(step(verb, bytes(key), rest).map_err(at)?);
            }
            Some(_) => return Err(at(EXPECTED.to_owned())),
        }
        if transaction.steps() > TRANSACTION_STEPS_MAX {
            return Err(at(format!(
                "the limit is {TRANSACTION_STEPS_MAX} conditions and steps; split the transaction"
            )));
        }
    }
    Ok((transaction, OnFailure::Cancel))
}

fn condition(kind: &str, rest: &[String]) -> Result<Condition, String> {
    match (kind.to_ascii_lowercase().as_str(), rest) {
        ("=" | "==", [value]) => Ok(Condition::Value(bytes(value))),
        ("absent", []) => Ok(Condition::Absent),
        ("present", []) => Ok(Condition::Present),
        ("version", [version]) => {
            let invalid = |_| format!("`{version:.40}` is not a version; versions are numbers");
            Ok(Condition::Version(Seq(version.parse().map_err(invalid)?)))
        }
        _ => Err("after `if KEY` comes `= VALUE`, `version N`, `absent` or `present`".to_owned()),
    }
}

fn step(verb: &str, key: Bytes, rest: &[String]) -> Result<TransactionOperation, String> {
    let lifetime = |time: &str| daemon::settings::duration(time).map(Lifetime::from);
    let edit = match (verb, rest) {
        ("set", [value]) => return Ok(TransactionOperation::Put { key, value: bytes(value) }),
        ("delete", []) => return Ok(TransactionOperation::Delete { key }),
        ("get", []) => return Ok(TransactionOperation::Get { key }),
        ("set", [value, option, time]) if option.trim_start_matches("--").eq_ignore_ascii_case("ttl") => {
            Edit::Set { value: bytes(value), lifetime: NewLifetime::Begins(lifetime(time)?) }
        }
        ("incr", []) => Edit::Add(1),
        ("incr", [by]) => Edit::Add(by.parse().map_err(|_| format!("`{by:.40}` is not an integer"))?),
        ("append", [value]) => Edit::Append(bytes(value)),
        ("expire", [time]) => Edit::Expire { lifetime: lifetime(time)?, only: OnlyIf::Always },
        ("persist", []) => Edit::Persist,
        _ => return Err(EXPECTED.to_owned()),
    };
    Ok(TransactionOperation::Edit { key, condition: Condition::None, edit })
}

fn bytes(word: &str) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Transaction, String> {
        super::parse(text).map(|(transaction, _)| transaction)
    }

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
            ("set a 1\nif a = 1", "line 2: conditions come first"),
            ("set 'mode' 'new'", "line 1: the quote in `'mode'`"),
            ("set a 1 ttl 30M", "line 1: M could mean minutes or months"),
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
