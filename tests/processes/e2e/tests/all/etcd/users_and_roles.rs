//! etcd's own users and roles inside a namespace.

use super::support::*;
use super::tenants::{create, issue, ports};
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use e2e::dhtctl_commands::run;
use e2e::http_client::ask;
use e2e::other_store::OtherStore;
use etcd_front::api::auth_client::AuthClient;
use etcd_front::api::maintenance_client::MaintenanceClient;
use etcd_front::api::watch_request::RequestUnion;
use etcd_front::api::*;
use futures::TryStreamExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// `USER ROUTE BODY`. Texts in single quotes are sent in base64. A user logs in with the password `pw` before each run of its lines.
const SCRIPT: &str = r#"
- auth/enable {}
- auth/user/add {"name": ""}
- auth/user/add {"name": "root", "password": "pw"}
- auth/user/add {"name": "root", "password": "pw"}
- auth/enable {}
- auth/user/grant {"user": "root", "role": "other"}
- auth/user/grant {"user": "ghost", "role": "root"}
- auth/role/add {"name": ""}
- auth/role/add {"name": "root"}
- auth/user/grant {"user": "root", "role": "root"}
- auth/user/grant {"user": "root", "role": "root"}
- auth/enable {}
- kv/range {"key": 'a'}
- kv/put {"key": 'a'}
- auth/user/list {}
- auth/authenticate {"name": "root", "password": "guess"}
- auth/authenticate {"name": "ghost", "password": "pw"}
root auth/enable {}
root auth/user/delete {"name": "root"}
root auth/role/delete {"role": "root"}
root auth/user/revoke {"name": "root", "role": "root"}
# Kamaji creates a tenant.
root auth/user/get {"name": "kamaji"}
root auth/user/add {"name": "kamaji", "password": "pw", "options": {"no_password": true}}
root auth/role/get {"role": "db"}
root auth/role/add {"name": "db"}
root auth/role/add {"name": "db"}
root auth/role/grant {"name": "db", "perm": {"permType": "READWRITE", "key": '/db/', "range_end": '/db0'}}
root auth/user/grant {"user": "kamaji", "role": "db"}
root auth/role/get {"role": "db"}
root auth/user/get {"name": "kamaji"}
# Key ranges.
root auth/user/add {"name": "ann", "password": "pw"}
root auth/role/add {"name": "app"}
root auth/role/grant {"name": "app", "perm": {"permType": "READ", "key": 'c', "range_end": 'e'}}
root auth/role/grant {"name": "app", "perm": {"permType": "READ", "key": 'a', "range_end": 'c'}}
root auth/role/grant {"name": "app", "perm": {"permType": "READWRITE", "key": 'a', "range_end": 'c'}}
root auth/role/grant {"name": "app", "perm": {"permType": "WRITE", "key": 'w'}}
root auth/role/grant {"name": "none", "perm": {"key": 'w'}}
root auth/role/get {"role": "app"}
root auth/user/grant {"user": "ann", "role": "db"}
root auth/user/grant {"user": "ann", "role": "app"}
root auth/user/list {}
root auth/role/list {}
root lease/grant {"ID": 7, "TTL": 900}
root kv/put {"key": 'secret', "lease": 7}
ann kv/put {"key": 'a', "value": '1', "prev_kv": true}
ann kv/put {"key": 'c'}
ann kv/put {"key": 'w'}
ann kv/put {"key": 'w', "prev_kv": true}
ann kv/put {"key": 'b', "lease": 7}
ann kv/range {"key": 'w'}
ann kv/range {"key": 'a', "range_end": 'e'}
ann kv/range {"key": 'a', "range_end": 'f'}
ann kv/range {"key": 'a', "range_end": "AA=="}
ann kv/deleterange {"key": 'a', "range_end": 'd'}
ann kv/deleterange {"key": 'w', "prev_kv": true}
ann kv/deleterange {"key": 'w'}
ann kv/txn {"compare": [{"key": 'secret'}]}
ann kv/txn {"success": [{"request_put": {"key": '/db/x'}}], "failure": [{"request_range": {"key": 'secret'}}]}
ann kv/txn {"success": [{"request_put": {"key": '/db/x'}}], "failure": [{"request_range": {"key": 'd'}}]}
ann lease/revoke {"ID": 7}
ann lease/grant {"ID": 8, "TTL": 900}
ann kv/put {"key": 'b', "lease": 8}
ann lease/revoke {"ID": 8}
ann auth/user/get {"name": "ann"}
ann auth/user/get {"name": "root"}
ann auth/role/get {"role": "app"}
ann auth/role/get {"role": "root"}
ann auth/user/list {}
ann auth/user/grant {"user": "ann", "role": "root"}
ann auth/user/changepw {"name": "ann", "password": "new"}
ann auth/disable {}
root auth/role/revoke {"role": "app", "key": 'a', "range_end": 'b'}
root auth/role/revoke {"role": "app", "key": 'a', "range_end": 'c'}
root auth/user/revoke {"name": "ann", "role": "none"}
# Kamaji deletes its tenant.
root auth/role/delete {"role": "db"}
root kv/deleterange {"key": '/db/', "range_end": '/db0'}
root auth/user/delete {"name": "kamaji"}
root auth/user/delete {"name": "kamaji"}
root auth/user/get {"name": "ann"}
ann kv/range {"key": 'a'}
ann kv/range {"key": '/db/x'}
ann kv/range {"key": 'd'}
root auth/user/changepw {"name": "ann", "password": "new"}
- auth/authenticate {"name": "ann", "password": "pw"}
root auth/disable {}
- kv/range {"key": 'secret'}
"#;

/// The status, and the body without its header.
async fn post(address: &str, token: Option<&String>, route: &str, body: &str) -> Result<(u16, Value)> {
    let parts = body.split('\'').enumerate();
    let encode = |(place, part): (usize, &str)| {
        if place % 2 == 0 { part.to_owned() } else { format!("{:?}", BASE64_STANDARD.encode(part)) }
    };
    let headers = Vec::from_iter(token.map(|token| ("authorization", token.as_str())));
    let answer =
        ask(address, "POST", &format!("/v3/{route}"), &headers, &parts.map(encode).collect::<String>()).await?;
    let mut body = answer.json()?;
    body.as_object_mut().context("no object")?.remove("header");
    Ok((answer.status, body))
}

async fn log_in(address: &str, name: &str) -> Result<String> {
    let (_, answer) =
        post(address, None, "auth/authenticate", &json!({ "name": name, "password": "pw" }).to_string()).await?;
    Ok(answer["token"].as_str().with_context(|| format!("{name}: {answer}"))?.to_owned())
}

/// Logins and requests go to the servers in turn.
async fn answers(servers: &[&str]) -> Result<Vec<(&'static str, (u16, Value))>> {
    let (mut all, mut tokens, mut servers) = (Vec::new(), BTreeMap::new(), servers.iter().cycle());
    for line in SCRIPT.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [user, route, body] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { anyhow::bail!("{line}") };
        if user != "-" && !tokens.contains_key(user) {
            tokens = BTreeMap::from([(user, log_in(servers.next().context("no server")?, user).await?)]);
        }
        all.push((line, post(servers.next().context("no server")?, tokens.get(user), route, body).await?));
    }
    Ok(all)
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn users_and_roles_get_the_answers_of_etcd() -> Result<()> {
    let (playground, real) = (small_playground(&[])?, OtherStore::etcd()?);
    let ([first, second], at_real) = (fronts(&playground)?, Etcd::at(&real.address)?);
    eventually("etcd serves", async || at_real.get("a").await.is_ok()).await?;
    let (theirs, ours) = (answers(&[&real.address]).await?, answers(&[&first.address, &second.address]).await?);
    let differences: Vec<_> =
        theirs.iter().zip(&ours).filter(|(a, b)| a != b).map(|(a, b)| format!("{a:?}\n{:?}", b.1)).collect();
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

pub(super) async fn enable_with_ann(root: &Etcd) -> Result<AuthClient<tonic::transport::Channel>> {
    let mut auth = AuthClient::new(root.channel.clone());
    auth.role_add(AuthNameRequest { name: "app".into() }).await?;
    let perm =
        Some(Permission { perm_type: permission::Type::Readwrite.into(), key: "a".into(), range_end: "b".into() });
    auth.role_grant_permission(AuthGrantPermissionRequest { name: "app".into(), perm }).await?;
    for (name, role) in [("root", "root"), ("ann", "app")] {
        auth.user_add(AuthUserAddRequest { name: name.into(), password: "pw".into(), options: None }).await?;
        auth.user_grant_role(AuthGrantRoleRequest { user: name.into(), role: role.into() }).await?;
    }
    auth.auth_enable(AuthRequest {}).await?;
    Ok(auth)
}

/// Guards against a watcher that outlives its permission, and against roles that a checkpoint lacks.
#[tokio::test]
#[ignore = "slow"]
async fn a_common_name_is_a_user_and_a_change_counts_at_once() -> Result<()> {
    let playground = small_playground(&[])?;
    let (ports, files) = (ports(&playground)?, create(&playground, "shop", "--keep-revisions 1")?);
    let root = Etcd::of_tenant(&ports[0], &files).await?;
    let mut auth = enable_with_ann(&root).await?;
    for _ in 0..24 {
        root.put("large", vec![0; 1 << 20]).await?;
    }
    let ann = Etcd::of_tenant(&ports[1], &issue(&playground, "shop", "--user ann")?.1).await?;
    let ghost = Etcd::of_tenant(&ports[1], &issue(&playground, "shop", "--user ghost")?.1).await?;
    ensure!(auth.auth_status(AuthRequest {}).await?.into_inner().enabled);
    let (revision, lease) = (ann.put("a", "1").await?, root.put_for("secret", 900).await?);
    let nested = |inner| TxnRequest { success: vec![RequestOp { request: Some(inner) }], ..TxnRequest::default() };
    let hidden = nested(request_op::Request::RequestTxn(nested(request_op::Request::RequestRange(all_keys()))));
    let disarm = AlarmRequest { action: alarm_request::AlarmAction::Deactivate.into(), ..AlarmRequest::default() };
    for refused in [
        ghost.get("a").await.map(drop),
        ann.get("secret").await.map(drop),
        ann.kv().txn(hidden).await.map(drop),
        ann.compact(revision).await.map(drop),
        ann.renew(lease).await.map(drop),
        ann.kv().range_stream(all_keys()).await.map(drop),
        MaintenanceClient::new(ann.channel.clone()).alarm(disarm).await.map(drop),
        MaintenanceClient::new(ghost.channel.clone()).alarm(disarm).await.map(drop),
        ann.leases().lease_time_to_live(LeaseTimeToLiveRequest { id: lease, keys: true }).await.map(drop),
    ] {
        ensure_refused(&refused, "permission denied")?;
    }
    // `etcdctl endpoint health` needs this list.
    let listed = MaintenanceClient::new(ghost.channel.clone()).alarm(AlarmRequest::default()).await?.into_inner();
    ensure!(listed.alarms.is_empty() && listed.header.is_some_and(|header| header.revision == 0));
    let allowed = ann.put_for("a2", 900).await?;
    let renewals = futures::stream::iter([lease, allowed, lease].map(|id| LeaseKeepAliveRequest { id }));
    let answers = ann.leases().lease_keep_alive(renewals).await?.into_inner();
    let ttls: Vec<i64> = answers.map_ok(|answer| answer.ttl).try_collect().await?;
    ensure!(ttls == [0, 900, 0], "a forbidden lease harms another: {ttls:?}");
    let mut watch = ann.watch(watch_all_from(0)).await?;
    ensure!(watch.next().await?.cancel_reason.contains("permission denied"));
    watch.send(RequestUnion::CreateRequest(WatchCreateRequest { key: "a".into(), ..Default::default() }))?;
    ensure!(!watch.next().await?.canceled);
    auth.role_delete(AuthRoleRequest { role: "app".into() }).await?;
    root.put("a", "2").await?;
    let last = watch.next().await?;
    ensure!(last.canceled && last.events.is_empty(), "{last:?}");
    ensure_refused(&ann.put("a", "3").await, "permission denied")
}

#[tokio::test]
#[ignore = "slow"]
async fn a_token_opens_one_namespace_and_a_flood_of_logins_holds_up_no_other() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, other) = (playground.leaders()?, e2e::free_address()?);
    let (own, with_port) = (e2e::free_address()?, format!("shop,bank={}", port_of(&other)));
    let other = format!("{}:{}", own.rsplit_once(':').context("no port")?.0, port_of(&other));
    run(&leaders, "user add anyone --allow read,write,watch,operate", 0)?;
    let front_token =
        String::from_utf8(run(&leaders, "user add front --allow read,write,watch,operate --output raw", 0)?.stdout)?;
    let _front = Front::start(&playground, &own, &with_port, front_token.trim())?;
    let (shop, bank) = (enable_with_ann(&Etcd::at(&own)?).await?, enable_with_ann(&Etcd::at(&other)?).await?);
    let (ann, root) = (log_in(&own, "ann").await?, log_in(&own, "root").await?);
    let status = async |address: &str, token: &String| {
        post(address, Some(token), "kv/range", r#"{"key": 'a'}"#).await.map(|it| it.0)
    };
    ensure!(status(&own, &ann).await? == 200 && status(&other, &root).await? == 401);
    ensure!(status(&own, &ann.replace("YW5u", "cm9vdA")).await? == 401, "the name can be changed");
    let forged = format!("{}.AAAA", ann.rsplit_once('.').context("no seal")?.0);
    ensure!(status(&own, &forged).await? == 401, "the seal is not checked");
    ensure!(status(&own, &front_token.trim().to_owned()).await? == 200, "the cluster's users are locked out");
    post(&own, Some(&root), "auth/user/changepw", r#"{"name": "ann", "password": "pw"}"#).await?;
    ensure!(status(&own, &ann).await? == 401, "it outlives its password");

    let guess = |password: &str| AuthenticateRequest { name: "root".into(), password: password.into() };
    let flood = (0..3000).map(|_| async { shop.clone().authenticate(guess("guess")).await.is_ok() });
    let neighbour = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        bank.clone().authenticate(guess("pw")).await.map(|_| began.elapsed())
    };
    let (guessed, waited) =
        tokio::time::timeout(PATIENCE, async { tokio::join!(futures::future::join_all(flood), neighbour) }).await?;
    ensure!(!guessed.contains(&true) && waited? < Duration::from_secs(4));
    Ok(())
}
