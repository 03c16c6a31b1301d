//! Finds the newest view in the write-ahead log. The log holds a whole view now and then, and only the changes in between.
//!
//! Old segments are deleted, so the log may begin with changes to a view that is gone. A whole view follows then. If none
//! follows, or a record can't be read, the view on disk is outdated. That is safe: the node asks the viewleaders for the
//! newest view anyway before it serves, and then writes it completely.

use bytes::Bytes;
use prost::Message as _;
use std::sync::Arc;
use types::{View, ViewDelta};
use wire::v1;

#[derive(Default)]
pub(crate) struct ReplayedView {
    /// The newest view that can be read.
    newest: Option<Arc<View>>,
    /// Set if the log has a newer view that can't be read: the reason.
    gap: Option<String>,
}

impl ReplayedView {
    pub(crate) fn newest(&self) -> Option<&Arc<View>> {
        self.newest.as_ref()
    }

    /// Why the newest view is lost, if it is.
    pub(crate) fn gap(&self) -> Option<&str> {
        self.gap.as_deref()
    }

    /// Takes a record that holds a whole view.
    pub(crate) fn take_whole(&mut self, record: Bytes) {
        let decoded = v1::View::decode(record).map_err(|error| error.to_string());
        match decoded.and_then(|view| View::try_from(view).map_err(|error| error.to_string())) {
            Ok(view) if self.newest.as_ref().is_some_and(|known| known.epoch > view.epoch) => {}
            Ok(view) => (self.newest, self.gap) = (Some(Arc::new(view)), None),
            Err(why) => self.gap = Some(why),
        }
    }

    /// Takes a record that holds what changed since the view before it.
    pub(crate) fn take_delta(&mut self, record: Bytes) {
        if self.gap.is_none() {
            self.gap = self.apply(record).err();
        }
    }

    fn apply(&mut self, record: Bytes) -> Result<(), String> {
        let view = self.newest.as_mut().ok_or("the view before the first change is missing")?;
        let delta = v1::ViewDelta::decode(record).map_err(|error| error.to_string())?;
        let delta = ViewDelta::try_from(delta).map_err(|error| error.to_string())?;
        Arc::make_mut(view).apply(&delta).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ClusterId, Configuration, Epoch, NodeId, PartitionCount, Term};

    /// Successive views of four partitions. Each gives one of them another primary.
    fn views() -> Vec<View> {
        let mut view = View::new(ClusterId(7), PartitionCount::new(4).unwrap(), 1);
        view.configurations = std::iter::repeat_with(Arc::default).take(4).collect();
        let next = |epoch: u64| {
            view.epoch = Epoch(epoch);
            let led_by = Configuration { term: Term(epoch), replicas: vec![NodeId(epoch)], ..Configuration::default() };
            for place in 0..if epoch == 1 { 4 } else { 1 } {
                *view.configurations.get_mut((place + epoch) as usize % 4).unwrap() = Arc::new(led_by.clone());
            }
            view.clone()
        };
        (1..=6).map(next).collect()
    }

    fn whole(view: &View) -> Bytes {
        v1::View::from(view).encode_to_vec().into()
    }

    fn delta(views: &[View], to: usize) -> Bytes {
        v1::ViewDelta::from(&views[to].delta_from(&views[to - 1])).encode_to_vec().into()
    }

    fn newest(replayed: &ReplayedView) -> Option<&View> {
        replayed.newest().map(AsRef::as_ref)
    }

    /// Guards against a restart that loses the latest changes of the view, wherever the log begins.
    #[test]
    fn changes_continue_from_the_last_whole_view() {
        let views = views();
        for first in 0..4 {
            let mut replayed = ReplayedView::default();
            if first == 0 {
                replayed.take_whole(whole(&views[0]));
            }
            (first.max(1)..4).for_each(|to| replayed.take_delta(delta(&views, to)));
            assert_eq!(replayed.gap().is_none(), first == 0);
            // A whole view is written again when the log begins a new segment.
            replayed.take_whole(whole(&views[3]));
            (4..6).for_each(|to| replayed.take_delta(delta(&views, to)));
            assert_eq!((newest(&replayed), replayed.gap()), (Some(&views[5]), None));
        }
    }

    /// Guards against a view that is put together from changes which don't follow each other, and against damage that
    /// keeps the node from starting.
    #[test]
    fn a_change_that_does_not_fit_ends_the_view_until_the_next_whole_one() {
        let views = views();
        let damaged = |to| delta(&views, to).slice(1..);
        for wrong in [delta(&views, 4), damaged(2)] {
            let mut replayed = ReplayedView::default();
            replayed.take_whole(whole(&views[0]));
            replayed.take_delta(delta(&views, 1));
            replayed.take_delta(wrong);
            replayed.take_delta(delta(&views, 2));
            assert!(replayed.gap().is_some());
            assert_eq!(newest(&replayed), Some(&views[1]), "an older view is still a view");
            replayed.take_whole(whole(&views[5]));
            assert_eq!((newest(&replayed), replayed.gap()), (Some(&views[5]), None));
        }
    }
}
