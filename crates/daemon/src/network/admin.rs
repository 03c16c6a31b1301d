//! The admin HTTP server.
//!
//! - `/livez` answers as long as the process runs.
//! - `/readyz` tells whether the server can do its work. `/readyz?verbose` lists all checks.
//! - `/metrics` serves metrics in the Prometheus text format.
//! - `/version` names the program and its version.

use crate::Error;
use crate::network::browser_guard::{self, HostNames};
use crate::network::http_server;
use crate::observation::audit::AuditLog;
use crate::observation::metrics_page::MetricsPage;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;
use tls::Credentials;
use tokio::net::TcpListener;

pub use crate::observation::metrics_page::{Refresh, begin_metrics, show_counter, show_gauge, show_histogram};

/// The result of one readiness check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    /// A short, stable name that scripts can rely on.
    pub name: &'static str,
    /// Why the check fails, in one line; `None` if it passes.
    pub failing: Option<String>,
}

/// Runs all checks. Called for every request to `/readyz`, so it must not block.
pub type Readiness = Arc<dyn Fn() -> Vec<Check> + Send + Sync>;

#[derive(Clone)]
pub struct Admin {
    pub program: &'static str,
    pub version: &'static str,
    pub readiness: Readiness,
    /// Names under which this server is asked.
    pub host_names: HostNames,
    pub credentials: Credentials,
    pub audit: AuditLog,
    pub refresh: Refresh,
}

/// How often old samples are dropped from histograms.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);

/// Serves the admin paths and those of `extra` until `shutdown` resolves, then finishes open requests.
///
/// # Errors
/// [`Error::Metrics`].
pub async fn serve(
    listener: TcpListener,
    admin: Admin,
    extra: Router,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Error> {
    let metrics = MetricsPage::new(admin.program, admin.version, admin.credentials.clone(), admin.refresh.clone())?;
    let guard = from_fn_with_state(admin.host_names.clone(), browser_guard::refuse_pages);
    let (credentials, audit) = (admin.credentials.clone(), admin.audit.clone());
    let router = router(admin, metrics.clone()).merge(extra).layer(guard);
    let server = http_server::serve(listener, credentials, audit, router, shutdown);
    let mut upkeep = tokio::time::interval(UPKEEP_EVERY);
    tokio::pin!(server);
    loop {
        tokio::select! {
            () = &mut server => return Ok(()),
            _ = upkeep.tick() => metrics.run_upkeep(),
        }
    }
}

fn router(admin: Admin, metrics: MetricsPage) -> Router {
    let version = axum::Json(serde_json::json!({ "program": admin.program, "version": admin.version }));
    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz).with_state(admin.readiness))
        .route("/version", get(move || async move { version }))
        .route(
            "/metrics",
            get(move || async move {
                ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], metrics.render().await)
            }),
        )
}

async fn readyz(State(readiness): State<Readiness>, uri: Uri) -> Response {
    let checks = readiness();
    let ready = checks.iter().all(|check| check.failing.is_none());
    let verbose = uri.query().is_some_and(|query| query.split('&').any(|word| word.starts_with("verbose")));
    let mut text = String::new();
    for check in &checks {
        // Writing to a String never fails.
        let _infallible = match &check.failing {
            None if verbose => writeln!(text, "[+] {} ok", check.name),
            None => Ok(()),
            Some(why) => writeln!(text, "[-] {}: {why}", check.name),
        };
    }
    if ready && !verbose {
        text.push_str("ok\n");
    }
    (if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn ask(address: std::net::SocketAddr, path: &str) -> String {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    /// Guards against a server that reports itself ready while a check fails, and against missing paths.
    #[tokio::test]
    async fn readiness_follows_the_checks() {
        let ready = Arc::new(AtomicBool::new(false));
        let seen = ready.clone();
        let readiness: Readiness = Arc::new(move || {
            let failing = (!seen.load(Ordering::SeqCst)).then(|| "not yet".to_owned());
            vec![Check { name: "view", failing }, Check { name: "disk", failing: None }]
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let extra = Router::new().route("/kvs/key-count", get(|| async { "3" }));
        let admin = Admin {
            program: "test",
            version: "1",
            readiness,
            host_names: HostNames::default(),
            credentials: Credentials::default(),
            audit: AuditLog::default(),
            refresh: Arc::new(|| Box::pin(async {})),
        };
        let server = tokio::spawn(serve(listener, admin, extra, async move {
            stopped.await.unwrap();
        }));
        assert!(ask(address, "/livez").await.starts_with("HTTP/1.1 200"));
        let answer = ask(address, "/readyz?verbose").await;
        assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
        assert!(answer.contains("[-] view: not yet\n[+] disk ok\n"), "{answer}");
        ready.store(true, Ordering::SeqCst);
        assert!(ask(address, "/readyz").await.starts_with("HTTP/1.1 200"));
        assert!(ask(address, "/version").await.contains(r#""program":"test""#));
        assert!(ask(address, "/metrics").await.starts_with("HTTP/1.1 200"));
        assert!(ask(address, "/kvs/key-count").await.ends_with('3'));
        for path in ["/livez", "/metrics", "/kvs/key-count", "/nothing"] {
            let answer = ask(address, &format!("http://evil.example{path}")).await;
            assert!(answer.starts_with("HTTP/1.1 403"), "{path} is open to web pages: {answer}");
        }
        stop.send(()).unwrap();
        server.await.unwrap().unwrap();
    }
}
