//! The few calls to Kubernetes that the chart's jobs make.

use daemon::{Exit, Failure};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Client, Method, StatusCode};
use serde_json::Value;
use std::time::Duration;

/// Kubernetes mounts it into each pod that has a service account.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const CALL_MAX: Duration = Duration::from_secs(30);

pub(super) struct Api {
    client: Client,
    server: String,
    namespace: String,
}

fn account_file(name: &str) -> Result<String, Failure> {
    let text = std::fs::read_to_string(format!("{ACCOUNT}/{name}"));
    text.map_err(|error| {
        Failure::usage(format!("can't read {ACCOUNT}/{name}: {error}; give the pod a service account"))
    })
}

impl Api {
    pub(super) fn of_this_pod() -> Result<Api, Failure> {
        let (Ok(host), Ok(port)) = (std::env::var("KUBERNETES_SERVICE_HOST"), std::env::var("KUBERNETES_SERVICE_PORT"))
        else {
            return Err(Failure::usage("this runs only in a pod; the Helm chart in deploy/helm starts it"));
        };
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let unusable = |error: reqwest::Error| Failure::usage(format!("can't use {ACCOUNT}/ca.crt: {error}"));
        let authorities = Certificate::from_pem_bundle(account_file("ca.crt")?.as_bytes()).map_err(unusable)?;
        tls::share_provider();
        let client = Client::builder().tls_certs_only(authorities).no_proxy().timeout(CALL_MAX).build();
        let namespace = account_file("namespace")?.trim().to_owned();
        Ok(Api { client: client.map_err(unusable)?, server: format!("https://{host}:{port}"), namespace })
    }

    /// Of the objects of one kind in this pod's namespace.
    pub(super) fn path(&self, group: &str, kind: &str) -> String {
        format!("/{group}/namespaces/{}/{kind}", self.namespace)
    }

    /// `None` if there is no such object.
    pub(super) async fn get(&self, path: &str) -> Result<Option<Value>, Failure> {
        match self.call(Method::GET, path, None).await {
            Err(failure) if failure.exit == Exit::NotFound => Ok(None),
            answer => answer.map(Some),
        }
    }

    pub(super) async fn create(&self, path: &str, object: &Value) -> Result<(), Failure> {
        self.call(Method::POST, path, Some(("application/json", object))).await.map(drop)
    }

    /// Returns the changed object.
    pub(super) async fn patch(&self, path: &str, changes: &Value) -> Result<Value, Failure> {
        self.call(Method::PATCH, path, Some(("application/merge-patch+json", changes))).await
    }

    /// Returns whether the object existed.
    pub(super) async fn delete(&self, path: &str, options: &Value) -> Result<bool, Failure> {
        match self.call(Method::DELETE, path, Some(("application/json", options))).await {
            Err(failure) if failure.exit == Exit::NotFound => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    async fn call(&self, method: Method, path: &str, body: Option<(&str, &Value)>) -> Result<Value, Failure> {
        let failed = |exit: Exit, why: &str| Failure::new(exit, format!("Kubernetes: {method} {path}: {why}"));
        let unanswered = |error: reqwest::Error| failed(Exit::Unavailable, &wire::connection::root_cause(&error));
        // Kubernetes replaces the token from time to time.
        let token = account_file("token")?;
        let mut request =
            self.client.request(method.clone(), format!("{}{path}", self.server)).bearer_auth(token.trim());
        if let Some((content_type, content)) = body {
            request = request.header(CONTENT_TYPE, content_type).body(content.to_string());
        }
        let response = request.send().await.map_err(unanswered)?;
        let status = response.status();
        let answer: Value = serde_json::from_slice(&response.bytes().await.map_err(unanswered)?).unwrap_or_default();
        let exit = match status {
            _ if status.is_success() && answer.is_object() => return Ok(answer),
            StatusCode::NOT_FOUND => Exit::NotFound,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Exit::Denied,
            _ => Exit::Unavailable,
        };
        Err(failed(exit, answer["message"].as_str().unwrap_or(status.as_str())))
    }
}
