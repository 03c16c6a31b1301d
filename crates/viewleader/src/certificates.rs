//! Signs certificates with the authority in the group's state, and renews them.
//!
//! Each holder has an [`Issuance`] as long as somebody can send it new credentials: a storage node during its session, a user
//! or host during a call of `Follow`, and this member itself.

use crate::Error;
use crate::identity::MemberId;
use crate::raft::Group;
use bytes::Bytes;
use daemon::DataDirectory;
use daemon::connections::ConnectionHandle;
use std::sync::Arc;
use std::time::Duration;
use tls::{Authority, Credentials, Identity, Peer, PrivateKey, Request, now_s};
use tokio::sync::watch;
use types::Trust;
use viewcore::{AuthorityKeys, ClusterState, Command, Security, SecurityOrder};
use wire::v1;

/// Servers are always there to get a new certificate, so a stolen one is soon worthless.
const SERVER_VALID: Duration = Duration::from_secs(7 * 24 * 3600);
const OTHERS_VALID: Duration = Duration::from_secs(90 * 24 * 3600);
/// How long to wait at most before looking again whether a certificate has to be renewed. The clock may have been set.
const RENEWAL_CHECK_EVERY: Duration = Duration::from_secs(600);
/// The pause after a certificate could not be signed.
const RETRY_AFTER_S: u64 = 60;
/// The pause between two attempts to give the group its authority.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(100);

/// Whom to trust, and the holder's certificate with the one of the authority.
pub(crate) type Issued = (Trust, Vec<Bytes>);

/// Who gets certificates.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) identity: Identity,
    pub(crate) public_key: Bytes,
    /// See [`hosts`].
    pub(crate) hosts: Vec<String>,
}

/// Signs a certificate.
///
/// # Errors
/// One line. `None` stands for a cluster without encryption.
pub(crate) fn sign(security: &Security, holder: &Holder, now_s: u64) -> Result<Option<Issued>, tls::Error> {
    let Some((trust, keys)) = security.trust().zip(security.signer()) else { return Ok(None) };
    // Whoever returns after a revocation gets a certificate that it doesn't refuse.
    let after_revocation = security.revoked_until(&holder.identity.to_string()).map_or(0, |until| until + 1);
    let issued_s = now_s.max(after_revocation);
    let certificate = signed_by(&Authority::from_parts(&keys.certificate, &keys.key)?, holder, issued_s)?;
    Ok(Some((trust, vec![certificate, keys.certificate.clone()])))
}

fn signed_by(authority: &Authority, holder: &Holder, issued_s: u64) -> Result<Bytes, tls::Error> {
    let valid = match holder.identity {
        Identity::Viewleader(_) | Identity::Node(_) => SERVER_VALID,
        Identity::Host(_) | Identity::User(_) => OTHERS_VALID,
    };
    let Holder { identity, public_key, hosts } = holder;
    Ok(authority.sign(&Request { identity, public_key, hosts, valid }, issued_s)?.into())
}

/// The names under which browsers and curl reach servers at these addresses, each `host:port`.
pub(crate) fn hosts<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let host = |address: &'a str| Some(address.rsplit_once(':')?.0.trim_matches(['[', ']']));
    let mut hosts: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    for host in addresses.into_iter().filter_map(host) {
        if !host.is_empty() && host.is_ascii() && !hosts.iter().any(|known| known == host) {
            hosts.push(host.to_owned());
        }
    }
    hosts
}

pub(crate) fn to_wire((trust, certificates): &Issued) -> v1::Credentials {
    v1::Credentials { certificates: certificates.clone(), trust: Some(trust.into()) }
}

/// The certificate that somebody has shown.
#[derive(Clone, Debug)]
pub(crate) struct Proof {
    identity: String,
    issued_s: u64,
}

impl Proof {
    /// That of the sender of a request; `None` if it has none.
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Option<Proof> {
        match request.extensions().get::<ConnectionHandle>()?.peer() {
            Peer::Certified { identity, issued_s, .. } => Some(Proof { identity: identity.to_string(), issued_s }),
            Peer::Unsecured | Peer::Stranger => None,
        }
    }

    fn is_revoked(&self, security: &Security) -> bool {
        security.revoked_until(&self.identity).is_some_and(|until| self.issued_s <= until)
    }
}

/// The credentials of one holder over time.
pub(crate) struct Issuance {
    state: watch::Receiver<Arc<ClusterState>>,
    holder: Holder,
    /// With what the holder has proved who it is.
    proof: Option<Proof>,
    /// Whoever is revoked later must prove again who it is.
    revoked_before: Option<u64>,
    /// The generation of the trust that the holder has, and when its certificate has to be renewed.
    issued: Option<(u64, u64)>,
}

impl Issuance {
    pub(crate) fn new(state: watch::Receiver<Arc<ClusterState>>, holder: Holder, proof: Option<Proof>) -> Issuance {
        let revoked_before = state.borrow().security.revoked_until(&holder.identity.to_string());
        Issuance { state, holder, proof, revoked_before, issued: None }
    }

    /// Waits until the holder needs other credentials than it has. In a cluster without encryption, that is never. Nothing is
    /// lost if the caller stops waiting.
    pub(crate) async fn next(&mut self) -> Issued {
        self.next_by(now_s).await
    }

    /// As [`Issuance::next`], by a clock that tells the seconds since 1970.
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
        let generation = security.generation();
        let is_due = self.issued.is_none_or(|(issued, renew_at_s)| issued != generation || renew_at_s <= now_s);
        // The connection may have been accepted before this member knew of the revocation.
        let is_revoked = self.proof.as_ref().is_some_and(|proof| proof.is_revoked(security))
            || security.revoked_until(&self.holder.identity.to_string()) != self.revoked_before;
        if !is_due || self.holder.public_key.is_empty() || is_revoked {
            return None;
        }
        match sign(security, &self.holder, now_s) {
            Ok(None) => None,
            Ok(Some(issued)) => {
                let certificate = issued.1.first().and_then(|der| tls::Certificate::read(der).ok());
                let renew_at_s = certificate.map_or(0, |certificate| certificate.renew_at_s());
                self.issued = Some((generation, renew_at_s));
                Some(issued)
            }
            Err(error) => {
                tracing::error!(holder = %self.holder.identity, %error, "cannot sign a certificate");
                self.issued = Some((generation, now_s + RETRY_AFTER_S));
                None
            }
        }
    }
}

/// This member's own certificate.
pub(crate) struct OwnCertificate {
    pub(crate) credentials: Credentials,
    pub(crate) directory: Arc<DataDirectory>,
    pub(crate) hosts: Vec<String>,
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
        let certificate = signed_by(authority, &holder.1, now_s())?;
        let chain = vec![certificate, authority.certificate().to_vec().into()];
        Ok(self.credentials.install(trust, holder.0, chain)?)
    }

    fn holder(&self, member: MemberId) -> Result<(PrivateKey, Holder), Error> {
        let identity = Identity::Viewleader(member);
        let present = self.credentials.certificate().and_then(|certificate| certificate.identity);
        let key = match self.credentials.key() {
            // The key of the host stays with the host.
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
        let mut issuance = Issuance::new(state, holder, None);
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

/// Whenever this member leads: gives the group the authority that this host was started with, unless it has one.
pub(crate) async fn introduce_authority(group: Group, authority: Authority) {
    let keys = AuthorityKeys {
        certificate: authority.certificate().to_vec().into(),
        key: authority.key().pkcs8().to_vec().into(),
    };
    let mut state = group.state();
    let order = Command::Secure(SecurityOrder::Begin { authority: keys, accepts_plain: false });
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
            let proof = Some(Proof { identity: "user/ann".to_owned(), issued_s });
            let (_, chain) = Issuance::new(receiver.clone(), holder, proof).due(&state.security, now_s())?;
            Some(tls::Certificate::read(&chain[0]).unwrap().issued_s)
        };
        assert_eq!(renewed(until_s), None);
        assert!(renewed(until_s + 1) > Some(until_s));
    }

    /// Guards against certificates that expire in a cluster where nothing else happens.
    #[tokio::test(start_paused = true)]
    async fn certificates_are_renewed_after_half_of_their_time() {
        let (_sender, state) = watch::channel(Arc::new(encrypted_cluster()));
        let public_key = PrivateKey::generate().unwrap().public_key().to_vec().into();
        let holder = Holder { identity: Identity::Viewleader(1), public_key, hosts: Vec::new() };
        let mut issuance = Issuance::new(state, holder, None);
        let (begun_s, begun) = (now_s(), tokio::time::Instant::now());
        let mut due_s = begun_s;
        for _ in 0..3 {
            let next = issuance.next_by(|| begun_s + begun.elapsed().as_secs());
            let (_, chain) = tokio::time::timeout(SERVER_VALID, next).await.expect("the certificate has expired");
            let issued_s = tls::Certificate::read(&chain[0]).unwrap().issued_s;
            assert!((due_s..=due_s + RENEWAL_CHECK_EVERY.as_secs()).contains(&issued_s), "{issued_s}, due at {due_s}");
            due_s = issued_s + SERVER_VALID.as_secs() / 2;
        }
    }
}
