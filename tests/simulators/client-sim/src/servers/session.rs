//! A node's session with the leading viewleader.

use super::hosts::VIEWLEADERS;
use super::node::Node;
use crate::network::{Host, address};
use crate::world::ms;
use parking_lot::Mutex;
use replcore::{Event, GrantQuestions};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use types::limits::HEARTBEAT_EVERY;
use types::{ClusterId, Epoch, PartitionId, Term, View};
use wire::convert::{apply_view_update, cluster_to_wire};
use wire::grant_questions::{answer_from_wire, places_from_wire, question_to_wire};
use wire::timing::SESSION_SILENCE_MAX;
use wire::v1;
use wire::v1::leader_message::Message as Down;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::node_message::Message as Up;

pub(super) async fn keep(node: Arc<Node>, leader: Arc<Mutex<Host>>) {
    for viewleader in VIEWLEADERS.into_iter().cycle() {
        hold(&node, viewleader, &leader).await;
        node.on_checks(None, |questions, _| questions.set_session(false));
        sleep(ms(20)).await;
    }
}

fn registration(node: &Node) -> v1::Register {
    let (view, unique) = (node.view(), node.host.bytes().map(u64::from).sum());
    v1::Register {
        cluster: if view.cluster == ClusterId::NONE { Default::default() } else { cluster_to_wire(view.cluster) },
        node: node.inner.lock().id.0,
        incarnation: 1,
        boot_nonce: unique,
        directory_key: unique,
        address: address(node.host),
        weight: 100,
        protocol_level: types::ProtocolLevel::NEWEST.0,
        highest_epoch: view.epoch.0,
        ..Default::default()
    }
}

/// Returns when the session ends.
async fn hold(node: &Node, viewleader: Host, leader: &Mutex<Host>) -> Option<()> {
    let (up, outbound) = mpsc::unbounded_channel();
    let send = |message| up.send(v1::NodeMessage { message: Some(message) }).ok();
    send(Up::Register(registration(node)))?;
    let channel = node.environment.connector().connect_lazy(&wire::connection::endpoint(&address(viewleader)).ok()?);
    let mut leaders = LeadersClient::new(channel);
    let opening = timeout(SESSION_SILENCE_MAX, leaders.session(UnboundedReceiverStream::new(outbound)));
    let mut down = opening.await.ok()?.ok()?.into_inner();
    let Down::Registered(registered) = timeout(ms(1000), down.message()).await.ok()?.ok()??.message? else {
        return None;
    };
    let view = View::try_from(registered.view?).ok()?;
    node.accepted(types::NodeId(registered.node), Epoch(registered.accepted_at), view.partition_count);
    node.learn(view);
    *leader.lock() = viewleader;
    node.on_checks(None, |questions, _| questions.set_session(true));
    let (mut heartbeats, mut heard_at, mut told) = (interval(HEARTBEAT_EVERY), Instant::now(), BTreeMap::new());
    while heard_at.elapsed() < SESSION_SILENCE_MAX {
        tokio::select! {
            message = down.message() => {
                heard_at = Instant::now();
                hear(node, message.ok()??.message?)?;
            }
            () = node.asks.notified() => {}
            _ = heartbeats.tick() => {
                let mut inner = node.inner.lock();
                inner.reports.drain(..).try_for_each(send)?;
                let changed = inner.serving.iter().filter(|(partition, term)| told.insert(**partition, **term) != Some(**term));
                let serving = changed.map(|(&partition, &term)| v1::Serving { partition, term, ..Default::default() });
                let (epoch, serving) = (node.view().epoch.0, serving.collect());
                send(Up::Heartbeat(v1::Heartbeat { epoch, serving, ..Default::default() }))?;
            }
        }
        node.on_checks(None, GrantQuestions::give_up);
        while let Some((number, question)) = node.inner.lock().grant_questions.next_question(node.now_ms()) {
            send(Up::GrantQuestion(question_to_wire(number, question)))?;
        }
    }
    None
}

fn hear(node: &Node, message: Down) -> Option<()> {
    match message {
        Down::View(update) => node.learn(apply_view_update(Some(&node.view()), update).ok()?),
        Down::Activated(v1::ActivatedReply { partition, term, accepted }) => {
            node.step(PartitionId(partition), Event::ActivationAnswered { term: Term(term), accepted });
        }
        Down::GrantAnswer(answer) => match answer_from_wire(answer) {
            (number, None) => node.on_checks(None, |questions, _| questions.on_failure(number)),
            (number, answer) => node.on_checks(answer, |questions, now_ms| questions.on_answer(number, now_ms)),
        },
        Down::DeleteLeaseKeys(keys) => {
            places_from_wire(&keys)
                .into_iter()
                .for_each(|(lease, partition)| node.step(partition, Event::DeleteKeysOf { lease }));
        }
        Down::NotLeader(_) | Down::Refused(_) => return None,
        _ => {}
    }
    Some(())
}
