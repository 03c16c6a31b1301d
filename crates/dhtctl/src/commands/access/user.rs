//! `user add|list|remove|allow|deny|token`: who may use the cluster, and for what.
//!
//! Tokens are made here, and only their hashes are sent. So no server and no log ever has one.

use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, node_list, print};
use clap::{Args, Subcommand};
use client::{Operation, Sender, Token};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use types::access::token::TOKEN_BYTES;
use types::access::{ANYONE, Permissions, User, UserChange, Users};
use types::{Epoch, NodeId};

const PERMISSIONS: &str = "Permissions are read, write, watch, lock and operate, with a prefix for the names of keys or locks:\n\
                           read,write:app/ allows to read and write all keys that begin with app/. Without a prefix, a \
                           permission is for all names.\n\
                           The user \"anyone\" has no token: it stands for everyone who presents none.";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum UserAction {
    /// Add a user, and print the token that identifies it. The first user closes the cluster for everyone else.
    #[command(after_help = PERMISSIONS)]
    Add(AddFlags),
    /// List all users, and what they may do.
    List(ClusterFlags),
    /// Remove a user. Its token is no longer valid.
    Remove(NameFlags),
    /// Allow a user more.
    #[command(after_help = PERMISSIONS)]
    Allow(PermissionFlags),
    /// Allow a user less.
    #[command(after_help = PERMISSIONS)]
    Deny(PermissionFlags),
    /// Give a user a new token. The old one is no longer valid.
    Token(UserTokenFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct AddFlags {
    /// A name of your choice.
    name: String,
    /// What the user may do, for example read,write:app/. Can be given several times.
    #[arg(long, value_name = "PERMISSIONS:PREFIX", required = true)]
    allow: Vec<Permissions>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NameFlags {
    /// The user. `dhtctl user list` shows all.
    name: String,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PermissionFlags {
    /// The user. `dhtctl user list` shows all.
    name: String,
    /// For example read,write:app/.
    #[arg(value_name = "PERMISSIONS:PREFIX", required = true)]
    permissions: Vec<Permissions>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct UserTokenFlags {
    /// The user. `dhtctl user list` shows all.
    name: String,
    /// Let the last token be valid until the next one is made, so that programs can change over.
    #[arg(long)]
    keep_last: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, action: UserAction) -> Result<Exit, Failure> {
    match action {
        UserAction::List(cluster) => list(globals, &Admin::new(globals, &cluster)?.users().await?),
        UserAction::Add(AddFlags { name, allow, cluster }) => {
            let admin = Admin::new(globals, &cluster)?;
            let token = if name == ANYONE { None } else { Some(new_token(&admin)?) };
            let permissions = together(&allow);
            let text = format!("{name} may {}", shown(&permissions));
            let hash = token.as_ref().map(Token::hash);
            let change = UserChange::Add { name: name.clone(), permissions, token: hash };
            let changed = change_user(&admin, change, token.as_ref()).await?;
            report(globals, &name, text, &changed, token.as_ref())
        }
        UserAction::Remove(NameFlags { name, cluster }) => {
            let admin = Admin::new(globals, &cluster)?;
            // The order itself succeeds if there is no such user, so that it can be repeated. Here it may be a mistake.
            if admin.users().await?.get(&name).is_none() {
                let why = format!("not found: there is no user {name:?}; dhtctl user list shows all");
                return Err(Failure::new(Exit::NotFound, why));
            }
            let changed = change_user(&admin, UserChange::Remove { name: name.clone() }, None).await?;
            report(globals, &name, format!("removed {name}"), &changed, None)
        }
        UserAction::Allow(PermissionFlags { name, permissions, cluster }) => {
            let change = UserChange::Allow { name: name.clone(), permissions: together(&permissions) };
            change_permissions(globals, &cluster, &name, change).await
        }
        UserAction::Deny(PermissionFlags { name, permissions, cluster }) => {
            let change = UserChange::Deny { name: name.clone(), permissions: together(&permissions) };
            change_permissions(globals, &cluster, &name, change).await
        }
        UserAction::Token(UserTokenFlags { name, keep_last, cluster }) => {
            let admin = Admin::new(globals, &cluster)?;
            let token = new_token(&admin)?;
            let change = UserChange::SetToken { name: name.clone(), token: token.hash(), keep_last };
            let changed = change_user(&admin, change, Some(&token)).await?;
            report(globals, &name, format!("{name} has a new token"), &changed, Some(&token))
        }
    }
}

async fn change_permissions(
    globals: &GlobalFlags,
    flags: &ClusterFlags,
    name: &str,
    change: UserChange,
) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, flags)?;
    let changed = change_user(&admin, change, None).await?;
    // Operators may have taken this permission from themselves.
    let may = match admin.users().await {
        Ok(users) => users.get(name).map_or_else(String::new, |user| shown(&user.permissions)),
        Err(_) => "something else than before".to_owned(),
    };
    report(globals, name, format!("{name} may {may}"), &changed, None)
}

fn together(words: &[Permissions]) -> Permissions {
    words.iter().flat_map(Permissions::grants).cloned().collect()
}

/// In an encrypted cluster, the token also tells whom to trust.
fn new_token(admin: &Admin) -> Result<Token, Failure> {
    let mut bytes = [0; TOKEN_BYTES];
    let filled = getrandom::fill(&mut bytes);
    filled.map_err(|error| Failure::unavailable(format!("the system has no random numbers: {error}")))?;
    let token = Token::from_random(bytes);
    Ok(admin.authority().map_or(token.clone(), |authority| token.for_cluster(authority)))
}

/// A change that the viewleaders have made.
struct Changed {
    epoch: Epoch,
    /// Storage nodes that don't know it yet. `None`: that is unknown.
    behind: Option<Vec<NodeId>>,
}

/// Gives the order, and waits until the storage nodes know it. `token` is the one that the order makes valid.
async fn change_user(admin: &Admin, change: UserChange, token: Option<&Token>) -> Result<Changed, Failure> {
    let epoch = match (admin.operate(&Operation::ChangeUser(change)).await, token) {
        (Ok(epoch), _) => epoch,
        (Err(failure), None) => return Err(failure),
        // If the answer was lost, the first user may have closed the cluster. Nobody could open it without this token.
        (Err(failure), Some(token)) => match admin.on_behalf_of(Sender::Token(token.clone())).users().await {
            Ok(users) if !users.is_open() => users.changed_at(),
            _ => return Err(failure),
        },
    };
    // This fails for operators who have changed their own token.
    let behind = admin.nodes_behind(epoch).await.ok();
    match behind.as_deref() {
        Some([]) => {}
        Some(behind) => output::note(&format!(
            "the viewleaders don't reach {}; what was allowed there before remains allowed until they do",
            node_list(behind)
        )),
        None => output::note("could not check whether all storage nodes know it; they need a tenth of a second"),
    }
    Ok(Changed { epoch, behind })
}

fn report(
    globals: &GlobalFlags,
    name: &str,
    text: String,
    changed: &Changed,
    token: Option<&Token>,
) -> Result<Exit, Failure> {
    print(
        globals.output,
        || match token {
            None => text,
            Some(token) => format!(
                "{text}\ntoken: {}\nIt is not shown again. Its user can keep it with: dhtctl context add NAME --leaders \
                 HOST:PORT --token-file FILE",
                token.reveal()
            ),
        },
        || {
            let behind = changed.behind.as_ref().map(|nodes| nodes.iter().map(|node| node.0).collect::<Vec<_>>());
            json!({
                "user": name, "token": token.map(Token::reveal), "epoch": changed.epoch.0, "nodes_behind": behind,
            })
        },
        || vec![token.map_or(name, Token::reveal).to_owned()],
    )
}

fn shown(permissions: &Permissions) -> String {
    if permissions.is_empty() { "nothing".to_owned() } else { permissions.to_string() }
}

fn list(globals: &GlobalFlags, users: &Users) -> Result<Exit, Failure> {
    let json = |user: &User| -> Value { json!({ "user": user.name, "may": user.permissions.to_string() }) };
    print(
        globals.output,
        || {
            let rows: Vec<_> = users.iter().map(|user| vec![user.name.clone(), shown(&user.permissions)]).collect();
            match rows.is_empty() {
                true => {
                    "the cluster has no users, so everyone may do everything; the first one closes it: dhtctl user add \
                         NAME --allow read,write,watch,lock,operate"
                        .to_owned()
                }
                false => output::table(&["user", "may"], &rows),
            }
        },
        || users.iter().map(|user| json(user)).collect(),
        || users.iter().map(|user| user.name.clone()).collect(),
    )
}
