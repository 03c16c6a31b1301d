//! A Redis client that shows replies as text, and storage nodes with a port for it.

use super::cluster::TestCluster;
use super::leaders::FakeLeaders;
use std::time::{Duration, Instant};
use storaged::Config;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

/// While this socket exists, a node can listen on its port, but the system gives the port to no other test.
fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

/// Nodes with Redis ports, of which the first `count` addresses are returned.
pub(crate) async fn cluster(count: usize, partitions: u32) -> (TestCluster, Vec<String>) {
    cluster_with(count, partitions, true).await
}

/// As [`cluster`], with or without `--redis-flushall`.
pub(crate) async fn cluster_with(count: usize, partitions: u32, redis_flushall: bool) -> (TestCluster, Vec<String>) {
    configured_cluster(count, partitions, move |config| Config { redis_flushall, ..config }).await
}

/// As [`cluster`], with other settings.
pub(crate) async fn configured_cluster(
    count: usize,
    partitions: u32,
    change: impl Fn(Config) -> Config + Send + Sync + 'static,
) -> (TestCluster, Vec<String>) {
    let ports: Vec<_> = (0..count).map(|_| reserve_port()).collect();
    let addresses: Vec<String> = ports.iter().map(|port| port.local_addr().unwrap().to_string()).collect();
    let configure = move |node: usize, config: Config| Config {
        redis: Some(ports[node].local_addr().unwrap().to_string()),
        ..change(config)
    };
    let cluster = TestCluster::start_with(FakeLeaders::new(count, partitions), count, configure).await;
    for address in &addresses {
        let mut redis = Redis::connect(address).await;
        while redis.ask("GET ready").await != "nil" {}
    }
    (cluster, addresses)
}

/// The words of a line as a list of strings.
pub(crate) fn request(line: &str) -> String {
    let words: Vec<_> = line.split_ascii_whitespace().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}

pub(crate) struct Redis(BufReader<TcpStream>);

impl Redis {
    pub(crate) async fn connect(address: &str) -> Redis {
        loop {
            if let Ok(stream) = TcpStream::connect(address).await {
                stream.set_nodelay(true).unwrap();
                return Redis(BufReader::new(stream));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Sends a line of words and returns the reply. If no word is quoted, it has the form that client libraries use.
    pub(crate) async fn ask(&mut self, line: &str) -> String {
        let request = if line.contains(['"', '\'']) { format!("{line}\r\n") } else { request(line) };
        self.send(request.as_bytes()).await;
        self.reply().await
    }

    /// Sends the commands one after the other, and compares each reply.
    pub(crate) async fn expect(&mut self, replies: &[(&str, &str)]) {
        for (command, expected) in replies {
            assert_eq!(&self.ask(command).await, expected, "{command}");
        }
    }

    /// Repeats the command while nothing was done.
    pub(crate) async fn insist(&mut self, line: &str) -> String {
        self.repeat_after(&["(UNAVAILABLE"], line).await
    }

    /// Repeats a write that may take effect twice, also if its outcome is unknown. On a busy machine, a large write can take
    /// longer than the node waits for it.
    pub(crate) async fn insist_on_idempotent(&mut self, line: &str) -> String {
        self.repeat_after(&["(UNAVAILABLE", "(UNKNOWN"], line).await
    }

    /// Returns the first reply that is none of these errors, or the last one after two minutes.
    async fn repeat_after(&mut self, errors: &[&str], line: &str) -> String {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let reply = self.ask(line).await;
            if !errors.iter().any(|error| reply.starts_with(error)) || Instant::now() > deadline {
                return reply;
            }
        }
    }

    /// Runs the commands in a transaction, and returns the reply to `EXEC`.
    pub(crate) async fn transact(&mut self, commands: &[&str]) -> String {
        assert_eq!(self.ask("MULTI").await, "OK");
        for command in commands {
            assert_eq!(self.ask(command).await, "QUEUED", "{command}");
        }
        self.ask("EXEC").await
    }

    /// Closes the sending side of the connection.
    pub(crate) async fn finish(&mut self) {
        self.0.get_mut().shutdown().await.unwrap();
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).await.unwrap();
    }

    /// The next reply: `OK`, `5`, `nil`, `(ERR …)`, `[a, b]`, or the push `>[a, b]`. Empty if the connection has ended.
    pub(crate) async fn reply(&mut self) -> String {
        let mut line = String::new();
        if self.0.read_line(&mut line).await.unwrap_or(0) == 0 {
            return String::new();
        }
        let line = line.trim_end_matches("\r\n");
        let (kind, rest) = line.split_at(1);
        match (kind, rest) {
            ("$" | "*", "-1") | ("_", _) => "nil".to_owned(),
            ("-", error) => format!("({error})"),
            ("$", length) => {
                let mut value = vec![0; length.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut value).await.unwrap();
                value.truncate(value.len() - 2);
                value.escape_ascii().to_string()
            }
            ("*" | "%" | ">", count) => {
                let count = count.parse::<usize>().unwrap() * if kind == "%" { 2 } else { 1 };
                let mut replies = Vec::with_capacity(count);
                for _ in 0..count {
                    replies.push(Box::pin(self.reply()).await);
                }
                format!("{}[{}]", if kind == ">" { kind } else { "" }, replies.join(", "))
            }
            _ => rest.to_owned(),
        }
    }
}
