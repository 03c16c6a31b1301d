//! The etcd fronts of a playground.

mod bad_input;
mod budgets;
mod etcdctl;
mod in_status;
mod locks;
mod many_leases;
mod namespaces;
mod outages;
mod random_requests;
mod same_answers;
mod stored_keys;
mod support;
mod tenants;
mod turns;
mod two_fronts;
mod undo;
mod users_and_roles;

pub(crate) use support::{await_loaded, memory_mib};
