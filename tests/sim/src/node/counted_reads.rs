//! P17 (confirmed reads): reads that wait for a follower's promise count before their replica sees them.

use super::Node;
use crate::context::Context;
use crate::events::{NodeInput, ProcessEvent, Request, RequestBody};
use replcore::{Event, PromiseCount, Token};
use types::{NodeId, PartitionId};

impl Node {
    /// Lets some of the plain reads wait for some follower. Returns whether this request waits.
    pub(super) fn await_count(&mut self, ctx: &mut Context, token: Token) -> bool {
        let (Some(process), Some(view)) = (&mut self.process, &ctx.disks[self.machine].view) else { return false };
        let Some(Request { body: RequestBody::Get(key), partition, timeout, .. }) = process.requests.get(&token) else {
            return false;
        };
        let Some(configuration) = view.configuration(*partition).cloned() else { return false };
        // The primary is no follower, so with three replicas a third of the reads take the usual way.
        let asked = configuration.replicas[ctx.between(0, 999) as usize % configuration.replicas.len()];
        let Some(awaited) = process.rounds.await_count(asked, *partition, &configuration) else { return false };
        process.counted_reads.insert(token, (awaited, key.clone()));
        // Much longer than in a real node, so that views change meanwhile.
        let patience = ctx.between(0, timeout / 2);
        ctx.process(patience, self.machine, process.start, ProcessEvent::Input(NodeInput::CountOverdue(token)));
        true
    }

    /// The reads that have waited for this answer.
    pub(super) fn take_counted_reads(
        &mut self,
        from: NodeId,
        round: u64,
        count: PromiseCount,
    ) -> Vec<(PartitionId, Event)> {
        let Some(process) = &self.process else { return Vec::new() };
        let answered =
            process.counted_reads.iter().filter(|(_, (awaited, _))| process.rounds.answers(awaited, from, round));
        let tokens: Vec<Token> = answered.map(|(token, _)| *token).collect();
        tokens.into_iter().filter_map(|token| self.take_counted_read(token, Some(count))).collect()
    }

    /// Ends the wait of a read, with the follower's count or without.
    pub(super) fn take_counted_read(
        &mut self,
        token: Token,
        count: Option<PromiseCount>,
    ) -> Option<(PartitionId, Event)> {
        let process = self.process.as_mut()?;
        let (awaited, key) = process.counted_reads.remove(&token)?;
        let read = match count.and_then(|count| awaited.vouched_term(count)) {
            Some(term) => Event::VouchedRead { token, key, term },
            None => Event::Read { token, key },
        };
        Some((process.requests.get(&token)?.partition, read))
    }
}
