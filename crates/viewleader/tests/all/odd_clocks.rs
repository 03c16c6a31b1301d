//! P30 (agreed time), as the leader and its status see it.

use crate::support::{Cluster, Node, Session, soon};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use wire::v1;
use wire::v1::leader_message::Message as ToNode;
use wire::v1::node_message::Message as FromNode;

/// Sends a heartbeat, and answers the leader's question if there is one.
async fn tell_time(session: &mut Session, ahead_ms: u64) {
    let mut clock_answer = None;
    for _ in 0..2 {
        session
            .send(FromNode::Heartbeat(v1::Heartbeat { clock_answer: clock_answer.take(), ..Default::default() }))
            .await;
        let question = loop {
            if let ToNode::Heartbeat(reply) = session.next().await.unwrap() {
                break reply.clock_question;
            }
        };
        let time_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64 + ahead_ms;
        clock_answer = (question != 0).then(|| v1::ClockAnswer { question, time_ms, others: Vec::new() });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_the_node_whose_clock_is_wrong() {
    let cluster = Cluster::started(1);
    let mut nodes = [Node::new(1).await, Node::new(2).await];
    let mut sessions = cluster.join_all(&mut nodes).await;
    let alarms = soon("an alarm", async {
        loop {
            tell_time(&mut sessions[0], 0).await;
            tell_time(&mut sessions[1], 3_600_000).await;
            let status = cluster.members[0].client().status(v1::StatusRequest {}).await.unwrap().into_inner();
            let alarms: Vec<String> = status.alarms.into_iter().filter(|alarm| alarm.contains("clock")).collect();
            if alarms.iter().any(|alarm| alarm.contains("n2")) {
                return alarms;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    assert!(alarms.iter().any(|alarm| alarm.contains("clock of n2") && alarm.contains("min ahead of")), "{alarms:?}");
    assert!(!alarms.concat().contains("n1"), "{alarms:?}");
}
