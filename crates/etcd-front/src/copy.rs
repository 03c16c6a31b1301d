//! Copies a running etcd into a new namespace.
//!
//! The keys are read at one revision. The namespace stays empty until all are stored.

use crate::api::auth_client::AuthClient;
use crate::api::kv_client::KvClient;
use crate::api::lease_client::LeaseClient;
use crate::api::*;
use crate::machine::{Change, Kind, State, TTL_MAX_S};
use crate::storage::{Contents, Error, Name, Namespaces, Recipient, Settings};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use std::collections::BTreeSet;
use std::time::Duration;
use tls::CertificateFiles;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

const PAGE_KEYS: i64 = 500;
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The source may go on for a while after the copy. Its revisions must stay below those of the namespace.
const REVISIONS_SKIPPED: i64 = 1_000_000_000;

/// An etcd to copy.
#[derive(Clone, Debug)]
pub struct Source {
    /// `http://HOST:PORT` or `https://HOST:PORT`.
    pub url: String,
    pub tls: CertificateFiles,
    /// A name and a password.
    pub user: Option<(String, String)>,
}

/// What a copy does if its source changes meanwhile.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LaterWrites {
    Refuse,
    LeaveOut,
}

#[derive(Clone, Copy, Debug)]
pub struct Copied {
    pub keys: u64,
    pub leases: usize,
    /// The namespace's first revision.
    pub revision: i64,
    /// How many revisions the source has made during the copy. The namespace lacks them.
    pub revisions_missed: i64,
}

/// Copies the current keys and the leases, without history. The namespace must not exist, or be empty. It gets
/// its settings from `change`.
///
/// # Errors
/// [`Error::Exists`], [`Error::Source`], [`Error::Store`]. The namespace is then still empty.
pub async fn copy(
    source: &Source,
    namespaces: &Namespaces,
    name: &Name,
    later_writes: LaterWrites,
    change: impl Fn(Settings) -> Settings,
) -> Result<Copied, Error> {
    let failed = |why: String| Error::Source { url: source.url.clone(), why };
    let settings = change(namespaces.settings_if_empty(name).await?);
    let remote = Remote::connect(source).await.map_err(failed)?;
    let (mut state, copied) = remote.read_all(settings.quota_bytes).await.map_err(failed)?;
    if copied.revisions_missed > 0 && later_writes == LaterWrites::Refuse {
        let why = "it was written to meanwhile, so nothing was copied; stop its clients, or add --allow-incomplete";
        return Err(failed(why.to_owned()));
    }
    Change::new(copied.revision, Kind::Begin(copied.revision)).apply(&mut state, 0);
    let summary = namespaces.fill(name, Contents::from(state), settings, Recipient::Owner).await?;
    Ok(Copied { revision: summary.revision, ..copied })
}

struct Remote {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn text_of(status: Status) -> String {
    let advice = if status.code() == tonic::Code::OutOfRange { "; stop its clients, and try again" } else { "" };
    let message = std::error::Error::source(&status).map_or_else(|| status.message().to_owned(), root_cause);
    format!("{message}{advice}")
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

impl Source {
    /// Connects, without logging in.
    ///
    /// # Errors
    /// One line that says why the connection failed.
    pub async fn channel(&self) -> Result<Channel, String> {
        let (scheme, address) = self.url.trim_end_matches('/').split_once("://").unwrap_or(("", &self.url));
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).map_err(|_| "write it as http://HOST:PORT")?;
        let endpoint = endpoint.timeout(CALL_TIMEOUT).connect_timeout(CONNECT_TIMEOUT);
        let channel = if scheme == "https" || (scheme.is_empty() && self.tls.authority.is_some()) {
            let files = self.tls.clone();
            let connect = move |uri: Uri| {
                let files = files.clone();
                async move {
                    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
                    let socket = tokio::net::TcpStream::connect((host, uri.port_u16().unwrap_or(2379))).await?;
                    files.connect(host, socket).await.map(TokioIo::new)
                }
            };
            endpoint.connect_with_connector(tower::service_fn(connect)).await
        } else {
            endpoint.connect().await
        };
        channel.map_err(|error| root_cause(&error))
    }
}

impl Remote {
    async fn connect(source: &Source) -> Result<Remote, String> {
        let mut remote = Remote { channel: source.channel().await?, token: None };
        if let Some((name, password)) = source.user.clone() {
            let answer =
                AuthClient::new(remote.channel.clone()).authenticate(AuthenticateRequest { name, password }).await;
            remote.token = answer.map_err(text_of)?.into_inner().token.parse().ok();
        }
        Ok(remote)
    }

    fn signed<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, String> {
        let mut client = KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        Ok(client.range(self.signed(request)).await.map_err(text_of)?.into_inner())
    }

    async fn revision(&self) -> Result<i64, String> {
        let any = RangeRequest { key: vec![0].into(), count_only: true, ..RangeRequest::default() };
        Ok(self.range(any).await?.header.unwrap_or_default().revision)
    }

    async fn read_all(&self, quota_bytes: u64) -> Result<(State, Copied), String> {
        let mut leases = LeaseClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let revision = self.revision().await?;
        let answer = leases.lease_leases(self.signed(LeaseLeasesRequest {})).await.map_err(text_of)?;
        let mut ids: BTreeSet<i64> = answer.into_inner().leases.iter().map(|lease| lease.id).collect();
        let mut state = State::default();
        let mut keys = 0;
        let mut next = Some(vec![0]);
        while let Some(key) = next.take() {
            let all = RangeRequest { key: key.into(), range_end: vec![0].into(), revision, ..RangeRequest::default() };
            let page = self.range(RangeRequest { limit: PAGE_KEYS, ..all }).await?;
            if page.more {
                next = page.kvs.last().map(|last| [&last.key[..], &[0]].concat());
            }
            for version in page.kvs {
                keys += 1;
                if version.lease != 0 {
                    ids.insert(version.lease);
                }
                Change::new(revision, Kind::Version(version)).apply(&mut state, 0);
            }
            if state.bytes() > quota_bytes {
                return Err(format!("its first {keys} keys exceed the quota; choose a larger --quota"));
            }
        }
        for id in ids.iter().copied() {
            let answer = leases.lease_time_to_live(self.signed(LeaseTimeToLiveRequest { id, keys: false })).await;
            // A lease that has ended meanwhile ends here within a second, and takes its keys with it.
            let ttl = answer.map_err(text_of)?.into_inner().granted_ttl.clamp(1, TTL_MAX_S);
            Change::new(revision, Kind::Lease(LeaseGrantRequest { id, ttl })).apply(&mut state, 0);
        }
        let revisions_missed = self.revision().await? - revision;
        Ok((state, Copied { keys, leases: ids.len(), revision: revision + REVISIONS_SKIPPED, revisions_missed }))
    }
}
