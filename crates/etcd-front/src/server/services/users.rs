//! etcd's Auth service: logins, users and roles.

use super::call::{Call, Encoded, Incoming, Method};
use super::service::Service;
use crate::api::*;
use crate::machine::Management;
use crate::refusal::Refusal;
use bytes::Bytes;

impl Service {
    pub(super) async fn authenticate(&self, call: &Call, request: AuthenticateRequest) -> Result<Encoded, Refusal> {
        let AuthenticateRequest { name, password } = request;
        let audit = |why: &Refusal| self.gate.audit(&call.sender, self.known_name(&name), "Authenticate", why);
        self.log_in(call, &name, password).await.inspect_err(audit)
    }

    /// Only the name of a user may be logged. Any other word may be a password that was typed into the wrong field.
    fn known_name<'a>(&self, name: &'a str) -> Option<&'a str> {
        let is_own_user = self.namespace.published().is_ok_and(|at| at.state.accounts.users.get(name).is_some());
        (is_own_user || self.gate.cluster_has_user(name)).then_some(name)
    }

    async fn log_in(&self, call: &Call, name: &str, password: String) -> Result<Encoded, Refusal> {
        let snapshot = self.namespace.current().await?;
        let namespace_id = snapshot.head.id;
        let header = header(snapshot.state.revision);
        let token = self.gate.log_in(&call.sender, name, password, snapshot).await?;
        Ok(self.encode(call, AuthenticateResponse { header, token }, namespace_id).await)
    }

    pub(super) async fn users_and_roles(&self, call: &Call, request: &Incoming) -> Result<Encoded, Refusal> {
        match call.method {
            Method::AuthStatus => {
                self.read(call, false, |draft, _| {
                    Ok(AuthStatusResponse { header: header(draft.state.revision), ..draft.state.accounts.status() })
                })
                .await
            }
            Method::UserGet => {
                let AuthNameRequest { name } = request.decode()?;
                self.read(call, false, move |draft, rights| {
                    let roles = draft.state.accounts.roles_of(&name, rights)?;
                    Ok(AuthRolesResponse { header: header(draft.state.revision), roles })
                })
                .await
            }
            Method::RoleGet => {
                let AuthRoleRequest { role } = request.decode()?;
                self.read(call, false, move |draft, rights| {
                    let perm = draft.state.accounts.permissions_of(&role, rights)?;
                    Ok(AuthPermissionsResponse { header: header(draft.state.revision), perm })
                })
                .await
            }
            Method::UserList => {
                self.read(call, true, |draft, rights| {
                    rights.manage()?;
                    let users = draft.state.accounts.users.keys().cloned().collect();
                    Ok(AuthUsersResponse { header: header(draft.state.revision), users })
                })
                .await
            }
            Method::RoleList => {
                self.read(call, true, |draft, rights| {
                    rights.manage()?;
                    let roles = draft.state.accounts.roles.keys().cloned().collect();
                    Ok(AuthRolesResponse { header: header(draft.state.revision), roles })
                })
                .await
            }
            method => {
                let change = management(method, request, |password| self.gate.hash(password)).await?;
                self.write(call, false, move |draft, rights| {
                    rights.manage()?;
                    draft.manage(&change)
                })
                .await
            }
        }
    }
}

/// Decodes a call that changes users or roles. `hash` is slow, so it runs before the request waits for the writer.
async fn management<F: Future<Output = Result<Bytes, Refusal>>>(
    method: Method,
    request: &Incoming,
    hash: impl FnOnce(String) -> F,
) -> Result<Management, Refusal> {
    Ok(match method {
        Method::AuthEnable => Management::Switch(true),
        Method::AuthDisable => Management::Switch(false),
        Method::UserAdd => {
            let AuthUserAddRequest { name, password, options } = request.decode()?;
            let mut user = User { name, options: Some(options.unwrap_or_default()), ..User::default() };
            if user.has_password() {
                user.password = hash(password).await?;
            }
            Management::AddUser(user)
        }
        Method::UserDelete => Management::DeleteUser(request.decode::<AuthNameRequest>()?.name),
        Method::UserChangePassword => {
            let AuthPasswordRequest { name, password } = request.decode()?;
            // As in etcd, an empty password ends all logins with a password.
            let hashed = if password.is_empty() { Bytes::new() } else { hash(password).await? };
            Management::SetPassword(name, hashed)
        }
        Method::UserGrantRole => Management::GrantRole(request.decode()?),
        Method::UserRevokeRole => Management::RevokeRole(request.decode()?),
        Method::RoleAdd => Management::AddRole(request.decode::<AuthNameRequest>()?.name),
        Method::RoleDelete => Management::DeleteRole(request.decode::<AuthRoleRequest>()?.role),
        Method::RoleGrantPermission => Management::GrantPermission(request.decode()?),
        Method::RoleRevokePermission => Management::RevokePermission(request.decode()?),
        other => unreachable!("{other:?} changes no user or role"),
    })
}
