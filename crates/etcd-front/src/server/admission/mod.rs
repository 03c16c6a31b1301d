//! Who may do what. [`gate`] makes each decision, from what a [`sender`] has shown.
//!
//! It asks three sources: the namespace's head for credentials, its state for its own users, and the front's copy of the
//! cluster's users.

pub(super) mod cluster_users;
pub(super) mod gate;
pub(super) mod logins;
pub(super) mod sender;
