//! Passwords and tokens of a namespace's own users.
//!
//! A token names its user, and is sealed with the tenants' authority. So it works at each front and after restarts, and a user of the
//! cluster who may only read the namespace can't make one.

use crate::blocking;
use crate::machine::Identity;
use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use crate::storage::{Error, Name, Namespaces};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tls::TenantAuthority;
use tokio::sync::{Mutex, Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};

pub(super) const TOKEN_PREFIX: &str = "ns.";
/// As in etcd.
const COST: u32 = 10;
/// A hash from elsewhere could ask for days of work.
const COST_MAX: u32 = 14;
/// bcrypt ignores the rest.
const PASSWORD_BYTES_MAX: usize = 72;
/// A restore replaces the authority.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// One for the whole front.
#[derive(Debug)]
pub(super) struct Logins {
    authority: watch::Sender<Option<Arc<TenantAuthority>>>,
    /// A cluster without tenants and logins needs no authority.
    is_wanted: Notify,
    /// Passwords take at most half of the processors.
    processors: Arc<Semaphore>,
}

impl Logins {
    pub(super) fn new() -> Logins {
        let processors = std::thread::available_parallelism().map_or(1, |all| (all.get() / 2).max(1));
        Logins {
            authority: watch::Sender::new(None),
            is_wanted: Notify::new(),
            processors: Semaphore::new(processors).into(),
        }
    }

    pub(super) async fn follow_authority(&self, namespaces: &Namespaces) {
        self.is_wanted.notified().await;
        let mut has_warned = false;
        loop {
            match namespaces.authority().await {
                Ok(read) if self.authority.borrow().as_deref() == Some(&read) => {}
                Ok(read) => drop(self.authority.send_replace(Some(Arc::new(read)))),
                Err(error @ Error::Authority(_)) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::error!("{error}");
                }
                Err(error) => tracing::debug!(%error, "can't read the tenants' authority"),
            }
            sleep(POLL_EVERY).await;
        }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Arc<TenantAuthority>>> {
        self.is_wanted.notify_one();
        self.authority.subscribe()
    }

    pub(super) async fn authority(&self) -> Result<Arc<TenantAuthority>, Refusal> {
        let mut authority = self.subscribe();
        let known = timeout(CALL_TIMEOUT, authority.wait_for(Option::is_some)).await;
        known.ok().and_then(|known| known.ok()?.clone()).ok_or(Refusal::Timeout)
    }

    pub(super) async fn token(&self, namespace: &Name, user: &str, mark: u32) -> Result<String, Refusal> {
        let text = format!("{TOKEN_PREFIX}{}.{mark}", BASE64.encode(user));
        let seal = self.authority().await?.seal(format!("{namespace} {text}").as_bytes());
        Ok(format!("{text}.{}", BASE64.encode(seal)))
    }

    /// `None` also while the authority is not known.
    pub(super) fn identify(&self, namespace: &Name, token: &str) -> Option<Identity> {
        let (text, seal) = token.rsplit_once('.')?;
        let (user, mark) = text.strip_prefix(TOKEN_PREFIX)?.split_once('.')?;
        let authority = self.authority.borrow().clone()?;
        authority.has_sealed(format!("{namespace} {text}").as_bytes(), &BASE64.decode(seal).ok()?).then_some(())?;
        Some(Identity::LoggedIn {
            name: String::from_utf8(BASE64.decode(user).ok()?).ok()?.into(),
            mark: mark.parse().ok()?,
        })
    }

    /// Each namespace has one `queue`, so a flood of logins holds up only its own.
    async fn slowly<T: Send + 'static>(
        &self,
        queue: &Mutex<()>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let wait = async { (queue.lock().await, self.processors.clone().acquire_owned().await) };
        let (_first, permit) = timeout(CALL_TIMEOUT, wait).await.map_err(|_| Refusal::TooManyRequests)?;
        // The work goes on if the client leaves, so it keeps the permit.
        Ok(blocking::run(move || (work(), permit).0).await)
    }

    pub(super) async fn hash(&self, queue: &Mutex<()>, password: String) -> Result<Bytes, Refusal> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Refusal::malformed(format!("a password has at most {PASSWORD_BYTES_MAX} bytes")));
        }
        let hash = self.slowly(queue, move || bcrypt::hash_with_result(password, COST)).await?;
        Ok(hash.map_err(Refusal::malformed)?.format_for_version(bcrypt::Version::TwoA).into())
    }

    pub(super) async fn verify(&self, queue: &Mutex<()>, password: String, hash: &[u8]) -> Result<(), Refusal> {
        let hash = String::from_utf8_lossy(hash).into_owned();
        if hash.parse::<bcrypt::HashParts>().map_err(|_| Refusal::AuthenticationFailed)?.get_cost() > COST_MAX {
            return Err(Refusal::Unusable("this user's password takes too long to check; set it again".to_owned()));
        }
        let matches = self.slowly(queue, move || bcrypt::verify(password, &hash)).await?;
        if matches.unwrap_or(false) { Ok(()) } else { Err(Refusal::AuthenticationFailed) }
    }
}
