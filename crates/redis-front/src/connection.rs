//! One client: reads commands, carries them out, and writes the replies in the order of the commands.
//!
//! P92 (pipelines): a command begins when the one before it has ended. Only the commands of a [run](RunKind) begin together.
//!
//! A client that does not read its replies is not read from, and is disconnected after a while.

use crate::gateway::Answer;
use crate::reply::Reply;
use crate::request_parser::{ProtocolError, RequestParser};
use crate::session::{Begun, RunKind, Session};
use bytes::{Buf, Bytes, BytesMut};
use daemon::connections::Connection;
use dispatcher::memory::{Held, STREAMS, UPLOADS};
use futures::{FutureExt, StreamExt};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

/// Most commands in a run.
const RUN_COMMANDS_MAX: usize = 64;
/// How long the input of a client is discarded before its connection is closed.
const LINGER: Duration = Duration::from_secs(1);
/// Replies are written once there are so many bytes of them.
const OUTPUT_BYTES: usize = 64 << 10;
/// What is read at a time.
const INPUT_BYTES: usize = 16 << 10;
/// More input is only read when earlier commands have ended.
const READ_AHEAD_BYTES_MAX: usize = 128 << 10;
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
    /// For the input that was read while commands ran.
    read_ahead_memory: Held,
    /// The request that has ended a run.
    peeked: Option<Request>,
    /// The commands in the input have waited for earlier ones.
    has_backlog: bool,
    /// The client has closed its side. It may still wait for its replies.
    has_sent_all: bool,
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
        read_ahead_memory: STREAMS.take(0),
        peeked: None,
        has_backlog: false,
        has_sent_all: false,
        output: BytesMut::new(),
        output_memory: STREAMS.take(0),
    };
    client.serve().await
}

impl Client {
    async fn serve(mut self) -> io::Result<()> {
        loop {
            // No command runs now, so an invalidation never overtakes the value that it concerns.
            if !self.session.is_closing
                && let Some(messages) = self.session.notifications()
            {
                self.reply(&messages);
            }
            if self.session.is_closing {
                self.write().await?;
                return self.close().await;
            }
            if let Some(request) = self.take_request() {
                let begun = self.understand(request);
                self.finish(begun).await?;
                continue;
            }
            self.write().await?;
            if !self.read().await? {
                return Ok(());
            }
        }
    }

    fn take_request(&mut self) -> Option<Request> {
        let request = self.peeked.take().or_else(|| self.parser.take(&mut self.input).transpose())?;
        self.input_deadline = None;
        Some(request)
    }

    fn has_input(&self) -> bool {
        self.peeked.is_some() || !self.input.is_empty() || self.parser.bytes_begun() > 0
    }

    fn understand(&mut self, request: Request) -> Begun {
        let has_input = self.has_input();
        self.session.set_pipelining(self.has_backlog || has_input);
        match request {
            Ok(words) if has_input => match self.session.run_kind(&words) {
                Some(kind) => self.begin_run(kind, words),
                None => self.session.begin(words),
            },
            Ok(words) => self.session.begin(words),
            Err(ProtocolError::TooLarge) => self.session.refuse(TOO_LARGE.into()),
            Err(ProtocolError::Broken(what)) => {
                self.session.is_closing = true;
                Begun::Done(Reply::error(format!("ERR Protocol error: {what}")))
            }
        }
    }

    /// Begins a command together with those of its kind that follow it.
    fn begin_run(&mut self, kind: RunKind, first: Vec<Bytes>) -> Begun {
        let mut requests = vec![first];
        while requests.len() < RUN_COMMANDS_MAX {
            match self.take_request() {
                Some(Ok(words)) if self.session.run_kind(&words) == Some(kind) => requests.push(words),
                other => {
                    self.peeked = other;
                    break;
                }
            }
        }
        self.session.begin_run(kind, requests)
    }

    /// Carries out what has begun, and replies.
    async fn finish(&mut self, begun: Begun) -> io::Result<()> {
        match begun {
            Begun::Done(reply) => {
                self.reply(&reply);
                if self.output.len() < OUTPUT_BYTES {
                    return Ok(());
                }
            }
            Begun::Answer(running) => {
                let answer = self.wait_for(running).await?;
                self.answer(answer);
            }
            Begun::Answers(mut answers) => {
                while let Some(answer) = self.wait_for(answers.next()).await? {
                    self.answer(answer);
                    self.write().await?;
                }
            }
            Begun::Update(running) => {
                let update = self.wait_for(running).await?;
                let reply = update(&mut self.session);
                self.reply(&reply);
            }
        }
        self.write().await
    }

    /// Reads on meanwhile, so that the next run is longer. The rest of a large command is left to `read`, which reserves memory.
    async fn wait_for<T>(&mut self, mut running: impl Future<Output = T> + Unpin) -> io::Result<T> {
        loop {
            let reads = !self.has_sent_all && self.input.len() + self.parser.bytes_begun() < READ_AHEAD_BYTES_MAX;
            if reads {
                self.input.reserve(INPUT_BYTES);
            }
            tokio::select! {
                biased;
                ended = &mut running => {
                    self.has_backlog = self.has_input();
                    return Ok(ended);
                }
                read = self.connection.read_buf(&mut self.input), if reads => {
                    self.has_sent_all = read? == 0;
                    self.read_ahead_memory.set(self.input.len());
                }
            }
        }
    }

    fn reply(&mut self, reply: &Reply) {
        reply.encode(self.session.protocol, &mut self.output);
    }

    fn answer(&mut self, Answer { reply, memory: _until_copied }: Answer) {
        self.reply(&reply);
    }

    async fn write(&mut self) -> io::Result<()> {
        if !self.output.is_empty() {
            self.output_memory.set(self.output.len());
            send(&mut self.connection, &mut self.output).await?;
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
        if self.has_sent_all {
            return Ok(false);
        }
        self.read_ahead_memory.set(0);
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
            self.reply(&denied);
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
