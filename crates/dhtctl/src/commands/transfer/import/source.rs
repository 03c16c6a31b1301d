//! What an import reads: a file, a pipe or a Redis.

use super::sink::{Found, Sink};
use super::table::Columns;
use super::{dotenv, files, redis_server};
use crate::terminal::progress::Progress;
use clap::Args;
use daemon::Failure;
use daemon::input::Encoding;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::mpsc;

/// Keys that are read ahead.
const WAITING_MAX: usize = 64;

#[derive(Clone, Debug, Args)]
pub(super) struct SourceFlags {
    /// The file with the keys; without it, they come from standard input.
    file: Option<PathBuf>,
    /// Copy the strings and hashes of a running Redis: redis://[USER:PASSWORD@]HOST:PORT[/DATABASE]. They keep the number of their
    /// database. The variable REDISCLI_AUTH can have the password.
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "from_line", "encoding", "no_header"])]
    from: Option<String>,
    /// Begin with this line, or with this entry of a JSON array, to continue an import.
    #[arg(long, value_name = "N", default_value_t = 1, hide_default_value = true)]
    from_line: u64,
    /// The encoding of a file that is neither UTF-8 nor UTF-16, such as windows-1252.
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// The table has no header: each row is a key and its value.
    #[arg(long)]
    no_header: bool,
    #[command(flatten)]
    columns: Columns,
    /// The input is a .env file. That is needed only if it could also be a table, and its name doesn't tell.
    #[arg(long, conflicts_with_all = ["from", "no_header"])]
    dotenv: bool,
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label(name.as_bytes()).ok_or("unknown encoding; examples are windows-1252, macintosh and shift_jis")
}

pub(super) enum Source {
    Redis {
        url: String,
        timeout: Duration,
    },
    /// A pipe has no `extent`.
    File {
        file: File,
        extent: Option<Range<u64>>,
        first_number: u64,
        hints: files::Hints,
    },
}

/// A source that is being read.
pub(super) struct Reading {
    pub(super) found: mpsc::Receiver<Found>,
    /// Counts keys.
    pub(super) progress: Progress,
}

impl Source {
    pub(super) fn open(flags: SourceFlags, timeout: Duration) -> Result<Source, Failure> {
        let SourceFlags { file, from, from_line, encoding, no_header, columns, dotenv } = flags;
        if let Some(url) = from {
            return Ok(Source::Redis { url, timeout });
        }
        let path = file.unwrap_or_else(|| "-".into());
        let hints = files::Hints { encoding, no_header, columns, is_dotenv: dotenv || dotenv::is_named(&path) };
        let open = || {
            let is_standard_input = path.as_os_str() == "-";
            let mut file =
                if is_standard_input { io::stdin().as_fd().try_clone_to_owned()?.into() } else { File::open(&path)? };
            let metadata = file.metadata()?;
            let extent = if metadata.is_file() { Some(file.stream_position()?..metadata.len()) } else { None };
            Ok(Source::File { file, extent, first_number: from_line, hints })
        };
        open().map_err(|error: io::Error| Failure::usage(format!("can't read {}: {error}", path.display())))
    }

    pub(super) fn can_be_read_twice(&self) -> bool {
        matches!(self, Source::File { extent: Some(_), .. })
    }

    pub(super) fn has_lines(&self) -> bool {
        matches!(self, Source::File { .. })
    }

    /// Reads from the beginning, on a thread of its own, because the sources block.
    pub(super) fn read(&mut self) -> Result<Reading, Failure> {
        let (sender, found) = mpsc::channel(WAITING_MAX);
        match self {
            Source::Redis { url, timeout } => {
                let (url, timeout, sink) = (url.clone(), *timeout, Sink::new(sender, 0));
                std::thread::spawn(move || sink.end(redis_server::read(&url, timeout, &sink)));
                Ok(Reading { found, progress: Progress::of_keys() })
            }
            Source::File { file, extent, first_number, hints } => {
                let unreadable = |error| Failure::usage(format!("can't read the input: {error}"));
                let (of_bytes, progress) = match extent {
                    Some(Range { start, end }) => {
                        file.seek(SeekFrom::Start(*start)).map_err(unreadable)?;
                        (Progress::of_bytes(end.saturating_sub(*start)), Progress::hidden())
                    }
                    None => (Progress::hidden(), Progress::of_keys()),
                };
                let (file, hints, sink) =
                    (file.try_clone().map_err(unreadable)?, hints.clone(), Sink::new(sender, *first_number));
                std::thread::spawn(move || {
                    sink.end(files::read(of_bytes.reading(file), &hints, &sink).map_err(Failure::usage));
                });
                Ok(Reading { found, progress })
            }
        }
    }
}
