//! Becoming primary: have a majority seal its logs, and adopt the most advanced one.
//!
//! A takeover is complete when this node's log contains everything that can have been committed. Then the term begins
//! (`primary/`).

use crate::delays::{Delays, Patience};
use crate::effect::Effect;
use crate::local_replica::LocalReplica;
use crate::message::Body;
use std::collections::BTreeMap;
use types::{Configuration, Entry, EntryId, NodeId, Seq, Term};

/// The takeover of one term.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Takeover {
    term: Term,
    /// The end of the log and the last committed entry of each other member that has sealed.
    sealed: BTreeMap<NodeId, (EntryId, Seq)>,
    /// This node's own promise is on disk.
    has_sealed: bool,
    is_complete: bool,
    fetch: Option<Fetch>,
    /// Time since the beginning, or since the last entries that were fetched.
    ticks: u32,
    patience: Patience,
}

/// Fetching the entries of a more advanced log.
#[derive(Clone, Hash, Debug)]
struct Fetch {
    from: NodeId,
    /// The end of that log when it was sealed.
    last: EntryId,
    /// This node's log equals that log up to here.
    after: Seq,
    /// Time since the last answer, and after how much of it the question is repeated. The latter doubles each time.
    silent_ticks: u32,
    repeat_ticks: u32,
    repeated: u32,
    /// The source has trimmed entries that this node needs.
    is_trimmed: bool,
}

/// How often a silent source is asked again before the takeover looks for another one.
const REPEATED_MAX: u32 = 3;

/// P14 (sealing a majority): the members that must seal. Prior members know what was committed before the replicas
/// changed.
fn members_to_seal(configuration: &Configuration) -> &[NodeId] {
    if configuration.prior.is_empty() { &configuration.replicas } else { &configuration.prior }
}

impl Takeover {
    /// Begins the takeover of the promised term.
    pub(crate) fn begin(local: &mut LocalReplica, term: Term) -> Takeover {
        assert!(local.promised == term, "{}: takeover of {term} without promising it", local.partition);
        let takeover = Takeover {
            term,
            sealed: BTreeMap::new(),
            has_sealed: false,
            is_complete: false,
            fetch: None,
            ticks: 0,
            patience: Patience::default(),
        };
        takeover.ask_for_seals(local);
        takeover
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    fn ask_for_seals(&self, local: &mut LocalReplica) {
        let Some(configuration) = &local.configuration else { return };
        let members = members_to_seal(configuration).iter();
        for node in members.filter(|node| **node != local.node_id && !self.sealed.contains_key(node)) {
            local.outbox.send(*node, self.term, Body::Seal);
        }
    }

    /// The own promise of this term is on disk.
    pub(crate) fn on_own_promise(&mut self, local: &mut LocalReplica, term: Term) {
        self.has_sealed |= self.term == term;
        if self.term == term {
            self.try_adopt(local);
        }
    }

    /// Another replica answers a question of this takeover.
    pub(crate) fn on_answer(&mut self, local: &mut LocalReplica, from: NodeId, answer: Body) {
        match answer {
            Body::Sealed { last, committed } => self.on_sealed(local, from, last, committed),
            Body::Fetched { prev, entries, last } => self.on_fetched(local, from, prev, entries, last),
            _ => {}
        }
    }

    fn on_sealed(&mut self, local: &mut LocalReplica, from: NodeId, last: EntryId, committed: Seq) {
        if !local.configuration.as_ref().is_some_and(|it| members_to_seal(it).contains(&from)) {
            return;
        }
        self.sealed.insert(from, (last, committed));
        self.try_adopt(local);
    }

    /// P15 (adopting the log): the most advanced log of a sealed majority contains every committed entry.
    fn try_adopt(&mut self, local: &mut LocalReplica) {
        let Some(configuration) = &local.configuration else { return };
        let members = members_to_seal(configuration);
        let sealed = self.sealed.len() + usize::from(self.has_sealed && members.contains(&local.node_id));
        if self.fetch.is_some() || !self.has_sealed || sealed < Configuration::majority_of(members) {
            return;
        }
        let most_advanced = self.sealed.iter().map(|(node, (last, _))| (*last, *node)).max();
        if let Some((last, from)) = most_advanced
            && last > local.data.log.last()
        {
            // That log contains everything committed here, so the logs differ only after this entry.
            let after = local.data.committed;
            let repeat_ticks = local.settings.resend_ticks;
            self.fetch =
                Some(Fetch { from, last, after, silent_ticks: 0, repeat_ticks, repeated: 0, is_trimmed: false });
            local.outbox.send(from, self.term, Body::Fetch { after, last });
            return;
        }
        // The other members' `committed` may be used only now that this log contains their committed entries.
        let committed = self.sealed.values().map(|(_, committed)| *committed).max().unwrap_or_default();
        local.data.commit_through(committed);
        self.is_complete = true;
    }

    fn on_fetched(
        &mut self,
        local: &mut LocalReplica,
        from: NodeId,
        prev: EntryId,
        entries: Vec<Entry>,
        last: EntryId,
    ) {
        // P15 (adopting the log): use only entries of the log that was sealed.
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.from == from && fetch.last == last) else {
            return;
        };
        if prev.seq > fetch.after && !local.data.log.contains(prev) {
            // P19 (failover): the missing entries are trimmed there, so that replica should become the primary.
            fetch.is_trimmed = true;
            let (term, unreachable) = (self.term, Vec::new());
            local.outbox.push(Effect::ReportStuck { term, unreachable, holder: Some(from), waited_ticks: 0 });
            return;
        }
        let end = Seq(prev.seq.0 + entries.len() as u64);
        let is_news = end > fetch.after && entries.last().is_some_and(|entry| entry.id <= last);
        if !is_news || !local.accept(entries) {
            return;
        }
        // P59 (known cures): another primary would not have the entries any sooner.
        self.ticks = 0;
        if end < last.seq {
            fetch.after = end;
            (fetch.silent_ticks, fetch.repeated) = (0, 0);
            local.outbox.send(from, self.term, Body::Fetch { after: end, last });
            return;
        }
        self.fetch = None;
        if local.data.log.last() != last {
            // This is not the log that was sealed. Ask that member to seal again.
            self.sealed.remove(&from);
        }
        self.try_adopt(local);
    }

    /// What was sent over the old stream may be lost.
    pub(crate) fn on_peer_up(&self, local: &mut LocalReplica, peer: NodeId) {
        let Some(configuration) = &local.configuration else { return };
        match &self.fetch {
            Some(fetch) if fetch.from == peer => {
                let (after, last) = (fetch.after, fetch.last);
                local.outbox.send(peer, self.term, Body::Fetch { after, last });
            }
            _ if members_to_seal(configuration).contains(&peer) && !self.sealed.contains_key(&peer) => {
                local.outbox.send(peer, self.term, Body::Seal);
            }
            _ => {}
        }
    }

    pub(crate) fn on_tick(&mut self, local: &mut LocalReplica, delays: &Delays) {
        self.ticks += 1;
        let awaited = Vec::from_iter(self.awaited(local));
        if self.patience.is_over(self.ticks, awaited.into_iter(), delays, &local.settings) {
            self.report_stuck(local);
        }
        if let Some(fetch) = &mut self.fetch {
            fetch.silent_ticks += 1;
            if fetch.silent_ticks >= fetch.repeat_ticks + delays.grace(fetch.from) {
                fetch.silent_ticks = 0;
                fetch.repeat_ticks *= 2;
                fetch.repeated += 1;
                let (from, after, last) = (fetch.from, fetch.after, fetch.last);
                if fetch.repeated > REPEATED_MAX {
                    // P15 (adopting the log): any other majority will do as long as the term has no entry.
                    self.fetch = None;
                    self.sealed.remove(&from);
                } else {
                    local.outbox.send(from, self.term, Body::Fetch { after, last });
                }
            }
        }
        let repeats = self.ticks.is_multiple_of(local.settings.resend_ticks);
        if repeats {
            self.ask_for_seals(local);
            self.try_adopt(local);
        }
    }

    /// The members that owe an answer.
    fn awaited<'a>(&'a self, local: &'a LocalReplica) -> impl Iterator<Item = NodeId> + 'a {
        let members = local.configuration.iter().flat_map(|configuration| members_to_seal(configuration));
        members.copied().filter(|node| match &self.fetch {
            Some(fetch) => fetch.from == *node && !fetch.is_trimmed,
            None => *node != local.node_id && !self.sealed.contains_key(node),
        })
    }

    /// P19 (failover): names the members that do not answer, or the one that should be primary instead.
    fn report_stuck(&self, local: &mut LocalReplica) {
        if local.configuration.is_none() {
            return;
        }
        let holder = self.fetch.as_ref().filter(|fetch| fetch.is_trimmed).map(|fetch| fetch.from);
        let unreachable = self.awaited(local).collect();
        let waited_ticks = if holder.is_some() { 0 } else { self.ticks };
        local.outbox.push(Effect::ReportStuck { term: self.term, unreachable, holder, waited_ticks });
    }
}
