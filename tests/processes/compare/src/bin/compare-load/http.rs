//! Connections to a storage node's HTTP port: the two requests that are measured.

use crate::load::Connection;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub(crate) struct HttpConnection(BufReader<TcpStream>);

/// Connects to each server in turn.
pub(crate) async fn connect(servers: &[String], count: usize) -> Result<Vec<HttpConnection>> {
    let mut connections = Vec::new();
    for server in servers.iter().cycle().take(count) {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        connections.push(HttpConnection(BufReader::new(stream)));
    }
    Ok(connections)
}

impl HttpConnection {
    /// The key must need no escaping.
    async fn ask(&mut self, method: &str, key: &[u8], body: &str) -> Result<Value> {
        let (key, length) = (str::from_utf8(key)?, body.len());
        let request =
            format!("{method} /kvs/keys/{key} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}");
        self.0.get_mut().write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.0.read_line(&mut head).await? > 0, "the server has closed the connection");
        }
        ensure!(head.starts_with("HTTP/1.1 2"), "{method} was answered with {head:?}");
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut answer = vec![0; length.context("the answer has no length")?.parse()?];
        self.0.read_exact(&mut answer).await?;
        Ok(serde_json::from_slice(&answer)?)
    }
}

impl Connection for HttpConnection {
    async fn put(&mut self, key: &Bytes, value: &Bytes) -> Result<()> {
        self.ask("PUT", key, &json!({ "value": str::from_utf8(value)? }).to_string()).await.map(drop)
    }

    async fn get(&mut self, key: &Bytes) -> Result<Option<usize>> {
        Ok(self.ask("GET", key, "").await?["value"].as_str().map(str::len))
    }
}
