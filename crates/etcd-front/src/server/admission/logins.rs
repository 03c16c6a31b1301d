//! Passwords and tokens of a namespace's own users.
//!
//! A token names its user, and is sealed with the key of the tenant CA. So it works at each front and after restarts,
//! and a user of the cluster who may only read the namespace can't forge one.
//!
//! P49 (revoked): a stolen CA key is not enough to forge one either. A token also has a *tag*, which is derived from
//! the salted hash of the user's password. The tag is short, so a front allows only a few wrong guesses.

use super::sender::LOGIN_PREFIX;
use crate::api::User;
use crate::blocking;
use crate::machine::State;
use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use crate::storage::{Error, Name, Namespaces};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tls::TenantAuthority;
use tokio::sync::{Mutex, Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

/// As in etcd.
const COST: u32 = 10;
/// An imported hash could have a cost that takes days to verify.
const COST_MAX: u32 = 14;
/// bcrypt ignores the rest.
const PASSWORD_BYTES_MAX: usize = 72;
/// At this rate, guessing a tag takes a century.
const GUESSES_MAX: usize = 32;
const GUESS_WINDOW: Duration = Duration::from_secs(60);
/// How often the tenant CA is read, because a restore can replace it.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// The tag changes with the password, and reveals nothing about it.
fn tag_of(user: &User) -> u32 {
    crc32c::crc32c(&user.password)
}

/// The wrong tags for each namespace and user, with the time of the first. A repeated tag counts once, because
/// clients keep sending the token of an old password.
#[derive(Debug, Default)]
struct Guesses(BTreeMap<(Name, String), (Instant, BTreeSet<u32>)>);

impl Guesses {
    fn check(&mut self, user: (Name, String), tag: u32, right: u32) -> Result<(), Refusal> {
        let is_recent = |since: &Instant| since.elapsed() < GUESS_WINDOW;
        if self.0.get(&user).is_some_and(|(since, wrong)| is_recent(since) && wrong.len() >= GUESSES_MAX) {
            return Err(Refusal::TooManyRequests);
        }
        if tag == right {
            return Ok(());
        }
        self.0.retain(|_, (since, _)| is_recent(since));
        let (_, wrong) = self.0.entry(user).or_insert_with(|| (Instant::now(), BTreeSet::new()));
        wrong.insert(tag);
        Err(Refusal::InvalidAuthToken)
    }
}

/// All namespaces of a front share it.
#[derive(Debug)]
pub(crate) struct Logins {
    tenant_ca: watch::Sender<Option<Arc<TenantAuthority>>>,
    /// The tenant CA is created on first use, so a cluster without tenants and logins has none.
    is_wanted: Notify,
    /// Passwords take at most half of the processors.
    processors: Arc<Semaphore>,
    guesses: parking_lot::Mutex<Guesses>,
}

impl Logins {
    pub(crate) fn new() -> Logins {
        let processors = std::thread::available_parallelism().map_or(1, |all| (all.get() / 2).max(1));
        Logins {
            tenant_ca: watch::Sender::new(None),
            is_wanted: Notify::new(),
            processors: Semaphore::new(processors).into(),
            guesses: Default::default(),
        }
    }

    pub(crate) async fn follow_tenant_ca(&self, namespaces: &Namespaces) {
        self.is_wanted.notified().await;
        let mut has_warned = false;
        loop {
            match namespaces.authority().await {
                Ok(read) if self.tenant_ca.borrow().as_deref() == Some(&read) => {}
                Ok(read) => {
                    self.tenant_ca.send_replace(Some(Arc::new(read)));
                }
                Err(error @ Error::Authority(_)) if !has_warned => {
                    has_warned = true;
                    tracing::error!("{error}");
                }
                Err(error) => tracing::debug!(%error, "can't read the tenants' authority"),
            }
            sleep(POLL_EVERY).await;
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<TenantAuthority>>> {
        self.is_wanted.notify_one();
        self.tenant_ca.subscribe()
    }

    pub(crate) async fn tenant_ca(&self) -> Result<Arc<TenantAuthority>, Refusal> {
        let mut tenant_ca = self.subscribe();
        match timeout(CALL_TIMEOUT, tenant_ca.wait_for(Option::is_some)).await {
            Ok(Ok(known)) => known.clone().ok_or(Refusal::Timeout),
            _ => Err(Refusal::Timeout),
        }
    }

    pub(crate) async fn token(&self, namespace: &Name, user: &User) -> Result<String, Refusal> {
        let text = format!("{LOGIN_PREFIX}{}.{}", BASE64.encode(&user.name), tag_of(user));
        let seal = self.tenant_ca().await?.seal(format!("{namespace} {text}").as_bytes());
        Ok(format!("{text}.{}", BASE64.encode(seal)))
    }

    /// The name and the tag in a token. `None` if it is forged, or if the tenant CA is not known yet.
    fn unseal(&self, token: &str, namespace: &Name) -> Option<(String, u32)> {
        let (text, seal) = token.rsplit_once('.')?;
        let (user, tag) = text.strip_prefix(LOGIN_PREFIX)?.split_once('.')?;
        let tenant_ca = self.tenant_ca.borrow().clone()?;
        let seal = BASE64.decode(seal).ok()?;
        let is_sealed = tenant_ca.has_sealed(format!("{namespace} {text}").as_bytes(), &seal);
        if !is_sealed {
            return None;
        }
        let name = String::from_utf8(BASE64.decode(user).ok()?).ok()?;
        Some((name, tag.parse().ok()?))
    }

    /// The user that a token names, even if the token is no longer valid.
    pub(crate) fn name_in(&self, token: &str, namespace: &Name) -> Option<String> {
        self.unseal(token, namespace).map(|(name, _)| name)
    }

    pub(crate) fn user_with<'a>(&self, token: &str, namespace: &Name, state: &'a State) -> Result<&'a User, Refusal> {
        let (name, tag) = self.unseal(token, namespace).ok_or(Refusal::InvalidAuthToken)?;
        let user = state
            .accounts
            .users
            .get(&name)
            .filter(|user| !user.password.is_empty())
            .ok_or(Refusal::InvalidAuthToken)?;
        let mut guesses = self.guesses.lock();
        guesses.check((namespace.clone(), name), tag, tag_of(user))?;
        Ok(user)
    }

    /// Each namespace has one `queue`, so a flood of logins holds up only its own.
    async fn run_bcrypt<T: Send + 'static>(
        &self,
        queue: &Mutex<()>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let wait = async {
            let first = queue.lock().await;
            let permit = self.processors.clone().acquire_owned().await;
            (first, permit)
        };
        let (_first, permit) = timeout(CALL_TIMEOUT, wait).await.map_err(|_| Refusal::TooManyRequests)?;
        // The work goes on if the client leaves, so it keeps the permit.
        let work_with_permit = move || {
            let result = work();
            drop(permit);
            result
        };
        Ok(blocking::run(work_with_permit).await)
    }

    pub(crate) async fn hash(&self, queue: &Mutex<()>, password: String) -> Result<Bytes, Refusal> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Refusal::malformed(format!("a password has at most {PASSWORD_BYTES_MAX} bytes")));
        }
        let hash = self.run_bcrypt(queue, move || bcrypt::hash_with_result(password, COST)).await?;
        Ok(hash.map_err(Refusal::malformed)?.format_for_version(bcrypt::Version::TwoA).into())
    }

    pub(crate) async fn verify(&self, queue: &Mutex<()>, password: String, hash: &[u8]) -> Result<(), Refusal> {
        let hash = String::from_utf8_lossy(hash).into_owned();
        let cost = hash.parse::<bcrypt::HashParts>().map_err(|_| Refusal::AuthenticationFailed)?.get_cost();
        if cost > COST_MAX {
            return Err(Refusal::Unusable("this user's password takes too long to check; set it again".to_owned()));
        }
        let matches = self.run_bcrypt(queue, move || bcrypt::verify(password, &hash)).await?;
        if matches.unwrap_or(false) { Ok(()) } else { Err(Refusal::AuthenticationFailed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against trying all tags, and against locking a user out because its clients still have an old token.
    #[tokio::test(start_paused = true)]
    async fn only_a_few_tags_can_be_tried() {
        let mut guesses = Guesses::default();
        let mut check = |user: &str, tag| guesses.check(("a".parse().unwrap(), user.to_owned()), tag, 1000);
        assert!((0..1000).all(|_| check("ann", 7) == Err(Refusal::InvalidAuthToken)));
        assert_eq!(check("ann", 1000), Ok(()));
        assert!((0..=1000).all(|tag| check("ann", tag).is_err()));
        assert_eq!(check("bob", 1000), Ok(()));
        tokio::time::advance(GUESS_WINDOW).await;
        assert_eq!(check("ann", 1000), Ok(()));
    }
}
