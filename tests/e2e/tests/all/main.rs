//! Tests with real processes. Each starts its own cluster.

mod ancestor_sessions;
mod bank_transfers;
mod configuration_page;
mod console;
mod crashes;
mod encryption;
mod engines;
mod exports_and_backups;
mod floods;
mod full_disk;
mod http_api;
mod locks_and_leases;
mod memory_budget;
mod node_changes;
mod operator_commands;
mod preferred_primary;
mod refusals;
mod stale_copies;
mod users;
mod verification;
mod viewleader_changes;
mod watches_and_scans;
