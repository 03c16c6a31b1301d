//! [`Gate`] and [`Principal`].

use super::headers;
use crate::network::connections::ConnectionHandle;
use crate::observation::audit::AuditLog;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tonic::codegen::http::{Extensions, HeaderMap};
use tonic::{Request, Status};
use types::access::{ANYONE, Action, Denied, Identity, Needs, Sender, Token, Users};
use types::{Caller, ClusterId};

/// What all principals of a server have in common. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Gate {
    users: watch::Receiver<Arc<Users>>,
    needs: fn(&str) -> Option<Needs>,
    audit: AuditLog,
    cluster: Arc<OnceLock<ClusterId>>,
}

/// Who sends the requests of a connection or a stream.
#[derive(Clone, Debug)]
pub struct Principal {
    /// Tells when the users have changed, so that `identity` has to be looked up again.
    users: watch::Receiver<Arc<Users>>,
    connection: Caller,
    /// The connection has a storage node's certificate. This stays true when the node acts for a user.
    is_through_node: bool,
    token: Option<Token>,
    from: Option<IpAddr>,
    identity: Identity,
    /// P87 (no check hides a change): `identity` has changed, and [`Principal::changed`] has not said so yet. Only that call
    /// clears it.
    has_news: bool,
    audit: AuditLog,
}

impl Gate {
    /// `needs` tells what the call with a path needs, or `None` if there is no such call.
    pub fn new(users: watch::Receiver<Arc<Users>>, needs: fn(&str) -> Option<Needs>, audit: AuditLog) -> Gate {
        Gate { users, needs, audit, cluster: Arc::default() }
    }

    /// P39 (an address is no identity): from now on, calls for other clusters are refused.
    pub fn belongs_to(&self, cluster: ClusterId) {
        if cluster != ClusterId::NONE {
            self.cluster.get_or_init(|| cluster);
        }
    }

    /// [`ClusterId::NONE`] until the server knows its cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster.get().copied().unwrap_or(ClusterId::NONE)
    }

    pub(super) fn check_cluster(&self, headers: &HeaderMap) -> Result<(), Status> {
        self.cluster.get().map_or(Ok(()), |own| wire::foreign_servers::check(headers, *own))
    }

    /// Where this gate reports denials.
    pub fn audit(&self) -> AuditLog {
        self.audit.clone()
    }

    /// The sender of a request with these extensions and headers.
    ///
    /// # Errors
    /// [`Denied`] if the headers contradict the connection.
    pub fn principal(&self, extensions: &Extensions, headers: &HeaderMap) -> Result<Principal, Denied> {
        let connection = extensions.get::<ConnectionHandle>();
        let principal = match connection {
            Some(connection) => self.principal_on(connection),
            // Tests serve connections of other kinds, too.
            None => self.begin(extensions.get::<Caller>().cloned().unwrap_or(Caller::Unsecured), None),
        };
        match headers::sender(headers) {
            Ok(Sender::Unnamed) => Ok(principal),
            Ok(sender) => principal.acting_for(sender).inspect(|user| {
                if let Some(connection) = connection {
                    user.vouch_for(connection);
                }
            }),
            // An open cluster takes no notice of tokens, so a wrong one does no harm there.
            Err(_) if principal.identity == Identity::Unlimited => Ok(principal),
            Err(denied) => Err(principal.denied(denied)),
        }
    }

    /// The sender of requests that have no headers.
    pub fn principal_on(&self, connection: &ConnectionHandle) -> Principal {
        let principal = self.begin(connection.peer().caller(), connection.address());
        principal.vouch_for(connection);
        principal
    }

    fn begin(&self, connection: Caller, from: Option<IpAddr>) -> Principal {
        let mut principal = Principal {
            users: self.users.clone(),
            is_through_node: matches!(connection, Caller::Node(_)),
            connection,
            token: None,
            from,
            identity: Identity::Unlimited,
            has_news: false,
            audit: self.audit.clone(),
        };
        principal.look_up();
        Principal { has_news: false, ..principal }
    }

    /// Checks whether the principal may make the call with this path, and returns what the call needs.
    pub(super) fn admit(&self, path: &str, principal: &mut Principal) -> Result<Needs, Status> {
        let needs = (self.needs)(path).ok_or_else(|| Status::unimplemented(format!("there is no call {path}")))?;
        principal.check_call(needs).map(|()| needs)
    }
}

impl Principal {
    /// The sender of a call that has passed [`Guarded`](super::Guarded).
    ///
    /// # Errors
    /// Without one, the call is refused, because the gate has not checked it.
    pub fn of<T>(request: &Request<T>) -> Result<Principal, Status> {
        let principal = request.extensions().get::<Principal>().cloned();
        principal.ok_or_else(|| Status::internal("a call has passed no gate; please report this as a bug"))
    }

    /// Checks whether the principal has what a call needs.
    pub(super) fn check_call(&mut self, needs: Needs) -> Result<(), Status> {
        let denied = |denied: Denied| Status::permission_denied(denied.to_string());
        match needs {
            Needs::Permissions => Ok(()),
            Needs::User => self.check_user().map_err(denied),
            Needs::Operate => self.check(&Action::Operate).map_err(denied),
            machines @ (Needs::Node | Needs::NewNode | Needs::Viewleader | Needs::NewViewleader) => {
                let is_allowed = self.token.is_none()
                    && match &self.connection {
                        Caller::Unsecured => true,
                        Caller::Node(_) => matches!(machines, Needs::Node | Needs::NewNode),
                        Caller::Viewleader(_) => matches!(machines, Needs::Viewleader | Needs::NewViewleader),
                        Caller::Host(_) => matches!(machines, Needs::NewNode | Needs::NewViewleader),
                        Caller::User(_) | Caller::Anonymous => false,
                    };
                let who = match machines {
                    Needs::Node | Needs::NewNode => "storage nodes",
                    _ => "viewleaders",
                };
                if is_allowed { Ok(()) } else { Err(denied(self.denied(Denied::NotAMachine(who)))) }
            }
        }
    }

    /// Checks whether the principal may do this. While the cluster has no users, that costs a comparison.
    ///
    /// # Errors
    /// [`Denied`]: one line for the sender. It is also in the audit log.
    pub fn check(&mut self, action: &Action<'_>) -> Result<(), Denied> {
        self.follow_changes();
        self.identity.may(action).map_err(|denied| self.denied(denied))
    }

    /// As [`Principal::check`]. After the users have changed, it is slow until you call [`Principal::follow_changes`].
    ///
    /// # Errors
    /// As [`Principal::check`].
    pub fn check_shared(&self, action: &Action<'_>) -> Result<(), Denied> {
        if self.is_outdated() {
            return self.clone().check(action);
        }
        self.identity.may(action).map_err(|denied| self.denied(denied))
    }

    /// Checks whether the principal may look at the cluster: its view, its state, how many keys it has. Servers do that, too.
    /// Without encryption they can't prove what they are, so then everyone may who presents no wrong token.
    ///
    /// # Errors
    /// As [`Principal::check`].
    pub fn check_user(&mut self) -> Result<(), Denied> {
        match (&self.connection, &self.token) {
            (Caller::Unsecured, None) => Ok(()),
            _ => self.check(&Action::Look),
        }
    }

    /// Guards the commands that change who belongs to the cluster. A storage node could use them to keep its access after its
    /// certificate is revoked.
    ///
    /// # Errors
    /// If the call comes from a storage node, even on behalf of an operator.
    pub fn refuse_storage_node(&self, command: &str) -> Result<(), Status> {
        if !self.is_through_node {
            return Ok(());
        }
        let why = format!("a storage node may not {command}; connect to a viewleader as an operator");
        self.log_denial(&why);
        Err(Status::permission_denied(why))
    }

    /// Who the connection belongs to. A user's token counts more than that.
    pub fn connection(&self) -> &Caller {
        &self.connection
    }

    /// Whether nothing has to be checked.
    pub fn is_unlimited(&mut self) -> bool {
        self.follow_changes();
        self.identity == Identity::Unlimited
    }

    /// As [`Principal::check`], for leaving things out of a list. That is no denial.
    pub fn may_see(&mut self, action: &Action<'_>) -> bool {
        self.follow_changes();
        self.identity.may(action).is_ok()
    }

    /// The principal on whose behalf this one passes a request on.
    ///
    /// # Errors
    /// [`Denied::Impostor`] if it names another user and is no machine of the cluster.
    pub fn acting_for(&self, sender: Sender) -> Result<Principal, Denied> {
        let is_machine = matches!(self.connection, Caller::Node(_) | Caller::Viewleader(_));
        let (connection, token) = match sender {
            // Whoever asked had neither a token nor a certificate. The machine's own permissions are not theirs.
            Sender::Unnamed if is_machine => (Caller::Unsecured, None),
            // A client gains nothing by claiming that its request was forwarded.
            Sender::Unnamed => (self.connection.clone(), self.token.clone()),
            Sender::Token(token) => (self.connection.clone(), Some(token)),
            Sender::User(user) if is_machine => (Caller::User(user), None),
            Sender::User(user) => return Err(self.denied(Denied::Impostor(user))),
        };
        let mut other = Principal { connection, token, ..self.clone() };
        other.look_up();
        Ok(Principal { has_news: false, ..other })
    }

    /// How a request that is passed on shows that it is this principal's.
    pub fn sender(&self) -> Sender {
        match (&self.token, &self.connection) {
            (Some(token), _) => Sender::Token(token.clone()),
            (None, Caller::User(name)) => Sender::User(name.clone()),
            // Without a name, the call would have the permissions of the server that passes it on.
            (None, Caller::Anonymous) => Sender::User(ANYONE.to_owned()),
            (None, _) => Sender::Unnamed,
        }
    }

    /// Whose the leases are that the principal creates; `None` if anyone may use them.
    pub fn owner(&mut self) -> Option<String> {
        self.follow_changes();
        self.identity.owner().map(str::to_owned)
    }

    /// Whether the principal is not a user. Then it helps to ask for a token.
    pub fn is_unknown(&self) -> bool {
        matches!(self.identity, Identity::Unknown(_))
    }

    /// Whether the principal is neither a user nor a machine of the cluster. Without encryption, any principal may be a machine.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.is_unknown() && matches!(self.connection, Caller::Anonymous | Caller::User(_))
    }

    /// Protects the connection from floods of anonymous clients, unless the principal is an anonymous client too.
    pub fn vouch_for(&self, connection: &ConnectionHandle) {
        if !self.is_unknown() {
            connection.set_authenticated();
        }
    }

    /// Resolves when the principal's permissions have changed since this call last resolved, also if a check has noticed that
    /// first. It can be cancelled at any time.
    pub async fn changed(&mut self) {
        while !std::mem::take(&mut self.has_news) {
            // An error means that the server is stopping.
            if self.users.changed().await.is_err() {
                return std::future::pending().await;
            }
            self.look_up();
        }
    }

    /// Resolves when the principal may no longer do this.
    pub async fn until_denied(&mut self, action: &Action<'_>) {
        while self.check(action).is_ok() {
            self.changed().await;
        }
    }

    /// Writes an operator's command into the audit log.
    pub fn log_command(&self, what: &str, outcome: Result<(), &str>) {
        self.audit.command(&self.name(), self.from, what, outcome);
    }

    /// Writes a denial into the audit log that was not decided by [`Principal::check`].
    pub fn log_denial(&self, what: &str) {
        self.audit.denied(&self.name(), self.from, what);
    }

    /// Writes a denial into the audit log that the principal has decided for a client of its own.
    pub fn log_reported_denial(&self, who: &str, from: Option<IpAddr>, what: &str) {
        self.audit.denied(who, from, &format!("{what} (reported by {})", self.name()));
    }

    fn denied(&self, denied: Denied) -> Denied {
        self.log_denial(&denied.to_string());
        denied
    }

    /// The principal's name, for people.
    pub fn name(&self) -> String {
        match &self.identity {
            Identity::User(user) => user.name.clone(),
            Identity::Unknown(_) => "unknown".to_owned(),
            Identity::Unlimited => self.connection.to_string(),
        }
    }

    /// Looks the principal up again if the users have changed.
    pub fn follow_changes(&mut self) {
        if self.is_outdated() {
            self.look_up();
        }
    }

    fn is_outdated(&self) -> bool {
        self.users.has_changed().unwrap_or(false)
    }

    fn look_up(&mut self) {
        let identity = Identity::of(&self.users.borrow_and_update(), &self.connection, self.token.as_ref());
        self.has_news |= identity != self.identity;
        self.identity = identity;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use types::NodeId;
    use types::access::UserChange;

    fn needs(path: &str) -> Option<Needs> {
        match path {
            "vote" => Some(Needs::Viewleader),
            "join" => Some(Needs::NewViewleader),
            "exchange" => Some(Needs::Node),
            "session" => Some(Needs::NewNode),
            "operate" => Some(Needs::Operate),
            "status" => Some(Needs::User),
            "stream" => Some(Needs::Permissions),
            _ => None,
        }
    }

    fn token(byte: u8) -> Token {
        Token::from_random([byte; 24])
    }

    fn with_ann() -> (watch::Sender<Arc<Users>>, Gate) {
        let mut users = Users::default();
        let add = |name: &str, permissions: &str, secret| UserChange::Add {
            name: name.into(),
            permissions: permissions.parse().unwrap(),
            token: Some(token(secret).hash()),
        };
        users.change(&add("root", "operate", 1)).unwrap();
        users.change(&add("ann", "read:app/", 2)).unwrap();
        let users = watch::Sender::new(Arc::new(users));
        let gate = Gate::new(users.subscribe(), needs, AuditLog::default());
        (users, gate)
    }

    fn principal(gate: &Gate, connection: Caller, headers: &[(&'static str, String)]) -> Result<Principal, Denied> {
        let mut extensions = Extensions::new();
        extensions.insert(connection);
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        gate.principal(&extensions, &headers)
    }

    /// Guards against clients that call what only machines may call, or operators, or nobody.
    #[test]
    fn each_call_has_its_callers() {
        let (_users, gate) = with_ann();
        let bearer = |secret| ("authorization", format!("Bearer {}", token(secret).reveal()));
        let allowed = |connection: Caller, headers: &[(&'static str, String)]| {
            let mut principal = principal(&gate, connection, headers).unwrap();
            let calls = ["vote", "join", "exchange", "session", "operate", "status", "stream", "other"];
            calls.into_iter().filter(|call| gate.admit(call, &mut principal).is_ok()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(allowed(Caller::Viewleader(1), &[]), "vote join operate status stream");
        assert_eq!(allowed(Caller::Node(NodeId(1)), &[]), "exchange session operate status stream");
        assert_eq!(allowed(Caller::Host("3f".into()), &[]), "join session stream");
        assert_eq!(allowed(Caller::User("ann".into()), &[]), "status stream");
        assert_eq!(allowed(Caller::Anonymous, &[]), "stream");
        assert_eq!(allowed(Caller::Anonymous, &[bearer(2)]), "status stream");
        assert_eq!(allowed(Caller::Anonymous, &[bearer(1)]), "operate status stream");
        // Without encryption, machines can't be told from others.
        assert_eq!(allowed(Caller::Unsecured, &[]), "vote join exchange session status stream");
        assert_eq!(allowed(Caller::Unsecured, &[bearer(1)]), "operate status stream");
    }

    /// Guards against a client that claims to act for someone else, and against a server whose own permissions leak to
    /// those whose requests it passes on.
    #[test]
    fn only_machines_act_for_others() {
        let (_users, gate) = with_ann();
        let for_root = [(types::access::sender::ON_BEHALF_OF_HEADER, "root".to_owned())];
        for connection in [Caller::User("ann".into()), Caller::Unsecured, Caller::Anonymous] {
            assert_eq!(principal(&gate, connection, &for_root).unwrap_err(), Denied::Impostor("root".into()));
        }
        let mut root = principal(&gate, Caller::Node(NodeId(1)), &for_root).unwrap();
        assert_eq!((root.check(&Action::Operate), root.check(&Action::Read(b"x")).is_err()), (Ok(()), true));
        assert_eq!(root.sender(), Sender::User("root".into()));
        let node = principal(&gate, Caller::Node(NodeId(1)), &[]).unwrap();
        let mut nobody = node.acting_for(Sender::Unnamed).unwrap();
        assert_eq!(nobody.check(&Action::Read(b"app/x")), Err(Denied::Anonymous));
    }

    /// Guards against a revoked token that stays valid on an open stream.
    #[tokio::test]
    async fn an_open_stream_follows_changes() {
        let (users, gate) = with_ann();
        let bearer = ("authorization", format!("Bearer {}", token(2).reveal()));
        let mut ann = principal(&gate, Caller::Unsecured, &[bearer]).unwrap();
        let mut waiting = ann.clone();
        assert_eq!(ann.check(&Action::Read(b"app/x")), Ok(()));
        users.send_modify(|users| {
            Arc::make_mut(users).change(&UserChange::Remove { name: "ann".into() }).unwrap();
        });
        assert_eq!(ann.check(&Action::Read(b"app/x")), Err(Denied::UnknownToken));
        waiting.changed().await;
        assert!(waiting.is_unknown());
    }

    /// Guards against a stream that never hears of a revocation, because a request on it was checked at that moment.
    #[test]
    fn no_check_hides_a_change() {
        const READ: Action<'static> = Action::Read(b"app/x");
        let checks: [fn(&mut Principal); 6] = [
            |it| assert!(it.check(&READ).is_err()),
            |it| assert!(it.check_user().is_err()),
            |it| assert!(!it.may_see(&READ)),
            |it| assert!(!it.is_unlimited()),
            |it| drop(it.owner()),
            Principal::follow_changes,
        ];
        for check in checks {
            let (users, gate) = with_ann();
            let mut ann = principal(&gate, Caller::User("ann".into()), &[]).unwrap();
            assert!(ann.changed().now_or_never().is_none());
            users.send_modify(|users| {
                Arc::make_mut(users).change(&UserChange::Remove { name: "ann".into() }).unwrap();
            });
            check(&mut ann);
            assert!(ann.clone().until_denied(&READ).now_or_never().is_some());
            assert!(ann.changed().now_or_never().is_some());
            assert!(ann.changed().now_or_never().is_none(), "each change is reported once");
        }
    }

    /// Guards against a watch that stays open because its permission came and went between two waits.
    #[test]
    fn a_change_that_was_undone_is_reported() {
        let (users, gate) = with_ann();
        let mut ann = principal(&gate, Caller::User("ann".into()), &[]).unwrap();
        let change = |change| {
            users.send_modify(|users| {
                Arc::make_mut(users).change(&change).unwrap();
            });
        };
        change(UserChange::Allow { name: "root".into(), permissions: "read".parse().unwrap() });
        assert!(ann.changed().now_or_never().is_none(), "another user has changed");
        change(UserChange::Allow { name: "ann".into(), permissions: "watch".parse().unwrap() });
        assert_eq!(ann.check(&Action::Watch(b"x")), Ok(()));
        change(UserChange::Deny { name: "ann".into(), permissions: "watch".parse().unwrap() });
        assert!(ann.changed().now_or_never().is_some());
    }

    /// Guards against an anonymous client who gets into an encrypted cluster without users by marking a request as forwarded.
    #[test]
    fn forwarding_gives_anonymous_clients_nothing() {
        let users = watch::Sender::new(Arc::new(Users::default()));
        let gate = Gate::new(users.subscribe(), needs, AuditLog::default());
        let read =
            |connection, sender| principal(&gate, connection, &[])?.acting_for(sender)?.check(&Action::Read(b"x"));
        for connection in [Caller::Anonymous, Caller::Host("3f".into())] {
            for sender in [Sender::Unnamed, Sender::Token(token(1)), Sender::User("admin".into())] {
                assert!(read(connection.clone(), sender.clone()).is_err(), "{connection} for {sender:?}");
            }
        }
        for connection in [Caller::Node(NodeId(1)), Caller::Unsecured] {
            assert_eq!(read(connection, Sender::Unnamed), Ok(()));
        }
    }

    /// Guards against a call without a token that gets the permissions of the server that passes it on.
    #[test]
    fn a_call_for_anyone_keeps_its_permissions() {
        let (users, gate) = with_ann();
        let anyone = UserChange::Add { name: ANYONE.into(), permissions: "read:public/".parse().unwrap(), token: None };
        users.send_modify(|users| {
            Arc::make_mut(users).change(&anyone).unwrap();
        });
        let passed_on = |client| {
            let sender = principal(&gate, client, &[]).unwrap().sender();
            let (metadata, mut extensions, ()) = wire::sender::signed(&sender, ()).into_parts();
            extensions.insert(Caller::Viewleader(1));
            gate.principal(&extensions, &metadata.into_headers()).unwrap()
        };
        let mut public = passed_on(Caller::Anonymous);
        assert_eq!(public.check(&Action::Read(b"public/x")), Ok(()));
        assert!(public.check(&Action::Operate).is_err());
        assert!(gate.admit("join", &mut passed_on(Caller::Host("3f".into()))).is_ok());
    }
}
