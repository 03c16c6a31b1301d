//! etcd's messages, and clients for its services.

#[allow(clippy::all, reason = "generated")]
mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

pub use etcdserverpb::*;

#[allow(clippy::all, reason = "generated")]
pub mod election {
    tonic::include_proto!("v3electionpb");
}

#[allow(clippy::all, reason = "generated")]
pub mod health {
    tonic::include_proto!("grpc.health.v1");
}

#[allow(clippy::all, reason = "generated")]
pub mod lock {
    tonic::include_proto!("v3lockpb");
}

/// Describes the messages, for the JSON gateway.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// A header that the server has yet to complete.
pub fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

/// The answer to a call.
pub(crate) trait Answer: prost::Message + 'static {
    fn header_mut(&mut self) -> Option<&mut ResponseHeader> {
        None
    }
}

impl Answer for health::HealthCheckResponse {}
/// etcd leaves its header out.
impl Answer for DefragmentResponse {}

/// Only the last chunk has a header.
impl Answer for RangeStreamResponse {
    fn header_mut(&mut self) -> Option<&mut ResponseHeader> {
        self.range_response.as_mut()?.header.as_mut()
    }
}

macro_rules! answers {
    ($($message:ty),*) => {$(
        impl Answer for $message {
            fn header_mut(&mut self) -> Option<&mut ResponseHeader> {
                Some(self.header.get_or_insert_default())
            }
        }
    )*};
}

answers!(RangeResponse, PutResponse, DeleteRangeResponse, TxnResponse, CompactionResponse, WatchResponse);
answers!(LeaseGrantResponse, LeaseRevokeResponse, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, LeaseLeasesResponse);
answers!(MemberListResponse, AlarmResponse, StatusResponse, AuthenticateResponse);
answers!(SnapshotResponse, lock::LockResponse, lock::UnlockResponse);
answers!(election::CampaignResponse, election::ProclaimResponse, election::LeaderResponse, election::ResignResponse);
answers!(AuthResponse, AuthStatusResponse, AuthUsersResponse, AuthRolesResponse, AuthPermissionsResponse);

impl User {
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|own| own == role)
    }

    pub fn has_password(&self) -> bool {
        !self.options.is_some_and(|options| options.no_password)
    }
}

impl KeyValue {
    pub fn is_deletion(&self) -> bool {
        self.version == 0
    }
}
