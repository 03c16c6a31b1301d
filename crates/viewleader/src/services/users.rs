//! Lists the cluster's users.

use super::LeadersService;
use tonic::Request;
use wire::v1;

impl LeadersService {
    pub(super) async fn answer_users(&self, request: Request<v1::ListUsersRequest>) -> v1::ListUsersReply {
        let reply = self.at_leader(
            request,
            |v1::ListUsersRequest { with_token_hashes }| async move {
                let mut users = v1::Users::from(self.group.users().borrow().as_ref());
                if !with_token_hashes {
                    users.users.iter_mut().for_each(|user| user.token_hashes.clear());
                }
                Ok(v1::ListUsersReply { error: None, users: Some(users), has_token_hashes: with_token_hashes })
            },
            |mut leader, request| async move { leader.list_users(request).await },
        );
        reply.await.unwrap_or_else(|error| v1::ListUsersReply { error: Some(error), ..Default::default() })
    }
}
