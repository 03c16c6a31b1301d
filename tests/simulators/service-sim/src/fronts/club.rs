//! A namespace with users of its own, whose roles and passwords change. Each user has a role with the same name.

use super::client::{end_of, in_time};
use super::session::Session;
use super::stage::{Stage, name};
use crate::world::Moment;
use etcd_front::api::*;
use etcd_front::{Credential, Name, Settings};
use futures::StreamExt;
use prost::Message;
use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;
use tls::Holder;
use tokio::time::sleep;
use tonic::{Code, Status};

const NAMESPACE: &str = "club";
const ROOT: &str = "root";
/// They may use the keys under `l/`.
pub(super) const MEMBERS: [&str; 4] = ["ann", "bob", "cy", "di"];
/// It may always use `keeper/`, and `l/` only at times.
const KEEPER: &str = "keeper";
const PASSWORD: &str = "secret";
pub(super) const PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Club<'a> {
    pub(super) stage: &'a Stage,
    pub(super) name: Name,
    /// In some runs, the first member logs in. Passwords take real time.
    has_password: bool,
    token: RefCell<Option<String>>,
}

impl<'a> Club<'a> {
    pub(super) async fn found(stage: &'a Stage) -> Club<'a> {
        let club = Club { stage, name: name(NAMESPACE), has_password: stage.world.chance(150), token: None.into() };
        stage.namespaces.create(&club.name, Settings::default()).await.expect("nothing is wrong yet");
        for user in [ROOT, KEEPER].into_iter().chain(MEMBERS).map(str::to_owned) {
            let credential = Credential { id: user.clone(), user: user.clone(), expires_s: u64::MAX };
            stage.namespaces.admit(&club.name, &credential).await.expect("nothing is wrong yet");
            let options = Some(UserAddOptions { no_password: !club.logs_in(&user) });
            let request = AuthUserAddRequest { name: user.clone(), password: PASSWORD.to_owned(), options };
            club.as_root("Auth/UserAdd", request).await;
            club.as_root("Auth/RoleAdd", AuthNameRequest { name: user.clone() }).await;
            club.allow(&user, "l/").await;
            club.as_root("Auth/UserGrantRole", AuthGrantRoleRequest { user: user.clone(), role: user }).await;
        }
        club.allow(KEEPER, "keeper/").await;
        club.as_root("Auth/AuthEnable", AuthRequest {}).await;
        club
    }

    fn logs_in(&self, user: &str) -> bool {
        self.has_password && user == MEMBERS[0]
    }

    /// Also returns the token for its calls.
    pub(super) async fn connect(&self, user: &str, front: usize) -> Result<(Session, Option<String>), Status> {
        let holder = Holder { user: user.to_owned(), namespace: NAMESPACE.to_owned(), id: user.to_owned() };
        let session =
            in_time(async { Some(Session::of_tenant(&*self.stage.front_core(front)?, holder).await) }).await?;
        if self.logs_in(user) && self.token.borrow().is_none() {
            let request = AuthenticateRequest { name: user.to_owned(), password: PASSWORD.to_owned() };
            let login: AuthenticateResponse = in_time(session.call("Auth/Authenticate", None, &request).next()).await?;
            self.token.replace(Some(login.token));
        }
        Ok((session, self.token.borrow().clone().filter(|_| self.logs_in(user))))
    }

    pub(super) fn note_refusal(&self, why: &Status) {
        if why.code() == Code::Unauthenticated {
            self.token.take();
        }
    }

    /// Repeats the call until it is done, now or before.
    pub(super) async fn as_root(&self, method: &str, request: impl Message) {
        loop {
            let call = async {
                let (session, _) = self.connect(ROOT, self.stage.any_front()).await?;
                in_time(session.call::<AuthResponse>(method, None, &request).next()).await
            };
            match call.await.map_err(|why| why.code()) {
                Ok(_) | Err(Code::FailedPrecondition | Code::NotFound) => return,
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    /// It doesn't end by itself.
    pub(super) async fn new_lease(&self) -> i64 {
        let id = 1 + self.stage.serial().cast_signed();
        self.as_root("Lease/LeaseGrant", LeaseGrantRequest { id, ttl: 100_000 }).await;
        id
    }

    async fn allow(&self, role: &str, prefix: &str) {
        let perm_type = permission::Type::Readwrite.into();
        let perm =
            Permission { perm_type, key: prefix.to_owned().into(), range_end: end_of(&prefix.replace('/', "0")) };
        let request = AuthGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) };
        self.as_root("Auth/RoleGrantPermission", request).await;
    }

    pub(super) async fn keep_changing_rights(&self) -> Infallible {
        let world = &self.stage.world;
        loop {
            world.wait_up_to(Duration::from_secs(8)).await;
            let user = world.pick(MEMBERS.into_iter().chain([KEEPER])).unwrap_or(KEEPER);
            world.trace(format_args!("{user} loses its rights"));
            if self.logs_in(user) && world.chance(700) {
                let request = AuthPasswordRequest { name: user.to_owned(), password: PASSWORD.to_owned() };
                self.as_root("Auth/UserChangePassword", request).await;
                continue;
            }
            let request =
                AuthRevokePermissionRequest { role: user.to_owned(), key: "l/".into(), range_end: end_of("l0") };
            self.as_root("Auth/RoleRevokePermission", request).await;
            world.wait_up_to(Duration::from_secs(4)).await;
            self.allow(user, "l/").await;
        }
    }

    /// P50 (leases): renews three leases on one stream. One of them is forbidden at times.
    pub(super) async fn keep_renewing(&self) -> Infallible {
        let world = &self.stage.world;
        let mut requests = Vec::new();
        for key in ["l0", "keeper/1", "keeper/2"] {
            let id = self.new_lease().await;
            self.as_root("KV/Put", PutRequest { key: key.into(), lease: id, ..PutRequest::default() }).await;
            requests.push(LeaseKeepAliveRequest { id });
        }
        let forbidden = requests[0].id;
        loop {
            world.wait_up_to(Duration::from_secs(4)).await;
            requests.rotate_left(1);
            let Ok((session, _)) = self.connect(KEEPER, self.stage.any_front()).await else { continue };
            let mut answers = session.stream::<LeaseKeepAliveResponse>("Lease/LeaseKeepAlive", None, &requests);
            for _ in &requests {
                match in_time(answers.next()).await {
                    Ok(answer) if answer.ttl > 0 => {}
                    Ok(answer) if answer.id == forbidden => world.count(Moment::RenewedBesideForbiddenLease),
                    Err(why) if why.code() != Code::PermissionDenied => break,
                    outcome => world.violate("P50: a forbidden lease ends no other", format_args!("{outcome:?}")),
                }
            }
        }
    }
}
