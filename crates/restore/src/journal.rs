//! P38 (tasks): tells the viewleaders that a restore has begun, and how far it has got. So `dhtctl status` knows of an
//! unfinished one, and a second run can continue it.

use crate::error::Error;
use crate::source::Restore;
use daemon::{Exit, Failure};
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;
use types::health::Task;

const REPORT_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Journal<'a> {
    restore: &'a Restore<'a>,
    /// For each partition of the backup: whether its keys are written.
    done: Vec<Cell<bool>>,
    pub(crate) is_continued: bool,
}

impl<'a> Journal<'a> {
    /// Finds out whether an earlier restore is unfinished.
    ///
    /// # Errors
    /// If that is a restore of another backup or point.
    pub(crate) async fn open(restore: &'a Restore<'a>) -> Result<Journal<'a>, Error> {
        let source = restore.source;
        let tasks = restore.store.tasks().await?;
        let earlier = tasks.iter().find(|task| task.kind == Task::RESTORE);
        let id_and_count = earlier.map(|task| task.note.split_once(' ').unwrap_or_default());
        let done_count = match id_and_count {
            None => 0,
            Some((id, count)) if id == source.id() => count.parse().unwrap_or(0),
            Some((id, _)) => {
                if let Some(point_ms) = source.point_with_id(id) {
                    return Err(Error::OtherPointUnfinished { point_ms });
                }
                let why = "the restore of another backup or point is unfinished; finish that one, or restore into a new cluster";
                return Err(Failure::new(Exit::Denied, why).into());
            }
        };
        let done = (0..source.partitions()).map(|index| Cell::new(index < done_count)).collect();
        Ok(Journal { restore, done, is_continued: earlier.is_some() })
    }

    /// The task's note has the ID of the source, and the number of partitions that are written, up to the first that is not.
    fn task(&self) -> Task {
        let done_count = self.done.iter().take_while(|is_done| is_done.get()).count();
        Task { note: format!("{} {done_count}", self.restore.source.id()), ..Task::new(Task::RESTORE, "") }
    }

    pub(crate) fn is_done(&self, index: usize) -> bool {
        self.done[index].get()
    }

    pub(crate) fn set_done(&self, index: usize) {
        self.done[index].set(true);
    }

    /// Reports before `work` begins, and then until it ends.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.restore.store.report(self.task()).await?;
        tokio::select! {
            biased;
            outcome = work => outcome,
            never = self.keep_reporting() => match never {},
        }
    }

    async fn keep_reporting(&self) -> Infallible {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            // The next report makes up for one that fails.
            let _ = self.restore.store.report(self.task()).await;
        }
    }

    /// Tells the viewleaders that this run has ended, and whether the restore is complete.
    pub(crate) async fn close(self, is_complete: bool) {
        let task = Task { is_done: is_complete, ..self.task() };
        match self.restore.store.leave(task).await {
            Ok(()) => {}
            // The restored users have locked this command out. The viewleaders ended the task when they added those users.
            Err(client::Error::NotDone { code: types::ErrorCode::Refused, .. }) => {}
            Err(error) if is_complete => {
                let advice = "if dhtctl status calls it unfinished, run: dhtctl restore --give-up";
                self.restore.operator.note(&format!("the restore is complete, but can't say so: {error}; {advice}"));
            }
            Err(_) => {}
        }
    }
}
