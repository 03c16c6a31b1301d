//! What servers and other programs tell the viewleaders about themselves, so that `dhtctl status` can tell operators.

/// Something that a program knows to be wrong with itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trouble {
    /// How much it matters.
    pub severity: Severity,
    /// One line that follows the program's name and a colon, such as "its disk hangs".
    pub what: String,
}

/// How much a [`Trouble`] matters, the least first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Worth a line. The cluster is still all right.
    Notice,
    /// An operator should act, although users notice nothing yet.
    Warning,
    /// Users notice it.
    Failure,
    /// The program can't do its work, and others should do it instead.
    Disabling,
}

impl Severity {
    /// All of them, the least first.
    pub const ALL: [Severity; 4] = [Severity::Notice, Severity::Warning, Severity::Failure, Severity::Disabling];

    /// Its name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Failure => "failure",
            Severity::Disabling => "disabling",
        }
    }

    /// A trouble of this severity.
    pub fn because(self, what: impl Into<String>) -> Trouble {
        Trouble { severity: self, what: what.into() }
    }
}

/// The first of these troubles that keeps a program from working.
pub fn disabling(troubles: &[Trouble]) -> Option<&str> {
    troubles.iter().find(|trouble| trouble.severity == Severity::Disabling).map(|trouble| trouble.what.as_str())
}

/// Work that users depend on, and that a program without a disk does. The viewleaders remember it until a program says that it
/// is done, so they notice when all its programs are gone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Task {
    /// [`Task::NAMESPACE`], [`Task::UNSERVED`], [`Task::RESTORE`], [`Task::BACKUP`] or [`Task::ARCHIVE`].
    pub kind: String,
    /// Tells tasks of one kind apart.
    pub name: String,
    /// What another program needs to continue the task. The viewleaders only store it.
    pub note: String,
    /// What is wrong with the task, as this program sees it.
    pub trouble: Option<Trouble>,
    /// The task needs no program any more.
    pub is_done: bool,
    /// Of a namespace. The viewleaders add up what its fronts report.
    pub usage: Option<Usage>,
    /// Of a backup: how long ago it was last known to be current. `None` if it never was.
    pub age_ms: Option<u64>,
}

/// How full and how busy a namespace is. Rates and the latency are those of the last ten seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Usage {
    /// What counts toward the quota.
    pub used_bytes: u64,
    /// The most that it may use.
    pub quota_bytes: u64,
    /// How many fronts have it in their memory.
    pub loaded: u64,
    /// Open connections of clients.
    pub connections: u64,
    /// Watchers on all of them.
    pub watchers: u64,
    /// Calls that change nothing.
    pub reads_per_minute: u64,
    /// Calls that may change something, and renewals of leases. Refused ones don't count.
    pub writes_per_minute: u64,
    /// Calls that were delayed or refused because of a limit.
    pub limited_per_minute: u64,
    /// Of requests, answers and events.
    pub bytes_per_second: u64,
    /// 99 % of the calls took at most this long, at the slowest front. 0 without calls.
    pub p99_us: u64,
}

impl Usage {
    /// The usage of one namespace at two fronts.
    #[must_use]
    pub fn and(self, other: Usage) -> Usage {
        Usage {
            used_bytes: self.used_bytes.max(other.used_bytes),
            quota_bytes: self.quota_bytes.max(other.quota_bytes),
            loaded: self.loaded.saturating_add(other.loaded),
            connections: self.connections.saturating_add(other.connections),
            watchers: self.watchers.saturating_add(other.watchers),
            reads_per_minute: self.reads_per_minute.saturating_add(other.reads_per_minute),
            writes_per_minute: self.writes_per_minute.saturating_add(other.writes_per_minute),
            limited_per_minute: self.limited_per_minute.saturating_add(other.limited_per_minute),
            bytes_per_second: self.bytes_per_second.saturating_add(other.bytes_per_second),
            p99_us: self.p99_us.max(other.p99_us),
        }
    }

    /// Reads and writes.
    pub fn calls_per_minute(&self) -> u64 {
        self.reads_per_minute.saturating_add(self.writes_per_minute)
    }
}

impl Task {
    /// Serving the etcd namespace with the task's name.
    pub const NAMESPACE: &str = "namespace";
    /// No work, but a record: the namespace with the task's name exists, and has no credentials for the port for tenants. Fronts report
    /// it as done, so the viewleaders don't store it, and miss no program for it.
    pub const UNSERVED: &str = "unserved namespace";
    /// Restoring a backup. It has no name, because a cluster has only one.
    pub const RESTORE: &str = "restore";
    /// A continuous backup. Its name is that of its target; see [`Task::target_of`].
    pub const BACKUP: &str = "backup";
    /// No work, but a record: its note says which archive the backup with the same name writes to.
    pub const ARCHIVE: &str = "archive";

    /// The target of the backup with this name. If two targets have the same name, the second backup adds `#` and eight hex digits.
    pub fn target_of(name: &str) -> &str {
        let is_id = |id: &str| id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        name.rsplit_once('#').filter(|(_, id)| is_id(id)).map_or(name, |(target, _)| target)
    }

    /// Of a namespace: why its [`Task::usage`] doesn't tell its state, in a word or two.
    pub fn absence(&self) -> Option<&'static str> {
        match (self.kind.as_str(), self.usage, &self.trouble) {
            (Task::UNSERVED, ..) => Some("no credentials"),
            (Task::NAMESPACE, None, Some(_)) => Some("not served"),
            (Task::NAMESPACE, None, None) => Some("unknown"),
            _ => None,
        }
    }

    /// Whether the task stands for an etcd namespace, served or not.
    pub fn is_namespace(&self) -> bool {
        [Task::NAMESPACE, Task::UNSERVED].contains(&self.kind.as_str())
    }

    /// A task that is under way, without trouble.
    pub fn new(kind: &str, name: impl Into<String>) -> Task {
        Task { kind: kind.to_owned(), name: name.into(), ..Task::default() }
    }

    /// The same task, done.
    #[must_use]
    pub fn done(self) -> Task {
        Task { is_done: true, ..self }
    }
}

/// What a program without a disk reports about once a second.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Program {
    /// Random, and the same in all reports of a process.
    pub id: u64,
    /// What it is, such as [`Program::FRONT`].
    pub kind: String,
    /// Where its clients reach it. Empty if it has none.
    pub address: String,
    /// Where tenants reach a front. Empty if it has no port for them.
    pub tenants_address: String,
    /// What it is working on.
    pub tasks: Vec<Task>,
    /// Its own troubles, apart from those of its tasks.
    pub troubles: Vec<Trouble>,
    /// It was told to stop, and sends no more reports.
    pub is_leaving: bool,
}

impl Program {
    /// An etcd front.
    pub const FRONT: &str = "front";

    /// The load of all its namespaces together. The sizes are those of the largest.
    pub fn usage(&self) -> Usage {
        self.tasks.iter().filter_map(|task| task.usage).fold(Usage::default(), Usage::and)
    }
}
