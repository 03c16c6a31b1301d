//! Whom a request comes from, as far as permissions are concerned.

use super::action::{Action, Denied, may};
use super::token::Token;
use super::users::{ANYONE, User, Users};
use crate::caller::Caller;
use std::sync::Arc;

/// The sender of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Identity {
    /// May do everything, because the cluster has no users, or because this is one of its machines.
    Unlimited,
    /// A user, or [`ANYONE`].
    User(Arc<User>),
    /// May do nothing.
    Unknown(Denied),
}

impl Identity {
    /// Finds out whom a connection and a token belong to. A machine that presents a user's token acts only as that user.
    pub fn of(users: &Users, connection: &Caller, token: Option<&Token>) -> Identity {
        if users.is_open() {
            return match connection {
                Caller::Anonymous | Caller::Host(_) => Identity::Unknown(Denied::Anonymous),
                _ => Identity::Unlimited,
            };
        }
        let (user, otherwise) = match (token, connection) {
            (Some(token), _) => (users.with_token(token.hash()), Denied::UnknownToken),
            (None, Caller::Node(_) | Caller::Viewleader(_)) => return Identity::Unlimited,
            (None, Caller::User(name)) => (users.get(name), Denied::UnknownUser(name.clone())),
            (None, Caller::Unsecured | Caller::Anonymous | Caller::Host(_)) => (users.get(ANYONE), Denied::Anonymous),
        };
        user.map_or(Identity::Unknown(otherwise), |user| Identity::User(user.clone()))
    }

    /// Whether the sender may do this.
    ///
    /// # Errors
    /// [`Denied`]: one line for the sender.
    pub fn may(&self, action: &Action<'_>) -> Result<(), Denied> {
        match self {
            Identity::Unlimited => Ok(()),
            Identity::User(user) => may(user, action),
            Identity::Unknown(why) => Err(why.clone()),
        }
    }

    /// Who owns what the sender creates; `None` if that is nobody in particular.
    pub fn owner(&self) -> Option<&str> {
        match self {
            Identity::User(user) if user.name != ANYONE => Some(&user.name),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::UserChange;
    use crate::ids::NodeId;

    /// Guards against anonymous access that goes on after the first user was added, and against tokens that nobody has.
    #[test]
    fn the_first_user_closes_the_cluster() {
        let mut users = Users::default();
        let (token, other) = (Token::from_random([1; 24]), Token::from_random([2; 24]));
        let of = |users: &Users, connection, token| Identity::of(users, &connection, token);
        assert_eq!(of(&users, Caller::Unsecured, None), Identity::Unlimited);
        assert_eq!(of(&users, Caller::Anonymous, None), Identity::Unknown(Denied::Anonymous));
        let permissions = "operate".parse().unwrap();
        users.change(&UserChange::Add { name: "ann".into(), permissions, token: Some(token.hash()) }).unwrap();
        let ann = Identity::User(users.get("ann").unwrap().clone());
        for connection in [Caller::Unsecured, Caller::Anonymous, Caller::Node(NodeId(1)), Caller::User("bob".into())] {
            assert_eq!(of(&users, connection.clone(), Some(&token)), ann, "{connection}");
            assert_eq!(of(&users, connection, Some(&other)), Identity::Unknown(Denied::UnknownToken));
        }
        assert_eq!(of(&users, Caller::User("ann".into()), None), ann);
        assert_eq!(of(&users, Caller::User("bob".into()), None), Identity::Unknown(Denied::UnknownUser("bob".into())));
        assert_eq!(of(&users, Caller::Unsecured, None), Identity::Unknown(Denied::Anonymous));
        assert_eq!(of(&users, Caller::Node(NodeId(1)), None), Identity::Unlimited);
        let anyone = UserChange::Add { name: ANYONE.into(), permissions: "read:public/".parse().unwrap(), token: None };
        users.change(&anyone).unwrap();
        let public = of(&users, Caller::Anonymous, None);
        assert_eq!((public.may(&Action::Read(b"public/x")), public.owner()), (Ok(()), None));
        assert!(public.may(&Action::Read(b"x")).is_err());
    }
}
