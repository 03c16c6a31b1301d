//! What comes with HTTP requests: bodies, queries, cursors, conditions, and the names of servers. Each input is taken for all
//! of them.

use crate::Target;
use axum::extract::Query;
use axum::http::{HeaderMap, HeaderValue, Method, Uri, header};

#[expect(dead_code, unreachable_pub, reason = "only the decoders are used here")]
#[path = "../../../../../crates/daemon/src/network/browser_guard.rs"]
mod browser_guard;
#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/http-front/src/conditions.rs"]
mod conditions;
#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/http-front/src/input.rs"]
mod input;

use browser_guard::HostNames;
use client::Cursor;
use input::{DeleteBody, Listed, PutBody, ViewChangeBody, Wanted, cursor_of, key_of, parse};

pub(super) const TARGET: Target = Target { name: "http_requests", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        r#"{"value": "text\u00fc", "ttl_ms": 5000, "fence": "jobs:eu:7"}"#,
        r#"{"value": {"b": [1, 2.5e3, null, true], "a": {}}, "lease": 7}"#,
        r#"{"fence": "jobs:7", "if_value": "x"}"#,
        r#"{"view": "127.0.0.1:13800,127.0.0.1:13801", "repl-factor": 2, "causal-context": {}}"#,
        "\"7\"",
        "c1_AQAAq80BAQIc8XhZAAUCgAAAAIAAAAEBAAIA8y6y-dr-",
        "00000000-0-1f.3.0.7",
        "0:31,1:3",
        "prefix=user%2F&limit=4096&cursor=6b6579",
        "prefix=a&after=a1&before=a9&limit=10&descending=true&keys_only=true",
        "6b6579",
        "localhost:13800",
        "[::1]:80",
        "https://store.example:443",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}

fn check(input: &[u8]) {
    if let Ok(PutBody { value: Some(value), .. }) = parse(input, "")
        && let Ok(stored) = client::json::to_bytes(value)
    {
        assert!(stored.len() <= 2 * input.len() + 64, "a value grows to {} bytes", stored.len());
    }
    let _body = (parse::<DeleteBody>(input, ""), parse::<ViewChangeBody>(input, ""));
    if let Ok(value) = HeaderValue::from_bytes(input) {
        let conditions =
            HeaderMap::from_iter([(header::IF_MATCH, value.clone()), (header::IF_NONE_MATCH, value.clone())]);
        let _condition = (conditions::of_write(&conditions, false, None, None), conditions::is_known(&conditions, 7));
        let headers = HeaderMap::from_iter([(header::HOST, value.clone()), (header::ORIGIN, value)]);
        let names = HostNames::new(["store.example"]);
        let _refusal = browser_guard::refusal(&names, &Method::PUT, &Uri::from_static("/kvs/keys/k"), &headers);
    }
    let Ok(text) = std::str::from_utf8(input) else { return };
    if let Ok(cursor) = text.parse::<Cursor>().map(|cursor| cursor.to_string()) {
        assert_eq!(cursor.parse::<Cursor>().map(|again| again.to_string()), Ok(cursor));
    }
    if let Some(key) = key_of(text) {
        assert_eq!(cursor_of(&key), text.to_lowercase());
    }
    if let Ok(uri) = Uri::builder().path_and_query(format!("/kvs/keys?{text}")).build()
        && let Ok(Query(Wanted { prefix, cursor, .. })) = Query::try_from_uri(&uri)
    {
        let _key = (prefix.len(), key_of(&cursor));
    }
    if let Ok(uri) = Uri::builder().path_and_query(format!("/kvs/list?{text}")).build() {
        let _listed = Query::<Listed>::try_from_uri(&uri);
    }
}
