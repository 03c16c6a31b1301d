//! Clients that must not get in: with revoked credentials, with a revoked token, or with the key of the tenants' authority.

use super::client::{Client, in_time};
use super::session::Session;
use super::stage::{Stage, Tenant, name};
use crate::world::Moment;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use etcd_front::api::*;
use etcd_front::{Credential, Settings};
use futures::StreamExt;
use prost::Message;
use std::convert::Infallible;
use std::time::Duration;
use tls::Holder;
use tokio::time::sleep;
use tonic::{Code, Status};

/// It has users of its own.
const GUARDED: &str = "guarded";
/// In a calm, a front has the cluster's newest users after this time.
const USERS_DELAY_MAX: Duration = Duration::from_secs(12);

async fn get(session: &Session, token: Option<&str>) -> Result<RangeResponse, Status> {
    let request = RangeRequest { key: "/secret".into(), ..RangeRequest::default() };
    in_time(session.call("KV/Range", token, &request).next()).await
}

async fn as_guest(stage: &Stage) -> Result<Session, Status> {
    let guest = Holder { user: "guest".to_owned(), namespace: GUARDED.to_owned(), id: "guest".to_owned() };
    in_time(async { Some(Session::of_tenant(&*stage.front_core(stage.any_front())?, guest).await) }).await
}

/// Its user `root` has no password, and its guest no rights.
pub(super) async fn set_up(stage: &Stage) {
    async fn manage(session: &Session, method: &str, request: impl Message) {
        let _: AuthResponse = in_time(session.call(method, None, &request).next()).await.expect("nothing is wrong yet");
    }
    let guest = Credential { id: "guest".to_owned(), user: "guest".to_owned(), expires_s: u64::MAX };
    stage.namespaces.create(&name(GUARDED), Settings::default()).await.expect("nothing is wrong yet");
    stage.namespaces.admit(&name(GUARDED), &guest).await.expect("nothing is wrong yet");
    let (session, root) = (as_guest(stage).await.expect("nothing is wrong yet"), || "root".to_owned());
    let options = Some(UserAddOptions { no_password: true });
    manage(&session, "Auth/UserAdd", AuthUserAddRequest { name: root(), password: String::new(), options }).await;
    manage(&session, "Auth/RoleAdd", AuthNameRequest { name: root() }).await;
    manage(&session, "Auth/UserGrantRole", AuthGrantRoleRequest { user: root(), role: root() }).await;
    manage(&session, "Auth/AuthEnable", AuthRequest {}).await;
}

/// The guest has stolen the authority's key.
pub(super) async fn keep_forging(stage: &Stage) -> Infallible {
    loop {
        stage.world.wait_up_to(Duration::from_secs(150)).await;
        let losses = stage.past.get().losses;
        let (Ok(authority), Ok(session)) = (stage.namespaces.authority().await, as_guest(stage).await) else {
            continue;
        };
        // The store may have lost the users.
        if !get(&session, None).await.is_err_and(|why| why.message() == "etcdserver: permission denied") {
            continue;
        }
        let text = format!("ns.{}.0", BASE64.encode("root"));
        let token = format!("{text}.{}", BASE64.encode(authority.seal(format!("{GUARDED} {text}").as_bytes())));
        match get(&session, Some(&token)).await {
            Ok(_) if stage.past.get().losses == losses => {
                stage.world.violate("P49: the authority's key forges no login", text);
            }
            Err(why) if why.code() == Code::Unauthenticated => stage.world.count(Moment::ForgeryRefused),
            _ => {}
        }
    }
}

/// The client judges the answers.
pub(super) async fn keep_using_old_credentials(stage: &Stage, tenant: &Tenant) -> Infallible {
    loop {
        stage.world.wait_up_to(Duration::from_secs(20)).await;
        let issued = tenant.credentials.borrow().clone();
        let revoked = issued.into_iter().rfind(|it| !stage.is_valid(&tenant.name, &it.holder.id));
        let Some(credentials) = revoked else { continue };
        if let Ok(client) = Client::at(stage, stage.any_front(), tenant, credentials).await {
            let _judged = client.range("/").await;
        }
    }
}

/// At a namespace's own port, only the present token of the cluster's user may work.
pub(super) async fn keep_using_old_tokens(stage: &Stage) -> Infallible {
    loop {
        let (front, users) = (stage.any_front(), stage.cluster.lock().users().clone());
        sleep(USERS_DELAY_MAX).await;
        let connect = async { Some(Session::at_port(&*stage.front_core(front)?, &name("port")).await) };
        let Ok(session) = in_time(connect).await else { continue };
        let recent: Vec<_> = stage.tokens.borrow().iter().rev().take(3).cloned().collect();
        for token in recent {
            let is_settled = || stage.calm_for(front) > USERS_DELAY_MAX && *stage.cluster.lock().users() == users;
            let (was_settled, outcome) = (is_settled(), get(&session, Some(token.reveal())).await);
            match (outcome.map_err(|why| why.code()), users.with_token(token.hash()).is_some()) {
                _ if !was_settled || !is_settled() => {}
                (Ok(_), false) => stage.world.violate("P49: a revoked token opens nothing", format_args!("at {front}")),
                (Err(Code::Unauthenticated), true) => {
                    stage.world.violate("P49: a valid token works", format_args!("at {front}"));
                }
                (Err(Code::Unauthenticated), false) => stage.world.count(Moment::OldTokenRefused),
                _ => {}
            }
        }
    }
}
