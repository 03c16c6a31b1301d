//! Troubles, tasks and programs. Only people read them, so what is too long or too much is cut instead of refused.

use crate::v1::{self, Usage as WireUsage};
use types::health::{Program, Severity, Task, Trouble, Usage};

const TROUBLES_MAX: usize = 16;
const TASKS_MAX: usize = 16_384;
const NAME_BYTES_MAX: usize = 255;
const TEXT_BYTES_MAX: usize = 1024;

fn cut(mut text: String, bytes_max: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes_max));
    text
}

/// A list as a program has sent it.
pub fn troubles_from_wire(troubles: Vec<v1::Trouble>) -> Vec<Trouble> {
    troubles.into_iter().take(TROUBLES_MAX).map(Into::into).collect()
}

pub fn troubles_to_wire(troubles: Vec<Trouble>) -> Vec<v1::Trouble> {
    troubles.into_iter().map(Into::into).collect()
}

impl From<v1::Trouble> for Trouble {
    fn from(trouble: v1::Trouble) -> Trouble {
        let severity = match v1::Severity::try_from(trouble.severity) {
            Ok(v1::Severity::Notice) => Severity::Notice,
            // An unknown one comes from a later version.
            Ok(v1::Severity::Warning) | Err(_) => Severity::Warning,
            Ok(v1::Severity::Failure) => Severity::Failure,
            Ok(v1::Severity::Disabling) => Severity::Disabling,
        };
        severity.because(cut(trouble.what, TEXT_BYTES_MAX))
    }
}

impl From<Trouble> for v1::Trouble {
    fn from(trouble: Trouble) -> v1::Trouble {
        let severity = match trouble.severity {
            Severity::Notice => v1::Severity::Notice,
            Severity::Warning => v1::Severity::Warning,
            Severity::Failure => v1::Severity::Failure,
            Severity::Disabling => v1::Severity::Disabling,
        };
        v1::Trouble { severity: severity.into(), what: trouble.what }
    }
}

macro_rules! usage_from {
    ($from:ty, $to:ident) => {
        impl From<$from> for $to {
            fn from(usage: $from) -> $to {
                $to {
                    used_bytes: usage.used_bytes,
                    quota_bytes: usage.quota_bytes,
                    loaded: usage.loaded,
                    connections: usage.connections,
                    watchers: usage.watchers,
                    reads_per_minute: usage.reads_per_minute,
                    writes_per_minute: usage.writes_per_minute,
                    limited_per_minute: usage.limited_per_minute,
                    bytes_per_second: usage.bytes_per_second,
                    p99_us: usage.p99_us,
                }
            }
        }
    };
}

usage_from!(WireUsage, Usage);
usage_from!(Usage, WireUsage);

impl From<v1::Task> for Task {
    fn from(task: v1::Task) -> Task {
        Task {
            kind: cut(task.kind, NAME_BYTES_MAX),
            name: cut(task.name, NAME_BYTES_MAX),
            note: cut(task.note, TEXT_BYTES_MAX),
            trouble: task.trouble.map(Into::into),
            is_done: task.done,
            age_ms: task.age_ms,
            usage: task.usage.map(Into::into),
        }
    }
}

impl From<Task> for v1::Task {
    fn from(Task { kind, name, note, trouble, is_done, usage, age_ms }: Task) -> v1::Task {
        v1::Task {
            kind,
            name,
            note,
            trouble: trouble.map(Into::into),
            done: is_done,
            usage: usage.map(Into::into),
            age_ms,
        }
    }
}

impl From<v1::Program> for Program {
    fn from(program: v1::Program) -> Program {
        Program {
            id: program.id,
            kind: cut(program.kind, NAME_BYTES_MAX),
            address: cut(program.address, NAME_BYTES_MAX),
            tenants_address: cut(program.tenants_address, NAME_BYTES_MAX),
            tasks: program.tasks.into_iter().take(TASKS_MAX).map(Into::into).collect(),
            troubles: troubles_from_wire(program.troubles),
            is_leaving: program.leaving,
        }
    }
}

impl From<Program> for v1::Program {
    fn from(Program { id, kind, address, tenants_address, tasks, troubles, is_leaving }: Program) -> v1::Program {
        let (tasks, troubles) = (tasks.into_iter().map(Into::into).collect(), troubles_to_wire(troubles));
        v1::Program { id, kind, address, tenants_address, tasks, troubles, leaving: is_leaving, notes_callers: true }
    }
}
