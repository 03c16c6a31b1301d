//! P106 (names): tries the addresses of a name side by side, like "Happy Eyeballs" (RFC 8305).

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The next address is tried after this time, or as soon as one fails. Shorter than the RFC's 250 ms, because a failover
/// can't spare that much.
const HEAD_START: Duration = Duration::from_millis(50);

/// The addresses of one server, in the order in which they are tried.
#[derive(Debug)]
pub(crate) struct Targets {
    pub(crate) addresses: Vec<SocketAddr>,
    /// The one that has worked last.
    proven: Option<IpAddr>,
}

/// How the attempt at one address has ended.
pub(crate) struct Tried<T> {
    pub(crate) target: SocketAddr,
    /// Without the wait for other addresses.
    pub(crate) took: Duration,
    pub(crate) outcome: io::Result<T>,
}

impl Targets {
    /// The proven address comes first. IPv6 and IPv4 alternate, because a dead route takes a whole family with it.
    pub(crate) fn new(mut addresses: Vec<SocketAddr>, proven: Option<IpAddr>) -> Targets {
        addresses.sort_by_key(|address| Some(address.ip()) != proven);
        let mut seen = [0; 2];
        let mut ranked = Vec::from_iter(addresses.into_iter().map(|address| {
            let of_family = &mut seen[usize::from(address.is_ipv4())];
            *of_family += 1;
            (*of_family, address)
        }));
        ranked.sort_by_key(|(rank, _)| *rank);
        Targets { addresses: ranked.into_iter().map(|(_, address)| address).collect(), proven }
    }

    /// The first attempt that succeeds, or else the failure that says most about the server. `None` without any address.
    pub(crate) async fn race<T, F>(&self, connect: impl Fn(SocketAddr) -> F) -> Option<Tried<T>>
    where
        F: Future<Output = io::Result<T>>,
    {
        let (mut waiting, mut running) = (self.addresses.iter().copied().enumerate(), FuturesUnordered::new());
        let mut failures = Vec::new();
        loop {
            running.extend(waiting.next().map(|(place, target)| {
                let (began, connecting) = (Instant::now(), connect(target));
                async move {
                    let outcome = connecting.await;
                    (place, Tried { target, took: began.elapsed(), outcome })
                }
            }));
            tokio::select! {
                biased;
                ended = running.next() => match ended {
                    Some((_, tried)) if tried.outcome.is_ok() => return Some(tried),
                    Some(failure) => failures.push(failure),
                    None => break,
                },
                () = sleep(HEAD_START), if waiting.len() > 0 => {}
            }
        }
        let weight = |(place, tried): &(usize, Tried<T>)| {
            // Other errors usually mean that this machine has no route for the family.
            let kind = tried.outcome.as_ref().err().map(io::Error::kind);
            let was_sent = matches!(kind, Some(ErrorKind::ConnectionRefused | ErrorKind::TimedOut));
            (was_sent, Some(tried.target.ip()) == self.proven, *place)
        };
        failures.into_iter().max_by_key(weight).map(|(_, tried)| tried)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ErrorKind::{ConnectionRefused, NetworkUnreachable, TimedOut};

    /// Each address answers after some milliseconds. Returns the outcome, how long its attempt took, and how long all took.
    async fn race(proven: Option<u8>, answers: &[(u64, Result<(), ErrorKind>)]) -> (Result<(), ErrorKind>, u128, u128) {
        let ip = |place: u8| IpAddr::from([10, 0, 0, place]);
        let addresses = (0..answers.len() as u8).map(|place| SocketAddr::new(ip(place), place.into()));
        let (targets, began) = (Targets::new(addresses.collect(), proven.map(ip)), Instant::now());
        let connect = |target: SocketAddr| async move {
            let (after_ms, outcome) = answers[usize::from(target.port())];
            sleep(Duration::from_millis(after_ms)).await;
            Ok(outcome?)
        };
        let tried = targets.race(connect).await.unwrap();
        (tried.outcome.map_err(|error| error.kind()), tried.took.as_millis(), began.elapsed().as_millis())
    }

    /// Guards against a wait for a dead address, and against taking that wait for the server's distance.
    #[tokio::test(start_paused = true)]
    async fn a_silent_address_costs_little_and_a_distant_one_is_waited_for() {
        assert_eq!(race(None, &[(500, Err(TimedOut)), (2, Ok(()))]).await, (Ok(()), 2, 52));
        assert_eq!(race(None, &[(1, Err(ConnectionRefused)), (2, Ok(()))]).await, (Ok(()), 2, 3));
        assert_eq!(race(None, &[(300, Ok(())), (1, Err(ConnectionRefused))]).await, (Ok(()), 300, 300));
    }

    /// P19 (failover). Guards against a refusal at an unused address that passes for the server's death, and the reverse.
    #[tokio::test(start_paused = true)]
    async fn the_failure_is_that_of_the_address_that_has_worked() {
        let answers = [(500, Err(TimedOut)), (1, Err(ConnectionRefused)), (0, Err(NetworkUnreachable))];
        assert_eq!(race(Some(0), &answers).await.0, Err(TimedOut));
        assert_eq!(race(Some(1), &answers).await.0, Err(ConnectionRefused));
        assert_eq!(race(None, &answers).await.0, Err(ConnectionRefused));
    }
}
