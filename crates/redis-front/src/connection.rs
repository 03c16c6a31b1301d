//! One client: reads commands, carries them out, and writes the replies in the order of the commands.
//!
//! Commands that a client sends without waiting for replies run at the same time, in its [`Pipeline`].
//!
//! A client that does not read its replies is not read from, and is disconnected after a while.

use crate::gateway::Answer;
use crate::pipeline::{Ended, Pipeline};
use crate::reply::{Protocol, Reply};
use crate::request_parser::{ProtocolError, RequestParser};
use crate::session::{Begun, Session};
use bytes::{Buf, Bytes, BytesMut};
use daemon::connections::Connection;
use dispatcher::memory::{Held, STREAMS, UPLOADS};
use futures::FutureExt;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

/// Commands of one client that run at the same time.
const RUNNING_MAX: usize = 64;
/// The same for a new client, and after a large reply. Otherwise one client could hold all memory for replies.
const RUNNING_MIN: usize = 4;
/// How long the input of a client is discarded before its connection is closed.
const LINGER: Duration = Duration::from_secs(1);
/// Replies are written once there are so many bytes of them.
const OUTPUT_BYTES: usize = 64 << 10;
/// What is read at a time.
const INPUT_BYTES: usize = 16 << 10;
/// A larger command is only read when earlier ones have ended.
const PIPELINED_BYTES_MAX: usize = 128 << 10;
/// How long a client may take to read a part of its replies, or to send the rest of a command.
const PATIENCE: Duration = Duration::from_secs(15);

const TOO_LARGE: &str =
    "ERR request exceeds maximum allowed size (1 MiB for a value, 8 MiB or 65536 arguments together); split it";

type Request = Result<Vec<Bytes>, ProtocolError>;

struct Client {
    connection: Connection,
    session: Session,
    parser: RequestParser,
    input: BytesMut,
    /// For a large command of which a part has arrived.
    input_memory: Option<Held>,
    /// When the command of which a part has arrived must be complete.
    input_deadline: Option<Instant>,
    /// The request that has ended a series of scripts.
    peeked: Option<Request>,
    /// An understood command that waits for earlier ones.
    next: Option<(Begun, Protocol)>,
    running: Pipeline,
    /// How many commands may run. Grows with each small reply.
    window: usize,
    output: BytesMut,
    output_memory: Held,
}

/// Serves a client until it leaves.
///
/// # Errors
/// If the connection breaks or the client is too slow.
pub(crate) async fn serve(connection: Connection, session: Session) -> io::Result<()> {
    let client = Client {
        connection,
        session,
        parser: RequestParser::default(),
        input: BytesMut::new(),
        input_memory: None,
        input_deadline: None,
        peeked: None,
        next: None,
        running: Pipeline::default(),
        window: RUNNING_MIN,
        output: BytesMut::new(),
        output_memory: STREAMS.take(0),
    };
    client.serve().await
}

impl Client {
    async fn serve(mut self) -> io::Result<()> {
        loop {
            let needs_input = self.begin_commands();
            if self.running.is_empty() {
                self.write().await?;
                if self.session.is_closing {
                    return self.close().await;
                }
                if needs_input && !self.read().await? {
                    return Ok(());
                }
                continue;
            }
            self.input.reserve(INPUT_BYTES);
            // The rest of a large command is left to `read`, which reserves memory for it.
            tokio::select! {
                biased;
                () = poll_fn(|context| self.running.poll(context)) => {
                    while self.output.len() < OUTPUT_BYTES
                        && let Some((ended, protocol)) = self.running.pop()
                    {
                        self.end(ended, protocol);
                    }
                    self.write().await?;
                }
                read = self.connection.read_buf(&mut self.input), if needs_input && self.parser.bytes_begun() <= PIPELINED_BYTES_MAX => {
                    // A client that has stopped sending may still wait for its replies.
                    self.session.is_closing = read? == 0;
                }
            }
        }
    }

    /// Begins all commands that can begin. Returns whether more input could change something.
    fn begin_commands(&mut self) -> bool {
        let mut has_notified = false;
        while self.running.len() < self.window && self.output.len() < OUTPUT_BYTES {
            if self.running.is_blocked() {
                return false;
            }
            if let Some((command, _)) = &self.next
                && self.running.delays(command)
            {
                return false;
            }
            if let Some((command, protocol)) = self.next.take() {
                self.running.start(command, protocol);
                continue;
            }
            if self.session.is_closing {
                return false;
            }
            // Notifications queue behind running commands, so an invalidation never overtakes the value that it concerns.
            if !std::mem::replace(&mut has_notified, true)
                && let Some(messages) = self.session.notifications()
            {
                self.reply(messages);
                continue;
            }
            let Some(request) = self.take_request() else { return true };
            let before = self.session.protocol;
            self.session.set_pipelining(!self.running.is_empty() || !self.input.is_empty());
            match self.understand(request) {
                Begun::Done(reply) => self.reply(reply),
                command => self.next = Some((command, before)),
            }
        }
        false
    }

    fn take_request(&mut self) -> Option<Request> {
        let request = self.peeked.take().or_else(|| self.parser.take(&mut self.input).transpose())?;
        self.input_deadline = None;
        Some(request)
    }

    fn understand(&mut self, request: Request) -> Begun {
        match request {
            Ok(words) if self.session.runs_script(&words) => {
                let mut calls = vec![words];
                while calls.len() < self.window {
                    match self.take_request() {
                        Some(Ok(words)) if self.session.runs_script(&words) => calls.push(words),
                        other => {
                            self.peeked = other;
                            break;
                        }
                    }
                }
                self.session.begin_scripts(calls)
            }
            Ok(words) => self.session.begin(words),
            Err(ProtocolError::TooLarge) => self.session.refuse(TOO_LARGE.into()),
            Err(ProtocolError::Broken(what)) => {
                self.session.is_closing = true;
                Begun::Done(Reply::error(format!("ERR Protocol error: {what}")))
            }
        }
    }

    /// Replies at once, or after the commands that still run.
    fn reply(&mut self, reply: Reply) {
        let protocol = self.session.protocol;
        if self.running.is_empty() {
            return reply.encode(protocol, &mut self.output);
        }
        self.running.start(Begun::Done(reply), protocol);
    }

    /// The first of the running commands has ended.
    fn end(&mut self, ended: Ended, protocol: Protocol) {
        let before = self.output.len();
        match ended {
            Ended::Answered(Answer { reply, memory: _until_copied }) => reply.encode(protocol, &mut self.output),
            Ended::Update(update) => update(&mut self.session).encode(protocol, &mut self.output),
        }
        let is_large = self.output.len() - before > OUTPUT_BYTES;
        self.window = if is_large { RUNNING_MIN } else { RUNNING_MAX.min(self.window + 1) };
        self.output_memory.set(self.output.len());
    }

    /// Writes the output. Running commands go on meanwhile, so that they keep their deadlines.
    async fn write(&mut self) -> io::Result<()> {
        if !self.output.is_empty() {
            let mut sending = pin!(send(&mut self.connection, &mut self.output));
            poll_fn(|context| {
                let sent = sending.as_mut().poll(context);
                if sent.is_pending() {
                    let _leave_later = self.running.poll(context);
                }
                sent
            })
            .await?;
        }
        if self.output.capacity() > 2 * OUTPUT_BYTES {
            self.output = BytesMut::new();
        }
        self.output_memory.set(0);
        Ok(())
    }

    /// Closing a socket with unread input resets the connection, and the client could lose the error that explains why.
    async fn close(&mut self) -> io::Result<()> {
        timeout(PATIENCE, self.connection.shutdown()).await??;
        let _still_sending = timeout(LINGER, tokio::io::copy(&mut self.connection, &mut tokio::io::sink())).await;
        Ok(())
    }

    /// Waits for more input or a notification. Returns `false` if the client has left.
    async fn read(&mut self) -> io::Result<bool> {
        let begun = self.parser.bytes_begun();
        if begun == 0 && self.input.is_empty() {
            (self.input_memory, self.input_deadline) = (None, None);
            self.input.reserve(INPUT_BYTES);
            return tokio::select! {
                biased;
                read = self.connection.read_buf(&mut self.input) => Ok(read? > 0),
                () = self.session.subscriptions.ready() => Ok(true),
            };
        }
        // Only users get memory for large commands.
        if begun.max(self.input.len()) > INPUT_BYTES
            && self.input_memory.is_none()
            && let Err(denied) = self.session.check_user()
        {
            self.session.is_closing = true;
            self.reply(denied);
            return Ok(true);
        }
        // A command must arrive completely, because its memory is taken from others.
        let deadline = *self.input_deadline.get_or_insert_with(|| Instant::now() + PATIENCE);
        let reading = async {
            if begun > INPUT_BYTES && self.input_memory.is_none() {
                self.input_memory = Some(UPLOADS.reserve(begun).await);
            }
            if let Some(memory) = &mut self.input_memory {
                memory.set(begun);
            }
            self.input.reserve(INPUT_BYTES.max(self.parser.bytes_awaited().saturating_sub(self.input.len())));
            self.connection.read_buf(&mut self.input).await
        };
        let read = timeout_at(deadline, reading).await;
        Ok(read.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the rest of a command does not come"))?? > 0)
    }
}

async fn send(connection: &mut (impl AsyncWrite + Unpin), output: &mut BytesMut) -> io::Result<()> {
    // Most replies fit into the socket at once, and need no timer.
    if let Some(written) = connection.write(output).now_or_never() {
        output.advance(written?);
        if output.is_empty()
            && let Some(flushed) = connection.flush().now_or_never()
        {
            return flushed;
        }
    }
    let unread = |_| io::Error::new(io::ErrorKind::TimedOut, "the client does not read its replies");
    while !output.is_empty() {
        if timeout(PATIENCE, connection.write_buf(output)).await.map_err(unread)?? == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    // TLS keeps the bytes for which the socket had no room.
    timeout(PATIENCE, connection.flush()).await.map_err(unread)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use tls::{Authority, Credentials, Expected, Identity, now_s};
    use types::{ClusterId, NodeId};

    /// Guards against the end of a reply that stays in the buffer of an encrypted connection.
    #[tokio::test]
    async fn an_encrypted_reply_leaves_completely() {
        let authority = Authority::create(ClusterId(1), now_s()).unwrap();
        let file = authority.credentials(&Identity::Node(NodeId(1)), Duration::from_secs(1000), now_s()).unwrap();
        let credentials = Credentials::default();
        credentials.install_file(&file).unwrap();
        let (near, far) = tokio::io::duplex(4096);
        let reply = vec![7; 20_000];
        let server = async {
            let mut stream = credentials.accept(near, tls::Protocol::Redis).await.unwrap();
            send(&mut stream, &mut BytesMut::from(&reply[..])).await.unwrap();
        };
        let client = async {
            let mut stream = credentials.connect(far, &Expected::Server).await.unwrap();
            stream.read_exact(&mut reply.clone()).await.unwrap();
        };
        tokio::join!(server, client);
    }
}
