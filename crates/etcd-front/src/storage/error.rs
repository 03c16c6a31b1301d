//! What can go wrong with a stored namespace.

use super::name::Name;

/// Each message is one line for people.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] client::Error),
    #[error("there is no namespace {0}; create it with: dhtctl namespace create {0}")]
    Missing(Name),
    #[error("the namespace {0} exists already; choose another name, or remove it first")]
    Exists(Name),
    #[error("the namespace {0} was written by a later version of Ringleader; upgrade this program")]
    NewerFormat(Name),
    #[error("the namespace {0} is damaged: {1}; its keys were changed from outside, so remove it, or restore a backup")]
    Damaged(Name, &'static str),
    #[error(
        "the keys of the namespace {0} are incomplete, so it was not created; only a backup or export --from-dir has all of them"
    )]
    Incomplete(Name),
    #[error(
        "the namespace {0} doesn't fit into this front's memory; give the front more --memory, or compact the namespace at another one"
    )]
    TooLarge(Name),
    #[error(
        "the namespace {0} belongs to another tenant than the one in the backup, and is unchanged; choose a new name with --as, or add --give-to-another-tenant"
    )]
    OtherTenant(Name),
    #[error(
        "the new contents of the namespace {0} were lost on their way, to a recovery or to another restore; repeat the command"
    )]
    Interrupted(Name),
    #[error("{0}")]
    Credentials(String),
    #[error("the tenants' authority can't be used: {0}; restore a backup, or see docs/operate/tenants.md")]
    Authority(String),
    #[error("can't copy from {url}: {why}")]
    Source { url: String, why: String },
}
