//! `kubernetes …`: the jobs and the controller of the Helm chart. They run in a pod, and act in its namespace with its service account.

mod api;
mod rollout;

use crate::connection::global_flags::GlobalFlags;
use crate::terminal::{output, waiting};
use api::Api;
use clap::Subcommand;
use daemon::identity_directory::IdentityDirectory;
use daemon::{Exit, Failure, new_authority};
use serde_json::json;
use std::time::Duration;

/// A secret can't be renewed from within a pod.
const VALID: Duration = Duration::from_secs(3650 * 24 * 3600);
const IDENTITY_SECRET: &str = "ringleader-identity";
/// The chart creates it empty, and deletes it when the founding ends.
const AUTHORITY_SECRET: &str = "ringleader-authority";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KubernetesAction {
    /// Create the authority and the first certificates of a new cluster as secrets, unless they exist.
    Identity,
    /// Delete the secret with the authority's key, after the founding.
    Founded,
    /// Keep Kubernetes from replacing the pods of the servers by itself.
    Hold,
    /// Replace outdated pods: first the viewleaders, then the storage nodes, and each only while all others of its kind are ready.
    Roll,
    /// Do the same as `roll` whenever a pod is outdated, until stopped.
    Control,
}

pub(crate) async fn run(globals: &GlobalFlags, action: KubernetesAction) -> Result<Exit, Failure> {
    waiting::end();
    let api = Api::of_this_pod()?;
    match action {
        KubernetesAction::Identity => create_identity(&api, &globals.identity_directory()?).await?,
        KubernetesAction::Founded => delete_authority(&api).await?,
        KubernetesAction::Hold => rollout::hold(&api).await?,
        KubernetesAction::Roll => rollout::roll(&api).await?,
        KubernetesAction::Control => rollout::control(&api).await?,
    }
    Ok(Exit::Done)
}

/// The authority's key never passes through Helm, which would keep it in the history of the release.
async fn create_identity(api: &Api, scratch: &IdentityDirectory) -> Result<(), Failure> {
    let secrets = api.path("api/v1", "secrets");
    if api.get(&format!("{secrets}/{IDENTITY_SECRET}")).await?.is_some() {
        return output::text(&format!(
            "the secret {IDENTITY_SECRET} exists already; if its cluster is gone, delete it and install again"
        ));
    }
    let unusable = |error: std::io::Error| Failure::usage(format!("can't use {}: {error}", scratch.path().display()));
    let temporary = tempfile::tempdir_in(scratch.path()).map_err(unusable)?;
    let directory = IdentityDirectory::new(Some(temporary.path().to_owned())).expect("it has a path");
    new_authority::create(&directory, VALID).await?;
    let read = |file: &str| std::fs::read_to_string(temporary.path().join(file)).map_err(unusable);

    let authority = json!({ "stringData": { "authority.json": read("authority.json")? } });
    api.patch(&format!("{secrets}/{AUTHORITY_SECRET}"), &authority).await?;
    // Last, because the servers start as soon as it exists.
    let identity = json!({
        "metadata": { "name": IDENTITY_SECRET, "labels": { "app.kubernetes.io/name": "ringleader" } },
        "immutable": true,
        "stringData": { "host.json": read("host.json")?, "user.json": read("user.json")? },
    });
    api.create(&secrets, &identity).await?;
    output::text(&format!("created the secret {IDENTITY_SECRET}"))
}

/// Helm deletes that secret by itself, but `kubectl apply` doesn't.
async fn delete_authority(api: &Api) -> Result<(), Failure> {
    let path = format!("{}/{AUTHORITY_SECRET}", api.path("api/v1", "secrets"));
    let what = if api.delete(&path, &json!({})).await? { "deleted the" } else { "there is no" };
    output::text(&format!("{what} secret {AUTHORITY_SECRET}"))
}
