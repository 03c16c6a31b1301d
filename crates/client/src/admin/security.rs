//! Operators' calls about join tokens, certificates and the cluster's authority.

use crate::admin::orders::refused_after_lost_answer;
use crate::error::Error;
use crate::transport::leaders::Leaders;
use std::time::Duration;
use tls::{Identity, PrivateKey};
use tonic::{Code, Status};
use types::ErrorCode;
use wire::connection::{endpoint, root_cause, status_text};
use wire::convert::required;
use wire::credentials::from_wire;
use wire::v1;
use wire::v1::identity_client::IdentityClient;
use wire::v1::secure_request::Order;

/// How long one viewleader may take.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// A step that changes whom the cluster trusts. Repeating one is harmless. The viewleaders refuse a step until all servers have
/// carried out the one before, and clients have had the time to do so.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SecurityStep {
    /// The end of moving a running cluster to TLS: connections without encryption are refused.
    RequireEncryption,
    /// The first step to replace the authority: everybody trusts a new one, too.
    AddAuthority,
    /// Everybody gets a certificate from the new authority.
    UseNewAuthority,
    /// Nobody trusts the old authority any more.
    DropOldAuthority,
}

impl SecurityStep {
    /// The steps that replace the authority, in their order.
    pub const NEW_AUTHORITY: [SecurityStep; 3] =
        [SecurityStep::AddAuthority, SecurityStep::UseNewAuthority, SecurityStep::DropOldAuthority];
}

impl Leaders {
    /// Creates a token with which as many hosts as `uses` may join the cluster within `ttl`.
    ///
    /// # Errors
    /// [`Error::NotDone`]; [`Error::CoordinationUnknown`].
    pub async fn create_join_token(&self, ttl: Duration, uses: u32) -> Result<String, Error> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        Ok(self.secure(Order::CreateToken(v1::CreateToken { ttl_ms, uses })).await?.token)
    }

    /// Refuses all present certificates of somebody, also on open connections.
    ///
    /// # Errors
    /// [`Error::NotDone`]; [`Error::CoordinationUnknown`].
    pub async fn revoke(&self, identity: &Identity) -> Result<(), Error> {
        self.secure(Order::Revoke(identity.to_string())).await.map(drop)
    }

    /// Takes a step, and gets the new credentials for this client: see [`Leaders::connector`].
    ///
    /// # Errors
    /// [`Error::NotDone`], with [`ErrorCode::Unavailable`] if the step has to wait; [`Error::CoordinationUnknown`].
    pub async fn take_security_step(&self, step: SecurityStep) -> Result<(), Error> {
        let step = match step {
            SecurityStep::RequireEncryption => v1::SecurityStep::RequireEncryption,
            SecurityStep::AddAuthority => v1::SecurityStep::AddAuthority,
            SecurityStep::UseNewAuthority => v1::SecurityStep::UseNewAuthority,
            SecurityStep::DropOldAuthority => v1::SecurityStep::DropOldAuthority,
        };
        let generation = self.secure(Order::Step(step.into())).await?.generation;
        match self.connector().credentials.are_installed() {
            true => self.renew_until(generation).await.map_err(|why| Error::CoordinationUnknown {
                message: format!("the step was taken, but this client got no new credentials: {why}"),
            }),
            // It is encrypted only for others.
            false => Ok(()),
        }
    }

    /// Begins to move a running cluster to TLS. From then on, this client has the credentials of the user `admin`: see
    /// [`Leaders::connector`].
    ///
    /// # Errors
    /// [`Error::NotDone`], also if the cluster is encrypted already; [`Error::CoordinationUnknown`].
    pub async fn begin_encryption(&self) -> Result<(), Error> {
        let failed = |message: String| Error::NotDone { code: ErrorCode::Internal, message };
        let key = PrivateKey::generate().map_err(|error| failed(error.to_string()))?;
        let request = v1::FollowRequest { public_key: key.public_key().to_vec().into() };
        let reply = self.secure(Order::Begin(request)).await?;
        let credentials = required(reply.credentials, "the certificate").and_then(from_wire);
        let (trust, chain) = credentials.map_err(|error| failed(error.to_string()))?;
        self.connector().credentials.install(trust, key, chain).map_err(|error| failed(error.to_string()))
    }

    /// Gets a new certificate for this client, and the present trust: see [`Leaders::connector`].
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn renew_credentials(&self) -> Result<(), Error> {
        self.renew_until(0).await.map_err(|message| Error::NotDone { code: ErrorCode::Unavailable, message })
    }

    async fn renew_until(&self, generation: u64) -> Result<(), String> {
        self.reach().await;
        wire::credentials::renew(&self.relaying_connector(), self.sender(), &self.viewleaders(), generation).await
    }

    /// The first viewleader that answers decides.
    async fn secure(&self, order: Order) -> Result<v1::SecureReply, Error> {
        self.reach().await;
        self.identify().await?;
        let (mut message, mut may_be_done) = (String::new(), false);
        for address in self.viewleaders() {
            let request = v1::SecureRequest { order: Some(order.clone()) };
            let was_sent_before = may_be_done;
            match tokio::time::timeout(ANSWER_MAX, self.ask_to_secure(&address, request, &mut may_be_done)).await {
                Ok(Ok(v1::SecureReply { error: Some(error), .. })) => {
                    return Err(match ErrorCode::from_number(error.code) {
                        // A viewleader also says so if the leader was lost after it had received the order.
                        ErrorCode::Unknown | ErrorCode::NoLeader | ErrorCode::ShuttingDown => {
                            Error::CoordinationUnknown { message: error.message }
                        }
                        _ if was_sent_before => refused_after_lost_answer(&error.message),
                        code => Error::NotDone { code, message: error.message },
                    });
                }
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(why)) => message = format!("{address}: {why}"),
                Err(_) => message = format!("{address} does not answer"),
            }
        }
        match may_be_done {
            true => Err(Error::CoordinationUnknown { message }),
            false => Err(Error::NotDone { code: ErrorCode::Unavailable, message }),
        }
    }

    /// Sets `may_be_done` once the order is sent, unless the server turns the call away.
    async fn ask_to_secure(
        &self,
        address: &str,
        request: v1::SecureRequest,
        may_be_done: &mut bool,
    ) -> Result<v1::SecureReply, String> {
        let channel =
            self.relaying_connector().connect(&endpoint(address)?).await.map_err(|error| root_cause(&error))?;
        let before = std::mem::replace(may_be_done, true);
        let reply = IdentityClient::new(channel).secure(self.request(request)).await;
        if let Err(Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented) =
            reply.as_ref().map_err(Status::code)
        {
            *may_be_done = before;
        }
        Ok(reply.map_err(|status| status_text(&status))?.into_inner())
    }
}
