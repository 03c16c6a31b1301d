//! Join tokens, certificates, and the cluster's authority.

use super::{LeadersService, no_leader, outcome, propose, run_to_end, unexpected};
use crate::certificates::{Holder, Issuance, Proof, sign, to_wire};
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use futures::{Stream, StreamExt, stream};
use std::pin::Pin;
use tls::{Authority, CLOCKS_DIFFER_MAX, Identity, JoinToken, fingerprint};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};
use types::clocks::Time;
use types::{Caller, ErrorCode};
use viewcore::{AuthorityKeys, Command, Done, SecurityOrder};
use wire::convert::{error, required};
use wire::timing::COMMIT_WAIT_MAX;
use wire::v1;
use wire::v1::identity_client::IdentityClient;
use wire::v1::secure_request::Order;

/// The longest lifetime of a join token. A forgotten token should not admit hosts a year later.
const TOKEN_TTL_MAX_MS: u64 = 30 * 24 * 3600 * 1000;
/// Join tokens, revocations and authorities need an agreed time whose uncertainty is at most this.
const TIME_RANGE_MAX_MS: u64 = 600_000;
/// How many digits of its key's fingerprint name a host.
const HOST_NAME_LENGTH: usize = 16;
/// The operator who moves a running cluster to TLS gets a certificate with this name.
const FIRST_USER: &str = "admin";

/// Bounds the tasks that anonymous clients can leave behind by asking to join and disconnecting.
static ENROLLING: Semaphore = Semaphore::const_new(256);

pub(super) type CredentialsStream = Pin<Box<dyn Stream<Item = Result<v1::Credentials, Status>> + Send>>;

/// Describes an order for the audit log.
fn describe(request: &v1::SecureRequest) -> String {
    match &request.order {
        None => "an invalid order".to_owned(),
        Some(Order::Begin(_)) => "begin encryption".to_owned(),
        Some(Order::CreateToken(token)) => format!("create a join token for {} hosts", token.uses),
        Some(Order::Revoke(identity)) => format!("revoke the certificates of {identity:.80?}"),
        Some(Order::Step(step)) => {
            v1::SecurityStep::try_from(*step).map_or("an unknown step", |step| step.as_str_name()).to_lowercase()
        }
    }
}

fn host_name(public_key: &[u8]) -> String {
    fingerprint(public_key).iter().take(HOST_NAME_LENGTH / 2).map(|byte| format!("{byte:02x}")).collect()
}

fn broken(why: &tls::Error) -> v1::Error {
    error(ErrorCode::Invalid, why.to_string())
}

impl LeadersService {
    /// Carries out an order, and returns the generation of the trust that it leads to.
    pub(super) async fn secure_order(&self, order: SecurityOrder) -> Result<u64, v1::Error> {
        match propose(&self.group, Command::Secure(order), COMMIT_WAIT_MAX).await? {
            Done::Secured(generation) => Ok(generation),
            other => Err(unexpected(&other)),
        }
    }

    /// Fails while a new encrypted cluster has no authority yet. It gets one a moment after it begins.
    fn check_authority(&self) -> Result<(), v1::Error> {
        let is_missing = self.group.state().borrow().security.trust().is_none();
        if is_missing && self.environment.credentials.are_installed() {
            return Err(error(ErrorCode::Unavailable, "the cluster is still being created; try again in a moment"));
        }
        Ok(())
    }

    /// The agreed time, for a decision that stays in the group's state. Fails if the time is too uncertain.
    fn certain_time(&self) -> Result<Time, v1::Error> {
        let time = self.environment.agreed_clock().time();
        if time.latest_ms - time.earliest_ms > TIME_RANGE_MAX_MS {
            let why = "no majority of the servers agrees on the time; start those that are down, or correct their clocks (dhtctl \
                       status), and try again";
            return Err(error(ErrorCode::Unavailable, why));
        }
        Ok(time)
    }

    /// Signs credentials with the authority in the newest state.
    fn issue(&self, identity: Identity, public_key: bytes::Bytes) -> Result<v1::Credentials, v1::Error> {
        let state = self.group.state().borrow().clone();
        let now_s = self.environment.agreed_clock().now_ms() / 1000;
        let issued = sign(&state.security, &Holder { identity, public_key, hosts: Vec::new() }, now_s);
        let not_encrypted = || error(ErrorCode::Refused, "this cluster is not encrypted, so nobody needs a token");
        issued.map_err(|why| broken(&why))?.as_ref().map(to_wire).ok_or_else(not_encrypted)
    }

    async fn admit_host(&self, request: v1::EnrolRequest) -> Result<v1::EnrolReply, v1::Error> {
        self.check_authority()?;
        let host = host_name(&request.public_key);
        let (hash, now_ms) = (fingerprint(&request.secret), self.certain_time()?.now_ms);
        let check_join_token = || {
            let checked = self.group.state().borrow().security.check_join_token(&hash, &host, now_ms);
            checked.map_err(|refusal| error(refusal.code(), refusal.to_string()))
        };
        check_join_token()?;
        // The certificate is signed first, so that an invalid key does not use up the token.
        let credentials = self.issue(Identity::Host(host.clone()), request.public_key)?;
        self.secure_order(SecurityOrder::Redeem { hash, host: host.clone(), now_ms }).await?;
        // The host may have been revoked while its certificate was signed.
        check_join_token()?;
        tracing::info!(host, "a join token has admitted a host");
        Ok(v1::EnrolReply { error: None, credentials: Some(credentials) })
    }

    async fn carry_out(&self, request: v1::SecureRequest) -> Result<v1::SecureReply, v1::Error> {
        self.check_authority()?;
        let order = required(request.order, "the order").map_err(|why| error(ErrorCode::Invalid, why.to_string()))?;
        let mut reply = v1::SecureReply::default();
        match order {
            Order::Begin(v1::FollowRequest { public_key }) => {
                let authority = self.new_keys()?;
                reply.generation = self.secure_order(SecurityOrder::Begin { authority, accepts_plain: true }).await?;
                reply.credentials = Some(self.issue(Identity::User(FIRST_USER.to_owned()), public_key)?);
            }
            Order::CreateToken(v1::CreateToken { ttl_ms, uses }) => {
                if ttl_ms == 0 || ttl_ms > TOKEN_TTL_MAX_MS || uses == 0 {
                    let why = "a token must be valid for 1 ms to 30 days, and for at least one host";
                    return Err(error(ErrorCode::Invalid, why));
                }
                let state = self.group.state().borrow().clone();
                let signer = state.security.signer().map(|keys| keys.certificate.clone()).unwrap_or_default();
                let token = JoinToken::create(&signer).map_err(|why| broken(&why))?;
                let (hash, now_ms) = (fingerprint(token.secret()), self.certain_time()?.now_ms);
                let expires_ms = now_ms + ttl_ms;
                let order = SecurityOrder::CreateToken { hash, uses_max: uses, expires_ms, now_ms };
                reply.generation = self.secure_order(order).await?;
                reply.token = token.to_string();
            }
            Order::Revoke(identity) => {
                let identity: Identity = identity.parse().map_err(|why| error(ErrorCode::Invalid, why))?;
                if let Identity::Viewleader(member) = identity {
                    let why = format!(
                        "viewleaders have the key of the authority, so revoking a certificate does not help: block its \
                         machine, remove it (dhtctl leaders remove {member}), then replace the authority (dhtctl cert rotate); \
                         see docs/operate/security.md"
                    );
                    return Err(error(ErrorCode::Refused, why));
                }
                tracing::warn!(%identity, "revoking certificates");
                // The clock of the viewleader that has signed the certificates may be ahead.
                let until_s = self.certain_time()?.latest_ms / 1000 + CLOCKS_DIFFER_MAX.as_secs();
                let order = SecurityOrder::Revoke { identity: identity.to_string(), until_s };
                reply.generation = self.secure_order(order).await?;
            }
            Order::Step(step) => reply.generation = self.take_step(step).await?,
        }
        Ok(reply)
    }

    /// A stream of the trust, now and after each change. It carries no certificates.
    fn follow_trust(&self) -> CredentialsStream {
        let updates = stream::unfold((self.group.state(), 0), |(mut state, sent)| async move {
            let changed = state.wait_for(|state| state.security.trust().is_some_and(|trust| trust.generation > sent));
            // An error means that this member is stopping.
            let trust = changed.await.ok()?.security.trust()?;
            let update = v1::Credentials { certificates: Vec::new(), trust: Some((&trust).into()) };
            Some((Ok(update), (state, trust.generation)))
        });
        Box::pin(updates.take_until(self.stopping.clone().cancelled_owned()))
    }

    /// Creates the certificate and key of a new authority for this cluster.
    pub(super) fn new_keys(&self) -> Result<AuthorityKeys, v1::Error> {
        let cluster = self.group.state().borrow().cluster();
        let authority = Authority::create(cluster, self.certain_time()?.now_ms / 1000).map_err(|why| broken(&why))?;
        let (certificate, key) = (authority.certificate().to_vec().into(), authority.key().pkcs8().to_vec().into());
        Ok(AuthorityKeys { certificate, key })
    }
}

#[tonic::async_trait]
impl v1::identity_server::Identity for LeadersService {
    type FollowStream = CredentialsStream;

    async fn enrol(&self, request: Request<v1::EnrolRequest>) -> Result<Response<v1::EnrolReply>, Status> {
        let principal = Principal::of(&request)?;
        let what = format!("admit host/{}", host_name(&request.get_ref().public_key));
        let permit = ENROLLING.acquire().await;
        let service = self.clone();
        run_to_end(async move {
            let _permit = permit;
            let reply = service.at_leading_member(
                request,
                |request| service.admit_host(request),
                |leader, request| async move { IdentityClient::new(leader).enrol(request).await },
            );
            let refused = |error| v1::EnrolReply { error: Some(error), credentials: None };
            let reply = reply.await.unwrap_or_else(refused);
            match &reply.error {
                None => principal.log_command(&what, Ok(())),
                // Anonymous clients can ask, so failures must not fill the log of commands.
                Some(error) => principal.log_denial(&format!("{what}: {}", error.message)),
            }
            reply
        })
        .await
    }

    async fn follow(&self, request: Request<v1::FollowRequest>) -> Result<Response<Self::FollowStream>, Status> {
        let mut principal = Principal::of(&request)?;
        // Only the certificate counts. A server may act for a user, but must not get that user's certificate.
        let connection = request.extensions().get::<ConnectionHandle>();
        let identity = match connection.map(|connection| connection.peer().caller()) {
            Some(Caller::Host(name)) => Identity::Host(name),
            Some(Caller::User(name)) => Identity::User(name),
            // Servers get their certificates in other ways, with the names of their machines. Other callers may have a user
            // token. They all get only the trust.
            _ => {
                principal.check_user().map_err(|denied| Status::permission_denied(denied.to_string()))?;
                return Ok(Response::new(self.follow_trust()));
            }
        };
        let proof = Proof::of(&request);
        let holder = Holder { identity, public_key: request.into_inner().public_key, hosts: Vec::new() };
        let issuance = Issuance::new(self.group.state(), holder, proof, self.environment.agreed_clock());
        let updates = stream::unfold(issuance, |mut issuance| async move {
            let issued = issuance.next().await;
            Some((Ok(to_wire(&issued)), issuance))
        });
        Ok(Response::new(Box::pin(updates.take_until(self.stopping.clone().cancelled_owned()))))
    }

    async fn secure(&self, request: Request<v1::SecureRequest>) -> Result<Response<v1::SecureReply>, Status> {
        let (principal, what) = (Principal::of(&request)?, describe(request.get_ref()));
        principal.refuse_storage_node("manage certificates or join tokens")?;
        let service = self.clone();
        run_to_end(async move {
            let reply = service.at_leading_member(
                request,
                |request| async {
                    // Only the leader hears from the storage nodes.
                    service.leadership().await.ok_or_else(no_leader)?;
                    service.carry_out(request).await
                },
                |leader, request| async move { IdentityClient::new(leader).secure(request).await },
            );
            let refused = |error| v1::SecureReply { error: Some(error), ..Default::default() };
            let reply = reply.await.unwrap_or_else(refused);
            principal.log_command(&what, outcome(reply.error.as_ref()));
            reply
        })
        .await
    }
}
