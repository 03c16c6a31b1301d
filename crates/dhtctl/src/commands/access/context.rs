//! `context add|use|list|remove`: clusters that this user works with.

use crate::connection::client_errors::to_failure;
use crate::connection::contexts::{Context, Contexts};
use crate::connection::global_flags::GlobalFlags;
use crate::terminal::output::{self, print};
use clap::{Args, Subcommand};
use client::Leaders;
use daemon::{Exit, Failure};
use serde_json::json;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ContextAction {
    /// Remember a cluster under a name, and use it from now on. Replaces a context of the same name.
    #[command(
        after_help = "The token comes from --token-file or the variable DHT_TOKEN, a certificate from --identity-dir."
    )]
    Add(AddFlags),
    /// Use a cluster from now on.
    Use(NameFlags),
    /// List all contexts.
    List,
    /// Forget a cluster, and your token for it.
    Remove(NameFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct AddFlags {
    /// A name of your choice.
    name: String,
    /// Where to find the cluster: the viewleaders, or any of its nodes.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    leaders: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NameFlags {
    /// The context. `dhtctl context list` shows all.
    name: String,
}

pub(crate) fn run(globals: &GlobalFlags, action: ContextAction) -> Result<Exit, Failure> {
    let mut contexts = Contexts::read()?;
    let name = match action {
        ContextAction::List => return list(globals, &contexts),
        ContextAction::Add(AddFlags { name, leaders }) => {
            let leaders = daemon::input::addresses("--leaders", &leaders).map_err(Failure::usage)?;
            drop(Leaders::new(&leaders).map_err(to_failure)?);
            let token = globals.given_token()?.map(|token| token.reveal().to_owned());
            let identity_dir = globals.identity_dir.as_ref().map(std::path::absolute).transpose();
            let identity_dir = identity_dir.map_err(|error| Failure::usage(format!("--identity-dir: {error}")))?;
            contexts.contexts.insert(name.clone(), Context { leaders, token, identity_dir });
            contexts.current = Some(name.clone());
            name
        }
        ContextAction::Use(NameFlags { name }) => {
            contexts.clone().find(Some(&name))?;
            contexts.current = Some(name.clone());
            name
        }
        ContextAction::Remove(NameFlags { name }) => {
            contexts.clone().find(Some(&name))?;
            contexts.contexts.remove(&name);
            contexts.current.take_if(|current| *current == name);
            name
        }
    };
    let path = contexts.write()?;
    let is_current = contexts.current.as_ref() == Some(&name);
    print(
        globals.output,
        || match is_current {
            true => format!("commands now use {name}; it is kept in {}", path.display()),
            false => format!("forgot {name}"),
        },
        || json!({ "context": name, "current": contexts.current }),
        || vec![name.clone()],
    )
}

fn list(globals: &GlobalFlags, contexts: &Contexts) -> Result<Exit, Failure> {
    let is_current = |name: &String| contexts.current.as_ref() == Some(name);
    print(
        globals.output,
        || {
            let row = |(name, context): (&String, &Context)| {
                let token = if context.token.is_some() { "yes" } else { "–" };
                let prefix = if is_current(name) { "*" } else { "" };
                let identity =
                    context.identity_dir.as_ref().map_or("–".to_owned(), |path| path.display().to_string());
                vec![prefix.to_owned(), name.clone(), context.leaders.join(","), token.to_owned(), identity]
            };
            let rows: Vec<_> = contexts.contexts.iter().map(row).collect();
            match rows.is_empty() {
                true => "no contexts; add one with: dhtctl context add NAME --leaders HOST:PORT".to_owned(),
                false => output::table(&["", "context", "leaders", "token", "certificate"], &rows),
            }
        },
        || {
            let context = |(name, context): (&String, &Context)| {
                json!({
                    "context": name, "leaders": context.leaders, "has_token": context.token.is_some(),
                    "current": is_current(name), "identity_dir": context.identity_dir,
                })
            };
            contexts.contexts.iter().map(context).collect()
        },
        || contexts.contexts.keys().cloned().collect(),
    )
}
