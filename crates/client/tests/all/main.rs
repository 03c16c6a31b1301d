//! The client against servers that follow a script.

#![allow(clippy::unwrap_used, reason = "a helper that fails fails its test")]

mod fake_servers;
mod finding_servers;
mod leader_hiccups;
mod lease_times;
mod malformed_answers;
mod orders;
mod outcomes;
mod receipts;
mod safe_defaults;
mod slow_lists;
mod waiting_commits;
mod watching;
