//! The HTTP front of a storage node: keys as JSON, for scripts and people with curl. Requests go through the node's dispatcher.
//!
//! | request | what it does |
//! | --- | --- |
//! | `PUT /kvs/keys/{key}` | writes a key; [`input::PutBody`], [`conditions`] |
//! | `GET /kvs/keys/{key}` | reads it |
//! | `DELETE /kvs/keys/{key}` | deletes it; [`input::DeleteBody`], [`conditions`] |
//! | `GET /kvs/keys?prefix=&limit=&cursor=` | lists keys; [`key_listing`] |
//! | `GET /kvs/list?prefix=` | lists keys and values at one instant; [`lists`] |
//! | `GET /kvs/count?prefix=`, `DELETE /kvs/keys?prefix=` | counts or deletes keys; [`prefixes`] |
//! | `GET`, `PUT`, `DELETE /kvs/ttl/{key}` | shows, sets or removes a TTL; [`ttls`] |
//! | `POST /kvs/transactions` | changes several keys together; [`transactions`] |
//! | `GET /kvs/watch?prefix=` | streams changes; [`watch`] |
//! | `POST /kvs/leases`, `GET`, `PUT`, `DELETE /kvs/leases/{id}` | grants, shows, renews or revokes a lease; [`coordination`] |
//! | `GET`, `PUT`, `DELETE /kvs/locks/{name}`, `GET /kvs/watch?lock=` | shows, takes, releases or observes a lock |
//! | `GET /kvs/key-count` | counts the keys of the partitions that this node holds |
//! | `GET /kvs/shards`, `/kvs/shards/{id}` | lists partitions, describes one |
//! | `PUT /kvs/view-change` | chooses the members of the cluster; [`view_change`] |
//! | `GET /openapi.json` | describes all of this for programs |
//!
//! A write that is one transaction can be repeated safely ([`idempotency`]).
//!
//! In a cluster with users, requests need a token ([`principals`]). Their permissions are checked where those of gRPC are.
//!
//! "Shard" means a partition here. Scripts rely on the answers' words and field names: they stay as they are. Input that
//! would be ignored is refused, because it may have been meant to protect something, like a fence.
//!
//! docs/build/http.md is the page for users. A test compares `openapi.json` with what nodes answer: `cargo test -p e2e http_api`.

mod answer;
mod conditions;
mod coordination;
mod gateway;
mod idempotency;
mod input;
mod key_listing;
mod keys;
mod lists;
mod memory;
mod prefixes;
mod principals;
mod shards;
mod transactions;
mod ttls;
mod turns;
mod view_change;
mod watch;

use axum::Router;
use axum::http::header;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{get, post, put};
use coordination::{leases, locks};
use daemon::gate::Gate;
use dispatcher::Dispatcher;
use gateway::Gateway;
use std::sync::Arc;

/// The routes, for the HTTP port that the node serves.
pub fn router(dispatcher: Arc<Dispatcher>, gate: Gate) -> Router {
    let watches = Arc::new(watch::Watches::new(dispatcher.cluster.clone()));
    let gateway = Arc::new(Gateway::new(dispatcher));
    let description = ([(header::CONTENT_TYPE, "application/json")], include_str!("openapi.json"));
    let no_transaction = || from_fn(idempotency::refuse);
    Router::new()
        .route("/kvs/ttl/{*key}", get(ttls::serve).put(ttls::serve).delete(ttls::serve))
        .route("/kvs/keys/{*key}", get(keys::read).put(keys::write).delete(keys::delete))
        .route("/kvs/key-count", get(shards::key_count))
        .route("/kvs/shards", get(shards::list))
        .route("/kvs/shards/{id}", get(shards::describe))
        .route("/kvs/transactions", post(transactions::execute))
        .route("/kvs/view-change", put(view_change::change).route_layer(no_transaction()))
        .route("/kvs/leases", post(leases::grant).route_layer(no_transaction()))
        .route(
            "/kvs/leases/{id}",
            get(leases::serve).put(leases::serve).delete(leases::serve).route_layer(no_transaction()),
        )
        .route("/openapi.json", get(move || async move { description }))
        .layer(from_fn(gateway::refuse_query))
        .route("/kvs/keys", get(key_listing::list).delete(prefixes::delete).route_layer(no_transaction()))
        .route(
            "/kvs/locks/{*name}",
            get(locks::show).put(locks::take).delete(locks::release).route_layer(no_transaction()),
        )
        .route("/kvs/list", get(lists::list))
        .route("/kvs/count", get(prefixes::count))
        .route("/kvs/watch", get(watch::watch).layer(axum::Extension(watches)))
        .layer(from_fn(gateway::refuse_binary_query))
        .layer(from_fn(gateway::refuse_body_of_get))
        .layer(axum::extract::DefaultBodyLimit::max(memory::BODY_BYTES_MAX))
        .layer(from_fn(memory::bound))
        .layer(from_fn(answer::explain_refusals))
        .layer(from_fn_with_state(gate, principals::identify))
        .with_state(gateway)
}
