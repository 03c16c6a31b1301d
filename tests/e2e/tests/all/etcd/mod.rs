//! The etcd fronts of a playground.

mod bad_input;
mod etcdctl;
mod namespaces;
mod random_requests;
mod same_answers;
mod support;
mod two_fronts;
