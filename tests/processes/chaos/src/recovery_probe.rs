//! Measures how long the cluster needs to recover from a fault. A client writes one key of each partition, then repeats
//! this in rounds.
//!
//! The *recovery time* starts with the fault. It ends when every partition has accepted a write that was sent after the
//! fault, or when the last slow round before full recovery has ended; a round is slow if it takes longer than
//! [`SLOW_ROUND`]. It is never shorter than the longest round during the fault, because a fault may take a moment to land.
//! A fault that clients do not notice thus has the recovery time of a normal round.

use client::Client;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use types::{Condition, PartitionId, View};

const SLOW_ROUND: Duration = Duration::from_millis(1_000);
/// The pause between two rounds.
const REST: Duration = Duration::from_millis(25);

/// The results of all rounds. The probe stops when this is dropped.
#[derive(Debug)]
pub(crate) struct RecoveryProbe {
    rounds: Arc<Mutex<Vec<ProbeRound>>>,
    _running: JoinSet<()>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbeRound {
    began: Instant,
    ended: Instant,
}

impl RecoveryProbe {
    /// Starts the probe. All its keys have this prefix.
    pub(crate) fn start(client: Client, prefix: &str) -> RecoveryProbe {
        let rounds: Arc<Mutex<Vec<ProbeRound>>> = Arc::default();
        let mut running = JoinSet::new();
        let (keys, kept) = (key_per_partition(&client.view(), prefix), rounds.clone());
        running.spawn(async move {
            loop {
                let round = one_round(&client, &keys).await;
                kept.lock().push(round);
                tokio::time::sleep(REST).await;
            }
        });
        RecoveryProbe { rounds, _running: running }
    }

    /// Waits for the end of a round that began after `since`.
    pub(crate) async fn round_after(&self, since: Instant, at_most: Duration) {
        let ended = || self.rounds.lock().last().is_some_and(|r| r.began > since);
        let waited = async {
            while !ended() {
                tokio::time::sleep(REST).await;
            }
        };
        // Without such a round there is no recovery time, which the report mentions.
        let _late = tokio::time::timeout(at_most, waited).await;
    }

    /// The recovery time of a fault, given its start and the time at which the cluster was healthy again.
    pub(crate) fn recovery(&self, began: Instant, whole: Instant) -> Option<Duration> {
        recovery(&self.rounds.lock(), began, whole)
    }
}

fn recovery(rounds: &[ProbeRound], began: Instant, whole: Instant) -> Option<Duration> {
    let first = rounds.iter().find(|round| round.began >= began)?;
    let meanwhile = |round: &&ProbeRound| round.ended > began && round.began < whole;
    let held_up = rounds.iter().filter(meanwhile).filter(|round| round.ended - round.began > SLOW_ROUND);
    let last = held_up.map(|round| round.ended).max().unwrap_or(first.ended).max(first.ended);
    let longest = rounds.iter().filter(meanwhile).map(|round| round.ended - round.began.max(began)).max();
    Some((last - began).max(longest.unwrap_or_default()))
}

pub(crate) fn key_per_partition(view: &View, prefix: &str) -> Vec<String> {
    let partitions = view.configurations.len();
    let mut keys: Vec<Option<String>> = vec![None; partitions];
    let mut missing = partitions;
    // Hashes are spread evenly, so this ends soon.
    for number in 0u64.. {
        if missing == 0 {
            break;
        }
        let key = format!("{prefix}probe-{number}");
        let PartitionId(partition) = view.partition_of(key.as_bytes());
        let index = &mut keys[partition as usize];
        if index.is_none() {
            *index = Some(key);
            missing -= 1;
        }
    }
    keys.into_iter().flatten().collect()
}

/// Ends when every key has been written.
pub(crate) async fn one_round(client: &Client, keys: &[String]) -> ProbeRound {
    let began = Instant::now();
    let puts = keys.iter().map(|key| async move {
        // The probe repeats a write until it succeeds. It does not matter if it takes effect twice.
        while client.put(key.clone(), "probe", Condition::None).await.is_err() {
            tokio::time::sleep(REST).await;
        }
    });
    futures::future::join_all(puts).await;
    ProbeRound { began, ended: Instant::now() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against recovery times that are too short, and against counting the effects of another fault.
    #[test]
    fn recovery_ends_with_the_last_slow_round() {
        let zero = Instant::now();
        let at = |ms: u64| zero + Duration::from_millis(ms);
        let rounds = |list: &[(u64, u64)]| -> Vec<ProbeRound> {
            list.iter().map(|(began, ended)| ProbeRound { began: at(*began), ended: at(*ended) }).collect()
        };
        let quick = rounds(&[(0, 20), (990, 1_010), (1_020, 1_050), (1_060, 1_080)]);
        assert_eq!(recovery(&quick, at(1_000), at(2_000)), Some(Duration::from_millis(50)));
        let held_up = rounds(&[(0, 20), (990, 3_000), (3_020, 3_050), (3_060, 3_080)]);
        assert_eq!(recovery(&held_up, at(1_000), at(9_000)), Some(Duration::from_millis(2_050)));
        let lands_late = rounds(&[(1_010, 1_020), (1_050, 1_650), (1_700, 1_710)]);
        assert_eq!(recovery(&lands_late, at(1_000), at(9_000)), Some(Duration::from_millis(600)));
        let later = rounds(&[(1_010, 1_050), (1_100, 4_100), (9_500, 19_000)]);
        assert_eq!(recovery(&later, at(1_000), at(9_000)), Some(Duration::from_millis(3_100)));
        assert_eq!(recovery(&later, at(9_800), at(9_900)), None);
    }
}
