//! P17 (confirmed reads): a client that confirms a read itself, with the receipt of a follower.

use crate::context::Context;
use crate::events::WorldEvent;
use crate::network::Endpoint;
use replcore::Answer;
use std::collections::BTreeMap;
use types::receipt::{NeededReceipt, Receipt, confirming_follower};
use types::{NodeId, PartitionId, Term, View};

/// The receipts of one client.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    /// For each node: the last batch that has left, and the last receipt that has arrived.
    nodes: BTreeMap<NodeId, (u64, Option<Receipt>)>,
    read: Option<Read>,
}

/// The first attempt of an operation.
#[derive(Debug)]
struct Read {
    number: u64,
    follower: NodeId,
    needed: NeededReceipt,
    answer: Option<Answer>,
}

impl Receipts {
    /// Asks a follower for a receipt, if one is enough. Returns the term that the read may name.
    pub(crate) fn ask(
        &mut self,
        ctx: &mut Context,
        (client, number): (usize, u64),
        view: &View,
        partition: PartitionId,
    ) -> Option<Term> {
        let configuration = view.configuration(partition)?;
        let follower = confirming_follower(configuration)?;
        let node = *ctx.machine_of.get(&follower)?;
        let (sent, _) = self.nodes.entry(follower).or_default();
        let needed = NeededReceipt::new(follower, *sent, view.map_digest());
        *sent += 1;
        ctx.send(Endpoint::Clients, Endpoint::Node(node), WorldEvent::AskForReceipt { node, client, batch: *sent });
        self.read = Some(Read { number, follower, needed, answer: None });
        Some(configuration.term)
    }

    /// Returns the answer, unless it needs a receipt that has not come.
    pub(crate) fn pass(&mut self, number: u64, attempt: u32, answer: Answer) -> Option<Answer> {
        let needs_receipt = attempt == 0 && !matches!(answer, Answer::Error(_));
        let Some(read) = self.read.as_mut().filter(|read| needs_receipt && read.number == number) else {
            return Some(answer);
        };
        read.answer = Some(answer);
        self.confirmed().map(|(_, answer)| answer)
    }

    /// Returns the number and the answer of the read that this receipt confirms.
    pub(crate) fn arrived(&mut self, receipt: Receipt) -> Option<(u64, Answer)> {
        self.nodes.entry(receipt.node).or_default().1 = Some(receipt);
        self.confirmed()
    }

    /// A read that is never confirmed times out, and is repeated in the usual way.
    fn confirmed(&mut self) -> Option<(u64, Answer)> {
        let read = self.read.as_mut()?;
        let is_confirmed = read.needed.is_met_by(self.nodes.get(&read.follower)?.1?)?;
        Some((read.number, read.answer.take().filter(|_| is_confirmed)?))
    }
}
