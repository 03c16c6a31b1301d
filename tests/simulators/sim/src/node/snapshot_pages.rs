//! Reads the pages of snapshots one at a time, in the order and at the rate that the real queue allows.

use super::Node;
use crate::context::Context;
use crate::event_queue::{MS, Micros};
use crate::events::ProcessEvent;
use replcore::NextPage;
use types::{Record, RecordKey};

/// The rate may change meanwhile.
const NAP_MAX: Micros = 50 * MS;

impl Node {
    pub(super) fn read_next_page(&mut self, ctx: &mut Context) {
        let Some(process) = self.process.as_mut().filter(|process| !process.is_reading) else { return };
        let rate = ctx.disks[self.machine].view.as_ref().map_or(0, |view| view.fill_bytes_per_second);
        match process.pages.next(ctx.now, rate) {
            NextPage::Read(job) => {
                process.is_reading = true;
                // On another thread than the changes, which may overtake the page.
                let delay = ctx.between(10, ctx.plan.apply_max);
                ctx.process(delay, self.machine, process.start, ProcessEvent::State(job));
            }
            NextPage::Wait(wait) if process.next_page_at <= ctx.now => {
                process.next_page_at = ctx.now + wait.min(NAP_MAX);
                ctx.process(wait.min(NAP_MAX), self.machine, process.start, ProcessEvent::NextPage);
            }
            NextPage::Wait(_) | NextPage::Idle => {}
        }
    }

    pub(super) fn page_read(&mut self, ctx: &mut Context, records: &[(RecordKey, Record)]) {
        let Some(process) = &mut self.process else { return };
        process.is_reading = false;
        process.pages.count(records.iter().map(|(key, record)| key.name.len() + record.value.len()).sum());
        self.read_next_page(ctx);
    }
}
