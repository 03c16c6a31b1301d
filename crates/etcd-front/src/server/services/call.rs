//! A call, whether it has come by gRPC or as JSON.

use super::connection::Connection;
use super::pieces::{Divisible, Encoding, PIECE_BYTES, Pieces};
use crate::api::{self, Answer, KeyValue, ResponseHeader};
use crate::blocking;
use crate::machine::checks::REQUEST_BYTES_MAX;
use crate::refusal::Refusal;
use crate::server::admission::sender::Sender;
use crate::server::limits::permits::{Limits, Permit};
use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::http::uri;
use prost::Message;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use std::convert::Infallible;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::Instant;
use types::access::Permission;

/// As in etcd, a message may be somewhat larger than a write.
pub(crate) const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (512 << 10);
/// The limit for requests that need no user, such as a login.
const LOGIN_BYTES_MAX: usize = 4096;
/// Larger messages are converted on another thread.
pub(crate) const LONG_MESSAGE_BYTES: usize = 128 << 10;
/// Some clients of the JSON gateway take each HTTP chunk of a stream for a message, so only longer ones are divided.
const STREAMED_JSON_BYTES_MAX: usize = 4 << 20;
/// Fronts have no Raft terms. Clients only check that the term never falls.
pub(crate) const TERM: u64 = 1;

static SCHEMA: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(api::DESCRIPTORS).expect("the build writes valid descriptors"));

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Method {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    MemberList,
    Alarm,
    Status,
    Snapshot,
    Authenticate,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    UserAdd,
    UserGet,
    UserList,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
    Defragment,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    HealthCheck,
    HealthWatch,
}

pub(crate) const READ: &[Permission] = &[Permission::Read];
/// Writes can return what they replace.
pub(crate) const WRITE: &[Permission] = &[Permission::Read, Permission::Write];
/// A watch can begin in the past.
pub(crate) const WATCH: &[Permission] = &[Permission::Read, Permission::Watch];
/// A caller that waits for a lock watches the key ahead of it.
const QUEUE_UP: &[Permission] = &[Permission::Read, Permission::Write, Permission::Watch];

/// Each method with its gRPC name, its JSON route if it has one, and the permissions that it needs at least. Patroni may
/// list the members before it authenticates. `Alarm` checks its sender itself.
pub(crate) const METHODS: [(Method, &str, &str, &[Permission]); 43] = [
    (Method::Range, "KV/Range", "kv/range", READ),
    (Method::RangeStream, "KV/RangeStream", "", READ),
    (Method::Put, "KV/Put", "kv/put", WRITE),
    (Method::DeleteRange, "KV/DeleteRange", "kv/deleterange", WRITE),
    (Method::Txn, "KV/Txn", "kv/txn", READ),
    (Method::Compact, "KV/Compact", "kv/compaction", WRITE),
    (Method::Watch, "Watch/Watch", "watch", WATCH),
    (Method::LeaseGrant, "Lease/LeaseGrant", "lease/grant", WRITE),
    (Method::LeaseRevoke, "Lease/LeaseRevoke", "lease/revoke", WRITE),
    (Method::LeaseKeepAlive, "Lease/LeaseKeepAlive", "lease/keepalive", WRITE),
    (Method::LeaseTimeToLive, "Lease/LeaseTimeToLive", "lease/timetolive", READ),
    (Method::LeaseLeases, "Lease/LeaseLeases", "lease/leases", READ),
    (Method::MemberList, "Cluster/MemberList", "cluster/member/list", &[]),
    (Method::Alarm, "Maintenance/Alarm", "maintenance/alarm", &[]),
    (Method::Status, "Maintenance/Status", "maintenance/status", READ),
    (Method::Snapshot, "Maintenance/Snapshot", "maintenance/snapshot", READ),
    (Method::Authenticate, "Auth/Authenticate", "auth/authenticate", &[]),
    (Method::AuthEnable, "Auth/AuthEnable", "auth/enable", WRITE),
    (Method::AuthDisable, "Auth/AuthDisable", "auth/disable", WRITE),
    (Method::AuthStatus, "Auth/AuthStatus", "auth/status", READ),
    (Method::UserAdd, "Auth/UserAdd", "auth/user/add", WRITE),
    (Method::UserGet, "Auth/UserGet", "auth/user/get", READ),
    (Method::UserList, "Auth/UserList", "auth/user/list", READ),
    (Method::UserDelete, "Auth/UserDelete", "auth/user/delete", WRITE),
    (Method::UserChangePassword, "Auth/UserChangePassword", "auth/user/changepw", WRITE),
    (Method::UserGrantRole, "Auth/UserGrantRole", "auth/user/grant", WRITE),
    (Method::UserRevokeRole, "Auth/UserRevokeRole", "auth/user/revoke", WRITE),
    (Method::RoleAdd, "Auth/RoleAdd", "auth/role/add", WRITE),
    (Method::RoleGet, "Auth/RoleGet", "auth/role/get", READ),
    (Method::RoleList, "Auth/RoleList", "auth/role/list", READ),
    (Method::RoleDelete, "Auth/RoleDelete", "auth/role/delete", WRITE),
    (Method::RoleGrantPermission, "Auth/RoleGrantPermission", "auth/role/grant", WRITE),
    (Method::RoleRevokePermission, "Auth/RoleRevokePermission", "auth/role/revoke", WRITE),
    (Method::Defragment, "Maintenance/Defragment", "maintenance/defragment", READ),
    (Method::Lock, "Lock/Lock", "lock/lock", QUEUE_UP),
    (Method::Unlock, "Lock/Unlock", "lock/unlock", WRITE),
    (Method::Campaign, "Election/Campaign", "election/campaign", QUEUE_UP),
    (Method::Proclaim, "Election/Proclaim", "election/proclaim", WRITE),
    (Method::Leader, "Election/Leader", "election/leader", READ),
    (Method::Observe, "Election/Observe", "election/observe", WATCH),
    (Method::Resign, "Election/Resign", "election/resign", WRITE),
    (Method::HealthCheck, "Health/Check", "", &[]),
    (Method::HealthWatch, "Health/Watch", "", &[]),
];

impl Method {
    /// `path` is `/PACKAGE.SERVICE/METHOD`.
    pub(crate) fn of_grpc_path(path: &str) -> Option<Method> {
        let (package, name) = path.strip_prefix('/')?.rsplit_once('.')?;
        let (method, ..) = METHODS.iter().find(|(_, known, ..)| *known == name)?;
        (method.package() == package).then_some(*method)
    }

    /// `route` is what follows `/v3/`.
    pub(crate) fn of_json_route(route: &str) -> Option<Method> {
        let (method, ..) = METHODS.iter().find(|(_, _, known, _)| *known == route && !known.is_empty())?;
        Some(*method)
    }

    fn row(self) -> (Method, &'static str, &'static str, &'static [Permission]) {
        METHODS[self as usize]
    }

    pub(crate) fn needs(self) -> &'static [Permission] {
        let (.., needs) = self.row();
        needs
    }

    pub(crate) fn message_bytes_max(self) -> usize {
        if self.needs().is_empty() { LOGIN_BYTES_MAX } else { MESSAGE_BYTES_MAX }
    }

    /// The name of its service, and its own name.
    pub(crate) fn names(self) -> (&'static str, &'static str) {
        let (_, grpc_name, ..) = self.row();
        grpc_name.split_once('/').unwrap_or_default()
    }

    pub(crate) fn package(self) -> &'static str {
        let (service, _) = self.names();
        match service {
            "Lock" => "v3lockpb",
            "Election" => "v3electionpb",
            "Health" => "grpc.health.v1",
            _ => "etcdserverpb",
        }
    }

    /// Whether it has many answers.
    pub(crate) fn is_stream(self) -> bool {
        use Method::*;
        matches!(self, RangeStream | Watch | LeaseKeepAlive | Snapshot | Observe | HealthWatch)
    }

    /// Whether it waits for other clients, so that its duration says nothing about the front.
    pub(crate) fn waits_for_turn(self) -> bool {
        matches!(self, Method::Lock | Method::Campaign)
    }

    pub(crate) fn descriptor(self) -> MethodDescriptor {
        let (service, method) = self.names();
        let service = SCHEMA.get_service_by_name(&format!("{}.{service}", self.package()));
        let service = service.expect("it is in the schema");
        service.methods().find(|known| known.name() == method).expect("it is in the schema")
    }
}

/// A message from the client, in protobuf.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) bytes: Bytes,
    pub(crate) _room: Permit,
}

impl Incoming {
    pub(crate) fn decode<M: Message + Default>(&self) -> Result<M, Refusal> {
        M::decode(self.bytes.clone()).map_err(Refusal::malformed)
    }
}

pub(crate) type Input = BoxStream<'static, Result<Incoming, Refusal>>;
pub(crate) type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

/// An error ends the answers.
pub(crate) type Output = BoxStream<'static, Result<Encoded, Refusal>>;

/// One answer.
pub(crate) enum Encoded {
    Whole(Bytes),
    Divided(BoxStream<'static, Bytes>),
}

impl Encoded {
    pub(crate) fn pieces(self) -> impl Stream<Item = Bytes> {
        match self {
            Encoded::Whole(bytes) => stream::iter([bytes]).left_stream(),
            Encoded::Divided(pieces) => pieces.right_stream(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) sender: Arc<Sender>,
    /// The address that the client has used, from its host header.
    pub(crate) host: Option<uri::Authority>,
    /// The client wants to be refused, and its stream to end, if the front is cut off from the store.
    pub(crate) requires_leader: bool,
    /// When the call arrived, and how long its client waits.
    pub(crate) timeout: Option<(Instant, Duration)>,
    pub(crate) connection: Arc<Connection>,
    encoding: Encoding,
}

impl Call {
    pub(crate) fn new(method: Method, encoding: Encoding, token: Option<&str>, connection: Arc<Connection>) -> Call {
        let sender = Arc::new(connection.sender.with_token(token));
        Call { method, sender, host: None, requires_leader: false, timeout: None, connection, encoding }
    }

    /// Where this client reaches the front.
    pub(crate) fn address(&self) -> String {
        match &self.host {
            Some(host) => host.to_string(),
            None => self.connection.address.to_string(),
        }
    }

    /// Clients see the ID of the namespace as `cluster_id`. Also returns the answer's length in protobuf.
    pub(crate) async fn encode(
        &self,
        mut answer: impl Answer + Divisible,
        cluster_id: u64,
        limits: &Limits,
    ) -> (Encoded, usize) {
        if let Some(header) = answer.header_mut() {
            let member_id = self.connection.members.own_id();
            *header = ResponseHeader { cluster_id, member_id, revision: header.revision, raft_term: TERM };
        }
        let length = answer.encoded_len();
        let encoding = self.encoding.clone();
        let (bytes, whole_bytes_max) = match encoding {
            Encoding::Grpc => (length, PIECE_BYTES),
            Encoding::Json { is_stream: false, .. } => (2 * length, 2 * PIECE_BYTES),
            Encoding::Json { is_stream: true, .. } => (2 * length, STREAMED_JSON_BYTES_MAX),
        };
        if bytes <= whole_bytes_max {
            let unsent = self.connection.track(bytes, limits.answer(bytes).await);
            let encode = move || unsent.whole(Pieces::whole(answer, length, &encoding));
            return (Encoded::Whole(blocking::run_if(length > LONG_MESSAGE_BYTES, encode).await), length);
        }
        let room = limits.answer(answer.count() * size_of::<KeyValue>() + 2 * PIECE_BYTES).await;
        let unsent = self.connection.track(bytes, room);
        let pieces = Pieces::new(answer, length, &encoding).map(move |piece| unsent.piece(piece));
        // A client that reads quickly must not keep the thread.
        let pieces = stream::iter(pieces).then(|piece| async move {
            tokio::task::yield_now().await;
            piece
        });
        (Encoded::Divided(pieces.boxed()), length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_method_has_its_row_and_its_descriptor() {
        for (method, ..) in METHODS {
            let descriptor = method.descriptor();
            assert!(format!("{method:?}").ends_with(descriptor.name()), "{method:?}");
            assert_eq!(method.is_stream(), descriptor.is_server_streaming(), "{method:?}");
            let path = format!("/{}/{}", descriptor.parent_service().full_name(), descriptor.name());
            assert_eq!(Method::of_grpc_path(&path), Some(method));
        }
        assert_eq!(SCHEMA.services().map(|service| service.methods().len()).sum::<usize>(), METHODS.len());
    }
}
