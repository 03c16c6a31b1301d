//! The files of the page, which are compiled into the program. The page loads nothing from elsewhere, and its content security
//! policy makes the browser enforce that.

use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

const INDEX: &str = include_str!("page/index.html");
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Each file with its type and content.
const FILES: &[(&str, &str, &str)] = &[
    ("style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("main.js", SCRIPT, include_str!("page/main.js")),
    ("cluster.js", SCRIPT, include_str!("page/cluster.js")),
    ("connection.js", SCRIPT, include_str!("page/connection.js")),
    ("format.js", SCRIPT, include_str!("page/format.js")),
    ("keys.js", SCRIPT, include_str!("page/keys.js")),
    ("lists.js", SCRIPT, include_str!("page/lists.js")),
    ("nodes.js", SCRIPT, include_str!("page/nodes.js")),
    ("partitions.js", SCRIPT, include_str!("page/partitions.js")),
    ("ring.js", SCRIPT, include_str!("page/ring.js")),
    ("rows.js", SCRIPT, include_str!("page/rows.js")),
    ("sha1.js", SCRIPT, include_str!("page/sha1.js")),
    ("sorting.js", SCRIPT, include_str!("page/sorting.js")),
    ("tenants.js", SCRIPT, include_str!("page/tenants.js")),
];

/// The page itself. It may connect to the viewleaders at these addresses.
pub(super) fn index(viewleaders: &[String]) -> Response {
    let others: String = viewleaders.iter().map(|address| format!(" http://{address}")).collect();
    // With `require-trusted-types-for`, text can't become markup even by mistake.
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'{others}; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    );
    let mut response = answer("text/html; charset=utf-8", INDEX);
    if let Ok(policy) = policy.parse() {
        response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy);
        return response;
    }
    StatusCode::INTERNAL_SERVER_ERROR.into_response()
}

pub(super) async fn file(Path(name): Path<String>) -> Response {
    match FILES.iter().find(|(file, ..)| *file == name) {
        Some((_, kind, content)) => answer(kind, content),
        None => (StatusCode::NOT_FOUND, "there is no such file\n").into_response(),
    }
}

fn answer(kind: &'static str, content: &'static str) -> Response {
    // Nothing is cached, so that a browser never mixes old and new scripts after an upgrade.
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    (headers, content).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a script that is imported but not served, and against addresses of other sites.
    #[test]
    fn the_page_needs_only_its_own_files() {
        let has = |name: &str| FILES.iter().any(|(file, ..)| *file == name);
        let texts = FILES.iter().map(|(.., content)| *content).chain([INDEX]);
        for text in texts {
            for (before, quote) in [("from \"./", '"'), ("\"/console/", '"')] {
                for used in text.split(before).skip(1).filter_map(|rest| rest.split(quote).next()) {
                    assert!(has(used), "{used} is not in FILES");
                }
            }
            let foreign = text.replace("http://www.w3.org/2000/svg", "").replace("http://${", "");
            assert!(!foreign.contains("http://") && !foreign.contains("https://"));
        }
    }
}
