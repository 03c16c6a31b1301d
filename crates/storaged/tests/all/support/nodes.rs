//! Nodes in this process, each with a directory of its own, and a client that asks any of them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use storaged::{Config, Error};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::transport::Channel;
use types::ErrorCode;
use types::access::Sender;
use wire::sender::signed;
use wire::v1;
use wire::v1::kv_client::KvClient;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

const END_WAIT_MAX: Duration = Duration::from_secs(30);

/// A running node, with a runtime of its own, so that it can crash like a process.
pub(crate) struct TestNode {
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<Result<(), Error>>,
    runtime: Option<Runtime>,
    directory: PathBuf,
}

impl TestNode {
    pub(crate) fn start(directory: &Path, leaders: &[String]) -> TestNode {
        TestNode::start_with(config(directory, leaders))
    }

    pub(crate) fn start_with(config: Config) -> TestNode {
        let (stop, stopped) = oneshot::channel::<()>();
        let shutdown = Box::pin(async {
            stopped.await.ok();
        });
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let directory = config.data_dir.clone();
        let task = runtime.spawn(storaged::run(config, shutdown));
        TestNode { stop: Some(stop), task, runtime: Some(runtime), directory }
    }

    pub(crate) async fn stop(mut self) {
        self.stop.take().unwrap().send(()).ok();
        (&mut self.task).await.unwrap().unwrap();
        self.end_like_a_process().await;
    }

    /// Ends it without letting it finish anything.
    pub(crate) async fn crash(self) {
        self.end_like_a_process().await;
    }

    /// Waits until it ends by itself.
    pub(crate) async fn ended(mut self) -> Result<(), Error> {
        let outcome = (&mut self.task).await.unwrap();
        let has_no_lock = matches!(outcome, Err(Error::Daemon(daemon::Error::DirectoryInUse { .. })));
        if !has_no_lock {
            self.end_like_a_process().await;
        }
        outcome
    }

    /// Waits for `event`, which needs this node. Panics with the node's error if it ends first.
    pub(crate) async fn run_until<T>(&mut self, event: impl Future<Output = T>) -> T {
        tokio::select! {
            outcome = event => outcome,
            ended = &mut self.task => panic!("the node has ended: {ended:?}"),
        }
    }

    /// The end of a process frees its locks. Here, tasks and threads outlive the node, and hold them a little longer.
    async fn end_like_a_process(mut self) {
        let runtime = self.runtime.take().unwrap();
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(Duration::from_secs(10))).await.unwrap();
        let deadline = Instant::now() + END_WAIT_MAX;
        for name in ["LOCK", "state/lock"] {
            let Ok(file) = File::open(self.directory.join(name)) else { continue };
            while file.try_lock().is_err() {
                assert!(Instant::now() < deadline, "the node has ended, but {name} is still locked");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            // Closing is not enough while another test starts a program, which has a copy of each open file for a moment.
            file.unlock().unwrap();
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

pub(crate) fn config(directory: &Path, leaders: &[String]) -> Config {
    Config {
        listen: "127.0.0.1:0".to_owned(),
        http: "127.0.0.1:0".to_owned(),
        shards: 2,
        segment_bytes: 1 << 20,
        ..Config::new(leaders.to_vec(), directory.to_owned())
    }
}

/// A client of one node.
pub(crate) struct Asker {
    pub(crate) kv: KvClient<Channel>,
    /// What each call presents.
    pub(crate) sender: Sender,
    counter: u64,
}

impl Asker {
    pub(crate) fn new(address: &str) -> Asker {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
        Asker { kv: KvClient::new(endpoint.connect_lazy()), sender: Sender::Unnamed, counter: 0 }
    }

    pub(crate) fn presenting(self, sender: Sender) -> Asker {
        Asker { sender, ..self }
    }

    /// Counts the keys that the node serves.
    pub(crate) async fn sizes(&mut self) -> Vec<v1::PartitionSize> {
        self.kv.sizes(v1::SizesRequest::default()).await.unwrap().into_inner().sizes
    }

    /// One attempt.
    pub(crate) async fn call(&mut self, operation: Operation) -> Result<v1::Response, tonic::Status> {
        let request = v1::Request { timeout_ms: 5_000, operation: Some(operation), ..Default::default() };
        Ok(self.kv.call(signed(&self.sender, request)).await?.into_inner())
    }

    /// Retries until the answer is final. Mutations keep their request ID, so nothing happens twice.
    pub(crate) async fn insist(&mut self, operation: Operation) -> Outcome {
        loop {
            if let Ok(response) = self.call(operation.clone()).await {
                match response.result.unwrap() {
                    Outcome::Error(error) if ErrorCode::from_number(error.code).is_retryable() => {}
                    other => return other,
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn put(&mut self, key: &str, value: &str) -> v1::Written {
        let put = v1::Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            condition: None,
            request: Some(self.request_id()),
            ttl_ms: 0,
            lease: 0,
            fence: None,
        };
        match self.insist(Operation::Put(put)).await {
            Outcome::Written(written) => written,
            other => panic!("put {key}: {other:?}"),
        }
    }

    pub(crate) async fn get(&mut self, key: &str) -> Option<String> {
        match self.insist(Operation::Get(v1::Get { key: key.to_owned().into() })).await {
            Outcome::Found(found) => Some(String::from_utf8(found.value.to_vec()).unwrap()),
            Outcome::NotFound(_) => None,
            other => panic!("get {key}: {other:?}"),
        }
    }

    pub(crate) fn request_id(&mut self) -> v1::RequestId {
        self.counter += 1;
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        v1::RequestId { client: std::ptr::from_ref(self) as u64, counter: self.counter, stamp: now.as_millis() as u64 }
    }
}

/// The page with the metrics. All nodes of this process count together.
pub(crate) async fn metrics_of(http_address: &str) -> String {
    let mut http = TcpStream::connect(http_address).await.unwrap();
    http.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut page = String::new();
    http.read_to_string(&mut page).await.unwrap();
    page
}

/// Waits until the audit log in this data directory contains `words`.
pub(crate) async fn await_audit_line(directory: &Path, words: &str) {
    let read = || std::fs::read_to_string(directory.join("audit.jsonl")).unwrap_or_default();
    let logged = async {
        while !read().contains(words) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let in_time = tokio::time::timeout(Duration::from_secs(10), logged).await;
    assert!(in_time.is_ok(), "the audit log lacks {words:?}: {}", read());
}
