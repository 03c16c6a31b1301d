//! What a connection remembers between commands: the protocol, the client's name, and a transaction that is being queued.

use crate::all_keys;
use crate::arguments::{Arguments, Refusal, SYNTAX, unknown_subcommand};
use crate::cluster_info;
use crate::commands::{self, Command, Task, Word};
use crate::execution;
use crate::gateway::{Answer, Gateway};
use crate::notifications::Subscriptions;
use crate::pipeline::Pipeline;
use crate::plan::Plan;
use crate::queue::Queue;
use crate::reply::{Protocol, Reply};
use crate::scripts::{Scripts, Work};
use crate::server_info;
use crate::statistics::{self, Statistics};
use crate::unknown_commands;
use crate::watched_keys::{WatchedKeys, read_versions};
use bytes::Bytes;
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use dispatcher::Database;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::BoxStream;
use std::sync::Arc;
use types::access::{Sender, Token};

/// A command that has been understood. The next one is understood only when this one has ended.
pub(crate) enum Begun {
    /// Here is the reply.
    Done(Reply),
    Answer(BoxFuture<'static, Answer>),
    /// Several commands, which are answered in order.
    Answers(BoxStream<'static, Answer>),
    /// A command whose result the session has to remember.
    Update(BoxFuture<'static, Update>),
}

/// Stores the result of a command in the session, and returns the reply.
pub(crate) type Update = Box<dyn FnOnce(&mut Session) -> Reply + Send>;

/// Commands of the same kind that a client sends in a row are a *run*, and begin together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunKind {
    Reads,
    Writes,
    Scripts,
}

impl Begun {
    fn update<T: Send + 'static>(
        running: impl Future<Output = T> + Send + 'static,
        store: impl FnOnce(&mut Session, T) -> Reply + Send + 'static,
    ) -> Begun {
        Begun::Update(running.map(|result| -> Update { Box::new(|session| store(session, result)) }).boxed())
    }
}

pub(crate) struct Session {
    gateway: Arc<Gateway>,
    /// The gateway before `AUTH`.
    unnamed: Arc<Gateway>,
    pipeline: Arc<Pipeline>,
    connection: ConnectionHandle,
    scripts: Arc<Scripts>,
    statistics: Arc<Statistics>,
    id: u64,
    database: Database,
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
        pipeline: Pipeline,
        connection: ConnectionHandle,
        subscriptions: Subscriptions,
        scripts: Arc<Scripts>,
        statistics: Arc<Statistics>,
        id: u64,
    ) -> Session {
        Session {
            unnamed: gateway.clone(),
            gateway,
            pipeline: Arc::new(pipeline),
            connection,
            scripts,
            statistics,
            id,
            database: Database::default(),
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
        self.understand(words).unwrap_or_else(|refusal| self.refuse(refusal))
    }

    /// Refuses a command, and the transaction that it belongs to.
    pub(crate) fn refuse(&mut self, refusal: Refusal) -> Begun {
        if let Some(queue) = &mut self.queue {
            queue.works = None;
        }
        Begun::Done(refusal.into())
    }

    /// `None` if the request can't be a part of a run.
    pub(crate) fn run_kind(&self, words: &[Bytes]) -> Option<RunKind> {
        let command = commands::find(&words[0]).filter(|_| self.queue.is_none())?;
        match command.task {
            Task::Keys(_) if command.writes => Some(RunKind::Writes),
            Task::Keys(_) => Some(RunKind::Reads),
            Task::Script { .. } => Some(RunKind::Scripts),
            Task::AllKeys(_) | Task::Connection(_) => None,
        }
    }

    /// Begins requests that all have this [kind](Session::run_kind).
    pub(crate) fn begin_run(&mut self, kind: RunKind, requests: Vec<Vec<Bytes>>) -> Begun {
        let work = |words| self.admit(words).and_then(|(command, arguments)| self.work(command, arguments));
        let works: Vec<Work> = requests.into_iter().map(work).map(|work| work.unwrap_or_else(Work::from)).collect();
        let gateway = self.gateway.clone();
        Begun::Answers(match kind {
            RunKind::Scripts => self.scripts.clone().run_series(gateway, works),
            _ => self.pipeline.clone().run(gateway, works.into_iter().filter_map(Work::into_plan).collect()),
        })
    }

    /// For a script, or a command that names its keys, outside of a transaction.
    fn work(&self, command: &Command, arguments: Arguments) -> Result<Work, Refusal> {
        match command.task {
            Task::Keys(plan) => self.checked(command, plan(arguments)?).map(Work::Command),
            _ => Ok(self.scripts.work(command, arguments)),
        }
    }

    fn checked(&self, command: &Command, plan: Plan) -> Result<Plan, Refusal> {
        if let [step] = &plan.steps[..] {
            self.scripts.failures.check(command.name, step.key())?;
        }
        Ok(plan)
    }

    pub(crate) fn set_pipelining(&self, is_pipelining: bool) {
        self.gateway.waits().set_pipelining(is_pipelining);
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

    /// Checks that the command exists, and that this client may send it now.
    fn admit(&mut self, words: Vec<Bytes>) -> Result<(&'static Command, Arguments), Refusal> {
        self.statistics.count_command();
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
        if self.gateway.principal().is_unknown()
            && !command.is_open_to_anonymous()
            && let Err(Reply::Error(denied)) = self.check_user()
        {
            return Err(Refusal(denied));
        }
        if self.only_listens() && !command.is_for_subscribers() {
            let allowed = "only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
            return Err(Refusal(format!("ERR Can't execute '{}': {allowed}", command.name).into()));
        }
        let database = self.queue.as_ref().map_or(self.database, |queue| queue.database);
        Ok((command, Arguments::new(words, command.name, self.gateway.now_ms(), database)))
    }

    fn understand(&mut self, words: Vec<Bytes>) -> Result<Begun, Refusal> {
        let (command, arguments) = self.admit(words)?;
        let gateway = self.gateway.clone();
        Ok(match (command.task, &mut self.queue) {
            (Task::Keys(plan), Some(queue)) => Begun::Done(queue.push(Work::Command(plan(arguments)?))?),
            (Task::Keys(plan), None) => {
                let plan = self.checked(command, plan(arguments)?)?;
                let running = async move { execution::run(&gateway, plan).await.unwrap_or_else(Answer::from) };
                Begun::Answer(running.boxed())
            }
            (Task::Script { .. }, queue) => {
                let work = self.scripts.work(command, arguments);
                match queue {
                    Some(queue) => Begun::Done(queue.push(work)?),
                    None => Begun::Answers(self.scripts.clone().run_series(gateway, vec![work])),
                }
            }
            (Task::AllKeys(_), Some(_)) => return Err(not_in_transaction(command)),
            (Task::AllKeys(task), None) => {
                Begun::Answer(async move { all_keys::run(&gateway, task, arguments).await.into() }.boxed())
            }
            (Task::Connection(word), _) => self.begin_word(command, word, arguments)?,
        })
    }

    fn begin_word(&mut self, command: &Command, word: Word, mut arguments: Arguments) -> Result<Begun, Refusal> {
        let reply = match word {
            Word::Multi => {
                if self.queue.is_some() {
                    // The transaction goes on.
                    return Ok(Begun::Done(Reply::error("ERR MULTI calls can not be nested")));
                }
                self.queue = Some(Queue::new(self.database));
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
                (self.watched, self.database) = Default::default();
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
                let starting = self.subscriptions.subscribe(self.gateway.principal().clone(), kind, arguments)?;
                return Ok(Begun::update(starting, |session, started| session.subscriptions.subscribed(started)));
            }
            Word::Unsubscribe(kind) if self.queue.is_none() => self.subscriptions.unsubscribe(kind, arguments)?,
            Word::Client if self.queue.is_none() && arguments.skip("TRACKING") => {
                let starting = self.subscriptions.track(self.gateway.principal().clone(), self.protocol, arguments)?;
                return Ok(Begun::update(starting, |session, started| session.subscriptions.tracked(started)));
            }
            Word::Script if self.queue.is_none() && arguments.len() == 2 && arguments.skip("LOAD") => {
                return Ok(Begun::Answer(self.scripts.clone().load(arguments.word()?).boxed()));
            }
            Word::Info if self.queue.is_none() => {
                let counting = server_info::wants_keys(arguments)
                    .then(|| statistics::recount(self.statistics.clone(), self.gateway.clone()));
                let info = |session: &mut Session, _| {
                    server_info::info(&session.gateway, &session.statistics).unwrap_or_else(|error| error)
                };
                return Ok(Begun::update(OptionFuture::from(counting), info));
            }
            _ => {
                let reply = self.reply(command, word, arguments)?;
                let Some(queue) = &mut self.queue else { return Ok(Begun::Done(reply)) };
                queue.push_reply(reply)?
            }
        };
        Ok(Begun::Done(reply))
    }

    fn execute(&mut self) -> Result<Begun, Refusal> {
        let Queue { works, database, .. } = self.queue.take().ok_or("ERR EXEC without MULTI")?;
        let watched = std::mem::take(&mut self.watched);
        let works = works.ok_or("EXECABORT Transaction discarded because of previous errors.")?;
        let gateway = self.gateway.clone();
        let running =
            async move { execution::run_together(&gateway, watched, works).await.unwrap_or_else(Answer::from) };
        if database == self.database {
            return Ok(Begun::Answer(running.boxed()));
        }
        Ok(Begun::update(running, move |session, answer| {
            if matches!(answer.reply, Reply::List(_)) {
                session.database = database;
            }
            answer.reply
        }))
    }

    /// The reply to a command that concerns no keys.
    fn reply(&mut self, command: &Command, word: Word, mut arguments: Arguments) -> Result<Reply, Refusal> {
        Ok(match word {
            Word::Ping if self.only_listens() => {
                Reply::List(vec![Reply::text("pong"), Reply::Bytes(arguments.word().unwrap_or_default())])
            }
            Word::Ping | Word::Echo | Word::Time => server_info::plain_reply(word, arguments).ok_or(SYNTAX)?,
            Word::Select => {
                let selected = self.queue.as_mut().map_or(&mut self.database, |queue| &mut queue.database);
                *selected = arguments.database_number()?;
                Reply::OK
            }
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
            Word::Cluster => cluster_info::cluster(&self.gateway, &self.library[0], arguments)?,
            Word::ReadOnly => Reply::OK,
            Word::Script => self.scripts.store.manage(arguments)?,
            Word::Command => server_info::command(arguments)?,
            Word::Config => server_info::config(arguments)?,
            Word::Info => server_info::info(&self.gateway, &self.statistics).unwrap_or_else(|error| error),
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
        let mut principal = self.gateway.principal().clone();
        if principal.is_unlimited() {
            return Err(NO_USERS.into());
        }
        let token = std::str::from_utf8(token).ok().and_then(|token| Token::parse(token).ok());
        let user = token.and_then(|token| principal.acting_for(Sender::Token(token)).ok());
        let has_name = |user: &Principal| name.is_none_or(|name| *name == user.name().as_bytes() || name == "default");
        let Some(user) = user.filter(|user| !user.is_unknown() && has_name(user)) else {
            principal.log_denial("Redis AUTH with a wrong name or token");
            return Err(WRONG_TOKEN.into());
        };
        user.vouch_for(&self.connection);
        self.gateway = Arc::new(self.gateway.for_principal(user));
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
                let (id, db) = (self.id, self.database.number());
                Reply::text(format!(
                    "id={id} name={name} db={db} resp={protocol} lib-name={library} lib-ver={version}\n"
                ))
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
