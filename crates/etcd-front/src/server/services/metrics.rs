//! `/metrics` in the Prometheus text format, under etcd's names where they mean the same.
//!
//! The series of a namespace come and go with it, and a tenant sees only its own. So no recorder for the whole process keeps them.

use super::call::Method;
use super::counters::{Count, Counters, NamespaceMetrics};
use crate::storage::Head;
use std::fmt::Write;
use tonic::Code;

/// Kubernetes has a label `namespace` of its own. A name has no character that needs escaping.
fn label(namespace: &NamespaceMetrics) -> String {
    format!("etcd_namespace=\"{}\"", namespace.name)
}

struct Page<'a> {
    all: &'a [NamespaceMetrics],
    text: String,
}

impl Page<'_> {
    fn begin(&mut self, name: &str, kind: &str, help: &str) {
        let _infallible = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    fn family(&mut self, name: &str, help: &str, value: impl Fn(&NamespaceMetrics) -> Option<u64>) {
        let is_counter = name.ends_with("_total") && !name.ends_with("watcher_total");
        self.begin(name, if is_counter { "counter" } else { "gauge" }, help);
        for namespace in self.all {
            let Some(value) = value(namespace) else { continue };
            let _infallible = writeln!(self.text, "{name}{{{}}} {value}", label(namespace));
        }
    }

    fn stored(&mut self, name: &str, help: &str, value: impl Fn(&Head) -> u64) {
        self.family(name, help, |namespace| namespace.head.as_ref().map(&value));
    }

    fn counted(&mut self, name: &str, help: &str, count: impl Fn(&Counters) -> &Count) {
        self.family(name, help, |namespace| namespace.counters.as_ref().map(|counters| count(counters).get()));
    }

    fn calls(&mut self) {
        let mut handled = String::new();
        let mut durations = String::new();
        for namespace in self.all {
            let Some(counters) = &namespace.counters else { continue };
            let label = label(namespace);
            for ((method, code), count) in counters.handled() {
                let package = method.package();
                let (service, name) = method.names();
                let kind = match method {
                    Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
                    _ if method.is_stream() => "server_stream",
                    _ => "unary",
                };
                let code = if code == 0 { "OK".to_owned() } else { format!("{:?}", Code::from(code)) };
                let _infallible = writeln!(
                    handled,
                    "grpc_server_handled_total{{{label},grpc_code=\"{code}\",grpc_method=\"{name}\",\
                     grpc_service=\"{package}.{service}\",grpc_type=\"{kind}\"}} {count}"
                );
            }
            counters.durations.render("front_call_duration_seconds", &label, &mut durations);
        }
        self.begin("grpc_server_handled_total", "counter", "Calls that have ended, and streams that have failed");
        self.text += &handled;
        self.begin(
            "front_call_duration_seconds",
            "histogram",
            "How long calls took, without streams and waits for locks",
        );
        self.text += &durations;
    }
}

pub(crate) fn render(all: &[NamespaceMetrics]) -> String {
    let mut page = Page { all, text: String::new() };
    page.family("etcd_server_has_leader", "1 unless this front knows that it can't serve the namespace", |namespace| {
        Some(namespace.works.into())
    });
    page.family("front_namespace_loaded", "1 while the namespace is in this front's memory", |namespace| {
        Some(namespace.counters.is_some().into())
    });
    page.stored("etcd_mvcc_db_total_size_in_bytes", "What counts toward the quota", |head| head.used_bytes);
    page.stored("etcd_mvcc_db_total_size_in_use_in_bytes", "The same, because nothing is fragmented", |head| {
        head.used_bytes
    });
    page.stored("etcd_server_quota_backend_bytes", "The quota", |head| head.settings.quota_bytes);
    page.stored("etcd_debugging_mvcc_current_revision", "The revision", |head| head.revision.cast_unsigned());
    let first_expiry_s = |namespace: &NamespaceMetrics| {
        let credentials = namespace.head.as_ref()?.credentials.as_ref()?;
        credentials.iter().map(|credential| credential.expires_s).min()
    };
    page.family(
        "front_credentials_expiry_timestamp_seconds",
        "When the first of the credentials expires",
        first_expiry_s,
    );
    page.counted("etcd_debugging_mvcc_watcher_total", "Watchers", |counters| &counters.watchers);
    page.counted("etcd_network_client_grpc_received_bytes_total", "Bytes of requests", |counters| {
        &counters.received_bytes
    });
    page.counted("etcd_network_client_grpc_sent_bytes_total", "Bytes of answers and events", |counters| {
        &counters.sent_bytes
    });
    page.counted("front_connections", "Open connections of clients", |counters| &counters.connections);
    page.counted("front_limited_calls_total", "Calls that a limit has delayed or refused", |counters| {
        &counters.limited
    });
    page.calls();
    page.text
}
