//! Lines for a viewleader's audit log, from programs that have no disk. They need the permission `operate`.

use crate::error::Error;
use crate::transport::hedged_call::CallFailure;
use crate::transport::leaders::{Leaders, check_error};
use std::net::IpAddr;
use wire::v1;

/// A request that a program has denied to one of its own clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Denial {
    /// The user's name.
    pub who: String,
    /// The client's address.
    pub from: IpAddr,
    /// The request, and why it was denied.
    pub what: String,
}

impl Leaders {
    /// Notes a command that was carried out through the storage nodes, and why it has failed, if it has.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn audit_command(&self, command: &str, failure: Option<&str>) -> Result<(), Error> {
        let (command, failure) = (command.to_owned(), failure.unwrap_or_default().to_owned());
        self.audit(&v1::AuditRequest { command, failure, denials: Vec::new() }).await
    }

    /// Notes denials.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn audit_denials(&self, denials: &[Denial]) -> Result<(), Error> {
        let to_wire = |Denial { who, from, what }| v1::Denial { who, from: from.to_string(), what };
        let denials = denials.iter().cloned().map(to_wire).collect();
        self.audit(&v1::AuditRequest { denials, ..Default::default() }).await
    }

    async fn audit(&self, request: &v1::AuditRequest) -> Result<(), Error> {
        self.ask_viewleaders(|mut client| async move {
            let reply = client.audit(self.request(request.clone())).await;
            check_error(reply.map_err(|status| CallFailure::from(&status))?.into_inner().error)
        })
        .await
    }
}
