//! Signs certificates with the authority in the group's state, and renews them.
//!
//! Each holder has an [`Issuance`] for as long as this member can send it new credentials: a storage node during its session, a
//! user or host during a call of `Follow`, and this member itself. [`viewcore::certificate_dates`] decides the dates, by the
//! agreed time.

use crate::Error;
use crate::identity::MemberId;
use crate::raft::Group;
use bytes::Bytes;
use daemon::browser_guard::HostNames;
use daemon::connections::ConnectionHandle;
use daemon::{AgreedClock, DataDirectory};
use std::sync::Arc;
use std::time::Duration;
use tls::{Authority, Credentials, Identity, Peer, PrivateKey, Request};
use tokio::sync::watch;
use tokio::time::Instant;
use types::Trust;
use viewcore::certificate_dates::{Dates, Terms};
use viewcore::{AuthorityKeys, ClusterState, Command, Security, SecurityOrder};
use wire::v1;

/// The longest time between two checks whether a certificate has to be renewed. The clock may have been set in between.
const RENEWAL_CHECK_EVERY: Duration = Duration::from_secs(2);
/// The pause after a certificate could not be signed.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The pause between two attempts to give the group its authority.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(100);
/// The most host names in a certificate, and the length of each. They bound its size.
const HOSTS_MAX: usize = 32;
const HOST_BYTES_MAX: usize = 253;

/// The trust, and the certificate chain: the holder's certificate, followed by the authority's.
pub(crate) type Issued = (Trust, Vec<Bytes>);

/// A server, host or user that gets certificates.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) identity: Identity,
    pub(crate) public_key: Bytes,
    /// See [`hosts`].
    pub(crate) hosts: Vec<String>,
}

impl Holder {
    fn terms(&self, security: &Security) -> Terms {
        let revoked_until_s = security.revoked_until(&self.identity.to_string());
        Terms { lifetime_s: self.identity.certificate_lifetime().as_secs(), revoked_until_s }
    }
}

/// Signs a holder's first certificate. Returns `None` in a cluster without encryption.
///
/// # Errors
/// [`tls::Error`] if the certificate can't be signed.
pub(crate) fn sign(security: &Security, holder: &Holder, now_s: u64) -> Result<Option<Issued>, tls::Error> {
    sign_for(security, holder, holder.terms(security).dates(None, now_s))
}

fn sign_for(security: &Security, holder: &Holder, dates: Dates) -> Result<Option<Issued>, tls::Error> {
    let Some((trust, keys)) = security.trust().zip(security.signer()) else { return Ok(None) };
    let certificate = signed_by(&Authority::from_parts(&keys.certificate, &keys.key)?, holder, dates)?;
    Ok(Some((trust, vec![certificate, keys.certificate.clone()])))
}

fn signed_by(authority: &Authority, holder: &Holder, dates: Dates) -> Result<Bytes, tls::Error> {
    let valid = Duration::from_secs(dates.expires_s - dates.issued_s);
    let Holder { identity, public_key, hosts } = holder;
    Ok(authority.sign(&Request { identity, public_key, hosts, valid }, dates.issued_s)?.into())
}

/// The names under which browsers and curl reach servers at these addresses, each `host:port` or only a host.
pub(crate) fn hosts<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut hosts: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    for host in HostNames::new(addresses.into_iter().take(HOSTS_MAX)).names() {
        if (1..=HOST_BYTES_MAX).contains(&host.len()) && host.is_ascii() && !hosts.contains(host) {
            hosts.push(host.clone());
        }
    }
    hosts
}

pub(crate) fn to_wire((trust, certificates): &Issued) -> v1::Credentials {
    v1::Credentials { certificates: certificates.clone(), trust: Some(trust.into()) }
}

/// The identity and dates of the certificate that a peer has presented.
#[derive(Clone, Debug)]
pub(crate) struct Proof {
    identity: String,
    dates: Dates,
}

impl Proof {
    /// The certificate of the request's sender; `None` if the sender has none.
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Option<Proof> {
        match request.extensions().get::<ConnectionHandle>()?.peer() {
            Peer::Certified { identity, issued_s, expires_s } => {
                Some(Proof { identity: identity.to_string(), dates: Dates { issued_s, expires_s } })
            }
            Peer::Unsecured | Peer::Anonymous => None,
        }
    }

    fn is_revoked(&self, security: &Security) -> bool {
        security.revoked_until(&self.identity).is_some_and(|until| self.dates.issued_s <= until)
    }
}

/// The credentials of one holder over time.
pub(crate) struct Issuance {
    state: watch::Receiver<Arc<ClusterState>>,
    holder: Holder,
    /// The certificate with which the holder has authenticated.
    proof: Option<Proof>,
    /// The holder's revocation time when this issuance began. If it changes, the holder must authenticate again.
    revoked_before: Option<u64>,
    /// The generation of the trust that the holder was sent.
    generation: Option<u64>,
    /// The dates of the holder's certificate.
    held: Option<Dates>,
    failed_at: Option<Instant>,
    agreed_clock: AgreedClock,
}

impl Issuance {
    pub(crate) fn new(
        state: watch::Receiver<Arc<ClusterState>>,
        holder: Holder,
        proof: Option<Proof>,
        agreed_clock: AgreedClock,
    ) -> Issuance {
        let revoked_before = state.borrow().security.revoked_until(&holder.identity.to_string());
        let held = proof.as_ref().map(|proof| inherited(&holder.identity, &proof.identity, proof.dates));
        Issuance { state, holder, proof, revoked_before, generation: None, held, failed_at: None, agreed_clock }
    }

    /// Waits until the holder needs other credentials than it has. In a cluster without encryption, that is never. Nothing is
    /// lost if the caller stops waiting.
    pub(crate) async fn next(&mut self) -> Issued {
        let agreed_clock = self.agreed_clock.clone();
        self.next_by(|| agreed_clock.now_ms() / 1000).await
    }

    /// Like [`Issuance::next`], with a clock that returns the seconds since 1970.
    async fn next_by(&mut self, clock: impl Fn() -> u64) -> Issued {
        loop {
            let state = self.state.borrow_and_update().clone();
            if let Some(issued) = self.due(&state.security, clock()) {
                return issued;
            }
            tokio::select! {
                changed = self.state.changed() => if changed.is_err() {
                    // This member is stopping.
                    std::future::pending::<()>().await;
                },
                () = tokio::time::sleep(RENEWAL_CHECK_EVERY) => {}
            }
        }
    }

    fn due(&mut self, security: &Security, now_s: u64) -> Option<Issued> {
        let (generation, terms) = (security.generation(), self.holder.terms(security));
        let is_due = self.generation != Some(generation) || self.held.is_none_or(|held| terms.is_due(held, now_s));
        // The connection may have been accepted before this member knew of the revocation.
        let is_revoked = self.proof.as_ref().is_some_and(|proof| proof.is_revoked(security))
            || terms.revoked_until_s != self.revoked_before;
        let is_pausing = self.failed_at.is_some_and(|at| at.elapsed() < RETRY_AFTER);
        if !is_due || self.holder.public_key.is_empty() || is_revoked || is_pausing {
            return None;
        }
        let dates = terms.dates(self.held, now_s);
        match sign_for(security, &self.holder, dates) {
            Ok(None) => None,
            Ok(issued) => {
                (self.generation, self.held) = (Some(generation), Some(dates));
                issued
            }
            Err(error) => {
                tracing::error!(holder = %self.holder.identity, %error, "cannot sign a certificate");
                self.failed_at = Some(Instant::now());
                None
            }
        }
    }
}

/// The dates that a new certificate for `identity` inherits from a certificate of `owner`. The expiry is inherited only by the
/// same identity, so that a server's certificate does not last as long as its host's.
fn inherited(identity: &Identity, owner: &str, dates: Dates) -> Dates {
    if identity.to_string() == owner { dates } else { Dates { expires_s: dates.issued_s, ..dates } }
}

/// This member's own certificate.
pub(crate) struct OwnCertificate {
    pub(crate) credentials: Credentials,
    pub(crate) directory: Arc<DataDirectory>,
    pub(crate) hosts: Vec<String>,
    pub(crate) agreed_clock: AgreedClock,
}

impl OwnCertificate {
    /// For a member of a new group: signs a certificate with the authority that this host was given. The group has no state
    /// yet, and other founders accept only viewleaders.
    ///
    /// # Errors
    /// [`Error::Certificate`].
    pub(crate) fn begin(&self, member: MemberId, authority: &Authority) -> Result<(), Error> {
        let holder = self.holder(member)?;
        let trust = Trust { authorities: vec![authority.certificate().to_vec().into()], ..Trust::default() };
        let dates = holder.1.terms(&Security::default()).dates(self.held(&holder.1), self.agreed_clock.now_ms() / 1000);
        let certificate = signed_by(authority, &holder.1, dates)?;
        let chain = vec![certificate, authority.certificate().to_vec().into()];
        Ok(self.credentials.install(trust, holder.0, chain)?)
    }

    /// The dates inherited from the present certificate, which may still be the host's.
    fn held(&self, holder: &Holder) -> Option<Dates> {
        let tls::Certificate { identity, issued_s, expires_s, .. } = self.credentials.certificate()?;
        Some(inherited(&holder.identity, &identity?.to_string(), Dates { issued_s, expires_s }))
    }

    fn holder(&self, member: MemberId) -> Result<(PrivateKey, Holder), Error> {
        let identity = Identity::Viewleader(member);
        let present = self.credentials.certificate().and_then(|certificate| certificate.identity);
        let key = match self.credentials.key() {
            // The host's key is never reused for the viewleader's certificate.
            Some(key) if present.as_ref() == Some(&identity) => key,
            _ => PrivateKey::generate()?,
        };
        let public_key = key.public_key().to_vec().into();
        Ok((key, Holder { identity, public_key, hosts: self.hosts.clone() }))
    }

    /// Keeps the certificate valid, and stores it for the next start. Resolves only if that fails.
    pub(crate) async fn keep_valid(self, member: MemberId, state: watch::Receiver<Arc<ClusterState>>) -> Error {
        let (key, holder) = match self.holder(member) {
            Ok(holder) => holder,
            Err(error) => return error,
        };
        let held = self.held(&holder);
        let mut issuance = Issuance { held, ..Issuance::new(state, holder, None, self.agreed_clock.clone()) };
        loop {
            let (trust, chain) = issuance.next().await;
            tracing::info!(generation = trust.generation, "this viewleader has a new certificate");
            let new = (trust, key.clone(), chain);
            if let Err(error) = daemon::security::replace(&self.directory, &self.credentials, new) {
                return error.into();
            }
        }
    }
}

pub(crate) fn authority_keys(authority: &Authority) -> AuthorityKeys {
    AuthorityKeys { certificate: authority.certificate().to_vec().into(), key: authority.key().pkcs8().to_vec().into() }
}

/// Proposes the authority that this host was started with, until the group has an authority. Only the leader's proposal can succeed.
pub(crate) async fn introduce_authority(group: Group, authority: Authority) {
    let mut state = group.state();
    let order = Command::Secure(SecurityOrder::Begin { authority: authority_keys(&authority), accepts_plain: false });
    // An error means that this member is stopping.
    while state.wait_for(|state| state.view().is_some()).await.is_ok() {
        let now = state.borrow().clone();
        if now.security.trust().is_some() || now.cluster() != authority.cluster() {
            return;
        }
        drop(now);
        // Members that don't lead can't propose anything.
        match group.propose(order.clone()).await {
            Ok(outcome) => tracing::info!(?outcome, "the cluster is encrypted"),
            Err(error) => tracing::debug!(%error, "can't introduce the authority yet"),
        }
        tokio::time::sleep(PROPOSAL_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use daemon::Environment;
    use tls::now_s;
    use types::PartitionCount;
    use viewcore::Bootstrap;

    fn encrypted_cluster() -> ClusterState {
        let authority = Authority::create(types::ClusterId(7), now_s()).unwrap();
        let (certificate, key) = (authority.certificate().to_vec().into(), authority.key().pkcs8().to_vec().into());
        let begin = SecurityOrder::Begin { authority: AuthorityKeys { certificate, key }, accepts_plain: false };
        let mut state = ClusterState::default();
        let bootstrap = Bootstrap {
            cluster: authority.cluster(),
            partition_count: PartitionCount::new(4).unwrap(),
            replication: 3,
            expected_nodes: 3,
        };
        state.apply(&Command::Bootstrap(bootstrap)).unwrap();
        state.apply(&Command::Secure(begin)).unwrap();
        state
    }

    /// Guards against a revoked user who renews her certificate over a connection that is older than the revocation. A user
    /// who proves her identity again gets a valid certificate.
    #[test]
    fn a_revoked_certificate_is_not_renewed() {
        let (mut state, until_s) = (encrypted_cluster(), now_s() + 1000);
        state.apply(&Command::Secure(SecurityOrder::Revoke { identity: "user/ann".to_owned(), until_s })).unwrap();
        let (_sender, receiver) = watch::channel(Arc::new(state.clone()));
        let renewed = |issued_s| {
            let public_key = PrivateKey::generate().unwrap().public_key().to_vec().into();
            let holder = Holder { identity: Identity::User("ann".to_owned()), public_key, hosts: Vec::new() };
            let proof = Some(Proof { identity: "user/ann".to_owned(), dates: Dates { issued_s, expires_s: issued_s } });
            let (_, chain) = Issuance::new(receiver.clone(), holder, proof, Environment::default().agreed_clock())
                .due(&state.security, now_s())?;
            Some(tls::Certificate::read(&chain[0]).unwrap().issued_s)
        };
        assert_eq!(renewed(until_s), None);
        assert!(renewed(until_s + 1) > Some(until_s));
    }

    /// Guards against certificates that expire in a cluster where nothing else happens, and against renewals that are not valid
    /// at an earlier time.
    #[tokio::test(start_paused = true)]
    async fn certificates_are_renewed_after_half_of_their_time() {
        const SPEED: u64 = 1000;
        let (_sender, state) = watch::channel(Arc::new(encrypted_cluster()));
        let public_key = PrivateKey::generate().unwrap().public_key().to_vec().into();
        let holder = Holder { identity: Identity::Viewleader(1), public_key, hosts: Vec::new() };
        let lifetime = holder.identity.certificate_lifetime();
        let mut issuance = Issuance::new(state, holder, None, Environment::default().agreed_clock());
        let (begun_s, begun) = (now_s(), Instant::now());
        let mut due_s = begun_s;
        for _ in 0..3 {
            let next = issuance.next_by(|| begun_s + SPEED * begun.elapsed().as_secs());
            let (_, chain) =
                tokio::time::timeout(lifetime / SPEED as u32, next).await.expect("the certificate has expired");
            let certificate = tls::Certificate::read(&chain[0]).unwrap();
            let (renewed_s, late_s) = (certificate.renewed_s(), SPEED * RENEWAL_CHECK_EVERY.as_secs());
            assert!((due_s..=due_s + late_s).contains(&renewed_s), "{renewed_s}, due at {due_s}");
            assert_eq!(certificate.issued_s, begun_s);
            due_s = certificate.renew_at_s();
        }
    }
}
