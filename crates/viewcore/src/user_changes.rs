//! Changes of the cluster's users.
//!
//! Each change begins an epoch, although the view stays the same. Storage nodes get the users before the view of that epoch,
//! and report the epoch that they have reached. So operators can see which nodes know a change.

use crate::cluster_state::ClusterState;
use crate::command::{Done, Outcome, Refusal};
use std::sync::Arc;
use types::access::{Permission, User, UserChange, Users};

impl ClusterState {
    pub(crate) fn change_user(&mut self, change: &UserChange) -> Result<(), Refusal> {
        let mut users = Users::clone(&self.users);
        if users.change(change).map_err(Refusal::Operation)? {
            self.next_epoch(|_, _| {});
            users.set_changed_at(self.epoch());
            self.users = Arc::new(users);
        }
        Ok(())
    }

    pub(crate) fn add_users(&mut self, added: &Users) -> Outcome {
        let new: Vec<&Arc<User>> = added.iter().filter(|user| self.users.get(&user.name).is_none()).collect();
        if !new.is_empty() {
            let all: Vec<User> = self.users.iter().chain(new).map(|user| User::clone(user)).collect();
            if !all.iter().any(|user| user.permissions.allow(Permission::Operate, b"")) {
                return Err(Refusal::Operation("none of these users could manage the cluster".to_owned()));
            }
            self.users = Arc::new(Users::new(self.epoch().next(), all).map_err(Refusal::Operation)?);
            self.next_epoch(|_, _| {});
        }
        Ok(Done::Operated(self.epoch()))
    }

    /// After a loss of changes, storage nodes may have users of a later epoch than the group's. This gives the group's users the
    /// current epoch, so that the nodes accept them. If the group has no users left, the nodes keep theirs, so that the cluster doesn't
    /// become open to all clients by accident.
    pub(crate) fn renew_users(&mut self) {
        let epoch = self.epoch();
        if !self.users.is_open() {
            Arc::make_mut(&mut self.users).set_changed_at(epoch);
        }
    }
}
