//! The header `Idempotency-Key`: a write that is repeated with it takes effect once, and gets its first answer (P113, idempotency keys).

use super::answer::{bad_request, refusal};
use super::gateway::Gateway;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use daemon::gate::Principal;
use dispatcher::{Answered, Idempotency, Operation, ReusedKey};
use types::idempotency::KEY_BYTES_MAX;

const HEADER: &str = "idempotency-key";

/// A request's idempotency key, if it has one.
pub(super) struct IdempotencyKey(Option<Given>);

struct Given {
    key: String,
    method: Method,
    /// All that the request says outside its body.
    head: Vec<u8>,
}

impl<S: Send + Sync> FromRequestParts<S> for IdempotencyKey {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<IdempotencyKey, Response> {
        let key = key_in(&parts.headers).map_err(|error| bad_request(parts.method.as_str(), &error))?;
        Ok(IdempotencyKey(key.map(|key| {
            let mut head = format!("{} {}\n", parts.method, parts.uri.path()).into_bytes();
            for name in [header::IF_MATCH, header::IF_NONE_MATCH] {
                head.extend(parts.headers.get(name).into_iter().flat_map(|value| value.as_bytes()).chain(b"\n"));
            }
            Given { key, method: parts.method.clone(), head }
        })))
    }
}

/// The standard has the key in quotes, and most programs send it without.
fn key_in(headers: &HeaderMap) -> Result<Option<String>, String> {
    let mut values = headers.get_all(HEADER).into_iter();
    let Some(value) = values.next() else { return Ok(None) };
    let key = value.to_str().unwrap_or_default();
    let key = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(key);
    if values.next().is_some() || !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Err(format!("give one `Idempotency-Key` of 1 to {KEY_BYTES_MAX} ASCII characters, such as a new UUID"));
    }
    Ok(Some(key.to_owned()))
}

impl Gateway {
    /// As [`Gateway::call`], for an operation that may write. `body` is that of its request.
    pub(super) async fn write(
        &self,
        principal: &Principal,
        (IdempotencyKey(given), body): (IdempotencyKey, &[u8]),
        operation: Operation,
    ) -> Result<Answered, Response> {
        let Some(Given { key, method, mut head }) = given else { return Ok(self.call(principal, operation).await) };
        head.extend(tls::fingerprint(body));
        let request = Idempotency { key, digest: tls::fingerprint(&head) };
        // Boxed, so that requests without the header don't carry it.
        let called =
            Box::pin(self.dispatcher.call_once(principal, operation, &request, super::gateway::PATIENCE)).await;
        let answered = called.map_err(|ReusedKey| {
            let error = "this `Idempotency-Key` was used for another request; give each new request a new key";
            refusal(StatusCode::UNPROCESSABLE_ENTITY, method.as_str(), error)
        })?;
        if answered.is_repeated {
            metrics::counter!("storaged_repeated_requests_total").increment(1);
        }
        Ok(answered)
    }
}

/// For routes whose changes are not one transaction. A client must not believe that the header protects it there.
pub(super) async fn refuse(request: Request, next: Next) -> Response {
    if request.method().is_safe() || !request.headers().contains_key(HEADER) {
        return next.run(request).await;
    }
    let error = "this request is not one transaction, so it takes no `Idempotency-Key`; leave the header out";
    bad_request(request.method().as_str(), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a key that is ignored, and against an unset variable that makes all requests the same one.
    #[test]
    fn a_key_is_understood_or_refused() {
        let of =
            |values: &[&str]| key_in(&values.iter().map(|it| (HEADER.parse().unwrap(), it.parse().unwrap())).collect());
        assert_eq!(of(&[]), Ok(None));
        assert_eq!([of(&["a-1"]), of(&["\"a-1\""])], [Ok(Some("a-1".to_owned())), Ok(Some("a-1".to_owned()))]);
        for wrong in [&[""][..], &["\"\""], &["a", "b"], &["ü"], &[&"k".repeat(256)]] {
            assert!(of(wrong).is_err(), "{wrong:?}");
        }
    }
}
