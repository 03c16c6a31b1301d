//! The audit log: who did what from where, and with which outcome. One JSON object per line.
//!
//! - Every operator's command is a line of its own.
//! - Every denial is, too, but repeats are only counted: the first one is written at once, the number of the others after a
//!   minute. Long texts are cut.
//! - A full file is renamed, and the oldest one deleted. So there are at most [`FILES`] of [`FILE_BYTES_MAX`].
//! - Anonymous clients can cause denials, so denials must never displace commands. They get only half of the queue, and commands are
//!   also written to a second set of files.
//!
//! A thread of its own writes the lines, so that requests don't wait for the disk. The log is for people: if it can't be
//! written, the server goes on, counts the lost lines, and says so in its own log and in `dhtctl status`.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The files with all lines. The newest is `audit.jsonl`, and older ones are `audit.1.jsonl` and so on.
const ALL: &str = "audit";
/// The files with commands only.
const COMMANDS: &str = "audit.commands";
/// How many files of each kind there are at most.
const FILES: usize = 4;
/// When a file is full.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// How long repeats are counted before their number is written.
const COUNTED_FOR: Duration = Duration::from_secs(60);
/// Different denials that are written in that time. Further ones are counted together.
const DENIALS_MAX: usize = 100;
/// Lines that may wait for the disk.
const WAITING_MAX: usize = 2048;
/// The longest text in a denial.
const DENIAL_CHARS_MAX: usize = 300;
/// The longest text in a command, which may list many permissions.
const COMMAND_CHARS_MAX: usize = 16_000;

/// Where a server reports what to remember. Clones share it. The default remembers nothing.
#[derive(Clone, Debug, Default)]
pub struct AuditLog(Option<Arc<Queue>>);

#[derive(Debug)]
struct Queue {
    events: SyncSender<Waiting>,
    /// One permit for each denial that may wait.
    room_for_denials: Arc<Semaphore>,
}

/// An event in the queue. A denial holds a permit.
type Waiting = (Event, Option<OwnedSemaphorePermit>);

#[derive(Debug)]
struct Event {
    time: SystemTime,
    who: String,
    from: Option<IpAddr>,
    what: String,
    outcome: Outcome,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Outcome {
    Done,
    Refused(String),
    Denied,
}

impl AuditLog {
    /// Writes into `directory` until the last clone is dropped.
    pub fn in_directory(directory: &Path) -> AuditLog {
        let (log, waiting) = AuditLog::with_queue();
        let directory = directory.to_owned();
        let writing = move || write(&directory, FILE_BYTES_MAX, &waiting);
        match std::thread::Builder::new().name("audit".to_owned()).spawn(writing) {
            Ok(_runs_by_itself) => log,
            Err(error) => {
                tracing::warn!(%error, "cannot start the thread that writes the audit log; there will be none");
                AuditLog(None)
            }
        }
    }

    fn with_queue() -> (AuditLog, Receiver<Waiting>) {
        let (events, waiting) = sync_channel(WAITING_MAX);
        let room_for_denials = Arc::new(Semaphore::new(WAITING_MAX / 2));
        (AuditLog(Some(Arc::new(Queue { events, room_for_denials }))), waiting)
    }

    /// An operator's command, and why it was refused, if it was.
    pub fn command(&self, who: &str, from: Option<IpAddr>, what: &str, outcome: Result<(), &str>) {
        let outcome = outcome.map_or_else(|why| Outcome::Refused(cut(why, COMMAND_CHARS_MAX)), |()| Outcome::Done);
        self.report(who, from, cut(what, COMMAND_CHARS_MAX), outcome);
    }

    /// A request or a connection that was denied.
    pub(crate) fn denied(&self, who: &str, from: Option<IpAddr>, what: &str) {
        self.report(who, from, cut(what, DENIAL_CHARS_MAX), Outcome::Denied);
    }

    fn report(&self, who: &str, from: Option<IpAddr>, what: String, outcome: Outcome) {
        let Some(queue) = &self.0 else { return };
        let permit = (outcome == Outcome::Denied).then(|| queue.room_for_denials.clone().try_acquire_owned());
        let event = Event { time: SystemTime::now(), who: cut(who, DENIAL_CHARS_MAX), from, what, outcome };
        if !permit.transpose().is_ok_and(|permit| queue.events.try_send((event, permit)).is_ok()) {
            count_lost_line();
        }
    }
}

/// Lines that this process could not write.
static LINES_LOST: AtomicU64 = AtomicU64::new(0);

fn count_lost_line() {
    LINES_LOST.fetch_add(1, Ordering::Relaxed);
    metrics::counter!("audit_lines_lost_total").increment(1);
}

pub(crate) fn lines_lost() -> u64 {
    LINES_LOST.load(Ordering::Relaxed)
}

fn cut(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn write(directory: &Path, bytes_max: u64, waiting: &Receiver<Waiting>) {
    let named = |name| Files { directory: directory.to_owned(), name, bytes_max, open: None };
    let (mut files, mut commands) = (named(ALL), named(COMMANDS));
    let mut denials = Denials::default();
    loop {
        let event = match waiting.recv_timeout(denials.due_in(Instant::now())) {
            Ok((event, _permit)) => event,
            Err(RecvTimeoutError::Timeout) => {
                files.append(denials.take());
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => return files.append(denials.take()),
        };
        let is_command = event.outcome != Outcome::Denied;
        commands.append(is_command.then(|| line(&event)));
        let is_new = is_command || denials.is_new(&event, Instant::now());
        files.append(is_new.then(|| line(&event)));
    }
}

fn line(event: &Event) -> Value {
    let (outcome, why) = match &event.outcome {
        Outcome::Done => ("done", None),
        Outcome::Refused(why) => ("refused", Some(why)),
        Outcome::Denied => ("denied", None),
    };
    let mut line = json!({
        "time": humantime::format_rfc3339_millis(event.time).to_string(),
        "who": event.who, "from": event.from, "what": event.what, "outcome": outcome,
    });
    if let Some(why) = why {
        line["why"] = why.as_str().into();
    }
    line
}

/// Who was denied what, from where.
type Denial = (String, Option<IpAddr>, String);

/// Counts repeated denials.
#[derive(Default)]
struct Denials {
    /// When the first of them came.
    since: Option<Instant>,
    /// How often each was repeated, and when for the last time.
    repeats: BTreeMap<Denial, (u64, SystemTime)>,
}

impl Denials {
    /// Whether this denial should be written now.
    fn is_new(&mut self, event: &Event, now: Instant) -> bool {
        self.since.get_or_insert(now);
        let denial = (event.who.clone(), event.from, event.what.clone());
        let has_room = self.repeats.len() < DENIALS_MAX;
        if let Some((count, last)) = self.repeats.get_mut(&denial) {
            (*count, *last) = (*count + 1, event.time);
            return false;
        }
        if has_room {
            self.repeats.insert(denial, (0, event.time));
            return true;
        }
        let others = ("others".to_owned(), None, "different requests".to_owned());
        let (count, last) = self.repeats.entry(others).or_insert((0, event.time));
        (*count, *last) = (*count + 1, event.time);
        false
    }

    fn due_in(&self, now: Instant) -> Duration {
        let since = self.since.unwrap_or(now);
        (since + COUNTED_FOR).saturating_duration_since(now)
    }

    /// The lines about repeats. Counting begins anew.
    fn take(&mut self) -> Vec<Value> {
        self.since = None;
        let repeated = std::mem::take(&mut self.repeats).into_iter().filter(|(_, (count, _))| *count > 0);
        let line = |((who, from, what), (count, time)): (Denial, (u64, SystemTime))| {
            let mut line = line(&Event { time, who, from, what, outcome: Outcome::Denied });
            line["repeated"] = count.into();
            line
        };
        repeated.map(line).collect()
    }
}

/// The files of the log.
struct Files {
    directory: PathBuf,
    name: &'static str,
    bytes_max: u64,
    /// The newest file and its size.
    open: Option<(File, u64)>,
}

impl Files {
    fn append(&mut self, lines: impl IntoIterator<Item = Value>) {
        for line in lines {
            if let Err(error) = self.append_line(&format!("{line}\n")) {
                self.open = None;
                count_lost_line();
                tracing::warn!(directory = %self.directory.display(), %error, line = %line, "cannot write the audit log");
            }
        }
    }

    fn append_line(&mut self, line: &str) -> io::Result<()> {
        if self.open.as_ref().is_some_and(|(_, bytes)| *bytes >= self.bytes_max) {
            self.open = None;
            self.rotate()?;
        }
        let (file, bytes) = match &mut self.open {
            Some(open) => open,
            None => {
                let path = self.path(0);
                let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
                let bytes = file.metadata()?.len();
                self.open.insert((file, bytes))
            }
        };
        file.write_all(line.as_bytes())?;
        *bytes += line.len() as u64;
        Ok(())
    }

    /// Gives each file the name of the next older one.
    fn rotate(&self) -> io::Result<()> {
        for age in (0..FILES - 1).rev() {
            match std::fs::rename(self.path(age), self.path(age + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn path(&self, age: usize) -> PathBuf {
        match age {
            0 => self.directory.join(format!("{}.jsonl", self.name)),
            _ => self.directory.join(format!("{}.{age}.jsonl", self.name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denied(who: &str, what: &str) -> Event {
        let outcome = Outcome::Denied;
        Event { time: SystemTime::UNIX_EPOCH, who: who.into(), from: None, what: what.into(), outcome }
    }

    /// Guards against a client that fills the log by repeating a denied request, or by inventing new ones.
    #[test]
    fn repeated_denials_are_counted() {
        let (mut denials, now) = (Denials::default(), Instant::now());
        let written = (0..1_000).filter(|_| denials.is_new(&denied("ann", "write x"), now)).count();
        assert_eq!(written, 1);
        let written = (0..1_000).filter(|n| denials.is_new(&denied("ann", &format!("write {n}")), now)).count();
        assert_eq!(written, DENIALS_MAX - 1);
        let lines = denials.take();
        let counts: Vec<_> = lines.iter().map(|line| (line["who"].as_str(), line["repeated"].as_u64())).collect();
        assert_eq!(counts, [(Some("ann"), Some(999)), (Some("others"), Some(901))]);
        assert!(denials.is_new(&denied("ann", "write x"), now) && denials.due_in(now) == COUNTED_FOR);
    }

    /// Guards against a log that fills the disk, and against losing the newest lines.
    #[test]
    fn the_oldest_file_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = Files { directory: directory.path().to_owned(), name: ALL, bytes_max: 100, open: None };
        files.append((0..200).map(|number| json!({ "number": number })));
        let names = std::fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(names, FILES);
        let newest = std::fs::read_to_string(files.path(0)).unwrap();
        assert!(newest.ends_with("{\"number\":199}\n") && newest.len() < 200, "{newest}");
    }

    /// Guards against commands that are missing in the log, and against a log that other users can read.
    #[test]
    fn every_command_is_a_line() {
        use std::os::unix::fs::PermissionsExt;
        let directory = tempfile::tempdir().unwrap();
        let log = AuditLog::in_directory(directory.path());
        let from = Some(IpAddr::from([10, 0, 0, 7]));
        log.command("ann", from, "drain n3", Ok(()));
        log.command("ann", from, "drain n3", Err("it is the last one"));
        let path = directory.path().join("audit.jsonl");
        let read = || std::fs::read_to_string(&path).unwrap_or_default();
        while read().lines().count() < 2 {
            std::thread::yield_now();
        }
        let lines: Vec<Value> = read().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&lines[0]["who"], &lines[0]["from"]), (&json!("ann"), &json!("10.0.0.7")));
        assert_eq!((&lines[0]["outcome"], &lines[1]["why"]), (&json!("done"), &json!("it is the last one")));
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    /// Guards against an anonymous client whose denials fill the queue or the files, so that an operator's commands are lost.
    #[test]
    fn denials_never_displace_commands() {
        let directory = tempfile::tempdir().unwrap();
        let (log, waiting) = AuditLog::with_queue();
        log.command("root", None, "before the flood", Ok(()));
        for number in 0..WAITING_MAX {
            log.denied("unknown", None, &format!("{number} {}", "é".repeat(5_000)));
        }
        log.command("root", None, "during the flood", Ok(()));
        drop(log);
        write(directory.path(), 1_000, &waiting);
        let read = |name| std::fs::read_to_string(directory.path().join(name)).unwrap();
        let commands = read("audit.commands.jsonl");
        assert!(commands.contains("before the flood") && commands.contains("during the flood"), "{commands}");
        assert!(
            read("audit.1.jsonl").lines().all(|line| line.len() < 1_000),
            "an anonymous client chooses the size of a line"
        );
    }
}
