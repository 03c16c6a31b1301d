//! The node's session with the viewleader: registration first, then heartbeats and reports up, views and answers down.
//!
//! When a session breaks, the next address is tried at once. [`Reports`] keeps the replicas' reports until a viewleader has
//! received them. Clients' requests don't wait for a session: with every viewleader gone, reads and writes go on.
//!
//! P37 (sick servers): a node that can't work says so in its heartbeats. The viewleader then counts it as dead.
//!
//! - [`registration`] opens a session.
//! - [`heartbeats`] keeps it going, and sends the node's reports.
//! - [`incoming`] acts on what the viewleader sends.
//! - [`grant_checks`] asks it whether locks and leases still last, and [`vouchers`] speeds up its answers.
//! - [`stream`] sends and receives single messages.

pub(crate) mod grant_checks;
mod heartbeats;
mod incoming;
mod registration;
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
use daemon::logging::is_starting;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stream::{Patience, SessionEnd};
use tokio::sync::{mpsc, watch};
use types::{Epoch, ProtocolLevel, StartedBy, Term, View};
use wire::routes::Routes;

/// The pause after every address has failed.
const BACKOFF: Duration = Duration::from_millis(100);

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
    /// When a session last ended because the viewleader was silent.
    pub(crate) last_silence: Option<Instant>,
}

impl Session {
    /// Keeps a session until the node ends or is refused.
    pub(crate) async fn run(mut self) {
        // Counted since a viewleader last accepted the node.
        let mut failed_attempts = 0;
        let mut has_warned = false;
        while !self.events.is_closed() {
            self.viewleaders.forget_silence(|address| self.routes.relay_to(address).is_some());
            let address = self.viewleaders.next();
            let relay = self.routes.relay_to(&address);
            let failed_before = failed_attempts;
            failed_attempts += 1;
            let Err(end) = self.hold(&address, &mut failed_attempts).await;
            self.session_state.set_has_session(false);
            if self.routes.relay_to(&address) != relay {
                // The route to the viewleader has changed, so the same viewleader is tried again.
                self.viewleaders.set_leader(&address);
            }
            node_metrics::show_session(false);
            let count = self.viewleaders.count();
            match end {
                SessionEnd::ForGood => return,
                SessionEnd::Broken(why) if failed_attempts == 0 => {
                    tracing::warn!(address, why, "the session with the viewleader ended; the node goes on serving");
                    has_warned = false;
                }
                SessionEnd::Broken(why) if failed_before == count && is_starting() => {
                    tracing::info!(address, why, "waiting for the viewleaders");
                }
                SessionEnd::Broken(why) if failed_before >= count && !has_warned && !is_starting() => {
                    has_warned = true;
                    tracing::warn!(address, why, "no viewleader accepts this node; it keeps trying");
                }
                SessionEnd::Broken(why) => tracing::debug!(address, why, "no session with this viewleader"),
            }
            // The node follows a hint about the leader at once, unless two members keep naming each other.
            if failed_attempts > 0 && (failed_attempts % count == 0 || failed_attempts > 2 * count) {
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }

    /// Opens a session at one address, and runs it until it ends. Sets `failed_attempts` to 0 once the node is accepted.
    async fn hold(&mut self, address: &str, failed_attempts: &mut usize) -> Result<Infallible, SessionEnd> {
        let needs_patience = self.viewleaders.needs_patience(address, *failed_attempts);
        let patience = if needs_patience { Patience::LONG } else { Patience::SHORT };
        let (up, mut down) = self.register(address, patience).await?;
        *failed_attempts = 0;
        self.viewleaders.note_accepted();
        self.inquiry.on_registered();
        tracing::info!(address, "a viewleader has accepted this node");
        node_metrics::show_session(true);
        self.session_state.set_has_session(true);
        self.reports.send_again();
        self.reports.grants.push(GrantInput::Session(Some(up.clone())));
        let _vouchers = self.fetch_vouchers(address, &up);
        let ended = self.talk(address, &up, &mut down).await;
        self.reports.grants.push(GrantInput::Session(None));
        ended
    }

    fn epoch(&self) -> Epoch {
        self.view.as_ref().map_or(Epoch(0), |view| view.epoch)
    }

    async fn emit(&self, event: ViewleaderEvent) -> Result<(), SessionEnd> {
        self.events.send(event).await.map_err(|_| SessionEnd::ForGood)
    }
}
