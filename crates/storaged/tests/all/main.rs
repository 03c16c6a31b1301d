//! Whole storage nodes in one process, under a stand-in for the viewleaders.

#![allow(clippy::unwrap_used, reason = "a test ends where something is not as expected")]

mod backup_watches;
mod clocks;
mod cluster;
mod distances;
mod fencing;
mod forwarding;
mod http;
mod known_view;
mod message_limits;
mod partial_cut;
mod peer_certificates;
mod permissions;
mod receipts;
mod redis;
mod revocations;
mod stale_copies;
mod stalled_session;
mod start;
mod state_store;
mod support;
mod thin_lines;
