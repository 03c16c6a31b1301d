//! Keeps web pages away from the HTTP ports.
//!
//! A page in the browser of somebody who runs a server on this machine could otherwise use it: with a name that first leads
//! to the page's own server and then to this one (DNS rebinding), or simply by sending requests from another site. So
//! requests must name this server as people and programs do, and pages of other sites can't change anything. Programs such
//! as curl and Prometheus need no particular headers.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// Names of this server, in addition to IP addresses and `localhost`.
#[derive(Clone, Debug, Default)]
pub struct HostNames(Arc<[String]>);

impl HostNames {
    /// Each may be a name, or an address with a name and a port.
    pub fn new(names: impl IntoIterator<Item = impl AsRef<str>>) -> HostNames {
        HostNames(names.into_iter().map(|name| without_port(name.as_ref()).to_lowercase()).collect())
    }

    /// The names, in small letters and without ports.
    pub fn names(&self) -> &[String] {
        &self.0
    }

    fn has(&self, host: &str) -> bool {
        let name = without_port(host).trim_end_matches('.').to_lowercase();
        // An attacker's DNS server has no say about IP addresses or names below `localhost`.
        let is_safe = name.parse::<IpAddr>().is_ok() || name == "localhost" || name.ends_with(".localhost");
        is_safe || self.0.contains(&name)
    }
}

/// `name:80` and `[::1]:80` without the port and the brackets.
fn without_port(host: &str) -> &str {
    if let Some((address, _)) = host.strip_prefix('[').and_then(|host| host.split_once(']')) {
        return address;
    }
    match host.rsplit_once(':') {
        Some((name, _)) if host.parse::<Ipv6Addr>().is_err() => name,
        _ => host,
    }
}

/// Refuses requests to unknown names, and changes that a page of another site asks for.
pub(crate) async fn refuse_pages(State(names): State<HostNames>, request: Request, next: Next) -> Response {
    match refusal(&names, request.method(), request.uri(), request.headers()) {
        None => next.run(request).await,
        Some(error) => {
            metrics::counter!("http_refused_total").increment(1);
            let body = serde_json::json!({ "error": error, "message": format!("Error in {}", request.method()) });
            (StatusCode::FORBIDDEN, axum::Json(body)).into_response()
        }
    }
}

pub(super) fn refusal(names: &HostNames, method: &Method, uri: &Uri, headers: &HeaderMap) -> Option<String> {
    // What can't be read as text is no name of this server.
    let text = |value: &axum::http::HeaderValue| value.to_str().unwrap_or("?").to_owned();
    let hosts: Vec<String> =
        headers.get_all(header::HOST).iter().map(text).chain(uri.host().map(str::to_owned)).collect();
    if let Some(host) = hosts.iter().find(|host| !names.has(host)) {
        return Some(format!(
            "`{host}` is not a name of this server; use its address, or start it with --http-allow-host"
        ));
    }
    if matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) {
        return None;
    }
    let from_elsewhere = match headers.get("sec-fetch-site") {
        Some(site) => site != "same-origin" && site != "none",
        None => headers.get(header::ORIGIN).map(text).is_some_and(|origin| {
            let (_, origin) = origin.split_once("://").unwrap_or_default();
            !hosts.iter().any(|host| host.eq_ignore_ascii_case(origin))
        }),
    };
    from_elsewhere.then(|| "web pages of other sites can't change anything here".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(method: &Method, headers: &[(&'static str, &str)]) -> bool {
        let names = HostNames::new(["node-7.example:38000", "Store.example"]);
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        refusal(&names, method, &Uri::from_static("/kvs/keys/x"), &headers).is_some()
    }

    /// Guards against a web page whose name leads to this machine: it could read and write every key.
    #[test]
    fn only_names_of_this_server_are_served() {
        for host in [
            "localhost:13800",
            "LOCALHOST",
            "127.0.0.1:13800",
            "[::1]:13800",
            "::1",
            "10.1.2.3",
            "node-7.example:1",
            "store.example.",
            "s1.localhost:80",
        ] {
            assert!(!is_refused(&Method::GET, &[("host", host)]), "{host}");
            assert!(!is_refused(&Method::PUT, &[("host", host)]), "{host}");
        }
        for host in
            ["evil.example", "evil.example:13800", "127.0.0.1.evil.example", "localhost.evil.example", "", "[", "ü"]
        {
            assert!(is_refused(&Method::GET, &[("host", host)]), "{host}");
        }
        assert!(!is_refused(&Method::GET, &[]), "HTTP/1.0 has no Host");
        assert!(is_refused(&Method::GET, &[("host", "localhost"), ("host", "evil.example")]));
    }

    /// Guards against a page of another site that writes or deletes keys, for which it need not read the answer.
    #[test]
    fn other_sites_can_not_change_anything() {
        let refused = |name, value| is_refused(&Method::PUT, &[("host", "localhost:13800"), (name, value)]);
        assert!(refused("origin", "https://evil.example"));
        assert!(refused("origin", "http://localhost:3000"));
        assert!(refused("origin", "null"));
        assert!(refused("sec-fetch-site", "cross-site"));
        assert!(refused("sec-fetch-site", "same-site"));
        assert!(!refused("origin", "http://localhost:13800"));
        assert!(!refused("sec-fetch-site", "same-origin"));
        assert!(!refused("user-agent", "curl"));
        assert!(!is_refused(&Method::GET, &[("host", "localhost"), ("origin", "https://evil.example")]));
    }
}
