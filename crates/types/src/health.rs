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
    /// [`Task::NAMESPACE`] or [`Task::RESTORE`].
    pub kind: String,
    /// Tells tasks of one kind apart.
    pub name: String,
    /// What another program needs to continue the task. The viewleaders only store it.
    pub note: String,
    /// What is wrong with the task, as this program sees it.
    pub trouble: Option<Trouble>,
    /// The task needs no program any more.
    pub is_done: bool,
}

impl Task {
    /// Serving the etcd namespace with the task's name.
    pub const NAMESPACE: &str = "namespace";
    /// Restoring a backup. It has no name, because a cluster has only one.
    pub const RESTORE: &str = "restore";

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
}
