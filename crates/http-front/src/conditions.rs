//! Compare-and-set: a write that happens only if its key is as the client expects.
//!
//! A key's entity tag (`ETag`) is its version in quotes. Writes take `If-Match: "7"`, `If-Match: *` for any version, and
//! `If-None-Match: *` for a key that must not exist. The same conditions can be in the body.

use axum::http::{HeaderMap, HeaderName, header};
use bytes::Bytes;
use types::{Condition, Seq};

pub(super) fn etag(version: u64) -> String {
    format!("\"{version}\"")
}

/// The condition of a write, from its headers and from the fields of its body.
///
/// # Errors
/// One line for a condition that would otherwise be ignored.
pub(super) fn of_write(
    headers: &HeaderMap,
    if_absent: bool,
    if_version: Option<u64>,
    if_value: Option<Bytes>,
) -> Result<Condition, String> {
    let in_body = [
        if_absent.then_some(Condition::Absent),
        if_version.map(|version| Condition::Version(Seq(version))),
        if_value.map(Condition::Value),
    ];
    let mut conditions = in_headers(headers)?.into_iter().chain(in_body.into_iter().flatten());
    let condition = conditions.next().unwrap_or(Condition::None);
    match conditions.next() {
        None => Ok(condition),
        Some(_) => Err("give only one condition; POST /kvs/transactions takes several".to_owned()),
    }
}

fn in_headers(headers: &HeaderMap) -> Result<Vec<Condition>, String> {
    if headers.contains_key(header::IF_UNMODIFIED_SINCE) {
        return Err("the store keeps no dates; use If-Match with the ETag of a GET".to_owned());
    }
    let values = |name: HeaderName| headers.get_all(name).into_iter().map(|value| value.to_str().unwrap_or("?").trim());
    let matching = values(header::IF_MATCH).map(|tag| match tag {
        "*" => Ok(Condition::Present),
        tag => version_of(tag).map(Condition::Version).ok_or_else(|| {
            format!("`If-Match: {tag}` is not understood; use the ETag of a GET, like \"7\", or * for any version")
        }),
    });
    let absent = values(header::IF_NONE_MATCH).map(|tag| match tag {
        "*" => Ok(Condition::Absent),
        tag => Err(format!(
            "`If-None-Match: {tag}` is not understood; a write takes only *, for a key that does not exist"
        )),
    });
    matching.chain(absent).collect()
}

/// People forget the quotes.
fn version_of(tag: &str) -> Option<Seq> {
    let number = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).unwrap_or(tag);
    number.parse().ok().map(Seq)
}

/// Whether a reader already has this version, so that it need not get the value again.
pub(super) fn is_known(headers: &HeaderMap, version: u64) -> bool {
    let tags = headers.get_all(header::IF_NONE_MATCH).into_iter().filter_map(|tags| tags.to_str().ok());
    let mut tags = tags.flat_map(|tags| tags.split(',')).map(|tag| tag.trim().trim_start_matches("W/"));
    tags.any(|tag| tag == "*" || version_of(tag) == Some(Seq(version)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        lines.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    /// Guards against a condition that is ignored because it was not understood.
    #[test]
    fn a_condition_is_understood_or_refused() {
        let of = |lines: &[(&'static str, &str)]| of_write(&headers(lines), false, None, None);
        assert_eq!(of(&[]), Ok(Condition::None));
        assert_eq!(of(&[("if-match", "\"7\"")]), Ok(Condition::Version(Seq(7))));
        assert_eq!(of(&[("if-match", "7")]), Ok(Condition::Version(Seq(7))));
        assert_eq!(of(&[("if-match", "*")]), Ok(Condition::Present));
        assert_eq!(of(&[("if-none-match", "*")]), Ok(Condition::Absent));
        for wrong in [
            &[("if-match", "W/\"7\"")][..],
            &[("if-match", "\"7\", \"8\"")],
            &[("if-match", "\"abc\"")],
            &[("if-match", "\"7\""), ("if-none-match", "*")],
            &[("if-none-match", "\"7\"")],
            &[("if-unmodified-since", "Sat, 29 Oct 1994 19:43:31 GMT")],
        ] {
            assert!(of(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(of_write(&headers(&[]), true, None, None), Ok(Condition::Absent));
        assert_eq!(of_write(&headers(&[]), false, None, Some("v".into())), Ok(Condition::Value("v".into())));
        assert!(of_write(&headers(&[]), true, Some(7), None).is_err());
        assert!(of_write(&headers(&[("if-match", "7")]), false, Some(7), None).is_err());
    }

    /// Guards against readers that keep an old value.
    #[test]
    fn only_the_present_version_is_known() {
        let known = |tags: &str| is_known(&headers(&[("if-none-match", tags)]), 7);
        assert!(known("\"7\"") && known("\"6\", W/\"7\"") && known("*"));
        assert!(!known("\"77\"") && !known("") && !is_known(&headers(&[]), 7));
    }
}
