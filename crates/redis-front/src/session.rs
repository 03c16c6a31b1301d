//! What a connection remembers between commands: the protocol, the client's name, and a transaction that is being queued.

use crate::all_keys;
use crate::arguments::{Arguments, Refusal, SYNTAX, unknown_subcommand};
use crate::cluster_info;
use crate::commands::{self, Command, Task, Word};
use crate::execution;
use crate::gateway::{Answer, Gateway};
use crate::notifications::Subscriptions;
use crate::plan::Plan;
use crate::reply::{Protocol, Reply};
use crate::server_info;
use crate::unknown_commands;
use crate::watched_keys::{WatchedKeys, read_versions};
use bytes::Bytes;
use daemon::connections::ConnectionHandle;
use daemon::gate::Visitor;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use types::access::{Sender, Token};
use types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_STEPS_MAX};

/// A command that has been understood.
pub(crate) enum Begun {
    /// Here is the reply.
    Done(Reply),
    /// It reads or writes these keys. Earlier commands for the same keys come first.
    Keys(Vec<Bytes>, BoxFuture<'static, Answer>),
    /// Earlier commands come first, and later ones wait.
    Alone(BoxFuture<'static, Answer>),
    /// As `Alone`, for a command whose result the session has to remember.
    Update(BoxFuture<'static, Update>),
}

/// Stores the result of a command in the session, and returns the reply.
pub(crate) type Update = Box<dyn FnOnce(&mut Session) -> Reply + Send>;

impl Begun {
    /// Whether it must be the only command that runs.
    pub(crate) fn is_alone(&self) -> bool {
        matches!(self, Begun::Alone(_) | Begun::Update(_))
    }

    pub(crate) fn keys(&self) -> &[Bytes] {
        if let Begun::Keys(keys, _) = self { keys } else { &[] }
    }

    fn update<T: Send + 'static>(
        running: impl Future<Output = T> + Send + 'static,
        store: impl FnOnce(&mut Session, T) -> Reply + Send + 'static,
    ) -> Begun {
        Begun::Update(running.map(|result| -> Update { Box::new(|session| store(session, result)) }).boxed())
    }
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Default)]
struct Queue {
    plans: Vec<Plan>,
    steps: usize,
    bytes: usize,
    /// A command was refused, so `EXEC` does nothing.
    is_refused: bool,
}

pub(crate) struct Session {
    gateway: Arc<Gateway>,
    /// The gateway before `AUTH`.
    unnamed: Arc<Gateway>,
    connection: ConnectionHandle,
    id: u64,
    may_delete_all: bool,
    pub(crate) protocol: Protocol,
    name: Bytes,
    /// The client library's name and version.
    library: [Bytes; 2],
    queue: Option<Queue>,
    watched: WatchedKeys,
    pub(crate) subscriptions: Subscriptions,
    /// The client wants to leave once it has its replies.
    pub(crate) is_closing: bool,
}

impl Session {
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        connection: ConnectionHandle,
        subscriptions: Subscriptions,
        id: u64,
        may_delete_all: bool,
    ) -> Session {
        Session {
            unnamed: gateway.clone(),
            gateway,
            connection,
            id,
            may_delete_all,
            protocol: Protocol::default(),
            name: Bytes::new(),
            library: Default::default(),
            queue: None,
            watched: WatchedKeys::default(),
            subscriptions,
            is_closing: false,
        }
    }

    /// Begins a command. `words` are not empty.
    pub(crate) fn begin(&mut self, words: Vec<Bytes>) -> Begun {
        match self.understand(words) {
            Ok(begun) => begun,
            Err(refusal) => {
                if let Some(queue) = &mut self.queue {
                    *queue = Queue { is_refused: true, ..Queue::default() };
                }
                Begun::Done(refusal.into())
            }
        }
    }

    /// The messages that wait for the client. If some were lost, an error, and the connection ends.
    pub(crate) fn notifications(&mut self) -> Option<Reply> {
        self.subscriptions.take(self.protocol).unwrap_or_else(|error| {
            self.is_closing = true;
            Some(error)
        })
    }

    /// # Errors
    /// The reply if the client has to authenticate first.
    pub(crate) fn check_user(&self) -> Result<(), Reply> {
        self.gateway.check_user()
    }

    /// In RESP2, a subscriber can't tell ordinary replies from messages.
    fn only_listens(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.count() > 0
    }

    fn understand(&mut self, words: Vec<Bytes>) -> Result<Begun, Refusal> {
        let Some(command) = commands::find(&words[0]) else { return Err(unknown_commands::refuse(&words)) };
        if !command.takes(words.len()) {
            // Clients take the transaction to be over after any reply to `EXEC`.
            if matches!(command.task, Task::Connection(Word::Exec)) {
                (self.queue, self.watched) = Default::default();
                return Err("EXECABORT Transaction discarded because EXEC takes no arguments".into());
            }
            return Err(Refusal(format!("ERR wrong number of arguments for '{}' command", command.name).into()));
        }
        // The user `anyone` may have been added since the client connected.
        if self.gateway.visitor().is_unknown()
            && !command.is_for_strangers()
            && let Err(Reply::Error(denied)) = self.check_user()
        {
            return Err(Refusal(denied));
        }
        if self.only_listens() && !command.is_for_subscribers() {
            let allowed = "only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
            return Err(Refusal(format!("ERR Can't execute '{}': {allowed}", command.name).into()));
        }
        let arguments = Arguments::new(words, command.name, self.gateway.now_ms());
        match command.task {
            Task::Keys(run) => self.begin_plan(run(arguments)?),
            Task::AllKeys(_) if self.queue.is_some() => Err(not_in_transaction(command)),
            Task::AllKeys(task) => {
                let (gateway, may_delete) = (self.gateway.clone(), self.may_delete_all);
                let running = async move { all_keys::run(&gateway, task, arguments, may_delete).await.into() };
                Ok(Begun::Alone(running.boxed()))
            }
            Task::Connection(word) => self.begin_word(command, word, arguments),
        }
    }

    fn begin_plan(&mut self, plan: Plan) -> Result<Begun, Refusal> {
        let Some(queue) = &mut self.queue else {
            let (keys, gateway) = (plan.steps.iter().map(|step| step.key().clone()).collect(), self.gateway.clone());
            let running = async move { execution::run(&gateway, plan).await.unwrap_or_else(Answer::from) };
            return Ok(Begun::Keys(keys, running.boxed()));
        };
        queue.steps += plan.steps.len();
        queue.bytes += plan.steps.iter().map(|step| step.key().len() + step.value_bytes()).sum::<usize>();
        if queue.steps > TRANSACTION_STEPS_MAX || queue.bytes > TRANSACTION_BYTES_MAX {
            let most = format!("{TRANSACTION_STEPS_MAX} commands and {TRANSACTION_BYTES_MAX} bytes");
            return Err(Refusal(format!("ERR the transaction is too large, the limits are {most}; split it").into()));
        }
        if !queue.is_refused {
            queue.plans.push(plan);
        }
        Ok(Begun::Done(Reply::Simple("QUEUED")))
    }

    fn begin_word(&mut self, command: &Command, word: Word, mut arguments: Arguments) -> Result<Begun, Refusal> {
        let reply = match word {
            Word::Multi => {
                if self.queue.is_some() {
                    // The transaction goes on.
                    return Ok(Begun::Done(Reply::error("ERR MULTI calls can not be nested")));
                }
                self.queue = Some(Queue::default());
                Reply::OK
            }
            Word::Exec => return self.execute(),
            Word::Discard => {
                self.queue.take().ok_or("ERR DISCARD without MULTI")?;
                self.watched = WatchedKeys::default();
                Reply::OK
            }
            Word::Quit => {
                self.is_closing = true;
                Reply::OK
            }
            Word::Reset => {
                (self.queue, self.protocol, self.name) = (None, Protocol::default(), Bytes::new());
                self.watched = WatchedKeys::default();
                self.subscriptions.reset();
                self.gateway = self.unnamed.clone();
                Reply::Simple("RESET")
            }
            Word::Watch if self.queue.is_some() => {
                return Ok(Begun::Done(Reply::error("ERR WATCH inside MULTI is not allowed")));
            }
            Word::Watch => {
                let keys = arguments.keys().map_err(Reply::from).and_then(|keys| self.watched.missing(keys));
                let gateway = self.gateway.clone();
                let reading = async move { read_versions(&gateway, keys?).await };
                return Ok(Begun::update(reading, |session, versions| session.watched.add(versions)));
            }
            Word::Subscribe(kind) if self.queue.is_none() => {
                let starting = self.subscriptions.subscribe(self.gateway.visitor().clone(), kind, arguments)?;
                return Ok(Begun::update(starting, |session, started| session.subscriptions.subscribed(started)));
            }
            Word::Unsubscribe(kind) if self.queue.is_none() => self.subscriptions.unsubscribe(kind, arguments)?,
            Word::Client if self.queue.is_none() && arguments.skip("TRACKING") => {
                let starting = self.subscriptions.track(self.gateway.visitor().clone(), self.protocol, arguments)?;
                return Ok(Begun::update(starting, |session, started| session.subscriptions.tracked(started)));
            }
            // Other commands may be queued, too. They have their reply already, because they concern no keys.
            _ => {
                let reply = self.reply(command, word, arguments)?;
                let Some(queue) = &mut self.queue else { return Ok(Begun::Done(reply)) };
                queue.steps += 1;
                queue.bytes += reply.bytes();
                if queue.steps > TRANSACTION_STEPS_MAX || queue.bytes > TRANSACTION_BYTES_MAX {
                    return Err("ERR the transaction is too large; split it".into());
                }
                if !queue.is_refused {
                    queue.plans.push(Plan::new(Vec::new(), |_| reply));
                }
                Reply::Simple("QUEUED")
            }
        };
        Ok(Begun::Done(reply))
    }

    fn execute(&mut self) -> Result<Begun, Refusal> {
        let Some(queue) = self.queue.take() else { return Err("ERR EXEC without MULTI".into()) };
        let watched = std::mem::take(&mut self.watched);
        if queue.is_refused {
            return Err("EXECABORT Transaction discarded because of previous errors.".into());
        }
        let steps = queue.plans.iter().flat_map(|plan| &plan.steps);
        let keys = steps.map(|step| step.key().clone()).chain(watched.keys().cloned()).collect();
        let gateway = self.gateway.clone();
        let running =
            async move { execution::run_together(&gateway, watched, queue.plans).await.unwrap_or_else(Answer::from) };
        Ok(Begun::Keys(keys, running.boxed()))
    }

    /// The reply to a command that concerns no keys.
    fn reply(&mut self, command: &Command, word: Word, mut arguments: Arguments) -> Result<Reply, Refusal> {
        Ok(match word {
            Word::Ping if self.only_listens() => {
                Reply::List(vec![Reply::text("pong"), Reply::Bytes(arguments.word().unwrap_or_default())])
            }
            Word::Ping => match arguments.len() {
                0 => Reply::Simple("PONG"),
                1 => Reply::Bytes(arguments.word()?),
                _ => return Err("ERR wrong number of arguments for 'ping' command".into()),
            },
            Word::Echo => Reply::Bytes(arguments.word()?),
            Word::Select => match arguments.integer()? {
                0 => Reply::OK,
                _ => return Err("ERR DB index is out of range; there is only database 0".into()),
            },
            // `EXEC` checks the watched keys before it runs queued commands.
            Word::Unwatch if self.queue.is_some() => Reply::OK,
            Word::Unwatch => {
                self.watched = WatchedKeys::default();
                Reply::OK
            }
            Word::Auth => {
                let (first, second) = (arguments.word()?, arguments.word().ok());
                self.authenticate(second.as_ref().map(|_| &first), second.as_ref().unwrap_or(&first))?;
                Reply::OK
            }
            Word::Hello => self.hello(arguments)?,
            Word::Client => self.client(arguments)?,
            Word::Cluster => cluster_info::cluster(&self.gateway, arguments)?,
            Word::ReadOnly => Reply::OK,
            Word::Script => commands::scripts::manage(arguments)?,
            Word::Command => server_info::command(arguments)?,
            Word::Config => server_info::config(arguments)?,
            Word::Info => server_info::info(&self.gateway).unwrap_or_else(|error| error),
            Word::Time => {
                let now_ms = arguments.now_ms;
                let parts = [now_ms / 1_000, now_ms % 1_000 * 1_000];
                Reply::List(parts.map(|part| Reply::text(part.to_string())).to_vec())
            }
            // Every write was on a majority of the replicas' disks before it was answered.
            Word::Wait => match self.gateway.status() {
                Ok(status) => Reply::Integer(i64::from(status.view.replication / 2)),
                Err(error) => error,
            },
            Word::Multi
            | Word::Exec
            | Word::Discard
            | Word::Quit
            | Word::Reset
            | Word::Watch
            | Word::Subscribe(_)
            | Word::Unsubscribe(_) => {
                return Err(not_in_transaction(command));
            }
        })
    }

    /// `HELLO [2 | 3 [AUTH user password] [SETNAME name]]`
    fn hello(&mut self, mut arguments: Arguments) -> Result<Reply, Refusal> {
        if !arguments.is_empty() {
            let protocol = match &arguments.word()?[..] {
                b"2" => Protocol::Resp2,
                b"3" => Protocol::Resp3,
                _ => return Err("NOPROTO unsupported protocol version".into()),
            };
            let mut name = None;
            while let Some(option) = arguments.option() {
                match option.as_str() {
                    "AUTH" => {
                        let (name, token) = (arguments.word()?, arguments.word()?);
                        self.authenticate(Some(&name), &token)?;
                    }
                    "SETNAME" => name = Some(checked_name(arguments.word()?)?),
                    _ => return Err(SYNTAX.into()),
                }
            }
            self.protocol = protocol;
            self.name = name.unwrap_or_else(|| self.name.clone());
        }
        Ok(server_info::hello(self.protocol, self.id))
    }

    /// The password is the user's token. The name can be left out.
    fn authenticate(&mut self, name: Option<&Bytes>, token: &Bytes) -> Result<(), Refusal> {
        let mut visitor = self.gateway.visitor().clone();
        if visitor.is_unlimited() {
            return Err(NO_USERS.into());
        }
        let token = std::str::from_utf8(token).ok().and_then(|token| Token::parse(token).ok());
        let user = token.and_then(|token| visitor.acting_for(Sender::Token(token)).ok());
        let has_name = |user: &Visitor| name.is_none_or(|name| *name == user.name().as_bytes() || name == "default");
        let Some(user) = user.filter(|user| !user.is_unknown() && has_name(user)) else {
            visitor.log_denial("Redis AUTH with a wrong name or token");
            return Err(WRONG_TOKEN.into());
        };
        user.vouch_for(&self.connection);
        self.gateway = Arc::new(self.gateway.for_visitor(user));
        Ok(())
    }

    fn client(&mut self, mut arguments: Arguments) -> Result<Reply, Refusal> {
        let word = arguments.option().unwrap_or_default();
        Ok(match word.as_str() {
            "ID" => Reply::Integer(self.id as i64),
            "GETNAME" if self.name.is_empty() => Reply::Null,
            "GETNAME" => Reply::Bytes(self.name.clone()),
            "SETNAME" => {
                self.name = checked_name(arguments.word()?)?;
                Reply::OK
            }
            "INFO" | "LIST" => {
                let protocol = if self.protocol == Protocol::Resp3 { 3 } else { 2 };
                let [name, library, version] =
                    [&self.name, &self.library[0], &self.library[1]].map(|it| it.escape_ascii());
                let id = self.id;
                Reply::text(format!("id={id} name={name} db=0 resp={protocol} lib-name={library} lib-ver={version}\n"))
            }
            "SETINFO" => {
                let place = match arguments.option().as_deref() {
                    Some("LIB-NAME") => 0,
                    Some("LIB-VER") => 1,
                    _ => return Err(SYNTAX.into()),
                };
                self.library[place] = checked_name(arguments.word()?)?;
                Reply::OK
            }
            "NO-EVICT" | "NO-TOUCH" => Reply::OK,
            _ => return Err(unknown_subcommand(&word, "CLIENT")),
        })
    }
}

const WRONG_TOKEN: &str =
    "WRONGPASS invalid username-password pair or user is disabled. The password is the user's token.";
const NO_USERS: &str = "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?";

fn not_in_transaction(command: &Command) -> Refusal {
    Refusal(format!("ERR {} is not possible in a transaction", command.name.to_uppercase()).into())
}

/// The name of a client. Redis allows no spaces, because they would break its lists of clients.
fn checked_name(name: Bytes) -> Result<Bytes, Refusal> {
    if name.len() > 256 || !name.iter().all(u8::is_ascii_graphic) {
        return Err("ERR Client names cannot contain spaces, newlines or special characters.".into());
    }
    Ok(name)
}
