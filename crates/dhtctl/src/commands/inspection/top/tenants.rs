//! Which namespaces `top` shows, and in which order.

use clap::{Args, ValueEnum};
use std::cmp::Reverse;
use types::health::{Task, Usage, busiest_namespaces};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub(super) enum Order {
    /// Full and throttled ones first, then the busiest.
    #[default]
    State,
    Name,
    Size,
    Reads,
    Writes,
    P99,
}

#[derive(Clone, Debug, Default, Args)]
pub(super) struct Selection {
    /// Show only the namespaces whose name or state contains this.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(super) filter: String,
    /// The order of the namespaces. [default: state; in JSON the busiest first]
    #[arg(long, value_enum)]
    pub(super) sort: Option<Order>,
}

impl Order {
    pub(super) fn next(self) -> Order {
        let all = Order::value_variants();
        all[(self as usize + 1) % all.len()]
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// A namespace's trouble, if it has any. The worst has the highest rank.
pub(super) fn state(usage: &Usage) -> (u8, &'static str) {
    match usage {
        Usage { quota_bytes: 0, .. } => (1, "not loaded"),
        _ if usage.used_bytes >= usage.quota_bytes => (4, "full"),
        _ if usage.limited_per_minute > 0 => (3, "throttled"),
        _ if usage.used_bytes >= usage.quota_bytes / 5 * 4 => (2, "nearly full"),
        _ => (0, ""),
    }
}

impl Selection {
    /// Without an order, the busiest comes first.
    pub(super) fn apply<'a>(&self, tasks: &'a [Task], default: Option<Order>) -> Vec<(&'a str, Usage)> {
        let mut all = busiest_namespaces(tasks);
        let filter = self.filter.to_lowercase();
        all.retain(|(name, usage)| name.to_lowercase().contains(&filter) || state(usage).1.contains(&filter));
        match self.sort.or(default) {
            None => {}
            Some(Order::State) => all.sort_by_key(|(_, usage)| Reverse(state(usage).0)),
            Some(Order::Name) => all.sort_by_key(|(name, _)| *name),
            Some(Order::Size) => all.sort_by_key(|(_, usage)| Reverse(usage.used_bytes)),
            Some(Order::Reads) => all.sort_by_key(|(_, usage)| Reverse(usage.reads_per_minute)),
            Some(Order::Writes) => all.sort_by_key(|(_, usage)| Reverse(usage.writes_per_minute)),
            Some(Order::P99) => all.sort_by_key(|(_, usage)| Reverse(usage.p99_us)),
        }
        all
    }
}
