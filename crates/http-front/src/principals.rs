//! Who sends an HTTP request. The handlers find the principal in the request's extensions.

use super::answer::refusal;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use daemon::gate::Gate;
use types::access::Denied;

/// Identifies the sender. Whoever is unknown, and is denied something for that reason, is asked for a token.
pub(super) async fn identify(State(gate): State<Gate>, mut request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let principal = gate.principal(request.extensions(), request.headers());
    let principal = principal.and_then(|mut principal| principal.check_user().map(|()| principal));
    match principal {
        Ok(principal) => {
            request.extensions_mut().insert(principal.clone());
            let response = next.run(request).await;
            let is_unknown = response.status() == StatusCode::FORBIDDEN && principal.is_unknown();
            if is_unknown { ask_for_token(response) } else { response }
        }
        Err(denied) => ask_for_token(denial(method.as_str(), &denied)),
    }
}

pub(super) fn denial(method: &str, denied: &Denied) -> Response {
    refusal(StatusCode::FORBIDDEN, method, &denied.to_string())
}

/// Browsers then ask for a name and a password, which is the token.
fn ask_for_token(mut response: Response) -> Response {
    *response.status_mut() = StatusCode::UNAUTHORIZED;
    let basic = HeaderValue::from_static("Basic realm=\"Ringleader\"");
    response.headers_mut().insert(header::WWW_AUTHENTICATE, basic);
    response
}
