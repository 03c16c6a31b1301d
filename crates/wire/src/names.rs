//! Looks up the addresses of host names. A slow name server must not prevent connections.
//!
//! A look-up has a time limit of its own, and goes on when its caller gives up. So the next attempt finds the answer. While
//! the name server is slow, its last answer is used. That is safe, because servers check whom they talk to.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Shorter than the time for a call, so that its error can name the look-up.
const LOOK_UP_MAX: Duration = Duration::from_secs(2);
/// How long to wait if an earlier answer is known.
const FRESH_ANSWER_MAX: Duration = Duration::from_millis(100);
const NAMES_MAX: usize = 16_384;

type Answer = Result<Vec<SocketAddr>, String>;

/// The addresses of `HOST:PORT`. Without `names`, those of the whole process are used.
///
/// # Errors
/// If the look-up fails or takes too long.
pub(crate) async fn look_up(names: Option<&Arc<Names>>, address: &str) -> io::Result<Vec<SocketAddr>> {
    static OF_PROCESS: LazyLock<Arc<Names>> = LazyLock::new(Names::of_system);
    match address.parse() {
        Ok(numeric) => Ok(vec![numeric]),
        // It stands for a server whose old address must not be used. No such server runs, as far as anybody knows.
        Err(_) if types::view::is_unknown_address(address) => Err(io::ErrorKind::ConnectionRefused.into()),
        Err(_) => names.unwrap_or_else(|| &OF_PROCESS).look_up(address).await,
    }
}

#[derive(Debug)]
pub(crate) struct Names {
    /// Blocks.
    ask: fn(&str) -> Answer,
    known: Mutex<BTreeMap<String, Name>>,
}

#[derive(Debug, Default)]
struct Name {
    last: Option<Vec<SocketAddr>>,
    /// All callers share one look-up.
    running: Option<watch::Receiver<Option<Answer>>>,
}

impl Names {
    fn new(ask: fn(&str) -> Answer) -> Arc<Names> {
        Arc::new(Names { ask, known: Mutex::default() })
    }

    pub(crate) fn of_system() -> Arc<Names> {
        Names::new(|address| address.to_socket_addrs().map(Iterator::collect).map_err(|error| error.to_string()))
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn look_up(self: &Arc<Names>, address: &str) -> io::Result<Vec<SocketAddr>> {
        let (last, mut running) = {
            let mut known = self.known();
            if known.len() >= NAMES_MAX {
                known.clear();
            }
            let name = known.entry(address.to_owned()).or_default();
            let running = name.running.take().map_or_else(|| self.begin(address), Ok)?;
            name.running = Some(running.clone());
            (name.last.clone(), running)
        };
        let patience = if last.is_some() { FRESH_ANSWER_MAX } else { LOOK_UP_MAX };
        let answer = timeout(patience, running.wait_for(Option::is_some)).await;
        let answer = answer.ok().and_then(|answer| answer.ok()?.clone()).or(last.map(Ok));
        let answer = answer.unwrap_or_else(|| Err(format!("no answer within {LOOK_UP_MAX:?}; check the name servers")));
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        answer.map_err(|why| {
            let why = why.trim_start_matches("failed to lookup address information: ");
            io::Error::new(io::ErrorKind::NotFound, format!("the look-up of the name `{host}` failed: {why}"))
        })
    }

    /// Not on the runtime's threads for blocking work: a program that ends would wait for them.
    fn begin(self: &Arc<Names>, address: &str) -> io::Result<watch::Receiver<Option<Answer>>> {
        let ((tell, running), names, address) = (watch::channel(None), self.clone(), address.to_owned());
        std::thread::Builder::new().name("look-up".into()).spawn(move || {
            let answer = (names.ask)(&address);
            if let Some(name) = names.known().get_mut(&address) {
                name.running = None;
                name.last = answer.clone().ok().or(name.last.take());
            }
            tell.send_replace(Some(answer));
        })?;
        Ok(running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU16, Ordering};

    /// Each answer has another port.
    fn slow_server(address: &str) -> Answer {
        static ANSWERS: AtomicU16 = AtomicU16::new(1);
        if address.starts_with("nowhere") {
            return Err("no such name".to_owned());
        }
        std::thread::park_timeout(Duration::from_millis(700));
        Ok(vec![SocketAddr::from(([127, 0, 0, 1], ANSWERS.fetch_add(1, Ordering::Relaxed)))])
    }

    #[tokio::test]
    async fn a_slow_name_server_delays_only_the_first_connection() {
        let names = Names::new(slow_server);
        assert!(timeout(Duration::from_millis(10), names.look_up("a:1")).await.is_err());
        assert_eq!(names.look_up("a:1").await.unwrap()[0].port(), 1, "the first look-up has gone on");
        assert_eq!(names.look_up("a:1").await.unwrap()[0].port(), 1, "the last answer stands in");
        let error = names.look_up("nowhere:1").await.unwrap_err();
        assert_eq!(error.to_string(), "the look-up of the name `nowhere` failed: no such name");
    }
}
