//! The system calls that change files or make them durable: a filter that reports them, and what each one means.

use super::names::exists;
use nix::libc::{self, c_long};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A call that concerns the disk.
pub(super) enum Call {
    Write { file: OpenFile, bytes: Range<u64>, is_synchronous: bool },
    Resize { file: OpenFile, to: u64 },
    Sync(OpenFile),
    Create(PathBuf),
    Remove(PathBuf),
    Rename { from: PathBuf, to: PathBuf },
}

impl Call {
    /// What it syncs, or whose name it changes.
    pub(super) fn step(&self) -> Option<&Path> {
        match self {
            Call::Write { .. } | Call::Resize { .. } => None,
            Call::Sync(file) => Some(&file.path),
            Call::Create(path) | Call::Remove(path) | Call::Rename { to: path, .. } => Some(path),
        }
    }
}

#[derive(Clone)]
pub(super) struct OpenFile {
    /// Leads to the file even after it was renamed or removed, while the call lasts.
    pub(super) handle: PathBuf,
    pub(super) path: PathBuf,
}

/// The meaning of a call. The numbers are positions of arguments.
#[derive(Clone, Copy)]
enum Shape {
    Write,
    WriteAt,
    Resize,
    Sync,
    /// The flags follow the path.
    Open(Name),
    Create(Name),
    Remove(Name),
    Rename(Name, Name),
    /// The servers don't use these on their files.
    UnsupportedOnFile(usize),
    UnsupportedOnName(Name),
}

#[derive(Clone, Copy)]
enum Name {
    Path(u8),
    /// The path is relative to the directory in the argument before it.
    At(u8),
}

const CALLS: &[(c_long, Shape)] = &[
    (libc::SYS_write, Shape::Write),
    (libc::SYS_pwrite64, Shape::WriteAt),
    (libc::SYS_ftruncate, Shape::Resize),
    (libc::SYS_fsync, Shape::Sync),
    (libc::SYS_fdatasync, Shape::Sync),
    (libc::SYS_openat, Shape::Open(Name::At(1))),
    (libc::SYS_mkdirat, Shape::Create(Name::At(1))),
    (libc::SYS_unlinkat, Shape::Remove(Name::At(1))),
    (libc::SYS_renameat2, Shape::Rename(Name::At(1), Name::At(3))),
    (libc::SYS_writev, Shape::UnsupportedOnFile(0)),
    (libc::SYS_pwritev, Shape::UnsupportedOnFile(0)),
    (libc::SYS_pwritev2, Shape::UnsupportedOnFile(0)),
    (libc::SYS_fallocate, Shape::UnsupportedOnFile(0)),
    (libc::SYS_syncfs, Shape::UnsupportedOnFile(0)),
    (libc::SYS_copy_file_range, Shape::UnsupportedOnFile(2)),
    (libc::SYS_splice, Shape::UnsupportedOnFile(2)),
    (libc::SYS_mmap, Shape::UnsupportedOnFile(4)),
    (libc::SYS_truncate, Shape::UnsupportedOnName(Name::Path(0))),
    (libc::SYS_openat2, Shape::UnsupportedOnName(Name::At(1))),
    (libc::SYS_linkat, Shape::UnsupportedOnName(Name::At(3))),
    (libc::SYS_symlinkat, Shape::Create(Name::At(2))),
];

#[cfg(target_arch = "x86_64")]
const OLDER_CALLS: &[(c_long, Shape)] = &[
    (libc::SYS_open, Shape::Open(Name::Path(0))),
    (libc::SYS_mkdir, Shape::Create(Name::Path(0))),
    (libc::SYS_unlink, Shape::Remove(Name::Path(0))),
    (libc::SYS_rmdir, Shape::Remove(Name::Path(0))),
    (libc::SYS_rename, Shape::Rename(Name::Path(0), Name::Path(1))),
    (libc::SYS_renameat, Shape::Rename(Name::At(1), Name::At(3))),
    (libc::SYS_sendfile, Shape::UnsupportedOnFile(0)),
    (libc::SYS_creat, Shape::UnsupportedOnName(Name::Path(0))),
    (libc::SYS_link, Shape::UnsupportedOnName(Name::Path(1))),
    (libc::SYS_symlink, Shape::Create(Name::Path(1))),
];

/// `renameat` and `sendfile`, for which the libc crate has no names here.
#[cfg(not(target_arch = "x86_64"))]
const OLDER_CALLS: &[(c_long, Shape)] =
    &[(38, Shape::Rename(Name::At(1), Name::At(3))), (71, Shape::UnsupportedOnFile(0))];

/// Makes the kernel report the calls of this thread and its future threads to the [`Disk`](super::Disk) that has started
/// the process.
///
/// # Errors
/// If the kernel has no seccomp filters.
pub fn report_calls() -> io::Result<()> {
    // Without a tracer, the reported calls would fail.
    while field(&fs::read_to_string("/proc/thread-self/status")?, "TracerPid:", 10)? == 0 {
        std::thread::sleep(Duration::from_millis(1));
    }
    seccompiler::apply_filter(&filter().map_err(io::Error::other)?).map_err(io::Error::other)
}

fn filter() -> Result<BpfProgram, seccompiler::BackendError> {
    let has_flag = |argument: u8, flag: i32| {
        let (is_set, flag) = (SeccompCmpOp::MaskedEq(flag as u64), flag as u64);
        SeccompRule::new(vec![SeccompCondition::new(argument, SeccompCmpArgLen::Dword, is_set, flag)?])
    };
    let mut rules = std::collections::BTreeMap::new();
    for (number, shape) in CALLS.iter().chain(OLDER_CALLS) {
        let only_if = match shape {
            Shape::Open(Name::Path(path) | Name::At(path)) => {
                vec![has_flag(path + 1, libc::O_CREAT)?, has_flag(path + 1, libc::O_TRUNC)?]
            }
            _ if *number == libc::SYS_mmap => vec![has_flag(3, libc::MAP_SHARED)?],
            _ => Vec::new(),
        };
        rules.insert(*number, only_if);
    }
    let architecture = std::env::consts::ARCH.try_into()?;
    SeccompFilter::new(rules, SeccompAction::Allow, SeccompAction::Trace(0), architecture)?.try_into()
}

/// The call that a stopped thread is about to make, if it concerns `directory`.
///
/// # Errors
/// [`io::ErrorKind::NotFound`] if the call names something that does not exist, so that it will fail.
pub(super) fn pending(thread: i32, directory: &Path) -> io::Result<Option<Call>> {
    let stopped = StoppedThread::read(thread)?;
    let arguments = &stopped.arguments;
    let Some((_, shape)) = CALLS.iter().chain(OLDER_CALLS).find(|(number, _)| *number == stopped.number) else {
        return Ok(None);
    };
    let file = |at| stopped.file(at).map(|file| Some(file).filter(|file| file.path.starts_with(directory)));
    let name = |name| stopped.path(name).map(|path| Some(path).filter(|path| path.starts_with(directory)));
    let unsupported = |path: &Path| {
        Err(io::Error::other(format!("system call {} on {} can't be undone", stopped.number, path.display())))
    };
    Ok(match *shape {
        Shape::Write => file(0)?.map(|file| stopped.write(file, None)).transpose()?,
        Shape::WriteAt => file(0)?.map(|file| stopped.write(file, Some(arguments[3]))).transpose()?,
        Shape::Resize => file(0)?.map(|file| Call::Resize { file, to: arguments[1] }),
        // The directory's own name is in its parent.
        Shape::Sync => Some(stopped.file(0)?)
            .filter(|file| file.path.starts_with(directory) || directory.parent() == Some(&file.path))
            .map(Call::Sync),
        Shape::Open(at @ (Name::Path(path) | Name::At(path))) => {
            let truncates = arguments[usize::from(path) + 1] as i32 & libc::O_TRUNC != 0;
            name(at)?.map(|path| match truncates && path.is_file() {
                true => Call::Resize { file: OpenFile { handle: path.clone(), path }, to: 0 },
                false => Call::Create(path),
            })
        }
        Shape::Create(at) => name(at)?.map(Call::Create),
        Shape::Remove(at) => name(at)?.map(Call::Remove),
        Shape::Rename(from, to) => {
            let exchanges = stopped.number == libc::SYS_renameat2 && arguments[4] as u32 & libc::RENAME_EXCHANGE != 0;
            match (name(from)?, name(to)?) {
                (None, None) => None,
                (Some(from), Some(to)) if !exchanges => exists(&from).then_some(Call::Rename { from, to }),
                (Some(path), _) | (_, Some(path)) => return unsupported(&path),
            }
        }
        Shape::UnsupportedOnFile(at) => return file(at)?.map_or(Ok(None), |file| unsupported(&file.path)),
        Shape::UnsupportedOnName(at) => return name(at)?.map_or(Ok(None), |path| unsupported(&path)),
    })
}

struct StoppedThread {
    id: i32,
    number: c_long,
    arguments: [u64; 6],
}

impl StoppedThread {
    fn read(id: i32) -> io::Result<StoppedThread> {
        let line = fs::read_to_string(format!("/proc/{id}/syscall"))?;
        let mut words = line.split(' ');
        let number = words.next().unwrap_or_default().parse().map_err(io::Error::other)?;
        let mut arguments = [0; 6];
        for (argument, word) in arguments.iter_mut().zip(words) {
            *argument = u64::from_str_radix(word.trim_start_matches("0x"), 16).map_err(io::Error::other)?;
        }
        Ok(StoppedThread { id, number, arguments })
    }

    fn file(&self, argument: usize) -> io::Result<OpenFile> {
        let handle = PathBuf::from(match self.arguments[argument] as i32 {
            libc::AT_FDCWD => format!("/proc/{}/cwd", self.id),
            descriptor => format!("/proc/{}/fd/{descriptor}", self.id),
        });
        Ok(OpenFile { path: fs::read_link(&handle)?, handle })
    }

    fn path(&self, name: Name) -> io::Result<PathBuf> {
        let (base, argument) = match name {
            Name::Path(argument) => (fs::read_link(format!("/proc/{}/cwd", self.id))?, usize::from(argument)),
            Name::At(argument) => (self.file(usize::from(argument) - 1)?.path, usize::from(argument)),
        };
        let mut bytes = [0; libc::PATH_MAX as usize];
        File::open(format!("/proc/{}/mem", self.id))?.read_at(&mut bytes, self.arguments[argument])?;
        resolved(&base.join(OsStr::from_bytes(bytes.split(|byte| *byte == 0).next().unwrap_or_default())))
    }

    fn write(&self, file: OpenFile, offset: Option<u64>) -> io::Result<Call> {
        let info = fs::read_to_string(format!("/proc/{}/fdinfo/{}", self.id, self.arguments[0] as i32))?;
        let flags = field(&info, "flags:", 8)? as i32;
        let start = match offset {
            _ if flags & libc::O_APPEND != 0 => fs::metadata(&file.handle)?.len(),
            Some(offset) => offset,
            None => field(&info, "pos:", 10)?,
        };
        // O_SYNC includes O_DSYNC.
        Ok(Call::Write { file, bytes: start..start + self.arguments[2], is_synchronous: flags & libc::O_DSYNC != 0 })
    }
}

/// The path without links, dots and relative parts. Its last part need not exist.
pub(super) fn resolved(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => Ok(parent.canonicalize()?.join(name)),
        _ => path.canonicalize(),
    }
}

/// A number in a file of `/proc`.
pub(super) fn field(text: &str, name: &str, radix: u32) -> io::Result<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    u64::from_str_radix(value.trim(), radix).map_err(io::Error::other)
}
