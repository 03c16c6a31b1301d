//! P86 (exact fences): confirms the leadership with what members have told a storage node after it sent its question.

use super::confirmations::Read;
use super::group::{Group, NotDone};
use super::group_types::Vote;
use super::messages::Envelope;
use crate::identity::MemberId;
use std::collections::BTreeMap;
use tokio::sync::watch;
use wire::convert::cluster_from_wire;
use wire::v1::RaftBody;

/// The newest voucher of each member in one node's session. It has the number of the last question that it is good for,
/// and the member's vote. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Vouchers(watch::Sender<BTreeMap<MemberId, (u64, Vote)>>);

impl Group {
    /// Ignores a voucher that is not from a member of this group. P39 (an address is no identity): the node may have asked a foreign server.
    pub(crate) fn note_voucher(&self, vouchers: &Vouchers, question: u64, body: &RaftBody) {
        if let Ok(Envelope { from, directory, content: vote, .. }) = Envelope::from_wire(body)
            && cluster_from_wire(&body.cluster).ok() == Some(self.cluster())
            && self.identity.met(from) == Some(directory)
        {
            vouchers.0.send_modify(|newest| newest.extend([(from, (question, vote))]));
        }
    }

    /// As [`Group::read_barrier`], for a node's question. What was committed before the node sent it is applied afterwards.
    ///
    /// # Errors
    /// [`NotDone`], at the latest when the leadership ends.
    pub(crate) async fn question_barrier(&self, vouchers: &Vouchers, question: u64) -> Result<(), NotDone> {
        let mut vouchers = vouchers.0.subscribe();
        let is_fresh = |(good_for, _): &(u64, Vote)| *good_for >= question;
        let vouched = async {
            vouchers.wait_for(|newest| newest.values().any(is_fresh)).await.ok()?;
            let read = Read::begin(&self.raft).await?;
            let are_enough = |newest: &BTreeMap<MemberId, (u64, Vote)>| {
                let followers = newest.iter().filter(|(_, voucher)| is_fresh(voucher) && voucher.1 == read.vote);
                read.is_confirmed_by(&followers.map(|(member, _)| *member).collect())
            };
            vouchers.wait_for(are_enough).await.ok()?;
            read.catch_up(&self.raft).await
        };
        tokio::select! {
            biased;
            confirmed = self.read_barrier() => confirmed,
            Some(()) = vouched => Ok(()),
        }
    }
}
