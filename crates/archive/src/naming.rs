//! P69 (names are not identity): which of the cluster's tasks is that of an archive. It has no I/O.
//!
//! Two machines may both have a `/backup`. So beside each task of the kind [`Task::BACKUP`], the cluster stores one of the kind
//! [`Task::ARCHIVE`], whose note says which archive has that name. Another archive adds its ID to the name.

use crate::targets::Target;
use std::collections::BTreeSet;
use types::health::Task;

/// A backup that is further behind has no running archiver.
const RUNNING_AGE_MAX_MS: u64 = 60_000;
const FORGOTTEN: &str = "forgotten ";

/// The archive that a name belongs to.
struct Owner<'a> {
    archive: Option<u64>,
    /// As [`Target::place`].
    place: &'a str,
    /// The operator has run `dhtctl backup --forget`, and the archive has had no point since.
    is_forgotten: bool,
}

impl Owner<'_> {
    fn of(task: &Task) -> Owner<'_> {
        let note = task.note.strip_prefix(FORGOTTEN);
        let (archive, place) = note.unwrap_or(&task.note).split_once(' ').unwrap_or_default();
        Owner { archive: u64::from_str_radix(archive, 16).ok(), place, is_forgotten: note.is_some() }
    }
}

fn find<'a>(tasks: &'a [Task], kind: &str, name: &str) -> Option<&'a Task> {
    tasks.iter().find(|task| task.kind == kind && task.name == name)
}

/// What `dhtctl backup --forget` reports about the backup with this name. `tasks` are all that the cluster knows.
pub fn forgetting(tasks: &[Task], name: &str) -> Vec<Task> {
    let owner = find(tasks, Task::ARCHIVE, name).map_or("", |task| task.note.trim_start_matches(FORGOTTEN));
    let forgotten = Task { note: format!("{FORGOTTEN}{owner}"), ..Task::new(Task::ARCHIVE, name) };
    vec![Task::new(Task::BACKUP, name).done(), forgotten]
}

/// The cluster's tasks, as one archiver sees them.
pub(crate) struct Names<'a> {
    pub(crate) tasks: &'a [Task],
    pub(crate) target: &'a Target,
    /// The IDs that its target has had. Two archivers that begin at the same time choose different ones.
    pub(crate) archives: &'a BTreeSet<u64>,
}

impl Names<'_> {
    fn owner(&self, name: &str) -> Option<Owner<'_>> {
        find(self.tasks, Task::ARCHIVE, name).map(Owner::of)
    }

    fn is_own(&self, owner: &Owner<'_>) -> bool {
        owner.archive.is_some_and(|archive| self.archives.contains(&archive))
    }

    fn is_free(&self, name: &str) -> bool {
        let has_had_points = find(self.tasks, Task::BACKUP, name).is_some_and(|task| task.age_ms.is_some());
        // The operator has emptied the target after a failed first attempt.
        let is_replaced = |owner: &Owner<'_>| !has_had_points && owner.place == self.target.place();
        self.owner(name).is_none_or(|owner| owner.is_forgotten || self.is_own(&owner) || is_replaced(&owner))
    }

    /// The tasks that name this archive's ID, whatever their target is.
    fn own(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|task| task.kind == Task::ARCHIVE && self.is_own(&Owner::of(task)))
    }

    /// The name under which the archiver reports. It keeps the `present` one if it can.
    pub(crate) fn choose(&self, present: Option<&str>, archive: u64) -> String {
        let plain = self.target.name();
        let stored = self.own().find(|task| Task::target_of(&task.name) == plain).map(|task| task.name.as_str());
        match [present, stored, Some(plain)].into_iter().flatten().find(|name| self.is_free(name)) {
            Some(name) => name.to_owned(),
            None => format!("{plain}#{:08x}", archive as u32),
        }
    }

    /// The task that gives the name to this archive, unless the cluster has it already.
    pub(crate) fn claim(&self, name: &str, archive: u64) -> Option<Task> {
        let note = format!("{archive:016x} {}", self.target.place());
        let is_stored = find(self.tasks, Task::ARCHIVE, name).is_some_and(|task| task.note == note);
        (!is_stored).then(|| Task { note, ..Task::new(Task::ARCHIVE, name) })
    }

    /// Whether the archiver must [claim](Names::claim) the name before it writes a point. An archive that has points already leaves the
    /// mark of `--forget` until its next one: the mark may be its permission to continue.
    pub(crate) fn lacks_claim(&self, name: &str, has_points: bool) -> bool {
        self.owner(name).is_none_or(|owner| if owner.is_forgotten { !has_points } else { !self.is_own(&owner) })
    }

    /// P46 (trouble is seen): the name of a backup whose points should be in the target, which is empty.
    pub(crate) fn vanished(&self) -> Option<&str> {
        let is_expected_here = |task: &&Task| {
            let Some(age_ms) = task.age_ms else { return false };
            let Some(owner) = self.owner(&task.name) else { return true };
            let is_elsewhere = owner.place != self.target.place() && !self.is_own(&owner);
            !(owner.is_forgotten || (is_elsewhere && age_ms <= RUNNING_AGE_MAX_MS))
        };
        let is_namesake = |task: &&Task| task.kind == Task::BACKUP && Task::target_of(&task.name) == self.target.name();
        self.tasks.iter().filter(is_namesake).find(is_expected_here).map(|task| task.name.as_str())
    }

    /// Whether the operator has run `dhtctl backup --forget` for this archive, or for its `name`.
    pub(crate) fn is_forgotten(&self, name: &str) -> bool {
        self.own().map(Owner::of).chain(self.owner(name)).any(|owner| owner.is_forgotten)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// The tasks of a cluster whose archive 1 is in `/backup` on another machine.
    fn tasks(age_ms: u64) -> Vec<Task> {
        vec![
            Task { age_ms: Some(age_ms), ..Task::new(Task::BACKUP, "/backup") },
            Task { note: "0000000000000001 elsewhere".to_owned(), ..Task::new(Task::ARCHIVE, "/backup") },
        ]
    }

    /// Guards against a pod that begins anew on an empty volume, because it has another host name than the last one.
    #[test]
    fn an_empty_target_is_a_second_archive_only_while_the_first_one_is_current() {
        let (target, archives) = (&Target::new(Path::new("/backup"), None).unwrap(), &BTreeSet::new());
        assert_eq!(Names { tasks: &tasks(5_000), target, archives }.vanished(), None);
        assert_eq!(Names { tasks: &tasks(90_000), target, archives }.vanished(), Some("/backup"));
    }

    /// Guards against two new archives with one name, and against a first attempt that keeps the name from its successor.
    #[test]
    fn an_archive_without_points_keeps_its_name_unless_its_target_was_emptied() {
        let (target, archives) = (&Target::new(Path::new("/backup"), None).unwrap(), &[2].into());
        let name = |place: &str| {
            let tasks = &[Task { note: format!("0000000000000001 {place}"), ..Task::new(Task::ARCHIVE, "/backup") }];
            Names { tasks, target, archives }.choose(None, 2)
        };
        assert_eq!([name("elsewhere"), name(target.place())], ["/backup#00000002", "/backup"]);
    }

    #[test]
    fn the_first_archive_keeps_the_plain_name_until_it_is_forgotten() {
        let (target, mut tasks) = (&Target::new(Path::new("/backup"), None).unwrap(), tasks(5_000));
        let name = |tasks: &[Task], archive| Names { tasks, target, archives: &[archive].into() }.choose(None, archive);
        assert_eq!([name(&tasks, 1), name(&tasks, 2)], ["/backup", "/backup#00000002"]);
        tasks[1] = forgetting(&tasks, "/backup").remove(1);
        assert_eq!(name(&tasks, 2), "/backup");
        assert!(Names { tasks: &tasks, target, archives: &[1].into() }.is_forgotten("/new/path"));
    }
}
