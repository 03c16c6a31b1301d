//! P38 (tasks): tracks the programs without a disk (etcd fronts, archivers, restores), and the work that users expect of them.
//!
//! [`Programs`] holds the programs that currently report to this member. The [`Roster`] remembers the tasks.

use crate::notes::{FrontNotes, Moment, Notes};
pub use crate::roster::Roster;
use crate::roster::{Entry, Stage, TASKS_MAX};
use crate::words::list;
use std::collections::{BTreeMap, BTreeSet};
use types::health::{Program, Severity, Task, Trouble, Usage};

/// A program that has not reported for this long is gone.
pub const SILENCE_MAX_MS: u64 = 8_000;
/// A backup that was not current for this long is behind.
pub const BACKUP_AGE_MAX_MS: u64 = 60_000;
/// The roster's time of a backup is rounded down to a multiple of this, because each change of the roster is written to disk.
const BACKUP_NOTE_MS: u64 = 60_000;
/// A front that has died is reported for this long, unless another one takes its place.
const DEAD_NAMED_MS: u64 = 3_600_000;
/// The most fronts or namespaces that one line names.
const NAMED_MAX: usize = 4;
const LOST_FRONTS: &str = " has lost all its fronts";
const PROGRAMS_MAX: usize = 1_024;

/// The programs that have reported lately, and when.
#[derive(Clone, Debug, Default)]
pub struct Programs {
    heard: BTreeMap<u64, (Program, u64)>,
    /// The records of the kind [`Task::UNSERVED`] in the last report of each program in `heard`.
    unserved: BTreeMap<u64, Vec<Task>>,
    /// The age of each backup, and when it was reported. The roster knows that only by the wall clock, which may have jumped, and only
    /// to a [`BACKUP_NOTE_MS`].
    backups: BTreeMap<String, (u64, u64)>,
    /// All known fronts by their ID, including the silent ones.
    fronts: BTreeMap<u64, Front>,
}

#[derive(Clone, Debug)]
struct Front {
    address: String,
    /// When it was first heard. 0 once it has taken the place of a front, so that it replaces no second front.
    new_since_ms: u64,
    heard_ms: u64,
    /// Its silence counts from here: from its last report, or from the beginning of this leadership.
    awaited_ms: u64,
}

impl Front {
    fn is_dead(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.awaited_ms) > SILENCE_MAX_MS
    }
}

impl Programs {
    /// Records a program's report. `now_ms` never jumps, and `agreed_ms` is the time of day. Returns whether the roster has changed.
    pub fn report(&mut self, mut program: Program, roster: &mut Roster, now_ms: u64, agreed_ms: u64) -> bool {
        self.heard.retain(|_, (_, heard_ms)| now_ms.saturating_sub(*heard_ms) <= SILENCE_MAX_MS);
        // The program's final report may have overtaken an earlier one, which is then ignored.
        if self.heard.get(&program.id).is_some_and(|(known, _)| known.is_leaving) {
            return false;
        }
        self.heard.remove(&program.id);
        self.unserved.retain(|id, _| self.heard.contains_key(id));
        let unserved = Vec::from_iter(program.tasks.extract_if(.., |task| task.kind == Task::UNSERVED));
        if program.kind == Program::FRONT {
            self.note_front(&program, now_ms);
        }
        let mut has_changed = false;
        for task in program.tasks.iter_mut().filter(|task| task.kind == Task::BACKUP) {
            self.note_backup(task, roster, (now_ms, agreed_ms));
        }
        let staying = self.heard.values().filter(|(other, _)| program.is_leaving && !other.is_leaving);
        let shared: BTreeSet<_> = staying.flat_map(|(other, _)| &other.tasks).map(|it| (&it.kind, &it.name)).collect();
        // A clock that was ahead must not make a new task look forgotten.
        let changed_ms = agreed_ms.max(roster.horizon_ms());
        for task in &program.tasks {
            let is_shared = || shared.contains(&(&task.kind, &task.name));
            has_changed |= match task.is_done {
                true => roster.finish(task, agreed_ms),
                false if program.is_leaving && !is_shared() => roster.set(task, Stage::Left, changed_ms),
                false => roster.set(task, Stage::Open, changed_ms),
            };
        }
        program.tasks.retain(|task| !task.is_done);
        if self.heard.len() < PROGRAMS_MAX {
            self.unserved.insert(program.id, unserved);
            self.heard.insert(program.id, (program, now_ms));
        }
        has_changed
    }

    fn note_front(&mut self, program: &Program, now_ms: u64) {
        self.fronts.retain(|_, front| now_ms.saturating_sub(front.heard_ms) <= DEAD_NAMED_MS);
        forget_replaced(&mut self.fronts, now_ms);
        let address = if program.address.is_empty() { &program.tenants_address } else { &program.address };
        let new_since_ms = match self.fronts.remove(&program.id) {
            Some(known) => known.new_since_ms,
            None => {
                // The new front replaces any front at its address. If that front still runs, its next report adds it again.
                let predecessors = self.fronts.extract_if(.., |_, front| front.address == *address).count();
                if predecessors == 0 { now_ms } else { 0 }
            }
        };
        if !program.is_leaving && self.fronts.len() < PROGRAMS_MAX {
            self.fronts.insert(
                program.id,
                Front { address: address.clone(), new_since_ms, heard_ms: now_ms, awaited_ms: now_ms },
            );
        }
    }

    /// The fronts that run, and those that have died lately without a replacement.
    fn known_fronts(&self, now_ms: u64) -> BTreeMap<u64, Front> {
        let mut fronts = self.fronts.clone();
        forget_replaced(&mut fronts, now_ms);
        fronts.retain(|_, front| now_ms.saturating_sub(front.heard_ms) <= DEAD_NAMED_MS);
        fronts
    }

    /// The addresses of the fronts that have died. A front is replaced by one at its address, or by any that has started after
    /// its death. Only the leader has this information.
    pub fn dead_fronts(&self, now_ms: u64) -> Vec<String> {
        let mut dead = Vec::from_iter(self.known_fronts(now_ms).into_values().filter(|front| front.is_dead(now_ms)));
        dead.sort_by_key(|front| front.heard_ms);
        dead.into_iter().map(|front| front.address).collect()
    }

    /// P62 (lasting knowledge): what the next leader should know about the fronts.
    pub fn notes(&self, now_ms: u64) -> Vec<FrontNotes> {
        let fronts = self.known_fronts(now_ms);
        let last_start_ms = fronts.values().map(|front| front.new_since_ms).max().unwrap_or(0);
        let notes = |(id, front): (u64, Front)| FrontNotes {
            id,
            new_since_ms: Some(front.new_since_ms).filter(|since_ms| *since_ms > 0),
            dead_since_ms: front.is_dead(now_ms).then_some(front.heard_ms),
            silent_since_ms: Some(front.heard_ms).filter(|heard_ms| *heard_ms < last_start_ms),
            address: front.address,
            notes_callers: true,
        };
        fronts.into_iter().map(notes).collect()
    }

    /// Loads the fronts from the notes when this member begins to lead. The fronts that were running get the usual time to report to it.
    pub fn recall(&mut self, notes: &Notes, now: Moment) {
        let convert = notes.clock(now);
        let front = |notes: &FrontNotes| {
            let awaited_ms = notes.dead_since_ms.map_or(now.steady_ms.saturating_sub(1), convert);
            let heard_ms = notes.silent_since_ms.map_or(awaited_ms, convert);
            let new_since_ms = notes.new_since_ms.map_or(0, convert);
            (notes.id, Front { address: notes.address.clone(), new_since_ms, heard_ms, awaited_ms })
        };
        self.fronts = notes.fronts.iter().take(PROGRAMS_MAX).map(front).collect();
    }

    /// Gives the task the note that the roster is to store.
    fn note_backup(&mut self, task: &mut Task, roster: &Roster, (now_ms, agreed_ms): (u64, u64)) {
        if task.is_done {
            self.backups.remove(&task.name);
            task.note = String::new();
            return;
        }
        let known_ms = self.reported_age_ms(&task.name, now_ms);
        let Some(age_ms) = task.age_ms.filter(|age_ms| known_ms.is_none_or(|known_ms| *age_ms <= known_ms)) else {
            task.note = roster.get(Task::BACKUP, &task.name).map(|entry| entry.note.clone()).unwrap_or_default();
            return;
        };
        if known_ms.is_some() || self.backups.len() < PROGRAMS_MAX {
            self.backups.insert(task.name.clone(), (age_ms, now_ms));
        }
        let current_ms = agreed_ms.saturating_sub(age_ms);
        task.note = (current_ms - current_ms % BACKUP_NOTE_MS).to_string();
    }

    fn reported_age_ms(&self, name: &str, now_ms: u64) -> Option<u64> {
        self.backups.get(name).map(|(age_ms, heard_ms)| age_ms.saturating_add(now_ms.saturating_sub(*heard_ms)))
    }

    /// P46 (trouble is seen): a note from a wall clock that was ahead must not make a backup look current until that date.
    fn backup_age_ms(&self, name: &str, note: &str, (now_ms, agreed_ms): (u64, u64)) -> Option<u64> {
        // Without a note, the backup was forgotten, perhaps through another member.
        let by_note_ms = agreed_ms.abs_diff(note.parse().ok()?);
        Some(self.reported_age_ms(name, now_ms).map_or(by_note_ms, |age_ms| age_ms.min(by_note_ms)))
    }

    /// The programs that are running, sorted by kind and address.
    pub fn running(&self, now_ms: u64) -> Vec<&Program> {
        let heard = self.heard.values().filter(|(_, heard_ms)| now_ms.saturating_sub(*heard_ms) <= SILENCE_MAX_MS);
        let mut running: Vec<&Program> =
            heard.map(|(program, _)| program).filter(|program| !program.is_leaving).collect();
        running.sort_by_key(|program| (&program.kind, &program.address));
        running
    }

    /// The tasks that are not done, and the [unserved](Task::UNSERVED) namespaces. Each trouble is a whole line for operators. Programs
    /// report only to the leader, so their absence means something only if it `has_listened` for [`SILENCE_MAX_MS`].
    pub fn tasks(&self, roster: &Roster, (now_ms, agreed_ms): (u64, u64), has_listened: bool) -> Vec<Task> {
        let mut reports: BTreeMap<(&str, &str), Vec<Report<'_>>> = BTreeMap::new();
        for program in self.running(now_ms) {
            for task in &program.tasks {
                reports.entry((&task.kind, &task.name)).or_default().push((program, task));
            }
        }
        let open = roster.entries().filter(|(_, _, entry)| entry.stage != Stage::Done);
        let task = |(kind, name, entry): (&String, &String, &Entry)| {
            let reports = reports.get(&(kind.as_str(), name.as_str()));
            let usage = reports.into_iter().flatten().filter_map(|(_, task)| task.usage).reduce(Usage::and);
            let age_ms = self.backup_age_ms(name, &entry.note, (now_ms, agreed_ms)).filter(|_| kind == Task::BACKUP);
            let trouble = match (kind.as_str(), reports) {
                (Task::BACKUP, _) => backup_trouble(name, age_ms, reports).filter(|_| has_listened),
                (Task::RESTORE, _) => None,
                (_, Some(reports)) => shared_trouble(&format!("{kind} {name}"), reports),
                (Task::NAMESPACE, None) => without_front(name, entry.stage, has_listened),
                // The kind of task comes from a later version, so this version can't judge it.
                (_, None) => None,
            };
            Task { note: entry.note.clone(), trouble, usage, age_ms, ..Task::new(kind, name) }
        };
        let refused = reports.keys().filter(|(kind, name)| roster.is_full() && roster.get(kind, name).is_none());
        open.map(task)
            .chain(refused.map(|(kind, name)| not_remembered(kind, name)))
            .chain(self.unserved(roster, now_ms))
            .collect()
    }

    /// The namespaces that have neither credentials nor a port of their own, each once.
    fn unserved(&self, roster: &Roster, now_ms: u64) -> impl Iterator<Item = Task> {
        let reported = self.running(now_ms).into_iter().filter_map(|program| self.unserved.get(&program.id)).flatten();
        let needs_no_front =
            |task: &&Task| roster.get(Task::NAMESPACE, &task.name).is_none_or(|it| it.stage == Stage::Done);
        let by_name = BTreeMap::from_iter(reported.filter(needs_no_front).map(|task| (&task.name, task.usage)));
        by_name.into_iter().map(|(name, usage)| Task { usage, ..Task::new(Task::UNSERVED, name) })
    }
}

/// Each new front replaces the last front that died before it started, even if the new front has died since.
fn forget_replaced(fronts: &mut BTreeMap<u64, Front>, now_ms: u64) {
    let mut newcomers = Vec::from_iter(fronts.iter().map(|(id, front)| (front.new_since_ms, *id)));
    newcomers.sort_unstable();
    for (new_since_ms, id) in newcomers {
        let has_died_before = |front: &Front| front.heard_ms < new_since_ms && front.is_dead(now_ms);
        let last = fronts.iter().filter(|(_, front)| has_died_before(front)).max_by_key(|(_, front)| front.heard_ms);
        if let Some(predecessor) = last.map(|(id, _)| *id) {
            fronts.remove(&predecessor);
            fronts.entry(id).and_modify(|front| front.new_since_ms = 0);
        }
    }
}

/// The troubles of these tasks, and of the [dead fronts](Programs::dead_fronts). Namespaces with the same trouble share a line.
pub fn lines(tasks: &[Task], dead_fronts: &[String]) -> Vec<Trouble> {
    let addresses = list(dead_fronts, NAMED_MAX, "addresses");
    let deaths = match dead_fronts.len() {
        0 => None,
        1 => Some(format!("the etcd front at {addresses} has died; start it again, or another one")),
        _ => Some(format!("the etcd fronts at {addresses} have died; start them again, or others")),
    };
    let mut lines = Vec::from_iter(deaths.map(|line| Severity::Warning.because(line)));
    let mut shared: BTreeMap<(Severity, &str), Vec<(&Task, &Trouble)>> = BTreeMap::new();
    for (task, trouble) in tasks.iter().filter_map(|task| Some((task, task.trouble.as_ref()?))) {
        let predicate = trouble.what.strip_prefix("namespace ").and_then(|rest| rest.strip_prefix(&task.name));
        // The advice after the semicolon may name the namespace again.
        match predicate.and_then(|predicate| predicate.split(';').next()) {
            Some(cause) => shared.entry((trouble.severity, cause)).or_default().push((task, trouble)),
            None => lines.push(trouble.clone()),
        }
    }
    for ((severity, cause), alike) in shared {
        let names: Vec<String> = alike.iter().map(|(task, _)| task.name.clone()).collect();
        let (first, others) = (&alike[0].1.what, list(&names[1..], NAMED_MAX, "others"));
        lines.push(severity.because(match (alike.len(), cause) {
            (1, _) => first.clone(),
            (count, LOST_FRONTS) => {
                format!("no front serves {count} namespaces; start one with `dhtctl etcd --tenants` or `--namespace`")
            }
            _ => format!("{first} (the same goes for {others})"),
        }));
    }
    lines
}

/// The names of the namespaces that have reached their quotas.
pub fn full_namespaces(tasks: &[Task]) -> Vec<String> {
    // The quota of a namespace is 0 while no front has read it.
    let is_full = |task: &&Task| task.usage.is_some_and(|usage| (1..=usage.used_bytes).contains(&usage.quota_bytes));
    tasks.iter().filter(|task| task.kind == Task::NAMESPACE).filter(is_full).map(|task| task.name.clone()).collect()
}

type Report<'a> = (&'a Program, &'a Task);

/// The worst trouble that a task's programs report. Users notice a disabled program only if all programs of the task are disabled.
fn shared_trouble(task: &str, reports: &[Report<'_>]) -> Option<Trouble> {
    let troubles = || reports.iter().filter_map(|(program, task)| Some((program, task.trouble.as_ref()?)));
    let (program, Trouble { severity, what }) = troubles().max_by_key(|(_, trouble)| trouble.severity)?;
    let disabled = troubles().filter(|(_, trouble)| trouble.severity == Severity::Disabling).count();
    Some(match disabled {
        0 => severity.because(format!("{task}: {what}")),
        _ if disabled == reports.len() => Severity::Failure.because(format!("{task}: {what}")),
        _ => Severity::Notice.because(format!("{task}, at the {} {}: {what}", program.kind, program.address)),
    })
}

/// Short troubles are normal for a backup. The archiver reports them as warnings, which count only if the backup is behind. It reports
/// lasting troubles as failures.
fn backup_trouble(name: &str, age_ms: Option<u64>, reports: Option<&Vec<Report<'_>>>) -> Option<Trouble> {
    let troubles = || reports.into_iter().flatten().filter_map(|(_, task)| task.trouble.as_ref());
    let notice = troubles().find(|trouble| trouble.severity == Severity::Notice);
    let reported =
        troubles().filter(|trouble| trouble.severity > Severity::Notice).max_by_key(|trouble| trouble.severity);
    let is_lasting = reported.is_some_and(|trouble| trouble.severity >= Severity::Failure);
    let state = match age_ms {
        Some(..=BACKUP_AGE_MAX_MS) if is_lasting => "is in trouble".to_owned(),
        Some(..=BACKUP_AGE_MAX_MS) => {
            return notice.map(|notice| Severity::Notice.because(format!("the backup {name}: {}", notice.what)));
        }
        Some(age_ms) => format!("was last current {} min ago", age_ms / 60_000),
        None if reports.is_some() && reported.is_none() => {
            return Some(Severity::Notice.because(format!("the backup {name} is making its first copy")));
        }
        None => "has nothing to restore yet".to_owned(),
    };
    let why = match (reports, reported) {
        (None, _) => {
            let target = Task::target_of(name);
            format!("start `dhtctl backup --follow {target}`, or give it up with `dhtctl backup --forget {name}`")
        }
        (_, Some(trouble)) => trouble.what.clone(),
        (_, None) => "it is catching up".to_owned(),
    };
    Some(Severity::Warning.because(format!("the backup {name} {state}; {why}")))
}

fn not_remembered(kind: &str, name: &str) -> Task {
    let what = format!(
        "{kind} {name} would stop unnoticed, because the viewleaders remember only {TASKS_MAX} tasks; remove unused namespaces"
    );
    Task { trouble: Some(Severity::Warning.because(what)), ..Task::new(kind, name) }
}

fn without_front(name: &str, stage: Stage, has_listened: bool) -> Option<Trouble> {
    let advice = format!("start one with `dhtctl etcd --namespace {name}` or `--tenants`, or remove the namespace");
    match stage {
        Stage::Open if has_listened => {
            Some(Severity::Failure.because(format!("namespace {name}{LOST_FRONTS}; {advice}")))
        }
        Stage::Left => {
            Some(Severity::Notice.because(format!("namespace {name}: its last front was stopped; {advice}")))
        }
        Stage::Open | Stage::Done => None,
    }
}
