//! The bytes of a file or a pipe, which an import reads more than once.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use tempfile::SpooledTempFile;

/// A shorter pipe needs no `TMPDIR`.
const COPY_IN_MEMORY_BYTES_MAX: usize = 16 << 20;

pub(super) enum Input {
    File {
        file: File,
        start: u64,
    },
    /// What is read from the pipe is copied, so a mistake near its beginning is found without waiting for its end.
    Pipe {
        /// `None` after its end. A terminal would wait for more.
        pipe: Option<File>,
        /// Its file has no name, so nothing is left of it after a crash.
        copy: SpooledTempFile,
    },
}

impl Input {
    /// Also returns the number of bytes, unless it is a pipe.
    pub(super) fn new(mut file: File) -> io::Result<(Input, Option<u64>)> {
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Ok((Input::Pipe { pipe: Some(file), copy: SpooledTempFile::new(COPY_IN_MEMORY_BYTES_MAX) }, None));
        }
        let start = file.stream_position()?;
        Ok((Input::File { file, start }, Some(metadata.len().saturating_sub(start))))
    }

    pub(super) fn rewind(&mut self) -> io::Result<()> {
        match self {
            Input::File { file, start } => file.seek(SeekFrom::Start(*start)).map(drop),
            Input::Pipe { copy, .. } => copy.rewind(),
        }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (pipe, copy) = match self {
            Input::File { file, .. } => return file.read(buffer),
            Input::Pipe { pipe, copy } => (pipe, copy),
        };
        let copied = copy.read(buffer)?;
        let Some(open) = pipe.as_mut().filter(|_| copied == 0 && !buffer.is_empty()) else { return Ok(copied) };
        let count = open.read(buffer)?;
        if count == 0 {
            *pipe = None;
        }
        copy.write_all(&buffer[..count]).map_err(|error| {
            let directory = std::env::temp_dir();
            io::Error::other(format!(
                "its copy can't be kept in {}: {error}; set TMPDIR, or import a file instead of a pipe",
                directory.display()
            ))
        })?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::OwnedFd;

    #[test]
    fn a_pipe_is_read_again_also_beyond_its_memory() {
        for length in [5, COPY_IN_MEMORY_BYTES_MAX + 5] {
            let (reader, mut writer) = io::pipe().unwrap();
            let bytes = b"01234".repeat(length / 5);
            let sent = bytes.clone();
            std::thread::spawn(move || writer.write_all(&sent));
            let (mut input, size) = Input::new(OwnedFd::from(reader).into()).unwrap();
            assert_eq!(size, None);
            input.read_exact(&mut [0; 2]).unwrap();
            for _ in 0..2 {
                let mut read = Vec::new();
                input.rewind().and_then(|()| input.read_to_end(&mut read)).unwrap();
                assert!(read == bytes, "{} of {} bytes", read.len(), bytes.len());
            }
        }
    }
}
