//! The subscriptions of one connection: `SUBSCRIBE`, `PSUBSCRIBE`, their opposites, and `CLIENT TRACKING`.

use super::hub::{Hub, Listener, Listening};
use super::mailbox::{Letter, Mailbox};
use super::topic::{INVALIDATIONS, Kind, Message, Topic};
use crate::arguments::{Arguments, Refusal, SYNTAX};
use crate::gateway::failure;
use crate::reply::{Protocol, Reply};
use bytes::Bytes;
use daemon::gate::Principal;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::ErrorCode;

/// Most channels, patterns and prefixes of one connection.
const TOPICS_MAX: usize = 1024;
/// A new watch has to ask every partition. Repeating a subscription does no harm, so it may take longer than other commands.
const START_MAX: Duration = Duration::from_secs(10);

/// The topics of one command. A topic that needs no new listener has none.
#[derive(Default)]
pub(crate) struct Started(Vec<(Topic, Vec<Listening>)>);

type Starting = BoxFuture<'static, Result<Started, Reply>>;

pub(crate) struct Subscriptions {
    hub: Arc<Hub>,
    /// The connection's client ID.
    id: u64,
    /// Most connections never need one.
    mailbox: Option<Arc<Mailbox>>,
    /// Channels and patterns.
    channels: BTreeMap<Topic, Vec<Listening>>,
    prefixes: BTreeMap<Topic, Vec<Listening>>,
    /// The ID of the client that gets the invalidations for `prefixes`.
    redirect: u64,
}

impl Subscriptions {
    pub(crate) fn new(hub: Arc<Hub>, id: u64) -> Subscriptions {
        Subscriptions { hub, id, mailbox: None, channels: BTreeMap::new(), prefixes: BTreeMap::new(), redirect: id }
    }

    pub(crate) fn reset(&mut self) {
        *self = Subscriptions::new(self.hub.clone(), self.id);
    }

    /// The number of channels and patterns.
    pub(crate) fn count(&self) -> usize {
        self.channels.len()
    }

    fn own_mailbox(&mut self) -> Weak<Mailbox> {
        Arc::downgrade(self.mailbox.get_or_insert_default())
    }

    /// `SUBSCRIBE channel …`, `PSUBSCRIBE pattern …`. The result is for [`Subscriptions::subscribed`].
    pub(crate) fn subscribe(
        &mut self,
        principal: Principal,
        kind: Kind,
        arguments: Arguments,
    ) -> Result<Starting, Refusal> {
        let mailbox = self.own_mailbox();
        self.hub.register(self.id, principal.sender(), mailbox.clone());
        self.start(topics(kind, arguments)?, principal, mailbox)
    }

    pub(crate) fn subscribed(&mut self, started: Result<Started, Reply>) -> Reply {
        let confirm = |(topic, listening): (Topic, _)| {
            self.channels.entry(topic.clone()).or_insert(listening);
            self.confirmation(topic.kind, "subscribe", Some(topic.name))
        };
        started.map_or_else(|error| error, |started| Reply::Several(started.0.into_iter().map(confirm).collect()))
    }

    /// `UNSUBSCRIBE [channel …]`, `PUNSUBSCRIBE [pattern …]`
    pub(crate) fn unsubscribe(&mut self, kind: Kind, arguments: Arguments) -> Result<Reply, Refusal> {
        let mut topics = topics(kind, arguments)?;
        if topics.is_empty() {
            topics.extend(self.channels.keys().filter(|topic| topic.kind == kind).cloned());
        }
        if topics.is_empty() {
            return Ok(self.confirmation(kind, "unsubscribe", None));
        }
        let confirm = |topic: Topic| {
            self.channels.remove(&topic);
            self.confirmation(kind, "unsubscribe", Some(topic.name))
        };
        Ok(Reply::Several(topics.into_iter().map(confirm).collect()))
    }

    fn confirmation(&self, kind: Kind, word: &str, name: Option<Bytes>) -> Reply {
        let word = if kind == Kind::Pattern { format!("p{word}") } else { word.to_owned() };
        Reply::Push(vec![Reply::text(word), Reply::value(name), Reply::Integer(self.count() as i64)])
    }

    /// `CLIENT TRACKING OFF | ON BCAST [PREFIX prefix …] [REDIRECT id] [NOLOOP]`. The result is for
    /// [`Subscriptions::tracked`].
    pub(crate) fn track(
        &mut self,
        principal: Principal,
        protocol: Protocol,
        mut arguments: Arguments,
    ) -> Result<Starting, Refusal> {
        if arguments.skip("OFF") {
            self.prefixes.clear();
            return Ok(ready(Ok(Started::default())).boxed());
        }
        let (prefixes, redirect) = tracking_options(arguments)?;
        if redirect.is_none() && protocol == Protocol::Resp2 {
            return Err("ERR tracking needs RESP3 or REDIRECT".into());
        }
        let redirect = redirect.unwrap_or(self.id);
        if redirect != self.redirect && !self.prefixes.is_empty() {
            return Err("ERR switch tracking off before you redirect it to another client".into());
        }
        let mailbox = match redirect == self.id {
            true => self.own_mailbox(),
            false => self.hub.mailbox_of(redirect, &principal.sender()).ok_or(NO_SUCH_CLIENT)?,
        };
        self.redirect = redirect;
        self.start(prefixes, principal, mailbox)
    }

    pub(crate) fn tracked(&mut self, started: Result<Started, Reply>) -> Reply {
        match started {
            Ok(Started(topics)) => {
                self.prefixes.extend(topics.into_iter().filter(|(_, listening)| !listening.is_empty()));
                Reply::OK
            }
            Err(error) => error,
        }
    }

    /// Listens to all topics, or to none.
    fn start(&self, topics: Vec<Topic>, mut principal: Principal, mailbox: Weak<Mailbox>) -> Result<Starting, Refusal> {
        if self.channels.len() + self.prefixes.len() + topics.len() > TOPICS_MAX {
            return Err(Refusal(
                format!("ERR a connection has at most {TOPICS_MAX} subscriptions; use patterns").into(),
            ));
        }
        let mut targets = BTreeMap::new();
        for topic in
            topics.iter().filter(|topic| !self.channels.contains_key(topic) && !self.prefixes.contains_key(topic))
        {
            targets.insert(topic.clone(), topic.targets(&mut principal)?);
        }
        let hub = self.hub.clone();
        let starting = async move {
            let mut started = Vec::new();
            for topic in topics {
                let mut listening = Vec::new();
                for target in targets.remove(&topic).unwrap_or_default() {
                    let (topic, principal, mailbox) = (topic.clone(), principal.clone(), mailbox.clone());
                    listening.push(hub.listen(Listener { topic, target, principal, mailbox }).await?);
                }
                started.push((topic, listening));
            }
            Ok(Started(started))
        };
        let late = |_| failure(ErrorCode::Unavailable, "some partitions do not answer");
        Ok(async move { tokio::time::timeout(START_MAX, starting).await.map_err(late)? }.boxed())
    }

    /// Resolves when there may be messages to take. Safe to cancel.
    pub(crate) async fn ready(&self) {
        match &self.mailbox {
            Some(mailbox) => mailbox.ready().await,
            None => std::future::pending().await,
        }
    }

    /// The next messages.
    ///
    /// # Errors
    /// If messages were lost.
    pub(crate) fn take(&self, protocol: Protocol) -> Result<Option<Reply>, Reply> {
        let Some(mailbox) = &self.mailbox else { return Ok(None) };
        let messages: Vec<_> = mailbox.take()?.into_iter().filter_map(|letter| self.push(letter, protocol)).collect();
        Ok((!messages.is_empty()).then_some(Reply::Several(messages)))
    }

    /// `None` if the client has unsubscribed meanwhile. It could mistake the message for a reply.
    fn push(&self, (topic, Message { channel, payload }): Letter, protocol: Protocol) -> Option<Reply> {
        let (channel, payload) = (Reply::Bytes(channel), Reply::Bytes(payload));
        Some(Reply::Push(match topic.kind {
            Kind::Prefix if protocol == Protocol::Resp3 => vec![Reply::text("invalidate"), Reply::List(vec![payload])],
            Kind::Prefix => {
                let (invalidations, _) = self.channels.get_key_value(&INVALIDATIONS)?;
                vec![Reply::text("message"), Reply::Bytes(invalidations.name.clone()), Reply::List(vec![payload])]
            }
            _ if !self.channels.contains_key(&topic) => return None,
            Kind::Channel => vec![Reply::text("message"), channel, payload],
            Kind::Pattern => vec![Reply::text("pmessage"), Reply::Bytes(topic.name), channel, payload],
        }))
    }
}

const NO_SUCH_CLIENT: &str = "ERR the client to redirect to must have subscribed at this node, as the same user";

fn topics(kind: Kind, mut arguments: Arguments) -> Result<Vec<Topic>, Refusal> {
    (0..arguments.len()).map(|_| Ok(Topic { kind, name: arguments.pattern()? })).collect()
}

/// The prefixes, and the client to redirect to.
fn tracking_options(mut arguments: Arguments) -> Result<(Vec<Topic>, Option<u64>), Refusal> {
    const ONLY_BROADCAST: &str = "ERR tracking is only supported with BCAST";
    if !arguments.skip("ON") {
        return Err(SYNTAX.into());
    }
    let (mut prefixes, mut redirect, mut is_broadcast) = (Vec::new(), None, false);
    while let Some(option) = arguments.option() {
        match option.as_str() {
            "BCAST" => is_broadcast = true,
            "PREFIX" => prefixes.push(arguments.pattern()?),
            "REDIRECT" => redirect = Some(u64::try_from(arguments.integer()?).map_err(|_| NO_SUCH_CLIENT)?),
            // A change does not say which client has made it. An extra invalidation only costs a read.
            "NOLOOP" => {}
            "OPTIN" | "OPTOUT" => return Err(ONLY_BROADCAST.into()),
            _ => return Err(SYNTAX.into()),
        }
    }
    if !is_broadcast {
        return Err(ONLY_BROADCAST.into());
    }
    if prefixes.is_empty() {
        prefixes.push(Bytes::new());
    }
    Ok((prefixes.into_iter().map(|name| Topic { kind: Kind::Prefix, name }).collect(), redirect))
}
