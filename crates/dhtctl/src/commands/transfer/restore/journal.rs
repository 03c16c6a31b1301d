//! P38 (tasks): tells the viewleaders that a restore has begun, and how far it has got. So `dhtctl status` knows of an
//! unfinished one, and a second run can continue it.

use super::source::Source;
use crate::connection::admin::Admin;
use crate::connection::client_errors::to_failure;
use crate::terminal::output;
use client::{Leaders, Reporter};
use daemon::{Exit, Failure};
use std::sync::atomic::{AtomicBool, Ordering};
use types::health::Task;

pub(super) struct Journal {
    reporter: Reporter,
    backup: String,
    /// For each partition of the backup: whether its keys are written.
    done: Vec<AtomicBool>,
    pub(super) is_continued: bool,
}

impl Journal {
    /// Finds out whether an earlier restore is unfinished.
    ///
    /// # Errors
    /// If that is a restore of another backup.
    pub(super) async fn open(leaders: Leaders, admin: &Admin, source: &Source) -> Result<Journal, Failure> {
        let (_, details) = admin.with_retries(async || admin.status_in_detail().await).await?;
        let earlier = details.tasks.iter().find(|task| task.kind == Task::RESTORE);
        let done_count = match earlier.map(|task| task.note.split_once(' ').unwrap_or_default()) {
            None => 0,
            Some((backup, count)) if backup == source.id() => count.parse().unwrap_or(0),
            Some(_) => {
                let why = "the restore of another backup or point is unfinished; finish that one, or restore into a new cluster";
                return Err(Failure::new(Exit::Denied, why));
            }
        };
        let done = (0..source.partitions()).map(|index| AtomicBool::new(index < done_count)).collect();
        Ok(Journal { reporter: reporter(leaders), backup: source.id(), done, is_continued: earlier.is_some() })
    }

    /// The note is the backup, and how many of its first partitions are written.
    fn task(&self) -> Task {
        let done_count = (0..self.done.len()).take_while(|index| self.is_done(*index)).count();
        Task { note: format!("{} {done_count}", self.backup), ..Task::new(Task::RESTORE, "") }
    }

    pub(super) fn is_done(&self, index: usize) -> bool {
        self.done[index].load(Ordering::Relaxed)
    }

    pub(super) fn set_done(&self, index: usize) {
        self.done[index].store(true, Ordering::Relaxed);
    }

    /// Reports before `work` begins, and then until it ends.
    pub(super) async fn during<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        match self.reporter.report(vec![self.task()], Vec::new()).await {
            Err(client::Error::NotAServer { .. }) => {
                output::note("the viewleaders are of an earlier version: an interrupted restore can't be continued");
                return work.await;
            }
            reported => reported.map_err(to_failure)?,
        }
        tokio::select! {
            outcome = work => outcome,
            never = self.reporter.keep_reporting(|| (vec![self.task()], Vec::new())) => match never {},
        }
    }

    /// Says that the restore is complete, or that it has ended before.
    pub(super) async fn close(self, is_complete: bool) {
        let task = Task { is_done: is_complete, ..self.task() };
        match self.reporter.leave(vec![task]).await {
            // The restored users have locked this command out. The viewleaders have ended the task when they added them.
            Ok(()) | Err(client::Error::NotDone { .. } | client::Error::NotAServer { .. }) => {}
            Err(error) if is_complete => {
                output::note(&format!(
                    "dhtctl status will call the restore unfinished until you run it again: {error}"
                ));
            }
            Err(_) => {}
        }
    }
}

fn reporter(leaders: Leaders) -> Reporter {
    Reporter::new(leaders, Task::RESTORE, "")
}

/// Lets the cluster forget an unfinished restore.
pub(super) async fn give_up(leaders: Leaders) -> Result<(), Failure> {
    reporter(leaders).leave(vec![Task::new(Task::RESTORE, "").done()]).await.map_err(to_failure)
}
