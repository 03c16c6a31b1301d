//! Looks up the addresses of host names. A slow name server must not prevent connections.
//!
//! A look-up has a time limit of its own, and goes on when its caller gives up. So the next attempt finds the answer. While
//! the name server is slow, its last answer is used. That is safe, because servers check whom they talk to. All ports of a
//! host share their look-ups, and the address that has worked.

use crate::targets::Targets;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Shorter than the time for a call, so that its error can name the look-up.
const LOOK_UP_MAX: Duration = Duration::from_secs(2);
/// If an earlier answer is known, it stands in for a look-up that takes longer than this.
const FRESH_ANSWER_MAX: Duration = Duration::from_millis(100);
const NAMES_MAX: usize = 16_384;

type Answer = Result<Vec<SocketAddr>, String>;
/// Takes the addresses of a host, with any port, or the reason why it has none.
pub type TellAddresses = Box<dyn FnOnce(Answer) + Send>;

/// Not on the runtime's threads for blocking work: a program that ends would wait for them.
pub(crate) fn ask_system(host: &str, tell: TellAddresses) -> io::Result<()> {
    let host = host.to_owned();
    let ask = move || tell((host, 0).to_socket_addrs().map(Iterator::collect).map_err(|error| error.to_string()));
    std::thread::Builder::new().name("look-up".into()).spawn(ask).map(drop)
}

/// Clones share what they know.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names(Arc<Mutex<BTreeMap<String, Name>>>);

#[derive(Debug, Default)]
struct Name {
    last: Option<Vec<SocketAddr>>,
    /// Where the last connection has led.
    proven: Option<IpAddr>,
    /// All callers share one look-up. With the time at which it began.
    running: Option<(watch::Receiver<Option<Answer>>, Instant)>,
}

fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

impl Names {
    pub(crate) fn of_process() -> &'static Names {
        static OF_PROCESS: LazyLock<Names> = LazyLock::new(Names::default);
        &OF_PROCESS
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Where `HOST:PORT` leads. `ask` begins a look-up, and must return before it tells the answer.
    ///
    /// # Errors
    /// If the look-up fails. With [`ErrorKind::TimedOut`] if it is still running.
    pub(crate) async fn look_up(
        &self,
        address: &str,
        ask: impl FnOnce(&str, TellAddresses) -> io::Result<()>,
    ) -> io::Result<Targets> {
        if let Ok(numeric) = address.parse() {
            return Ok(Targets::new(vec![numeric], None));
        }
        // It stands for a server whose old address must not be used. No such server runs, as far as anybody knows.
        if types::view::is_unknown_address(address) {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        let (host, port) = host_and_port(address).ok_or(ErrorKind::InvalidInput)?;
        let (last, proven, (mut running, began)) = {
            let mut known = self.known();
            if known.len() >= NAMES_MAX {
                known.clear();
            }
            let name = known.entry(host.to_owned()).or_default();
            let running = name.running.take().map_or_else(|| self.begin(host, ask), Ok)?;
            (name.last.clone(), name.proven, name.running.insert(running).clone())
        };
        let deadline = if last.is_some() { began + FRESH_ANSWER_MAX } else { Instant::now() + LOOK_UP_MAX };
        let answer = timeout_at(deadline, running.wait_for(Option::is_some)).await;
        let failed = |kind, why: &str| io::Error::new(kind, format!("the look-up of the name `{host}` failed: {why}"));
        match answer.ok().and_then(|answer| answer.ok()?.clone()).or(last.map(Ok)) {
            Some(Ok(mut addresses)) => {
                addresses.iter_mut().for_each(|address| address.set_port(port));
                Ok(Targets::new(addresses, proven))
            }
            Some(Err(why)) => {
                Err(failed(ErrorKind::NotFound, why.trim_start_matches("failed to lookup address information: ")))
            }
            None => Err(failed(ErrorKind::TimedOut, "no answer in time; check the name servers")),
        }
    }

    /// Notes that a connection to `HOST:PORT` has led to this address.
    pub(crate) fn prove(&self, address: &str, reached: IpAddr) {
        let mut known = self.known();
        if let Some(name) = host_and_port(address).and_then(|(host, _)| known.get_mut(host)) {
            name.proven = Some(reached);
        }
    }

    fn begin(
        &self,
        host: &str,
        ask: impl FnOnce(&str, TellAddresses) -> io::Result<()>,
    ) -> io::Result<(watch::Receiver<Option<Answer>>, Instant)> {
        let ((waiting, running), names, key) = (watch::channel(None), self.clone(), host.to_owned());
        let tell = move |answer: Answer| {
            if let Some(name) = names.known().get_mut(&key) {
                name.running = None;
                name.last = answer.clone().ok().or(name.last.take());
            }
            waiting.send_replace(Some(answer));
        };
        ask(host, Box::new(tell))?;
        Ok((running, Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slow_server(answer: Result<&[&str], &str>) -> impl FnOnce(&str, TellAddresses) -> io::Result<()> + use<> {
        let parse = |addresses: &[&str]| addresses.iter().map(|address| address.parse().unwrap()).collect();
        let answer = answer.map(parse).map_err(str::to_owned);
        |_, tell| {
            tokio::spawn(async {
                tokio::time::sleep(Duration::from_secs(3)).await;
                tell(answer);
            });
            Ok(())
        }
    }

    fn texts(targets: io::Result<Targets>) -> Vec<String> {
        targets.unwrap().addresses.iter().map(ToString::to_string).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_name_server_delays_only_the_first_connection_to_a_host() {
        let (names, began) = (Names::default(), Instant::now());
        let (old, new) = (Ok(&["10.0.0.1:0"][..]), Ok(&["10.0.0.2:0"][..]));
        assert_eq!(names.look_up("a:1", slow_server(old)).await.unwrap_err().kind(), ErrorKind::TimedOut);
        assert_eq!(texts(names.look_up("a:1", slow_server(new)).await), ["10.0.0.1:1"], "the first has gone on");
        for _ in 0..10 {
            assert_eq!(texts(names.look_up("a:2", slow_server(new)).await), ["10.0.0.1:2"], "its answer stands in");
        }
        assert_eq!(began.elapsed().as_millis(), 3100);
        names.look_up("nowhere:1", slow_server(Err("no such name"))).await.unwrap_err();
        let error = names.look_up("nowhere:1", slow_server(new)).await.unwrap_err();
        assert_eq!(error.to_string(), "the look-up of the name `nowhere` failed: no such name");
    }

    /// P106 (names). Guards against a wait for a dead address before each connection.
    #[tokio::test(start_paused = true)]
    async fn the_address_that_has_worked_comes_first_and_the_families_alternate() {
        let (names, all) = (Names::default(), Ok(&["[::1]:0", "[::2]:0", "10.0.0.1:0", "10.0.0.2:0"][..]));
        names.look_up("a:1", slow_server(all)).await.unwrap_err();
        let at_first = texts(names.look_up("a:1", slow_server(all)).await);
        assert_eq!(at_first, ["[::1]:1", "10.0.0.1:1", "[::2]:1", "10.0.0.2:1"]);
        names.prove("a:1", [10, 0, 0, 2].into());
        assert_eq!(texts(names.look_up("a:7", slow_server(all)).await)[..2], ["10.0.0.2:7", "[::1]:7"]);
    }
}
