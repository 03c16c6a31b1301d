//! Waits until the cluster is healthy: all servers are up, all partitions have all their replicas, and no moves are
//! left.

use super::{ServerRole, TestCluster};
use crate::error::Error;
use client::{ClusterStatus, Moves};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Without any progress for this long, the cluster will not recover.
const NO_PROGRESS_MAX: Duration = Duration::from_secs(120);
/// The limit for recovery with progress.
const HEALTHY_MAX: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a viewleader may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Replicas that have not reached their place yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PendingMoves {
    replicas: usize,
    /// Bytes that nodes have sent to fill others.
    filled_bytes: u64,
}

/// Gives up when recovery makes no progress. A fixed deadline alone would blame the cluster for a slow machine.
#[derive(Debug, Default)]
struct ProgressTimeout {
    waited: Duration,
    still: Duration,
    fewest: Option<usize>,
    filled_bytes: u64,
}

impl ProgressTimeout {
    fn waited(&mut self, time: Duration) {
        self.waited += time;
        self.still += time;
    }

    /// Compares the remaining moves, if known, with those before. Returns the reason once waiting is pointless.
    fn has_ended(&mut self, to_move: Option<PendingMoves>) -> Option<String> {
        if let Some(PendingMoves { replicas, filled_bytes }) = to_move {
            let fewer = self.fewest.is_some_and(|fewest| replicas < fewest);
            if fewer || self.filled_bytes != filled_bytes {
                self.still = Duration::ZERO;
            }
            self.fewest = Some(self.fewest.map_or(replicas, |fewest| fewest.min(replicas)));
            self.filled_bytes = filled_bytes;
        }
        match (self.still > NO_PROGRESS_MAX, self.waited > HEALTHY_MAX) {
            (true, _) => Some(format!("there has been no progress for {} s", NO_PROGRESS_MAX.as_secs())),
            (false, true) => Some(format!("the fault ended {} s ago", HEALTHY_MAX.as_secs())),
            (false, false) => None,
        }
    }
}

impl TestCluster {
    /// Waits until the effects of a fault have been repaired, so that the next fault hits a healthy cluster.
    ///
    /// # Errors
    /// [`Error::Cluster`] with the missing part if there is no progress for two minutes, if recovery takes more than 15
    /// minutes, or if a process has ended.
    pub(crate) async fn await_healthy(&self) -> Result<(), Error> {
        let mut timeout = ProgressTimeout::default();
        loop {
            let looked = Instant::now();
            self.check_processes()?;
            let (missing, to_move) = match tokio::time::timeout(ANSWER_MAX, self.look()).await {
                Ok(Ok((None, _))) => return Ok(()),
                Ok(Ok((Some(missing), to_move))) => (missing, Some(to_move)),
                Ok(Err(error)) => (error.to_string(), None),
                Err(_) => ("no viewleader answers".to_owned(), None),
            };
            if let Some(why) = timeout.has_ended(to_move) {
                return Err(Error::Cluster(format!("the cluster has not recovered ({why}): {missing}")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            // If a poll took longer than its timeout, the harness and its proxies were not running. That time does not
            // count.
            timeout.waited(looked.elapsed().min(ANSWER_MAX + POLL_INTERVAL));
        }
    }

    /// Whether a server has finished its start. The viewleaders may not have noticed yet that it was restarted.
    pub(crate) async fn has_started(&self, index: usize) -> bool {
        let address = self.slot(index).http.to_string();
        let ask = async {
            let mut stream = self.leaders.connector().stream(&address).await.ok()?;
            let request = format!("GET /readyz?verbose HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await.ok()?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.ok()?;
            Some(shows_a_finished_start(&answer))
        };
        tokio::time::timeout(ANSWER_MAX, ask).await == Ok(Some(true))
    }

    /// The running storage nodes that are the primary of a partition.
    ///
    /// # Errors
    /// If no viewleader answers.
    pub(crate) async fn leading(&self) -> Result<Vec<usize>, Error> {
        let status = self.leaders.status().await?;
        let leads = |address: &str| {
            status.nodes.iter().any(|node| node.info.address == address && node.info.alive && node.primaries > 0)
        };
        let running = self.running(Some(ServerRole::Storaged));
        Ok(running.into_iter().filter(|index| leads(&self.slot(*index).address())).collect())
    }

    /// What is missing for a healthy cluster, if anything, and the remaining moves.
    async fn look(&self) -> Result<(Option<String>, PendingMoves), Error> {
        let status = self.leaders.status().await?;
        let moves = self.leaders.moves(None).await?;
        let filled_bytes = moves.nodes.iter().map(|node| node.filled_bytes).sum();
        let to_move = PendingMoves { replicas: moves.underway.len() + moves.planned.len(), filled_bytes };
        Ok((self.missing(&status, &moves), to_move))
    }

    fn missing(&self, status: &ClusterStatus, moves: &Moves) -> Option<String> {
        if !status.has_map {
            return Some("it has no partition map".to_owned());
        }
        for index in self.running(Some(ServerRole::Storaged)) {
            let slot = self.slot(index);
            let here = |node: &&client::NodeStatus| node.info.address == slot.address() && node.info.alive;
            if !status.nodes.iter().any(|node| here(&node)) {
                return Some(format!("{} has not registered", slot.name));
            }
        }
        if let Some(dead) = status.nodes.iter().find(|node| !node.info.alive) {
            return Some(format!("{} is dead", dead.info.id));
        }
        if let Some(silent) = status.members.iter().find(|member| member.role == "unreachable") {
            return Some(format!("viewleader {} is unreachable", silent.name));
        }
        let voting = status.members.iter().filter(|member| member.role != "learner").count();
        if (voting, status.members.len()) != (self.shape.viewleaders.into(), self.shape.viewleaders.into()) {
            return Some(format!("{voting} of {} viewleaders are voting members", status.members.len()));
        }
        let lists = [
            (&status.without_quorum, "have no majority"),
            (&status.not_serving, "are unavailable"),
            (&status.under_replicated, "are missing a replica"),
        ];
        if let Some((list, what)) = lists.iter().find(|(list, _)| !list.is_empty()) {
            return Some(format!("{} partitions {what}, {:?} first", list.len(), list[0]));
        }
        if !moves.complete || !moves.stranded.is_empty() {
            let (underway, planned) = (moves.underway.len(), moves.planned.len());
            let blocked = moves.underway.iter().find_map(|moving| moving.blocked.clone()).unwrap_or_default();
            return Some(format!("{underway} replicas are moving, {planned} moves are planned; {blocked}"));
        }
        None
    }
}

/// Whether all checks of `/readyz?verbose` pass, except that of the server's health. A node that the harness has killed three times
/// counts as sick for up to two minutes (P37), and the next fault need not wait for that.
fn shows_a_finished_start(answer: &str) -> bool {
    let passes_any = answer.lines().any(|line| line.starts_with("[+] "));
    passes_any && answer.lines().filter_map(|line| line.strip_prefix("[-] ")).all(|check| check.starts_with("health:"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against power cuts that come only once a minute, and against those that come before a node has read its files.
    #[test]
    fn a_sick_node_has_started_once_it_has_caught_up() {
        let sick = "[+] accepted ok\n[-] health: it crashes again and again\n";
        assert!(shows_a_finished_start(sick));
        assert!(!shows_a_finished_start(&format!("{sick}[-] caught-up: 8 replicas are behind\n")));
        assert!(!shows_a_finished_start("HTTP/1.1 403 Forbidden\r\n\r\n"));
    }

    fn after(seconds: u64, look: impl Fn(u64) -> Option<PendingMoves>) -> Option<(u64, String)> {
        let mut timeout = ProgressTimeout::default();
        (0..seconds).find_map(|second| {
            let ended = timeout.has_ended(look(second));
            timeout.waited(Duration::from_secs(1));
            ended.map(|why| (second, why))
        })
    }

    /// Guards against declaring a slow cluster dead, and against waiting forever.
    #[test]
    fn waiting_continues_only_while_there_is_progress() {
        let still = |_| Some(PendingMoves { replicas: 3, filled_bytes: 7 });
        assert_eq!(after(1_000, still).map(|(second, _)| second), Some(121));
        assert_eq!(after(1_000, |_| None).map(|(second, _)| second), Some(121), "nobody answers");
        let sends = |second| Some(PendingMoves { replicas: 3, filled_bytes: second / 60 });
        assert_eq!(after(800, sends), None);
        let fewer = |second| Some(PendingMoves { replicas: 20 - second as usize / 100, filled_bytes: 7 });
        assert_eq!(after(800, fewer), None);
        assert_eq!(after(1_000, sends).map(|(second, _)| second), Some(901));
        let to_and_fro = |second| Some(PendingMoves { replicas: 3 + second as usize % 2, filled_bytes: 7 });
        assert_eq!(after(1_000, to_and_fro).map(|(second, _)| second), Some(121), "no nearer");
    }
}
