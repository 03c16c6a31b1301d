//! Flags that all commands have, and connections made from them.
//!
//! Where the cluster is, and who asks, comes from the flags and their DHT_… variables, or from a context
//! ([`Contexts`]). A context's token is only sent to the servers of that context.

use crate::connection::client_errors::to_failure;
use crate::connection::contexts::{Context, Contexts};
use crate::connection::held_locks::HeldLocks;
use crate::connection::user_credentials::user_credentials;
use crate::terminal::output::Format;
use clap::Args;
use client::{Client, Connector, Coordination, Leaders, Options, Sender, Token};
use daemon::identity_directory::{Holder, IdentityDirectory};
use daemon::input::client_settings::{LEADERS_DEFAULT, TIMEOUT_DEFAULT, are_local, find_token, user_directory};
use daemon::{Exit, Failure, input};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;
use tls::{Credentials, now_s};

/// Keeps these flags apart from a command's own in its help.
pub(crate) const HEADING: &str = "Global options";

#[derive(Clone, Debug, Args)]
pub(crate) struct GlobalFlags {
    /// Where to find the cluster: the viewleaders, or any of its nodes. [default: those of the context, or 127.0.0.1:39000]
    // Not `global = true`, because `playground --leaders` is a number.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    leaders: Option<Vec<String>>,
    /// The storage node for `set` and `get`, which need it, and for `print` and `query_all_keys`. [default: 127.0.0.1:38000]
    #[arg(long, value_name = "HOST:PORT", global = true, hide_short_help = true)]
    pub(crate) server: Option<String>,
    /// Directory with your certificate for encrypted clusters. [default: ~/.config/ringleader/identity, for servers on other
    /// machines]
    #[arg(long, value_name = "DIR", global = true, hide_short_help = true)]
    pub(crate) identity_dir: Option<PathBuf>,
    /// A file with your token, or - for standard input. The variable DHT_TOKEN can contain the token itself.
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true)]
    pub(crate) token_file: Option<PathBuf>,
    /// Use this context instead of the current one; `dhtctl context list` shows all.
    #[arg(long, value_name = "NAME", global = true, hide_short_help = true)]
    context: Option<String>,
    /// Write without the fence of the `dhtctl lock` around this command. For `lock` and `elect`: don't pass their fence on.
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) no_fence: bool,
    /// How to print results.
    #[arg(long, value_enum, global = true, default_value_t)]
    pub(crate) output: Format,
    /// The same as --output json.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// How long to keep trying before giving up.
    #[arg(long, value_name = "TIME", global = true, value_parser = daemon::settings::duration, default_value = TIMEOUT_DEFAULT)]
    pub(crate) timeout: Duration,
    /// A TOML file that sets `leaders`, `output` and `timeout`. Flags and DHT_… variables override it.
    #[arg(long, value_name = "FILE", env = "DHT_CTL_CONFIG")]
    config: Option<PathBuf>,
    /// What `given_token` has read: standard input can be read only once.
    #[arg(skip)]
    token: OnceLock<Option<Token>>,
    /// The cluster that the command has used.
    #[arg(skip)]
    used_cluster: OnceLock<Context>,
    #[arg(skip)]
    used_expired_certificate: OnceLock<bool>,
}

/// `--leaders` after the name of the command.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ClusterFlags {
    /// Where to find the cluster: the viewleaders, or any of its nodes. [env: DHT_LEADERS] [default: 127.0.0.1:39000]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', help_heading = HEADING)]
    leaders: Option<Vec<String>>,
}

impl GlobalFlags {
    pub(crate) fn server(&self) -> &str {
        self.server.as_deref().unwrap_or("127.0.0.1:38000")
    }

    /// `--leaders` after the command's name overrides `--leaders` before it.
    fn given_addresses<'a>(&'a self, flags: &'a ClusterFlags) -> Option<&'a [String]> {
        flags.leaders.as_deref().or(self.leaders.as_deref())
    }

    pub(crate) fn addresses(&self, flags: &ClusterFlags) -> Result<Vec<String>, Failure> {
        Ok(self.cluster(flags)?.leaders)
    }

    /// Where the cluster is, and who asks.
    fn cluster(&self, flags: &ClusterFlags) -> Result<Context, Failure> {
        let context = self.context(flags)?;
        let token = self.given_token()?.map(|token| token.reveal().to_owned()).or(context.token);
        Ok(Context { token, ..context })
    }

    /// The context that applies, with the addresses and the identity directory that flags override.
    fn context(&self, flags: &ClusterFlags) -> Result<Context, Failure> {
        let given = self.given_addresses(flags).map(|lists| input::addresses("--leaders", lists));
        let given = given.transpose().map_err(Failure::usage)?;
        let context = match (&self.context, &given) {
            (None, Some(_)) => None,
            (name, _) => Contexts::read()?.find(name.as_deref())?,
        };
        let default = || Context { leaders: vec![LEADERS_DEFAULT.to_owned()], token: None, identity_dir: None };
        let Context { leaders, token, identity_dir } = context.unwrap_or_else(default);
        let identity_dir = self.identity_dir.clone().or(identity_dir);
        Ok(Context { leaders: given.unwrap_or(leaders), token, identity_dir })
    }

    /// The token from `--token-file` or `DHT_TOKEN`.
    pub(crate) fn given_token(&self) -> Result<Option<Token>, Failure> {
        if let Some(token) = self.token.get() {
            return Ok(token.clone());
        }
        let token = find_token(self.token_file.as_deref(), Token::parse).map_err(Failure::usage)?;
        Ok(self.token.get_or_init(|| token).clone())
    }

    pub(crate) fn leaders(&self, flags: &ClusterFlags) -> Result<Leaders, Failure> {
        let cluster = self.cluster(flags)?;
        self.used_cluster.get_or_init(|| cluster.clone());
        let Context { leaders, token, identity_dir } = cluster;
        let token = token.map(|token| Token::parse(&token)).transpose();
        let token = token.map_err(|why| Failure::usage(format!("the token of the context: {why}")))?;
        let connector = self.connector(&leaders, token.as_ref(), identity_dir)?;
        let leaders = Leaders::through(connector, &leaders).map_err(to_failure)?.reached_within(self.timeout);
        let leaders = leaders.on_behalf_of(token.map_or(Sender::Unnamed, Sender::Token));
        Ok(match cache_directory() {
            Some(directory) => leaders.remember_in(&directory),
            None => leaders,
        })
    }

    pub(crate) fn identity_directory(&self) -> Result<IdentityDirectory, Failure> {
        let directory = IdentityDirectory::new(self.identity_dir.clone());
        directory.ok_or_else(|| Failure::usage("you have no home directory; choose one with --identity-dir"))
    }

    /// As [`GlobalFlags::identity_directory`], for a cluster that a context may describe.
    pub(crate) fn identity_directory_of(&self, flags: &ClusterFlags) -> Result<IdentityDirectory, Failure> {
        IdentityDirectory::new(self.context(flags)?.identity_dir).map_or_else(|| self.identity_directory(), Ok)
    }

    /// How to connect to these servers. Clusters that only this machine can reach are usually not encrypted.
    pub(crate) fn connector(
        &self,
        addresses: &[String],
        token: Option<&Token>,
        identity_dir: Option<PathBuf>,
    ) -> Result<Connector, Failure> {
        // The token of an encrypted cluster tells whom to trust.
        if let Some(authority) = token.and_then(Token::authority) {
            let pinned = Credentials::pinned(authority);
            return Ok(Connector::new(None, pinned.map_err(|error| Failure::bug(error.to_string()))?));
        }
        if identity_dir.is_none() && are_local(addresses) {
            return Ok(Connector::default());
        }
        // Without a certificate, only clusters without encryption answer.
        let directory = IdentityDirectory::new(identity_dir);
        let credentials = directory.map(|directory| user_credentials(&directory)).transpose()?;
        let credentials = credentials.unwrap_or_default();
        let has_expired = credentials.certificate().is_some_and(|certificate| certificate.expires_s <= now_s());
        self.used_expired_certificate.get_or_init(|| has_expired);
        Ok(Connector::new(None, credentials))
    }

    /// Servers just close the connection if a certificate has expired, which looks as if they were down.
    pub(crate) fn explain_expired_certificate(&self, mut failure: Failure) -> Failure {
        if failure.exit == Exit::Unavailable && self.used_expired_certificate.get() == Some(&true) {
            let advice = "see \"A certificate has expired\" in docs/operate/operations.md";
            failure.message = format!("your certificate expired; {advice} ({})", failure.message);
        }
        failure
    }

    /// Certificates last for months. After half of that time, the first command gets a new one.
    pub(crate) async fn renew_certificate(&self) -> Result<(), Failure> {
        let Some(Context { leaders: addresses, identity_dir, .. }) = self.used_cluster.get() else { return Ok(()) };
        let Some(directory) = IdentityDirectory::new(identity_dir.clone()) else { return Ok(()) };
        let credentials = user_credentials(&directory)?;
        let is_due = credentials
            .certificate()
            .is_some_and(|certificate| (certificate.renew_at_s()..certificate.expires_s).contains(&now_s()));
        if is_due {
            let leaders = Leaders::through(Connector::new(None, credentials), addresses).map_err(to_failure)?;
            let leaders = leaders.reached_within(self.timeout);
            leaders.renew_credentials().await.map_err(to_failure)?;
            if let Some(file) = leaders.connector().credentials.to_file() {
                directory.replace(Holder::User, file).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn connect(&self, flags: &ClusterFlags) -> Result<Client, Failure> {
        let options = Options { timeout: self.timeout };
        Client::connect_through(self.leaders(flags)?, options).await.map_err(to_failure)
    }

    /// For the commands for keys. They inherit the fence of `dhtctl lock`, and their prefixes leave out etcd namespaces.
    pub(crate) async fn connect_for_keys(&self, flags: &ClusterFlags) -> Result<Client, Failure> {
        let locks = if self.no_fence { HeldLocks::default() } else { HeldLocks::inherited()? };
        let client = self.connect(flags).await?.hiding_namespaces();
        Ok(locks.fence(client.view().cluster).map(|fence| client.with_fence(fence)).unwrap_or(client))
    }

    pub(crate) fn coordination(&self, flags: &ClusterFlags) -> Result<Coordination, Failure> {
        Coordination::through(self.leaders(flags)?, self.timeout).map_err(to_failure)
    }
}

/// Where commands remember the cluster's addresses, for the time when no viewleader answers.
fn cache_directory() -> Option<PathBuf> {
    user_directory("XDG_CACHE_HOME", ".cache")
}
