//! An answer that may take minutes, over connections that are closed when nothing moves on them.
//!
//! After a while the answer begins with status 200, followed by line breaks, which JSON allows before a value. If it turns out
//! to be a refusal after all, the connection breaks in the middle of the body. So no client takes it for a success, and the
//! next attempt gets the reason.

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream;
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait before the answer begins.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Of the end of an answer.
const BYTES_MAX: usize = 1 << 20;

/// `silence_max` is usually [`SILENCE_MAX`].
pub(super) async fn slowly(mut answer: BoxFuture<'static, Response>, silence_max: Duration) -> Response {
    if let Ok(answer) = timeout(silence_max, &mut answer).await {
        return answer;
    }
    let body = stream::unfold(Some(answer), move |answer| async move {
        let mut answer = answer?;
        match timeout(silence_max, &mut answer).await {
            Err(_) => Some((Ok(Bytes::from_static(b"\n")), Some(answer))),
            Ok(done) if done.status().is_success() => {
                let end = axum::body::to_bytes(done.into_body(), BYTES_MAX).await;
                Some((end.map_err(io::Error::other), None))
            }
            Ok(refused) => Some((Err(io::Error::other(format!("refused with {}", refused.status()))), None)),
        }
    });
    ([(header::CONTENT_TYPE, "application/json")], Body::from_stream(body)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::StatusCode;
    use futures::{FutureExt, StreamExt};
    use tokio::sync::oneshot;

    const SHORT: Duration = Duration::from_millis(1);

    /// The answer after line breaks have begun.
    async fn late(answer: Response) -> Result<String, String> {
        let (send, receive) = oneshot::channel();
        let response = slowly(receive.map(Result::unwrap).boxed(), SHORT).await;
        assert_eq!(response.status(), StatusCode::OK);
        let mut body = response.into_body().into_data_stream();
        assert_eq!(body.next().await.unwrap().unwrap(), "\n");
        send.send(answer).unwrap();
        let mut text = String::new();
        while let Some(part) = body.next().await {
            text.push_str(std::str::from_utf8(&part.map_err(|error| error.to_string())?).unwrap());
        }
        Ok(text)
    }

    /// Guards against connections that break while a client waits, and against a late refusal that looks like a success.
    #[tokio::test]
    async fn a_late_answer_is_complete_or_an_error() {
        let json = || axum::Json(serde_json::json!({ "a": 1 }));
        assert_eq!(late(json().into_response()).await.unwrap().trim_start(), r#"{"a":1}"#);
        assert!(late((StatusCode::CONFLICT, json()).into_response()).await.is_err());
        let soon = async { StatusCode::CONFLICT.into_response() }.boxed();
        assert_eq!(slowly(soon, Duration::from_secs(60)).await.status(), StatusCode::CONFLICT);
    }
}
