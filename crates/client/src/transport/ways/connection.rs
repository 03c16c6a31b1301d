//! An open connection of a client. It ends when its server is silent, or is reached another way, unless its owner
//! [keeps](Line::that_is_kept) it.

use super::table::{Table, note};
use futures::FutureExt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::coop::unconstrained;
use wire::{Link, Meter};

/// What the owner of a connection can observe. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Line {
    pub(crate) meter: Meter,
    is_relayed: Arc<AtomicBool>,
    /// With it, a tunnel is not closed when the direct way works again. Its owner is told instead.
    superseded: Option<Arc<Notify>>,
    is_kept: bool,
}

impl Line {
    /// For a connection whose requests must get their answers, or their outcome would be unknown.
    pub(crate) fn that_drains() -> Line {
        Line { superseded: Some(Arc::default()), ..Line::default() }
    }

    /// P107 (replacements): once the server has answered, neither its silence nor a new way ends the connection. Its owner
    /// notices a silence sooner, and uses the connection until another one works.
    pub(crate) fn that_is_kept() -> Line {
        Line { is_kept: true, ..Line::that_drains() }
    }

    pub(crate) fn is_relayed(&self) -> bool {
        self.is_relayed.load(Ordering::Relaxed)
    }

    /// Resolves when the connection still works, but a new one would take a better way.
    pub(crate) async fn superseded(&self) {
        match &self.superseded {
            Some(superseded) => superseded.notified().await,
            None => std::future::pending().await,
        }
    }
}

#[derive(Debug)]
pub(super) struct Watched {
    link: Link,
    /// Of this connection alone, and of its owner.
    meters: [Meter; 2],
    /// The last write had to wait.
    is_full: bool,
    /// Until a direct connection has brought its first byte.
    unanswered: Option<(watch::Sender<Table>, String)>,
    /// Says why the connection has to end.
    end: oneshot::Receiver<io::Error>,
}

impl Watched {
    pub(super) fn new(
        (link, relay): (Link, Option<String>),
        table: &watch::Sender<Table>,
        address: &str,
        line: &Line,
        silence_max: Duration,
    ) -> Watched {
        line.is_relayed.store(relay.is_some(), Ordering::Relaxed);
        let (meter, (mut tell, end)) = (Meter::default(), oneshot::channel());
        let unanswered = relay.is_none().then(|| (table.clone(), address.to_owned()));
        let watched = Watched { link, meters: [meter.clone(), line.meter.clone()], is_full: false, unanswered, end };
        let replaced = replaced(table.subscribe(), address.to_owned(), relay, line.clone());
        let is_kept = line.is_kept;
        let silent = async move {
            meter.silent_for(silence_max).await;
            if is_kept && meter.bytes() > 0 {
                std::future::pending::<()>().await;
            }
        };
        tokio::spawn(async move {
            let why = tokio::select! {
                () = tell.closed() => return,
                () = silent => io::Error::new(io::ErrorKind::TimedOut, "the server is silent"),
                () = replaced => io::Error::new(io::ErrorKind::ConnectionAborted, "the server is reached another way now"),
            };
            let _ended_already = tell.send(why);
        });
        watched
    }

    /// If a full connection takes more, the server has taken what came before. That may be its only sign of life, because
    /// HTTP/2 reads nothing while the answer to a ping waits behind a long frame.
    fn wrote(&mut self, outcome: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let (true, Poll::Ready(Ok(bytes))) = (std::mem::replace(&mut self.is_full, outcome.is_pending()), &outcome) {
            self.meters.iter().for_each(|meter| meter.count(*bytes));
        }
        outcome
    }

    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.end.is_terminated() {
            return Poll::Ready(io::ErrorKind::NotConnected.into());
        }
        // Without a budget, because a receiver that is not polled wakes no task.
        unconstrained(&mut self.end).poll_unpin(context).map(|why| why.unwrap_or_else(io::Error::other))
    }
}

/// Resolves when a connection on this way has to end.
fn replaced(
    mut tables: watch::Receiver<Table>,
    address: String,
    relay: Option<String>,
    line: Line,
) -> impl Future<Output = ()> + use<> {
    let since = tables.borrow().changes;
    async move {
        let is_direct = |table: &Table| Some(table.replacement(&address, relay.as_deref(), since)?.is_none());
        let matters = |table: &Table| is_direct(table).is_some_and(|is_direct| is_direct || !line.is_kept);
        let is_direct = tables.wait_for(matters).await.map(|table| is_direct(&table));
        match (is_direct, line.superseded) {
            (Ok(Some(true)), Some(superseded)) => superseded.notify_one(),
            (Ok(_), _) => return,
            // The client is gone, and has left this connection to somebody else.
            (Err(_), _) => {}
        }
        std::future::pending::<()>().await;
    }
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let outcome = match Pin::new(&mut self.link).poll_read(context, into) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => Err(std::task::ready!(self.poll_end(context))),
        };
        let bytes = into.filled().len() - before;
        self.meters.iter().for_each(|meter| meter.count(bytes));
        if let Some((table, address)) = self.unanswered.take() {
            note(&table, |table| match &outcome {
                Ok(()) if bytes > 0 => table.answered(&address),
                Ok(()) => table.was_mute(&address, &io::Error::other("the other side has closed the connection")),
                Err(error) => table.was_mute(&address, error),
            });
        }
        Poll::Ready(outcome)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.link).poll_write(context, bytes);
        self.wrote(outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.link).poll_write_vectored(context, pieces);
        self.wrote(outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.link.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.link).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.link).poll_shutdown(context)
    }
}
