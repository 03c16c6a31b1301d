//! Commands for hashes. Each is a single step, so concurrent writes to a hash never have to start over.

use crate::arguments::{Arguments, Refusal, SYNTAX};
use crate::glob;
use crate::plan::{Plan, decimal_of, edit, integer_of, read_header, refused};
use crate::reply::Reply;
use bytes::Bytes;
use std::collections::BTreeSet;
use types::hash::{self, Fields};
use types::{Edit, EditError, Excerpt, HashEdit, OperationResult, TransactionOperation};

/// `HMGET` can return each value twice, and this much more. Without a limit, a short command could ask for gigabytes.
const REPEATED_BYTES_MAX: usize = 16 << 10;

fn write(key: Bytes, change: HashEdit, reply: fn(OperationResult) -> Reply) -> Plan {
    Plan::of_one(edit(key, Edit::Hash(change)), move |result| match result {
        OperationResult::Refused(EditError::NotAnInteger) => Reply::error("ERR hash value is not an integer"),
        OperationResult::Refused(EditError::NotADecimal) => Reply::error("ERR hash value is not a float"),
        OperationResult::Refused(error) => refused(error),
        result => reply(result),
    })
}

/// `reply` may get more fields than the excerpt names. A missing key has no fields.
fn read(key: Bytes, excerpt: Excerpt, reply: impl Fn(Fields<'_>) -> Reply + Send + Sync + 'static) -> Plan {
    Plan::of_one(TransactionOperation::Inspect { key, value: excerpt }, move |result| match result {
        OperationResult::Inspected { value: Some(value), .. } => hash::decode(&value).map_or_else(refused, &reply),
        _ => reply(Fields::new()),
    })
}

fn read_field(mut arguments: Arguments, reply: fn(Option<&[u8]>) -> Reply) -> Result<Plan, Refusal> {
    let (key, name) = (arguments.key()?, arguments.word()?);
    Ok(read(key, Excerpt::Fields(vec![name.clone()]), move |fields| reply(fields.get(&name[..]).copied())))
}

fn value_or_null(value: Option<&[u8]>) -> Reply {
    Reply::value(value.map(Bytes::copy_from_slice))
}

fn set_fields(mut arguments: Arguments, reply: fn(OperationResult) -> Reply) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    arguments.check_pairs()?;
    let mut fields = Vec::with_capacity(arguments.len() / 2);
    while !arguments.is_empty() {
        fields.push((arguments.word()?, arguments.word()?));
    }
    Ok(write(key, HashEdit::Set(fields), reply))
}

pub(super) fn set(arguments: Arguments) -> Result<Plan, Refusal> {
    set_fields(arguments, integer_of)
}

pub(super) fn set_many(arguments: Arguments) -> Result<Plan, Refusal> {
    set_fields(arguments, |_| Reply::OK)
}

pub(super) fn set_if_absent(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(write(arguments.key()?, HashEdit::SetIfAbsent(arguments.word()?, arguments.word()?), integer_of))
}

pub(super) fn delete(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(write(arguments.key()?, HashEdit::Delete(arguments.rest()), integer_of))
}

pub(super) fn increment_by(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(write(arguments.key()?, HashEdit::Add(arguments.word()?, arguments.integer()?), integer_of))
}

pub(super) fn increment_by_float(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(write(arguments.key()?, HashEdit::AddDecimal(arguments.word()?, arguments.decimal()?), decimal_of))
}

pub(super) fn get(arguments: Arguments) -> Result<Plan, Refusal> {
    read_field(arguments, value_or_null)
}

pub(super) fn exists(arguments: Arguments) -> Result<Plan, Refusal> {
    read_field(arguments, |value| Reply::Integer(value.is_some().into()))
}

pub(super) fn length(arguments: Arguments) -> Result<Plan, Refusal> {
    read_field(arguments, |value| Reply::Integer(value.unwrap_or_default().len() as i64))
}

pub(super) fn get_many(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, names) = (arguments.key()?, arguments.rest());
    Ok(read(key, Excerpt::Fields(names.clone()), move |fields| {
        let value = |name: &Bytes| fields.get(&name[..]).copied();
        let bytes = |name: &Bytes| value(name).unwrap_or_default().len();
        let distinct_bytes: usize = BTreeSet::from_iter(&names).into_iter().map(bytes).sum();
        if names.iter().map(bytes).sum::<usize>() > 2 * distinct_bytes + REPEATED_BYTES_MAX {
            return Reply::error("ERR the reply would be too large; name each field only once");
        }
        Reply::List(names.iter().map(value).map(value_or_null).collect())
    }))
}

pub(super) fn get_all(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(read(arguments.key()?, Excerpt::Whole, |fields| Reply::map_of(fields.into_iter())))
}

pub(super) fn names(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(read(arguments.key()?, Excerpt::Whole, |fields| Reply::list_of(fields.into_keys())))
}

pub(super) fn values(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(read(arguments.key()?, Excerpt::Whole, |fields| Reply::list_of(fields.into_values())))
}

pub(super) fn count(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(Plan::of_one(read_header(arguments.key()?), |result| match result {
        OperationResult::Inspected { value: Some(header), .. } => {
            hash::field_count(&header).map_or_else(refused, |count| Reply::Integer(count as i64))
        }
        _ => Reply::Integer(0),
    }))
}

/// `HSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES]`. Returns all fields at once, as Redis does for small hashes.
pub(super) fn scan(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, _cursor) = (arguments.key()?, arguments.cursor()?);
    let (mut pattern, mut with_values) = (None, true);
    while let Some(option) = arguments.option() {
        match option.as_str() {
            "MATCH" => pattern = Some(arguments.pattern()?),
            "COUNT" if arguments.integer()? > 0 => {}
            "NOVALUES" => with_values = false,
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok(read(key, Excerpt::Whole, move |mut fields| {
        if let Some(pattern) = &pattern {
            fields.retain(|name, _| glob::fits(pattern, name));
        }
        let found = match with_values {
            true => Reply::list_of(fields.into_iter().flat_map(|(name, value)| [name, value])),
            false => Reply::list_of(fields.into_keys()),
        };
        Reply::List(vec![Reply::text("0"), found])
    }))
}
