//! Connections to Redis: the two commands that are measured, in its text protocol.

use crate::load::{Connection, until_ready};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use std::io::Write;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// How long a write may take to reach a replica.
const REPLICATION_MS_MAX: &str = "30000";
const REPLICAS: i64 = 2;
/// Nothing that is written here is longer.
const VALUE_BYTES_MAX: usize = 64 << 20;

pub(crate) struct RedisConnection {
    stream: BufReader<TcpStream>,
    /// Whether a write is replicated before `SET` is answered, so that it needs no `WAIT`.
    is_synchronous: bool,
    /// Reused for each request and each answer.
    request: Vec<u8>,
    line: String,
    value: Vec<u8>,
}

#[derive(PartialEq, Eq, Debug)]
enum Reply {
    Done,
    Number(i64),
    /// The length of a value, if there is one.
    Value(Option<usize>),
}

/// Waits until the primary and both replicas serve.
pub(crate) async fn connect(servers: &[String], count: usize) -> Result<Vec<RedisConnection>> {
    let primary = servers.first().context("there is no server")?;
    let mut first = until_ready(async || RedisConnection::open(primary).await).await?;
    let replicas = first.write(b"ready", b"yes", &REPLICAS.to_string()).await?;
    ensure!(replicas == REPLICAS, "Redis has {replicas} of {REPLICAS} replicas");
    let mut connections = vec![first];
    while connections.len() < count {
        connections.push(RedisConnection::open(primary).await?);
    }
    Ok(connections)
}

/// Connects to the Redis ports of storage nodes, to each in turn.
pub(crate) async fn connect_to_ringleader(servers: &[String], count: usize) -> Result<Vec<RedisConnection>> {
    let mut connections = Vec::new();
    for server in servers.iter().cycle().take(count) {
        connections.push(RedisConnection { is_synchronous: true, ..RedisConnection::open(server).await? });
    }
    Ok(connections)
}

impl RedisConnection {
    async fn open(address: &str) -> Result<RedisConnection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::new(stream);
        Ok(RedisConnection {
            stream,
            is_synchronous: false,
            request: Vec::new(),
            line: String::new(),
            value: Vec::new(),
        })
    }

    /// Writes a key, waits until so many replicas have it, and returns how many have.
    async fn write(&mut self, key: &[u8], value: &[u8], replicas: &str) -> Result<i64> {
        self.add(&[b"SET", key, value])?;
        self.add(&[b"WAIT", replicas.as_bytes(), REPLICATION_MS_MAX.as_bytes()])?;
        self.send().await?;
        match (self.reply().await?, self.reply().await?) {
            (Reply::Done, Reply::Number(replicas)) => Ok(replicas),
            other => bail!("Redis answered SET and WAIT with {other:?}"),
        }
    }

    /// Adds a command to the request.
    fn add(&mut self, words: &[&[u8]]) -> Result<()> {
        write!(self.request, "*{}\r\n", words.len())?;
        for word in words {
            write!(self.request, "${}\r\n", word.len())?;
            self.request.extend_from_slice(word);
            self.request.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    async fn send(&mut self) -> Result<()> {
        self.stream.get_mut().write_all(&self.request).await?;
        self.request.clear();
        Ok(())
    }

    async fn reply(&mut self) -> Result<Reply> {
        self.line.clear();
        self.stream.read_line(&mut self.line).await?;
        let line = self.line.trim_end();
        Ok(match line.split_at_checked(1) {
            Some(("+", _)) => Reply::Done,
            Some((":", number)) => Reply::Number(number.parse()?),
            Some(("$", "-1")) => Reply::Value(None),
            Some(("$", length)) => {
                let length: usize = length.parse()?;
                ensure!(length <= VALUE_BYTES_MAX, "Redis sends a value of {length} bytes");
                // The value ends with \r\n.
                self.value.resize(length + 2, 0);
                self.stream.read_exact(&mut self.value).await?;
                Reply::Value(Some(length))
            }
            _ => bail!("Redis answered {line:?}"),
        })
    }
}

impl Connection for RedisConnection {
    async fn put(&mut self, key: &Bytes, value: &Bytes) -> Result<()> {
        if self.is_synchronous {
            self.add(&[b"SET", key, value])?;
            self.send().await?;
            ensure!(self.reply().await? == Reply::Done, "SET was not answered with OK");
            return Ok(());
        }
        let replicas = self.write(key, value, "1").await?;
        ensure!(replicas >= 1, "a write has reached no replica");
        Ok(())
    }

    async fn get(&mut self, key: &Bytes) -> Result<Option<usize>> {
        self.add(&[b"GET", key])?;
        self.send().await?;
        match self.reply().await? {
            Reply::Value(length) => Ok(length),
            other => bail!("Redis answered GET with {other:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// Guards against counting writes that no replica has, and reads that found nothing.
    #[tokio::test]
    async fn only_replicated_writes_and_found_values_count() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"+OK\r\n:2\r\n+OK\r\n:0\r\n$3\r\na\r\n\r\n$-1\r\n-ERR no\r\n").await.unwrap();
            let mut request = [0; 12];
            stream.read_exact(&mut request).await.unwrap();
            (stream, request)
        };
        let (mut connection, (_stream, request)) = tokio::join!(
            async {
                let mut connection = RedisConnection::open(&address).await.unwrap();
                connection.put(&"k".into(), &"v".into()).await.unwrap();
                connection
            },
            server
        );
        assert_eq!(&request, b"*3\r\n$3\r\nSET\r");
        assert!(connection.put(&"k".into(), &"v".into()).await.unwrap_err().to_string().contains("no replica"));
        assert_eq!(connection.get(&"k".into()).await.unwrap(), Some(3));
        assert_eq!(connection.get(&"k".into()).await.unwrap(), None);
        assert!(connection.get(&"k".into()).await.unwrap_err().to_string().contains("-ERR no"));
    }
}
