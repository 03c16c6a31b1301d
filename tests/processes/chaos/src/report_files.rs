//! The report files of a run.

use crate::error::Error;
use crate::load_meter;
use check::report::{NotAReport, Report, Second, html};
use std::path::{Path, PathBuf};

/// One file for programs and one for people.
const KINDS: [&str; 2] = ["json", "html"];

pub(crate) fn timeline(seconds: &[load_meter::SecondSummary]) -> Vec<Second> {
    let second = |(second, at_s): (&load_meter::SecondSummary, u32)| Second {
        at_s,
        done: second.done,
        not_done: second.not_done,
        unknown: second.unknown,
        p50_us: second.p50_us,
        p99_us: second.p99_us,
        max_us: second.max_us,
    };
    seconds.iter().zip(0..).map(second).collect()
}

/// The report's directory. If it was created for this run and is still empty, it is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct ReportDirectory {
    directory: PathBuf,
    is_new: bool,
}

impl ReportDirectory {
    /// Creates the directory and checks that it is writable, because an error after the run would be too late. An
    /// existing report is renamed to `previous.json` and `previous.html`.
    pub(crate) fn prepare(directory: &Path) -> Result<ReportDirectory, Error> {
        let is_new = !directory.exists();
        std::fs::create_dir_all(directory).map_err(Error::file(directory))?;
        let index = ReportDirectory { directory: directory.to_owned(), is_new };
        tempfile::tempfile_in(directory).map_err(Error::file(directory))?;
        for kind in KINDS {
            let path = directory.join(format!("report.{kind}"));
            match std::fs::rename(&path, directory.join(format!("previous.{kind}"))) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(Error::file(path)(error)),
                _ => {}
            }
        }
        Ok(index)
    }

    /// Writes the report and returns the path of the HTML file.
    pub(crate) fn write(&self, report: &Report) -> Result<PathBuf, Error> {
        let mut path = PathBuf::new();
        for (kind, text) in KINDS.into_iter().zip([report.to_json(), html(report)]) {
            path = self.directory.join(format!("report.{kind}"));
            std::fs::write(&path, text).map_err(Error::file(&path))?;
        }
        Ok(path)
    }
}

impl Drop for ReportDirectory {
    fn drop(&mut self) {
        if self.is_new {
            // Fails if the directory is not empty.
            let _kept = std::fs::remove_dir(&self.directory);
        }
    }
}

/// The command that a report was created with.
///
/// # Errors
/// If the text is not a report.
pub(crate) fn command_of(text: &str) -> Result<String, NotAReport> {
    Report::from_json(text).map(|report| report.command)
}
