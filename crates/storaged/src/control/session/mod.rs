//! The node's session with the viewleader: registration first, then heartbeats and reports up, views and answers down.
//!
//! When a session breaks, the next address is tried at once. One that falls silent goes on until another one works. [`Reports`] keeps the replicas' reports until a viewleader has
//! received them. Clients' requests don't wait for a session: with every viewleader gone, reads and writes go on.
//!
//! P37 (sick servers): a node that can't work says so in its heartbeats. The viewleader then counts it as dead.
//!
//! - [`search`] and [`attempts`] try one viewleader after the other.
//! - [`registration`] opens a session.
//! - [`heartbeats`] keeps it going, and sends the node's reports.
//! - [`incoming`] acts on what the viewleader sends.
//! - [`grant_checks`] asks it whether locks and leases still last, and [`vouchers`] speeds up its answers.
//! - [`stream`] sends and receives single messages.

mod attempts;
pub(crate) mod grant_checks;
mod heartbeats;
mod incoming;
mod registration;
mod search;
mod stream;
mod vouchers;

use crate::basics::identity::Identity;
use crate::basics::node_metrics;
use crate::control::ViewleaderEvent;
use crate::control::addresses::ViewleaderAddresses;
use crate::control::clock_exchange::ClockExchange;
use crate::control::first_numbers::FirstNumbersFile;
use crate::control::inquiry::Inquiry;
use crate::control::node_certificate::NodeCertificate;
use crate::control::storage_report::StorageReport;
use crate::control::user_table::UserTable;
use crate::messaging::fencing_tokens::FencingTokens;
use crate::messaging::reports::Reports;
use crate::messaging::reports::grants::GrantInput;
use crate::messaging::session_state::SessionStateWriter;
use crate::store::disk_space::DiskSpace;
use daemon::health::Health;
use search::Search;
use std::sync::Arc;
use std::time::Instant;
use stream::{Open, SessionEnd};
use tokio::sync::{mpsc, watch};
use types::{Epoch, ProtocolLevel, StartedBy, Term, View};
use wire::routes::Routes;

/// What a node tells the viewleaders when it registers.
#[derive(Clone, Debug)]
pub(crate) struct NodeDescription {
    /// Where others reach this node.
    pub(crate) address: String,
    pub(crate) http_address: String,
    /// `--http-allow-host`.
    pub(crate) http_names: Vec<String>,
    pub(crate) zone: String,
    pub(crate) weight: u32,
    pub(crate) preferred_primary: bool,
    /// The highest term that any replica on disk has promised.
    pub(crate) highest_promised: Term,
    /// Whether the previous start ended without closing its log.
    pub(crate) has_crashed: bool,
    /// P83 (protocol level): the level that this node announces.
    pub(crate) protocol_level: ProtocolLevel,
    pub(crate) started_by: StartedBy,
    pub(crate) flags: Vec<String>,
}

/// The task that keeps a session.
pub(crate) struct Session {
    pub(crate) description: NodeDescription,
    pub(crate) viewleaders: ViewleaderAddresses,
    pub(crate) certificate: NodeCertificate,
    pub(crate) routes: Routes,
    pub(crate) identity: Identity,
    pub(crate) inquiry: Inquiry,
    pub(crate) clocks: ClockExchange,
    /// The newest view that the node knows. It may not be on disk yet.
    pub(crate) view: Option<Arc<View>>,
    pub(crate) users: UserTable,
    pub(crate) first_numbers: FirstNumbersFile,
    pub(crate) reports: Arc<Reports>,
    pub(crate) session_state: SessionStateWriter,
    pub(crate) fencing_tokens: Arc<FencingTokens>,
    pub(crate) storage_report: Arc<StorageReport>,
    /// The session reports this node's free space, and notes here which other nodes have little.
    pub(crate) disk_space: Arc<watch::Sender<DiskSpace>>,
    pub(crate) health: Health,
    pub(crate) events: mpsc::Sender<ViewleaderEvent>,
    /// When a session last ended while the viewleader was silent.
    pub(crate) last_silence: Option<Instant>,
}

impl Session {
    /// Keeps a session until the node ends or is refused.
    pub(crate) async fn run(mut self) {
        let (mut search, mut session) = (Search::default(), None);
        while !self.events.is_closed() {
            let next = match session {
                Some(open) => self.hold(open, &mut search).await,
                None => {
                    let step = search.next_step(true).await;
                    self.advance(&mut search, step).await
                }
            };
            let Ok(next) = next else { return };
            session = next;
        }
    }

    /// Runs a session until it ends. Returns its replacement, if there is one already. Fails only with [`SessionEnd::ForGood`].
    async fn hold(&mut self, mut open: Open, search: &mut Search) -> Result<Option<Open>, SessionEnd> {
        self.viewleaders.note_accepted();
        self.inquiry.on_registered();
        tracing::info!(address = open.address, "a viewleader has accepted this node");
        self.reports.send_again();
        self.show_session(Some(&open));
        let _vouchers = self.fetch_vouchers(&open.address, &open.up);
        let ended = self.talk(&mut open, search).await;
        self.show_session(None);
        match ended {
            Ok(replacement) => Ok(Some(replacement)),
            Err(SessionEnd::Broken(why)) => {
                let Open { address, relay, .. } = open;
                tracing::warn!(address, why, "the session with the viewleader ended; the node goes on serving");
                self.follow_route(&address, relay.as_deref());
                Ok(None)
            }
            Err(SessionEnd::ForGood) => Err(SessionEnd::ForGood),
        }
    }

    /// Tells the rest of the node. A silent viewleader counts as no session, so that no request waits for it.
    fn show_session(&self, session: Option<&Open>) {
        node_metrics::show_session(session.is_some());
        self.session_state.set_has_session(session.is_some());
        self.reports.grants.push(GrantInput::Session(session.map(|open| open.up.clone())));
    }

    fn epoch(&self) -> Epoch {
        self.view.as_ref().map_or(Epoch(0), |view| view.epoch)
    }

    async fn emit(&self, event: ViewleaderEvent) -> Result<(), SessionEnd> {
        self.events.send(event).await.map_err(|_| SessionEnd::ForGood)
    }
}
