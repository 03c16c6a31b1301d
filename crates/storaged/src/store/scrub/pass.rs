//! One step of a pass: reads a few megabytes of the store or of the write-ahead log.

use super::Scrub;
use super::record::{Damage, Position};
use engine::EngineError;
use std::io::ErrorKind;
use wal::{SegmentCheck, SegmentNumber, WalError};

pub(super) struct Step {
    pub(super) read_bytes: u64,
    /// `None` at the end of the pass.
    pub(super) next: Option<Position>,
    pub(super) damage: Option<Damage>,
    /// The segment that the next step continues with.
    pub(super) segment: Option<SegmentCheck>,
}

/// Reads the next piece at `position`. Blocks. `segment` comes from the previous step.
///
/// # Errors
/// Why the read has failed, if the failure is no sign of damaged data.
pub(super) fn step(scrub: &Scrub, position: Position, segment: Option<SegmentCheck>) -> Result<Step, String> {
    match position {
        Position::Store(position) => read_store(scrub, &position).map_err(|error| error.to_string()),
        Position::Log { next, last } => read_log(scrub, (next, last), segment).map_err(|error| error.to_string()),
    }
}

fn read_store(scrub: &Scrub, position: &[u8]) -> Result<Step, EngineError> {
    if position.is_empty() {
        scrub.engine.checkpoint()?;
    }
    let (read_bytes, next, what) = match scrub.engine.verify_step(position) {
        Ok(step) => (step.read_bytes, step.next, None),
        // The rest of the store can wait: the repair reads all of it.
        Err(error) => (0, None, Some(error.damage().ok_or(error)?)),
    };
    let log = scrub.log.writer().counters();
    let next = next.map_or(Position::Log { next: log.first_segment.0, last: log.current_segment.0 }, Position::Store);
    Ok(Step { read_bytes, next: Some(next), damage: what.map(|what| Damage { what, segment: None }), segment: None })
}

fn read_log(scrub: &Scrub, (number, last): (u64, u64), begun: Option<SegmentCheck>) -> Result<Step, WalError> {
    let frames = || scrub.log.writer().durable_frames(SegmentNumber(number));
    let read = || {
        let Some(frames) = frames() else { return Ok(None) };
        let (files, directory) = (scrub.environment.log_files.as_ref(), scrub.data_dir.join("wal"));
        let mut check =
            begun.map_or_else(|| SegmentCheck::begin(files, &directory, SegmentNumber(number), frames), Ok)?;
        Ok(check.step()?.map(|read_bytes| (read_bytes, check)))
    };
    let what = match read() {
        Ok(Some((read_bytes, check))) => {
            let next = Some(Position::Log { next: number, last });
            return Ok(Step { read_bytes, next, damage: None, segment: Some(check) });
        }
        Ok(None) => None,
        // The segment was released while it was read.
        Err(_) if frames().is_none() => None,
        Err(WalError::Damaged { file, offset, what }) => Some(format!("{} at byte {offset}: {what}", file.display())),
        Err(WalError::Io { file, source, .. }) if is_lost(&source) => Some(format!("{}: {source}", file.display())),
        Err(error) => return Err(error),
    };
    let next = (number < last).then_some(Position::Log { next: number + 1, last });
    Ok(Step { read_bytes: 0, next, damage: what.map(|what| Damage { what, segment: Some(number) }), segment: None })
}

fn is_lost(error: &std::io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}
