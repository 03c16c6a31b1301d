//! Converts edits, excerpts and lifetimes to messages and back.

use crate::convert::{Malformed, malformed, required};
use crate::requests::{check_lifetime, check_value};
use crate::v1;
use bytes::Bytes;
use types::{Decimal, Edit, Excerpt, HashEdit, LeaseId, Lifetime, NewLifetime, OnlyIf};
use v1::edit_step::Edit as Wire;
use v1::field_addition::Number;
use v1::hash_edit::Edit as WireHash;
use v1::inspect_step::Excerpt as WireExcerpt;
use v1::lifetime::Lifetime as WireLifetime;

pub(crate) fn edit_to_wire(edit: Edit) -> Wire {
    match edit {
        Edit::Set { value, lifetime } => Wire::Set(v1::SetEdit {
            value,
            keep_lifetime: lifetime == NewLifetime::Kept,
            lifetime: match lifetime {
                NewLifetime::Begins(lifetime) => Some(lifetime.into()),
                NewLifetime::Kept | NewLifetime::Unlimited => None,
            },
        }),
        Edit::Delete => Wire::Delete(true),
        Edit::Add(number) => Wire::Add(number),
        Edit::AddDecimal(number) => Wire::AddDecimal(number.to_string()),
        Edit::Append(bytes) => Wire::Append(bytes),
        Edit::Overwrite { offset, bytes } => Wire::Overwrite(v1::OverwriteEdit { offset, bytes }),
        Edit::Expire { lifetime, only } => {
            let only = match only {
                OnlyIf::Always => v1::OnlyIf::Always,
                OnlyIf::Unlimited => v1::OnlyIf::Unlimited,
                OnlyIf::Limited => v1::OnlyIf::Limited,
                OnlyIf::Longer => v1::OnlyIf::Longer,
                OnlyIf::Shorter => v1::OnlyIf::Shorter,
            };
            Wire::Expire(v1::ExpireEdit { lifetime: Some(lifetime.into()), only: only.into() })
        }
        Edit::Persist => Wire::Persist(true),
        Edit::Hash(edit) => Wire::Hash(v1::HashEdit { edit: Some(hash_edit_to_wire(edit)) }),
        Edit::Once { value, lifetime } => {
            Wire::Once(v1::SetEdit { value, lifetime: Some(lifetime.into()), keep_lifetime: false })
        }
        // The step has a flag for this.
        Edit::UnlessHash(edit) => edit_to_wire(*edit),
    }
}

/// # Errors
/// [`Malformed`] if a part is missing, contradicts another or exceeds a limit.
pub(crate) fn edit_from_wire(edit: Option<Wire>) -> Result<Edit, Malformed> {
    let edit = match required(edit, "an edit")? {
        Wire::Set(v1::SetEdit { value, lifetime, keep_lifetime }) => {
            let lifetime = match (lifetime, keep_lifetime) {
                (None, false) => NewLifetime::Unlimited,
                (None, true) => NewLifetime::Kept,
                (Some(lifetime), false) => NewLifetime::Begins(lifetime.try_into()?),
                (Some(_), true) => return Err(malformed("a value can get a lifetime or keep the old one, not both")),
            };
            Edit::Set { value, lifetime }
        }
        Wire::Once(v1::SetEdit { value, lifetime, .. }) => {
            Edit::Once { value, lifetime: required(lifetime, "the record's lifetime")?.try_into()? }
        }
        Wire::Delete(true) => Edit::Delete,
        Wire::Persist(true) => Edit::Persist,
        Wire::Delete(false) | Wire::Persist(false) => {
            return Err(malformed("an edit is set to false; omit it or set it to true"));
        }
        Wire::Add(number) => Edit::Add(number),
        Wire::AddDecimal(number) => Edit::AddDecimal(decimal(&number)?),
        Wire::Hash(v1::HashEdit { edit }) => Edit::Hash(hash_edit_from_wire(required(edit, "an edit of a hash")?)?),
        Wire::Append(bytes) => Edit::Append(bytes),
        Wire::Overwrite(v1::OverwriteEdit { offset, bytes }) => Edit::Overwrite { offset, bytes },
        Wire::Expire(v1::ExpireEdit { lifetime, only }) => {
            let only = match v1::OnlyIf::try_from(only) {
                Ok(v1::OnlyIf::Always) => OnlyIf::Always,
                Ok(v1::OnlyIf::Unlimited) => OnlyIf::Unlimited,
                Ok(v1::OnlyIf::Limited) => OnlyIf::Limited,
                Ok(v1::OnlyIf::Longer) => OnlyIf::Longer,
                Ok(v1::OnlyIf::Shorter) => OnlyIf::Shorter,
                Err(_) => return Err(malformed("a lifetime is changed under an unknown condition")),
            };
            Edit::Expire { lifetime: required(lifetime, "the new lifetime")?.try_into()?, only }
        }
    };
    match &edit {
        Edit::Set { value: bytes, .. } | Edit::Append(bytes) | Edit::Overwrite { bytes, .. } => check_value(bytes)?,
        Edit::Delete | Edit::Add(_) | Edit::AddDecimal(_) | Edit::Expire { .. } | Edit::Persist => {}
        // The limit on the size of a transaction covers these.
        Edit::Hash(_) | Edit::UnlessHash(_) | Edit::Once { .. } => {}
    }
    Ok(edit)
}

fn decimal(number: &str) -> Result<Decimal, Malformed> {
    Decimal::parse(number.as_bytes()).ok_or_else(|| malformed("an edit adds no decimal number with at most 38 digits"))
}

fn hash_edit_to_wire(edit: HashEdit) -> WireHash {
    let field = |(name, value)| v1::Field { name, value };
    let add = |name, number| WireHash::Add(v1::FieldAddition { name, number: Some(number) });
    match edit {
        HashEdit::Set(fields) => WireHash::Set(v1::Fields { fields: fields.into_iter().map(field).collect() }),
        HashEdit::SetIfAbsent(name, value) => WireHash::SetIfAbsent(field((name, value))),
        HashEdit::Delete(names) => WireHash::Delete(v1::FieldNames { names }),
        HashEdit::Add(name, number) => add(name, Number::Integer(number)),
        HashEdit::AddDecimal(name, number) => add(name, Number::Decimal(number.to_string())),
    }
}

fn hash_edit_from_wire(edit: WireHash) -> Result<HashEdit, Malformed> {
    Ok(match edit {
        WireHash::Set(set) => HashEdit::Set(set.fields.into_iter().map(|field| (field.name, field.value)).collect()),
        WireHash::SetIfAbsent(field) => HashEdit::SetIfAbsent(field.name, field.value),
        WireHash::Delete(delete) => HashEdit::Delete(delete.names),
        WireHash::Add(add) => match required(add.number, "the number to add")? {
            Number::Integer(number) => HashEdit::Add(add.name, number),
            Number::Decimal(number) => HashEdit::AddDecimal(add.name, decimal(&number)?),
        },
    })
}

pub(crate) fn inspect_to_wire(key: Bytes, excerpt: Excerpt) -> v1::InspectStep {
    let (value, excerpt) = match excerpt {
        Excerpt::Nothing => (false, None),
        Excerpt::Header => (true, Some(WireExcerpt::Header(true))),
        Excerpt::Fields(names) => (true, Some(WireExcerpt::Fields(v1::FieldNames { names }))),
        Excerpt::Whole => (true, None),
    };
    v1::InspectStep { key, value, excerpt }
}

pub(crate) fn excerpt_from_wire(value: bool, excerpt: Option<WireExcerpt>) -> Excerpt {
    match excerpt {
        _ if !value => Excerpt::Nothing,
        Some(WireExcerpt::Header(true)) => Excerpt::Header,
        Some(WireExcerpt::Fields(fields)) => Excerpt::Fields(fields.names),
        Some(WireExcerpt::Header(false)) | None => Excerpt::Whole,
    }
}

impl From<Lifetime> for v1::Lifetime {
    fn from(lifetime: Lifetime) -> Self {
        let lifetime = match lifetime {
            Lifetime::Milliseconds(ttl_ms) => WireLifetime::TtlMs(ttl_ms),
            Lifetime::Lease(lease) => WireLifetime::Lease(lease.0),
            Lifetime::Until(time_ms) => WireLifetime::ExpiresAtMs(time_ms),
        };
        v1::Lifetime { lifetime: Some(lifetime) }
    }
}

impl TryFrom<v1::Lifetime> for Lifetime {
    type Error = Malformed;

    fn try_from(lifetime: v1::Lifetime) -> Result<Self, Malformed> {
        let lifetime = match required(lifetime.lifetime, "a lifetime")? {
            WireLifetime::TtlMs(ttl_ms) => Lifetime::Milliseconds(ttl_ms),
            WireLifetime::Lease(lease) => Lifetime::Lease(LeaseId(lease)),
            WireLifetime::ExpiresAtMs(time_ms) => Lifetime::until(time_ms),
        };
        check_lifetime(lifetime).map(|()| lifetime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::limits::VALUE_BYTES_MAX;

    /// Guards against an edit that another node carries out as something else.
    #[test]
    fn an_edit_survives_conversion_to_a_message_and_back() {
        let value = Bytes::from_static(b"v");
        let set = |lifetime| Edit::Set { value: value.clone(), lifetime };
        let expire = |lifetime, only| Edit::Expire { lifetime, only };
        let edits = [
            set(NewLifetime::Unlimited),
            set(NewLifetime::Kept),
            set(NewLifetime::Begins(Lifetime::Milliseconds(5))),
            Edit::Delete,
            Edit::Add(i64::MIN),
            Edit::AddDecimal(Decimal::parse(b"-0.25").expect("a number")),
            Edit::Append(value.clone()),
            Edit::Overwrite { offset: u32::MAX, bytes: value.clone() },
            expire(Lifetime::Lease(LeaseId(7)), OnlyIf::Always),
            expire(Lifetime::until(1_800_000_000_000), OnlyIf::Unlimited),
            expire(Lifetime::Milliseconds(1), OnlyIf::Limited),
            expire(Lifetime::Milliseconds(1), OnlyIf::Longer),
            expire(Lifetime::Milliseconds(1), OnlyIf::Shorter),
            Edit::Persist,
            Edit::Hash(HashEdit::Set(vec![("f".into(), value.clone())])),
            Edit::Hash(HashEdit::SetIfAbsent("f".into(), value.clone())),
            Edit::Hash(HashEdit::Delete(vec!["f".into(), "".into()])),
            Edit::Hash(HashEdit::Add("f".into(), -1)),
            Edit::Hash(HashEdit::AddDecimal("f".into(), Decimal::parse(b"0.5").expect("a number"))),
        ];
        for edit in edits {
            assert_eq!(edit_from_wire(Some(edit_to_wire(edit.clone()))), Ok(edit));
        }
        assert!(edit_from_wire(None).is_err(), "this is how an edit from a newer version arrives");
        let lifetime = |lifetime| Some(v1::Lifetime { lifetime: Some(lifetime) });
        let both = v1::SetEdit { value, lifetime: lifetime(WireLifetime::TtlMs(1)), keep_lifetime: true };
        for wrong in [
            Wire::Set(both),
            Wire::Delete(false),
            Wire::Hash(v1::HashEdit { edit: None }),
            Wire::AddDecimal("nan".into()),
            Wire::Append(vec![0; VALUE_BYTES_MAX + 1].into()),
            Wire::Expire(v1::ExpireEdit { lifetime: None, only: 0 }),
            Wire::Expire(v1::ExpireEdit { lifetime: lifetime(WireLifetime::TtlMs(0)), only: 0 }),
            Wire::Expire(v1::ExpireEdit { lifetime: lifetime(WireLifetime::TtlMs(1)), only: 9 }),
        ] {
            assert!(edit_from_wire(Some(wrong.clone())).is_err(), "{wrong:?}");
        }
    }
}
