//! Turns the calls of etcd's Auth service that change users and roles into what the machine decides on.

use super::call::{Incoming, Method};
use crate::api::*;
use crate::machine::Management;
use crate::refusal::Refusal;
use bytes::Bytes;

/// `hash` is slow, so it runs before the request waits for the writer.
pub(crate) async fn management<F: Future<Output = Result<Bytes, Refusal>>>(
    method: Method,
    request: &Incoming,
    hash: impl FnOnce(String) -> F,
) -> Result<Management, Refusal> {
    Ok(match method {
        Method::AuthEnable => Management::Switch(true),
        Method::AuthDisable => Management::Switch(false),
        Method::UserAdd => {
            let AuthUserAddRequest { name, password, options } = request.decode()?;
            let user = User { name, options: Some(options.unwrap_or_default()), ..User::default() };
            Management::AddUser(if user.has_password() {
                User { password: hash(password).await?, ..user }
            } else {
                user
            })
        }
        Method::UserDelete => Management::DeleteUser(request.decode::<AuthNameRequest>()?.name),
        Method::UserChangePassword => {
            let AuthPasswordRequest { name, password } = request.decode()?;
            // As in etcd, an empty one ends all logins with a password.
            Management::SetPassword(name, if password.is_empty() { Bytes::new() } else { hash(password).await? })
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
