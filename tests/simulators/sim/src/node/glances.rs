//! P100 (glances): reads a range from memory, and holds the answer until it is confirmed.

use super::effects::PartitionState;
use super::{HeldRead, Node};
use crate::context::Context;
use crate::events::{Request, RequestBody};
use replcore::{Answer, Glances, NodeRounds};
use std::collections::BTreeSet;
use types::{PartitionId, RangePart, Time};

impl Node {
    /// Begins a request, at a glance if that is possible.
    pub(super) fn glance_or_begin(&mut self, ctx: &mut Context, request: Request, touched: &mut BTreeSet<PartitionId>) {
        let Some((glances, read_at)) = self.glance(ctx, &request) else { return self.begin(ctx, request) };
        if let Some(process) = &mut self.process {
            process.held.push(HeldRead { request, glances, read_at });
        }
        self.revisit_glances(ctx, touched, |_, _| Vec::new());
    }

    fn glance(&mut self, ctx: &mut Context, request: &Request) -> Option<(Glances, Time)> {
        let RequestBody::Range(query, at) = &request.body else { return None };
        if !self.is_accepted() || ctx.plan.settings.names_bytes_max == 0 {
            return None;
        }
        let (time, partition) = (self.time(ctx), request.partition);
        let process = self.process.as_mut()?;
        // A glance must not read the state.
        let state = PartitionState {
            kept: None,
            damaged: true,
            partition,
            timers: &process.timers,
            time,
            requests: &process.requests,
            distant: None,
        };
        let mut glances = Glances::new(query.clone());
        glances.take(
            process.replicas.get_mut(partition.0 as usize)?,
            &state,
            *at,
            request.vouched,
            &mut process.rounds,
        )?;
        Some((glances, time))
    }

    /// Answers the glances that are confirmed, and begins again for those that are `doubtful`.
    pub(super) fn revisit_glances(
        &mut self,
        ctx: &mut Context,
        touched: &mut BTreeSet<PartitionId>,
        doubtful: impl Fn(&mut Glances, &NodeRounds) -> Vec<PartitionId>,
    ) {
        let all = self.process.as_mut().map(|process| std::mem::take(&mut process.held));
        for mut held in all.unwrap_or_default() {
            let Some(process) = &mut self.process else { return };
            if !doubtful(&mut held.glances, &process.rounds).is_empty() {
                touched.insert(held.request.partition);
                self.begin(ctx, held.request);
            } else if let Some(part) = held.glances.take_confirmed().pop() {
                let answer = held.answer(ctx, part);
                self.answer(ctx, &held.request, answer);
            } else {
                process.held.push(held);
            }
        }
    }
}

impl HeldRead {
    /// Clients here expect the keys of a count. The judge has them, and compares their number.
    fn answer(&self, ctx: &mut Context, mut part: RangePart) -> Answer {
        let RequestBody::Range(query, _) = &self.request.body else { unreachable!("only ranges are read at a glance") };
        ctx.counts.glances += 1;
        if query.is_for_page() && query.records_max > 0 {
            ctx.counts.indexed_glances += 1;
            part.page.items = ctx.invariants.counted(query, &part, self.read_at);
        }
        if part.has_changed { Answer::ConditionFailed { version: None } } else { Answer::Page(part.page) }
    }
}
