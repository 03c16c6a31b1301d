//! Asks single servers how their machines are.

use crate::error::Error;
use crate::transport::leaders::Leaders;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::ErrorCode;
use wire::connection::{endpoint, root_cause, status_text};
use wire::sender::signed;
use wire::v1;
use wire::v1::diagnosis_client::DiagnosisClient;

/// What a server says about its machine; see `proto/diagnosis.proto`.
pub use wire::v1::Examination;

/// A server's answer, with the difference between the clocks.
#[derive(Clone, PartialEq, Debug)]
pub struct Examined {
    /// What the server said.
    pub examination: Examination,
    /// How far the server's clock is ahead of this machine's, in milliseconds. Negative: behind.
    pub clock_ahead_ms: i64,
    /// The greatest possible error of that difference.
    pub clock_error_ms: i64,
}

impl Leaders {
    /// Examines the server at `address`, which may be a viewleader or a storage node. Needs the permission `operate`.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn examine(&self, address: &str, timeout: Duration) -> Result<Examined, Error> {
        let not_done = |code, message| Error::NotDone { code, message };
        let asking = async {
            let endpoint = endpoint(address).map_err(Error::Usage)?;
            self.ways().base().await_name(address).await;
            let channel = self.relaying_connector().connect(&endpoint).await;
            let channel = channel.map_err(|error| not_done(ErrorCode::Unavailable, root_cause(&error)))?;
            let mut client = DiagnosisClient::new(channel);
            let request = || signed(self.sender(), v1::ExamineRequest {});
            let failed = |status: tonic::Status| {
                let code = match status.code() {
                    tonic::Code::PermissionDenied => ErrorCode::Refused,
                    _ => ErrorCode::Unavailable,
                };
                not_done(code, status_text(&status))
            };
            client.examine(request()).await.map_err(failed)?;
            // The first answer takes long, which would make the comparison of clocks worthless. The second one is remembered.
            let (sent, sent_ms) = (Instant::now(), now_ms());
            let examination = client.examine(request()).await.map_err(failed)?.into_inner();
            let way_ms = (sent.elapsed().as_millis() as i64 + 1) / 2;
            let clock_ahead_ms = examination.time_ms as i64 - sent_ms - way_ms;
            Ok(Examined { examination, clock_ahead_ms, clock_error_ms: way_ms })
        };
        let late = |_| Err(not_done(ErrorCode::DeadlineExceeded, "no answer in time".to_owned()));
        tokio::time::timeout(timeout, asking).await.unwrap_or_else(late)
    }
}

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}
