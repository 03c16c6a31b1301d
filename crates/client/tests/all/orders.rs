//! P29 (honest outcomes) for operators' orders: "not done" only if no attempt can have taken effect.

use crate::fake_servers::{OrderAnswer, unused_address, viewleader_answering};
use client::{Error, Leaders, Operation};
use tonic::Status;
use types::ErrorCode;

fn lost() -> OrderAnswer {
    Err(Status::unavailable("the connection broke"))
}

fn denied() -> OrderAnswer {
    Err(Status::permission_denied("ann may not operate the cluster"))
}

async fn operate(answers: Vec<OrderAnswer>) -> Error {
    let viewleader = viewleader_answering(answers);
    let leaders = Leaders::new(std::slice::from_ref(&viewleader.address)).unwrap();
    leaders.operate(&Operation::PauseMoves).await.unwrap_err()
}

/// Each viewleader gives one of the answers. Before them comes one that is down.
async fn begin_encryption(answers: Vec<OrderAnswer>) -> Error {
    let viewleaders: Vec<_> = answers.into_iter().map(|answer| viewleader_answering(vec![answer])).collect();
    let mut addresses = vec![unused_address()];
    addresses.extend(viewleaders.iter().map(|viewleader| viewleader.address.clone()));
    Leaders::new(&addresses).unwrap().begin_encryption().await.unwrap_err()
}

/// Guards against "not done" for an order whose first attempt was done, and is the reason why the second is refused.
#[tokio::test]
async fn a_refused_order_after_a_lost_answer_has_an_unknown_outcome() {
    for first in [lost(), Ok(ErrorCode::Unknown), Ok(ErrorCode::NoLeader)] {
        for second in [Ok(ErrorCode::Refused), denied()] {
            let error = operate(vec![first.clone(), second]).await;
            assert!(matches!(error, Error::CoordinationUnknown { .. }), "{first:?}: {error}");
        }
    }
    let error = operate(vec![lost()]).await.to_string();
    assert!(error.contains("too few nodes") && !error.contains("locks"), "{error}");
}

/// Guards against "not done" for a change of certificates that may have been made.
#[tokio::test]
async fn a_security_order_without_a_clear_answer_has_an_unknown_outcome() {
    let refused = Ok(ErrorCode::Refused);
    for answers in [vec![lost()], vec![lost(), refused], vec![Ok(ErrorCode::Unknown)], vec![Ok(ErrorCode::NoLeader)]] {
        let error = begin_encryption(answers.clone()).await;
        assert!(matches!(error, Error::CoordinationUnknown { .. }), "{answers:?}: {error}");
    }
}

/// Guards against "unknown" for an order that certainly had no effect.
#[tokio::test]
async fn an_order_that_no_viewleader_accepted_is_not_done() {
    for error in [
        operate(vec![denied()]).await,
        operate(vec![Ok(ErrorCode::Conflict), Ok(ErrorCode::Refused)]).await,
        begin_encryption(vec![]).await,
        begin_encryption(vec![denied()]).await,
        begin_encryption(vec![Ok(ErrorCode::Refused)]).await,
        begin_encryption(vec![Ok(ErrorCode::Unavailable)]).await,
    ] {
        assert!(matches!(error, Error::NotDone { .. }), "{error}");
    }
}
