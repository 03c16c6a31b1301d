//! `/metrics`: everything that the process counts, in the Prometheus text format.

use crate::Error;
use crate::observation::durations::{self, BUCKETS_S};
use crate::observation::process_metrics;
use futures::future::BoxFuture;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tls::Credentials;
use types::health::Severity;

/// Updates metrics that are expensive to keep up to date. Called for every request to `/metrics`.
pub type Refresh = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// After this time, the page shows what it has.
const REFRESH_MAX: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct MetricsPage {
    recorder: PrometheusHandle,
    credentials: Credentials,
    refresh: Refresh,
}

impl MetricsPage {
    /// # Errors
    /// [`Error::Metrics`].
    pub(crate) fn new(
        program: &'static str,
        version: &'static str,
        credentials: Credentials,
        refresh: Refresh,
    ) -> Result<MetricsPage, Error> {
        let recorder = recorder()?;
        metrics::gauge!("build_info", "program" => program, "version" => version).set(1.0);
        Ok(MetricsPage { recorder, credentials, refresh })
    }

    /// Moves new samples of histograms to their buckets. Without it, they need more and more memory.
    pub(crate) fn run_upkeep(&self) {
        self.recorder.run_upkeep();
    }

    pub(crate) async fn render(&self) -> String {
        let _in_time = tokio::time::timeout(REFRESH_MAX, (self.refresh)()).await;
        if let Some(certificate) = self.credentials.certificate() {
            metrics::gauge!("certificate_expiry_timestamp_seconds").set(certificate.expires_s as f64);
        }
        self.recorder.render() + &durations::render() + &process_metrics::render()
    }
}

/// Begins to record metrics. Whatever is counted earlier is lost, so a server calls this first.
///
/// # Errors
/// [`Error::Metrics`].
pub fn begin_metrics() -> Result<(), Error> {
    recorder()?;
    metrics::describe_gauge!("build_info", "Always 1; the labels name the program and its version");
    metrics::describe_gauge!("certificate_expiry_timestamp_seconds", "When this server's certificate expires");
    show_histogram("log_sync_duration_seconds", "How long the disk took to sync the write-ahead log");
    show_gauge("relayed_connections", "Connections that this server passes on for storage nodes");
    show_gauge("relayed_client_connections", "Connections that this server passes on for clients");
    show_counter("connections_refused_total", "Connections refused during the TLS handshake");
    show_counter("connections_replaced_total", "Idle connections closed because a listener had reached its limit");
    show_counter("messages_refused_total", "gRPC requests refused because they were too large");
    show_counter("http_refused_total", "HTTP requests refused because a web page may have sent them");
    show_counter("audit_lines_lost_total", "Lines that could not be written to the audit log");
    show_counter("log_lines_dropped_total", "Lines of the log that were dropped because nobody read them");
    metrics::describe_gauge!("server_troubles", "What this server knows to be wrong with itself, by severity");
    for severity in Severity::ALL {
        metrics::gauge!("server_troubles", "severity" => severity.name()).increment(0.0);
    }
    Ok(())
}

/// Describes a counter without labels, and shows it from now on. Alerts can't tell a missing metric from a missing server.
pub fn show_counter(name: &'static str, help: &'static str) {
    metrics::describe_counter!(name, help);
    metrics::counter!(name).increment(0);
}

/// As [`show_counter`].
pub fn show_gauge(name: &'static str, help: &'static str) {
    metrics::describe_gauge!(name, help);
    metrics::gauge!(name).increment(0.0);
}

/// As [`show_counter`].
pub fn show_histogram(name: &'static str, help: &'static str) {
    metrics::describe_histogram!(name, help);
    let _registered = metrics::histogram!(name);
}

/// The metrics recorder of this process, installed by the first call.
fn recorder() -> Result<PrometheusHandle, Error> {
    static RECORDER: OnceLock<Result<PrometheusHandle, String>> = OnceLock::new();
    let install = || {
        let durations = Matcher::Suffix("_duration_seconds".to_owned());
        let builder = PrometheusBuilder::new().set_buckets_for_metric(durations, &BUCKETS_S);
        builder.and_then(PrometheusBuilder::install_recorder).map_err(|error| error.to_string())
    };
    RECORDER.get_or_init(install).clone().map_err(Error::Metrics)
}
