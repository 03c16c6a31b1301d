//! Which web pages may read what the console shows: those of this group's viewleaders.
//!
//! Other sites must not learn the names of locks and clients. Programs such as curl send no origin, and are not restricted.

use crate::services::LeadersService;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use std::borrow::Cow;

/// Where browsers reach the viewleaders, each `host:port`.
pub(super) fn http_addresses(service: &LeadersService) -> Vec<String> {
    let members = service.introductions().members();
    let addresses = members.into_values().flat_map(|member| member.introduction.http_addresses);
    addresses.filter(|address| is_plain(address)).collect()
}

/// Whether the address is safe to use in headers and links. It comes from another member, which may have chosen any text.
fn is_plain(address: &str) -> bool {
    address.contains(':') && address.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c))
}

/// Checks that the requesting page may read the answer. Returns the origin that the answer has to allow; `None` if the request names none.
///
/// # Errors
/// The reason why the page may not read it.
pub(super) fn reader(headers: &HeaderMap, viewleaders: &[String]) -> Result<Option<HeaderValue>, &'static str> {
    let refused = Err("only pages of this cluster's viewleaders may read this");
    let Some(origin) = headers.get(header::ORIGIN) else {
        // A page that embeds the answer as a picture or a script can't read it, but would use up a watcher's permit.
        let is_embedded = headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none");
        return if is_embedded { refused } else { Ok(None) };
    };
    let text = origin.to_str().unwrap_or_default();
    let page = text.split_once("://").map(|(_, page)| page).unwrap_or_default();
    let is_own = headers.get(header::HOST).is_some_and(|host| host == page);
    let is_member = text.starts_with("http://") && viewleaders.iter().any(|member| numeric(member) == numeric(page));
    if is_own || is_member { Ok(Some(origin.clone())) } else { refused }
}

/// Lets the page that [`reader`] has accepted read the response.
pub(super) fn allow(origin: Option<HeaderValue>, mut response: Response) -> Response {
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Origin"));
    if let Some(origin) = origin {
        response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
    response
}

/// Replaces `localhost` with `127.0.0.1`. People open `localhost:39080` where the viewleader names itself `127.0.0.1:39080`.
fn numeric(address: &str) -> Cow<'_, str> {
    match address.strip_prefix("localhost:") {
        Some(port) => Cow::Owned(format!("127.0.0.1:{port}")),
        None => Cow::Borrowed(address),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a web page that reads the names of locks and clients because its visitor can reach a viewleader, and
    /// against a console that can't continue with another viewleader.
    #[test]
    fn only_pages_of_viewleaders_may_read() {
        let viewleaders = ["127.0.0.1:39080", "10.0.2.1:39080", "store.example:39080"].map(str::to_owned);
        let may_read = |headers: &[(&'static str, &str)]| {
            let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            reader(&headers, &viewleaders).is_ok()
        };
        assert!(may_read(&[("host", "10.0.2.1:39080")]), "curl");
        assert!(may_read(&[("host", "10.0.2.1:39080"), ("sec-fetch-site", "same-origin")]));
        for origin in
            ["http://10.0.2.1:39080", "http://localhost:39080", "http://store.example:39080", "https://proxy.example"]
        {
            assert!(may_read(&[("host", "proxy.example"), ("origin", origin)]), "{origin}");
        }
        for origin in ["http://10.0.2.1:80", "http://evil.example", "null", "https://10.0.2.1:39080", "http://", ""] {
            assert!(!may_read(&[("host", "10.0.2.1:39081"), ("origin", origin)]), "{origin}");
        }
        assert!(!may_read(&[("host", "10.0.2.1:39080"), ("sec-fetch-site", "cross-site")]), "an embedded picture");
    }

    /// Guards against a member whose address changes the page's security policy.
    #[test]
    fn addresses_are_plain() {
        assert!(is_plain("10.0.0.1:1") && is_plain("[::1]:39080") && is_plain("v-1.example:39080"));
        assert!(!is_plain("x:1; script-src *") && !is_plain("x:1/\"") && !is_plain(""));
    }
}
