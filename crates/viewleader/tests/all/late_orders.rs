//! Operators' orders that arrive after newer ones.

use crate::support::{Cluster, Member, soon};
use types::{ErrorCode, Operation};
use wire::v1;

/// Waits until the group has a leader that hands out a ticket.
async fn ticket(member: &Member) -> u64 {
    let request = v1::GetViewRequest { have_epoch: u64::MAX, linearizable: true };
    soon("a ticket", async {
        loop {
            match member.client().get_view(request).await.map(tonic::Response::into_inner) {
                Ok(reply) if reply.error.is_none() => return reply.ticket,
                _ => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
            }
        }
    })
    .await
}

async fn order(member: &Member, operation: &Operation, ticket: u64) -> Option<ErrorCode> {
    let reply = member.client().operate(v1::OperateRequest { ticket, ..operation.into() }).await.unwrap();
    reply.into_inner().error.map(|error| ErrorCode::from_number(error.code))
}

/// Guards against a late `rebalance abort` that pauses moves after the operator has resumed them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_order_does_not_undo_a_newer_one() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let (abort, resume) = (Operation::AbortMoves, Operation::ResumeMoves);

    let member = &cluster.members[follower];
    let (delayed, repeated) = (ticket(member).await, ticket(member).await);
    assert_eq!(order(member, &abort, repeated).await, None);
    assert_eq!(order(member, &resume, ticket(member).await).await, None);
    for late in [delayed, repeated] {
        assert_eq!(order(member, &abort, late).await, Some(ErrorCode::Conflict));
    }

    // The newer order may come from a client that knows nothing of tickets.
    let delayed = ticket(member).await;
    assert_eq!(order(member, &resume, 0).await, None);
    assert_eq!(order(member, &abort, delayed).await, Some(ErrorCode::Conflict));

    let delayed = ticket(member).await;
    cluster.members[leader].kill().await;
    let member = &cluster.members[follower];
    ticket(member).await;
    assert_eq!(order(member, &abort, delayed).await, Some(ErrorCode::Conflict));
    assert!(!member.client().moves(v1::MovesRequest::default()).await.unwrap().into_inner().paused);
}
