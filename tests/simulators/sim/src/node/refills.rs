//! P109 (refills): gives the primaries their turns, and finds out when a round has arrived.

use super::Node;
use crate::context::Context;
use crate::event_queue::MS;
use crate::events::{NodeInput, ProcessEvent};
use crate::network::Endpoint;
use replcore::{Event, Refills, Wish};
use types::{NodeId, PartitionId};

impl Node {
    pub(super) fn want_turn(&mut self, ctx: &mut Context, to: NodeId, partition: PartitionId, wish: Wish) {
        let Some(process) = &mut self.process else { return };
        process.refills.entry(to).or_insert_with(|| Refills::new(&ctx.plan.settings)).want(partition, wish);
        self.take(ctx, NodeInput::Round { peer: to, arrived: 0 });
    }

    /// The peer has everything up to the mark `arrived`. Sends as many rounds as may follow, and returns the partitions in them.
    pub(super) fn send_rounds(&mut self, ctx: &mut Context, peer: NodeId, arrived: u64) -> Vec<PartitionId> {
        let (mut touched, now_ms) = (Vec::new(), ctx.now / MS);
        let (Some(start), Some(there)) = (self.start_number(), ctx.machine_of.get(&peer)) else { return touched };
        let link = (Endpoint::Node(self.machine), Endpoint::Node(*there));
        // The ping is lost. Both ends get a new stream when the link is mended.
        if ctx.network.is_cut(link.0, link.1) || ctx.network.is_cut(link.1, link.0) {
            return touched;
        }
        if let Some(refills) = self.refills(peer) {
            refills.on_arrived(now_ms, arrived, ctx.network.mark(link));
        }
        while let Some(turns) = self.refills(peer).and_then(|refills| refills.next_round(now_ms)) {
            for (partition, bytes) in turns {
                touched.push(partition);
                self.step(ctx, partition, Event::Turn { to: peer, bytes });
            }
            let (arrived, takes) = ctx.network.ping(ctx.now, link);
            self.refills(peer).into_iter().for_each(|refills| refills.on_sent(now_ms, arrived));
            ctx.process(takes, self.machine, start, ProcessEvent::Input(NodeInput::Round { peer, arrived }));
        }
        touched
    }

    /// There is a new stream to the peer, or none.
    pub(super) fn forget_refills(&mut self, peer: NodeId) {
        self.process.iter_mut().for_each(|process| _ = process.refills.remove(&peer));
    }

    fn refills(&mut self, peer: NodeId) -> Option<&mut Refills> {
        self.process.as_mut()?.refills.get_mut(&peer)
    }
}
