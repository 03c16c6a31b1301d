//! Transactions and their results.
//!
//! ```json
//! {"if": [{"key": "a", "value": "10"}, {"key": "b", "absent": true}, {"key": "c", "version": 7}, {"unchanged": "{tag}/", "cursor": "…"}],
//!  "then": [{"set": "a", "value": "5"}, {"delete": "b"}, {"get": "c"}, {"incr": "d", "by": 2}, {"append": "e", "value": "x"}],
//!  "else": [{"get": "a"}],
//!  "fence": "LOCK:TOKEN", "all_or_nothing": true}
//! ```
//!
//! Storage nodes read such texts from anybody. So mistakes are found where they stand, before the rest of the text takes
//! memory.

use super::from_bytes;
use super::values::{JsonKey, JsonValue};
use crate::keys::list::ListOptions;
use crate::keys::unchanged::Unchanged;
use bytes::Bytes;
use serde::de::{Error, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use std::fmt;
use std::marker::PhantomData;
use std::num::{NonZeroU64, NonZeroUsize};
use types::limits::{LOCK_NAME_BYTES_MAX, TRANSACTION_RANGES_MAX, TRANSACTION_STEPS_MAX};
use types::{
    Condition, Edit, Fence, FencingToken, LeaseId, Lifetime, NewLifetime, OnFailure, OnlyIf, OperationResult, Seq,
    Transaction, TransactionOperation,
};

/// Reads a transaction. [`Transaction::check`] checks its limits.
///
/// # Errors
/// One line that says what is wrong, and where.
pub fn transaction(text: &[u8]) -> Result<Transaction, String> {
    match transaction_request(text, OnFailure::Cancel)? {
        (transaction, OnFailure::Cancel) => Ok(transaction),
        (_, OnFailure::Continue) => Err("this program makes no partial commits; leave `all_or_nothing` out".to_owned()),
    }
}

/// Reads a transaction and its field `all_or_nothing`. Without that field, `default` applies.
///
/// # Errors
/// One line that says what is wrong, and where.
pub fn transaction_request(text: &[u8], default: OnFailure) -> Result<(Transaction, OnFailure), String> {
    let TransactionRequest { transaction, on_failure, lists } = transaction_with_lists(text, default)?;
    match lists.is_empty() {
        true => Ok((transaction, on_failure)),
        false => Err("only HTTP takes the condition `unchanged`; give a condition for each key".to_owned()),
    }
}

/// All that the text of a transaction says.
#[derive(Debug)]
pub struct TransactionRequest {
    /// Without the conditions `unchanged`.
    pub transaction: Transaction,
    /// From the field `all_or_nothing`.
    pub on_failure: OnFailure,
    /// The conditions `unchanged`.
    pub lists: Vec<Unchanged>,
}

/// As [`transaction_request`], for a caller that can make a transaction [depend on lists](crate::ranges::RangeReader::depend_on).
///
/// # Errors
/// As there.
pub fn transaction_with_lists(text: &[u8], default: OnFailure) -> Result<TransactionRequest, String> {
    let wrong = |why: String| {
        format!("the transaction is not understood: {why}; it has `if`, `then`, `else`, `fence` and `all_or_nothing`")
    };
    let fields: TransactionFields = super::object(text).map_err(wrong)?;
    let (mut conditions, mut lists) = (Vec::new(), Vec::new());
    for condition in fields.conditions.0 {
        match condition {
            AnyCondition::Key(key, condition) => conditions.push((key, condition)),
            AnyCondition::List(list) => lists.push(*list),
        }
    }
    let chosen = fields.all_or_nothing.map(|cancels| if cancels { OnFailure::Cancel } else { OnFailure::Continue });
    let on_failure = chosen.unwrap_or(default);
    if lists.len() > TRANSACTION_RANGES_MAX {
        return Err(format!(
            "`if` has more than {TRANSACTION_RANGES_MAX} conditions `unchanged`; split the transaction"
        ));
    }
    if !lists.is_empty() && on_failure == OnFailure::Continue {
        return Err("a transaction with `unchanged` makes no partial commits; leave `all_or_nothing` out".to_owned());
    }
    let transaction = Transaction {
        conditions,
        then: fields.then.0.into_iter().map(|Step(step)| step).collect(),
        otherwise: fields.otherwise.0.into_iter().map(|Step(step)| step).collect(),
        fence: fields.fence.map(|FenceText(fence)| fence),
    };
    Ok(TransactionRequest { transaction, on_failure, lists })
}

/// Reads a fence, `LOCK:TOKEN`. The lock's name may contain colons.
///
/// # Errors
/// One line that says what a fence looks like.
pub fn fence(text: &str) -> Result<Fence, String> {
    let invalid = || "write a fence as LOCK:TOKEN, with the token that lock_get printed".to_owned();
    let (name, token) = text.rsplit_once(':').ok_or_else(invalid)?;
    let token = token.parse().map_err(|_| invalid())?;
    if name.is_empty() || name.len() > LOCK_NAME_BYTES_MAX || token == 0 {
        return Err(invalid());
    }
    Ok(Fence::new(Bytes::copy_from_slice(name.as_bytes()), FencingToken(token)))
}

/// The results of the branch that was carried out, each with the key of its step.
pub fn results(transaction: &Transaction, succeeded: bool, results: &[OperationResult]) -> Vec<Value> {
    let steps = if succeeded { &transaction.then } else { &transaction.otherwise };
    let step = |(step, result): (&TransactionOperation, &OperationResult)| {
        let key = from_bytes(step.key());
        let word = match step {
            TransactionOperation::Edit { edit: Edit::Add(_) | Edit::AddDecimal(_), .. } => "incr",
            TransactionOperation::Edit { edit: Edit::Append(_), .. } => "append",
            TransactionOperation::Edit { edit: Edit::Overwrite { .. }, .. } => "setrange",
            TransactionOperation::Edit { edit: Edit::Expire { .. }, .. } => "expire",
            TransactionOperation::Edit { edit: Edit::Persist, .. } => "persist",
            TransactionOperation::Edit { edit: Edit::Set { lifetime: NewLifetime::Begins(_), .. }, .. } => "set",
            TransactionOperation::Edit { .. } => "edit",
            _ => "get",
        };
        match result {
            OperationResult::Put { version, replaced } => {
                json!({ "set": key, "version": version.map(|version| version.0), "replaced": replaced })
            }
            OperationResult::Deleted { existed } => json!({ "delete": key, "existed": existed }),
            OperationResult::Found(record) => {
                json!({ "get": key, "value": from_bytes(&record.value), "version": record.seq.0 })
            }
            OperationResult::NotFound => json!({ "get": key, "value": null }),
            OperationResult::Edited { sum: Some(sum), .. } => json!({ word: key, "value": from_bytes(sum) }),
            OperationResult::Edited { length, .. } => json!({ word: key, "length": length }),
            OperationResult::Skipped => json!({ word: key, "skipped": true }),
            OperationResult::Refused(error) => json!({ word: key, "error": error.to_string() }),
            OperationResult::Inspected { value, length, .. } => {
                json!({ word: key, "value": value.as_ref().map(|value| from_bytes(value)), "length": length })
            }
        }
    };
    steps.iter().zip(results).map(step).collect()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionFields {
    #[serde(default, rename = "if")]
    conditions: Limited<AnyCondition>,
    #[serde(default)]
    then: Limited<Step>,
    #[serde(default, rename = "else")]
    otherwise: Limited<Step>,
    fence: Option<FenceText>,
    all_or_nothing: Option<bool>,
    /// Without meaning; docs/build/http.md says who sends it.
    #[serde(default, rename = "causal-context")]
    _causal_context: IgnoredAny,
}

/// A list that is no longer than a transaction can be.
struct Limited<T>(Vec<T>);

impl<T> Default for Limited<T> {
    fn default() -> Self {
        Limited(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Limited<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(LimitedVisitor(PhantomData))
    }
}

struct LimitedVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for LimitedVisitor<T> {
    type Value = Limited<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a list of at most {TRANSACTION_STEPS_MAX} objects")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Limited<T>, A::Error> {
        let mut taken = Vec::new();
        while let Some(next) = list.next_element()? {
            if taken.len() == TRANSACTION_STEPS_MAX {
                return Err(A::Error::invalid_length(taken.len() + 1, &self));
            }
            taken.push(next);
        }
        Ok(Limited(taken))
    }
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct FenceText(Fence);

impl TryFrom<String> for FenceText {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        fence(&text).map(FenceText)
    }
}

#[derive(Deserialize)]
#[serde(try_from = "ConditionFields")]
enum AnyCondition {
    Key(Bytes, Condition),
    List(Box<Unchanged>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConditionFields {
    key: Option<JsonKey>,
    value: Option<JsonValue>,
    version: Option<u64>,
    absent: Option<bool>,
    present: Option<bool>,
    unchanged: Option<JsonKey>,
    cursor: Option<String>,
    after: Option<JsonKey>,
    before: Option<JsonKey>,
    limit: Option<NonZeroUsize>,
    descending: Option<bool>,
}

impl TryFrom<ConditionFields> for AnyCondition {
    type Error = &'static str;

    fn try_from(fields: ConditionFields) -> Result<Self, &'static str> {
        const OF_KEY: &str = "a condition has `key`, and one of `value`, `version`, `absent` and `present`";
        const OF_LIST: &str =
            "`unchanged` needs the `cursor` of its list, and takes its `after`, `before`, `limit` and `descending`";
        let ConditionFields {
            key,
            value,
            version,
            absent,
            present,
            unchanged,
            cursor,
            after,
            before,
            limit,
            descending,
        } = fields;
        let condition = match (value, version, absent, present) {
            (Some(JsonValue(value)), None, None, None) => Condition::Value(value),
            (None, Some(version), None, None) => Condition::Version(Seq(version)),
            (None, None, Some(true), None) => Condition::Absent,
            (None, None, None, Some(true)) => Condition::Present,
            (None, None, None, None) => Condition::None,
            _ => return Err(OF_KEY),
        };
        let Some(JsonKey(prefix)) = unchanged else {
            let has_options =
                cursor.is_some() || after.is_some() || before.is_some() || limit.is_some() || descending.is_some();
            let JsonKey(key) = key.ok_or("missing field `key`")?;
            return if has_options || condition == Condition::None {
                Err(OF_KEY)
            } else {
                Ok(AnyCondition::Key(key, condition))
            };
        };
        let cursor =
            cursor.filter(|_| key.is_none() && condition == Condition::None).and_then(|text| text.parse().ok());
        let bound = |key: Option<JsonKey>| key.map(|JsonKey(key)| key).unwrap_or_default();
        let options = ListOptions::of(
            prefix,
            [bound(after), bound(before)],
            limit.map(NonZeroUsize::get),
            descending == Some(true),
        );
        Ok(AnyCondition::List(Box::new(Unchanged { options, cursor: cursor.ok_or(OF_LIST)? })))
    }
}

#[derive(Deserialize)]
#[serde(try_from = "StepFields")]
struct Step(TransactionOperation);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StepFields {
    set: Option<JsonKey>,
    value: Option<JsonValue>,
    delete: Option<JsonKey>,
    get: Option<JsonKey>,
    incr: Option<JsonKey>,
    #[serde(default)]
    by: Amount,
    append: Option<JsonKey>,
    setrange: Option<JsonKey>,
    offset: Option<u32>,
    expire: Option<JsonKey>,
    ttl_ms: Option<NonZeroU64>,
    #[serde(default, deserialize_with = "not_null")]
    lease: Option<NonZeroU64>,
    persist: Option<JsonKey>,
}

#[derive(Default, Deserialize)]
#[serde(from = "Option<i64>")]
enum Amount {
    #[default]
    Missing,
    /// A program sends it if it has found no number. It doesn't mean 1.
    Null,
    Given(i64),
}

impl From<Option<i64>> for Amount {
    fn from(number: Option<i64>) -> Amount {
        number.map_or(Amount::Null, Amount::Given)
    }
}

/// A program sends null if it has no lease. It doesn't mean a key that lives for ever.
fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<NonZeroU64>, D::Error> {
    NonZeroU64::deserialize(deserializer).map(Some)
}

const STEPS: &str = concat!(
    r#"a step is {"set": KEY, "value": VALUE}, {"delete": KEY}, {"get": KEY}, {"incr": KEY, "by": N}, "#,
    r#"{"append": KEY, "value": VALUE}, {"setrange": KEY, "offset": N, "value": VALUE}, "#,
    r#"{"expire": KEY, "ttl_ms": N} or {"persist": KEY}; `set` and `expire` take `ttl_ms` or `lease`"#,
);

impl TryFrom<StepFields> for Step {
    type Error = &'static str;

    fn try_from(fields: StepFields) -> Result<Self, &'static str> {
        let StepFields { set, value, delete, get, incr, by, append, setrange, offset, expire, ttl_ms, lease, persist } =
            fields;
        let words = [
            ("set", set),
            ("delete", delete),
            ("get", get),
            ("incr", incr),
            ("append", append),
            ("setrange", setrange),
            ("expire", expire),
            ("persist", persist),
        ];
        let mut given = words.into_iter().filter_map(|(word, key)| Some((word, key?)));
        let (Some((word, JsonKey(key))), None) = (given.next(), given.next()) else { return Err(STEPS) };
        let edit = |key, edit| TransactionOperation::Edit { key, condition: Condition::None, edit };
        let by = match by {
            Amount::Null if word == "incr" => return Err("`by` is null; give a number, or leave it out to add 1"),
            Amount::Null | Amount::Missing => None,
            Amount::Given(number) => Some(number),
        };
        let lifetime = match (ttl_ms, lease) {
            (Some(_), Some(_)) => return Err("give `ttl_ms` or `lease`, not both"),
            (Some(ttl_ms), None) => Some(Lifetime::Milliseconds(ttl_ms.get())),
            (None, lease) => lease.map(|lease| Lifetime::Lease(LeaseId(lease.get()))),
        };
        Ok(Step(match (word, value, by, offset, lifetime) {
            ("set", Some(JsonValue(value)), None, None, None) => TransactionOperation::Put { key, value },
            ("set", Some(JsonValue(value)), None, None, Some(lifetime)) => {
                edit(key, Edit::Set { value, lifetime: NewLifetime::Begins(lifetime) })
            }
            ("delete", None, None, None, None) => TransactionOperation::Delete { key },
            ("get", None, None, None, None) => TransactionOperation::Get { key },
            ("incr", None, by, None, None) => edit(key, Edit::Add(by.unwrap_or(1))),
            ("append", Some(JsonValue(value)), None, None, None) => edit(key, Edit::Append(value)),
            ("setrange", Some(JsonValue(bytes)), None, Some(offset), None) => {
                edit(key, Edit::Overwrite { offset, bytes })
            }
            ("expire", None, None, None, Some(lifetime)) => edit(key, Edit::Expire { lifetime, only: OnlyIf::Always }),
            ("persist", None, None, None, None) => edit(key, Edit::Persist),
            _ => return Err(STEPS),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a mistake that is executed as something else.
    #[test]
    fn mistakes_are_reported() {
        for (text, expected) in [
            ("[]", "not a JSON object"),
            ("{", "EOF"),
            (r#"{"if": 3}"#, "a list of at most"),
            (r#"{"do": []}"#, "unknown field `do`"),
            (r#"{"then": [{"set": "a"}]}"#, "a step is"),
            (r#"{"then": [{"set": ["a"], "value": 5}]}"#, "a string or"),
            (r#"{"then": [{"get": "a", "delete": "a"}]}"#, "a step is"),
            (r#"{"then": [{"set": "a", "value": "1", "by": 2}]}"#, "a step is"),
            (r#"{"then": [{"set": "a", "value": "1", "ttl_ms": 0}]}"#, "nonzero"),
            (r#"{"all_or_nothing": false}"#, "no partial commits"),
            (r#"{"then": [{"setrange": "a", "value": "1"}]}"#, "a step is"),
            (r#"{"then": [{"expire": "a", "ttl_ms": 0}]}"#, "nonzero"),
            (r#"{"then": [{"incr": "a", "by": "2"}]}"#, "invalid type"),
            (r#"{"then": [{"incr": "a", "by": null}]}"#, "`by` is null"),
            (r#"{"then": [{"get": {"base64": "?"}}]}"#, "not base64"),
            (r#"{"if": [{"key": "a", "absent": false}]}"#, "a condition has"),
            (r#"{"if": [{"key": "a", "value": "1", "version": 1}]}"#, "a condition has"),
            (r#"{"if": [{"value": "a"}]}"#, "missing field `key`"),
            (r#"{"fence": "jobs"}"#, "LOCK:TOKEN"),
            (r#"{"then": [{"get": "a"}, {"incr": "a", "by": true}]}"#, "`then[1].by`"),
            (r#"{"then": [{"set": "a", "value": "1", "lease": null}]}"#, "`then[0].lease`"),
            (r#"{"then": [{"set": "a", "value": "1", "lease": 7, "ttl_ms": 5}]}"#, "not both"),
            (r#"{"then": [{"incr": "a", "lease": 7}]}"#, "a step is"),
            (r#"{"if": [{"unchanged": "{a}/"}]}"#, "needs the `cursor`"),
            (r#"{"if": [{"key": "a", "absent": true, "limit": 1}]}"#, "a condition has"),
        ] {
            let error = transaction(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected) && !error.contains('\n'), "{text}: {error}");
        }
    }

    /// Guards against a text that takes many times its size in memory.
    #[test]
    fn long_lists_are_refused() {
        let with = |count: usize| format!(r#"{{"then": [{}{{"get": "a"}}]}}"#, r#"{"get": "a"},"#.repeat(count - 1));
        assert_eq!(transaction(with(TRANSACTION_STEPS_MAX).as_bytes()).unwrap().then.len(), TRANSACTION_STEPS_MAX);
        let error = transaction(with(TRANSACTION_STEPS_MAX + 1).as_bytes()).unwrap_err();
        assert!(error.contains("at most 40000"), "{error}");
    }
}
