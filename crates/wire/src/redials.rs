//! P108 (long outages): limits how often servers are dialled that have been away for long.
//!
//! Many loops of a process want connections, each with short pauses that suit a failover. They keep those pauses. But once a
//! server has failed for [`LONG_OUTAGE`], most attempts get its last error without a packet being sent. The servers take
//! turns, so the rate doesn't grow with their number.

use crate::connection::root_cause;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::time::Instant;

/// A failover or a restart takes less. Until then, the pauses between dials stay short.
pub const LONG_OUTAGE: Duration = Duration::from_secs(3);
/// An outage is forgotten after this long without a call to the server.
const FORGET_AFTER: Duration = Duration::from_secs(5);

/// The servers that fail, and whose turn it is.
#[derive(Debug)]
pub struct Redials {
    gap: Duration,
    /// These have turns of their own, so that they don't wait behind many others.
    entrances: Vec<String>,
    /// When the next turn begins: of the others, and of the entrances.
    turn_at: [Instant; 2],
    outages: BTreeMap<String, Outage>,
}

#[derive(Debug)]
struct Outage {
    is_entrance: bool,
    since: Instant,
    wanted_at: Instant,
    /// `None`: the next attempt needs no turn.
    tried_at: Option<Instant>,
    error: (io::ErrorKind, String),
}

impl Redials {
    /// In a long outage, one of the `entrances` and one of the other servers is dialled in each `gap`.
    pub fn new(gap: Duration, entrances: Vec<String>) -> Redials {
        Redials { gap, entrances, turn_at: [Instant::now(); 2], outages: BTreeMap::new() }
    }

    /// Call this before each attempt.
    ///
    /// # Errors
    /// The server's last error, if it must not be dialled now.
    pub fn admit(&mut self, address: &str) -> io::Result<()> {
        let now = Instant::now();
        self.outages.retain(|_, outage| now < outage.wanted_at + FORGET_AFTER);
        let Some(is_entrance) = self.outages.get(address).map(|outage| outage.is_entrance) else { return Ok(()) };
        let round = self.gap * self.outages.values().filter(|other| other.is_entrance == is_entrance).count() as u32;
        let Some(outage) = self.outages.get_mut(address) else { return Ok(()) };
        outage.wanted_at = now;
        if let Some(tried_at) = outage.tried_at.filter(|_| now >= outage.since + LONG_OUTAGE) {
            let turn_at = &mut self.turn_at[usize::from(is_entrance)];
            if now < *turn_at || now < tried_at + round - self.gap / 2 {
                return Err(io::Error::new(outage.error.0, outage.error.1.clone()));
            }
            *turn_at = now + self.gap;
            outage.tried_at = Some(now);
        }
        outage.tried_at.get_or_insert(now);
        Ok(())
    }

    /// An attempt that was admitted has failed.
    pub fn failed(&mut self, address: &str, error: &io::Error) {
        let (now, error) = (Instant::now(), (error.kind(), root_cause(error)));
        let is_entrance = self.entrances.iter().any(|entrance| entrance == address);
        let (since, tried_at) = self.outages.get(address).map_or((now, Some(now)), |it| (it.since, it.tried_at));
        self.outages.insert(address.to_owned(), Outage { is_entrance, since, wanted_at: now, tried_at, error });
    }

    /// The server is there. If it was away for long, the others have probably returned with it.
    pub fn answered(&mut self, address: &str) {
        if self.outages.remove(address).is_some_and(|outage| outage.since.elapsed() >= LONG_OUTAGE) {
            self.hurry();
        }
    }

    /// Something has changed, so each server may be dialled once out of turn.
    pub fn hurry(&mut self) {
        self.outages.values_mut().for_each(|outage| outage.tried_at = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Wants each server every 50 ms, in vain. Returns how often each was dialled.
    async fn knock(redials: &mut Redials, servers: &[String], seconds: u32) -> Vec<u32> {
        let mut dialled = vec![0; servers.len()];
        for _ in 0..20 * seconds {
            for (address, count) in servers.iter().zip(&mut dialled) {
                match redials.admit(address) {
                    Ok(()) => {
                        *count += 1;
                        redials.failed(address, &io::ErrorKind::ConnectionRefused.into());
                    }
                    Err(error) => assert!(crate::connection::is_refused(&error)),
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        dialled
    }

    /// Guards against a slower failover, a rate that grows with the cluster, and a server that never gets its turn.
    #[tokio::test(start_paused = true)]
    async fn servers_take_turns_only_in_a_long_outage() {
        let servers = Vec::from_iter((0..33).map(|number| format!("s{number}:1")));
        let mut redials = Redials::new(Duration::from_millis(500), servers[..3].to_vec());
        assert_eq!(knock(&mut redials, &servers, 3).await, [60; 33]);
        knock(&mut redials, &servers, 15).await;
        assert_eq!(knock(&mut redials, &servers, 30).await, [[20; 3].as_slice(), &[2; 30]].concat());
        redials.answered(&servers[0]);
        assert!(servers.iter().all(|address| redials.admit(address).is_ok()), "the others may be back too");
        assert!(servers[4..].iter().all(|address| redials.admit(address).is_err()));
    }
}
