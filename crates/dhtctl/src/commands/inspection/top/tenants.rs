//! Which namespaces `top` shows, and in which order.

use clap::{Args, ValueEnum};
use std::cmp::Reverse;
use types::health::{Task, Usage};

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

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenant<'a> {
    pub(super) name: &'a str,
    /// Its quota is 0 if no front has reported its size.
    pub(super) usage: Usage,
    pub(super) state: &'static str,
    /// 0 without trouble. The worst trouble has the highest rank.
    pub(super) rank: u8,
}

impl<'a> Tenant<'a> {
    fn new(task: &'a Task) -> Tenant<'a> {
        let usage = task.usage.unwrap_or_default();
        let (rank, state) = match task.absence() {
            Some(absence) => (if task.trouble.is_some() { 5 } else { 0 }, absence),
            None if usage.quota_bytes == 0 => (1, "not loaded"),
            None if usage.used_bytes >= usage.quota_bytes => (4, "full"),
            None if usage.limited_per_minute > 0 => (3, "throttled"),
            None if usage.used_bytes >= usage.quota_bytes / 5 * 4 => (2, "nearly full"),
            None if usage.connections > 0 || usage.calls_per_minute() > 0 => (0, "in use"),
            None => (0, "idle"),
        };
        Tenant { name: &task.name, usage, state, rank }
    }
}

impl Selection {
    /// Without an order, the busiest comes first, and of idle ones the largest.
    pub(super) fn apply<'a>(&self, tasks: &'a [Task], default: Option<Order>) -> Vec<Tenant<'a>> {
        let mut all = Vec::from_iter(tasks.iter().filter(|task| task.is_namespace()).map(Tenant::new));
        let filter = self.filter.to_lowercase();
        all.retain(|tenant| tenant.name.to_lowercase().contains(&filter) || tenant.state.contains(&filter));
        all.sort_by_key(|tenant| Reverse((tenant.usage.calls_per_minute(), tenant.usage.used_bytes)));
        match self.sort.or(default) {
            None => {}
            Some(Order::State) => all.sort_by_key(|tenant| Reverse(tenant.rank)),
            Some(Order::Name) => all.sort_by_key(|tenant| tenant.name),
            Some(Order::Size) => all.sort_by_key(|tenant| Reverse(tenant.usage.used_bytes)),
            Some(Order::Reads) => all.sort_by_key(|tenant| Reverse(tenant.usage.reads_per_minute)),
            Some(Order::Writes) => all.sort_by_key(|tenant| Reverse(tenant.usage.writes_per_minute)),
            Some(Order::P99) => all.sort_by_key(|tenant| Reverse(tenant.usage.p99_us)),
        }
        all
    }
}
