//! A file whose writes go straight to the disk, past the page cache. That saves a third of the CPU time of each sync, and
//! the log, which is read only at startup, no longer pushes other data out of memory.
//!
//! A direct write must cover whole pages, in the file and in memory. A frame ends with its page, but may begin in the middle of
//! one. The rest of that page is then written again, unchanged, just as the page cache would do.
//!
//! All other writes, and all writes on a file system that has no direct ones, go through the page cache. Either kind is
//! durable only after [`File::sync_data`].

use crate::files::File;
use crate::format::PAGE_BYTES;
use std::cell::RefCell;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Once;

const PAGE: usize = PAGE_BYTES as usize;
/// A longer write is made in pieces, so that the buffer stays small.
const PIECE_BYTES: usize = 256 << 10;
/// A larger buffer is not kept. Otherwise each segment would hold on to the one that has filled it.
const KEPT_BYTES_MAX: usize = PIECE_BYTES;

pub(crate) struct DirectFile {
    cached: fs::File,
    /// `None` if the file system refuses direct writes.
    direct: RefCell<Option<DirectWriter>>,
}

struct DirectWriter {
    file: fs::File,
    /// Has a page more than it needs, so that a part of it is aligned.
    buffer: Vec<u8>,
    /// The offset and content of the last page of the last write. The next frame usually begins there.
    last_page: Option<u64>,
    last_content: Vec<u8>,
}

impl DirectFile {
    /// `cached` is the file at `path`, open for reading and writing.
    pub(crate) fn new(cached: fs::File, path: &Path) -> DirectFile {
        let writer = |file| DirectWriter { file, buffer: Vec::new(), last_page: None, last_content: Vec::new() };
        DirectFile { cached, direct: RefCell::new(open_direct(path).map(writer)) }
    }
}

#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> Option<fs::File> {
    use rustix::fs::{Mode, OFlags, open};
    let opened = open(path, OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty());
    opened.inspect_err(|error| report_refusal(&(*error).into())).ok().map(fs::File::from)
}

#[cfg(not(target_os = "linux"))]
fn open_direct(_: &Path) -> Option<fs::File> {
    None
}

fn report_refusal(error: &io::Error) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| tracing::info!(%error, "the log is written through the page cache: direct writes are refused"));
}

impl DirectWriter {
    /// `bytes` end with a page.
    fn write(&mut self, cached: &fs::File, mut bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut kept = (offset % PAGE_BYTES) as usize;
        let mut start = offset - kept as u64;
        if self.last_page.take() != Some(start) && kept > 0 {
            self.last_content = vec![0; kept];
            File::read_at(cached, &mut self.last_content, start)?;
        }
        while !bytes.is_empty() {
            let (piece, rest) = bytes.split_at(bytes.len().min(PIECE_BYTES - kept));
            let pages = if kept == 0 && piece.as_ptr().addr().is_multiple_of(PAGE) {
                piece
            } else {
                let pages = aligned(&mut self.buffer, kept + piece.len());
                pages[..kept].copy_from_slice(&self.last_content[..kept]);
                pages[kept..].copy_from_slice(piece);
                pages
            };
            self.file.write_all_at(pages, start)?;
            start += pages.len() as u64;
            if rest.is_empty() {
                self.last_content.clear();
                self.last_content.extend_from_slice(&pages[pages.len() - PAGE..]);
                self.last_page = Some(start - PAGE_BYTES);
            }
            (bytes, kept) = (rest, 0);
        }
        if self.buffer.len() > KEPT_BYTES_MAX {
            self.buffer = Vec::new();
        }
        Ok(())
    }
}

/// A part of `buffer` with this length that begins with a page of the memory. Such bytes are written without a copy.
pub(crate) fn aligned(buffer: &mut Vec<u8>, length: usize) -> &mut [u8] {
    if buffer.len() < length + PAGE {
        *buffer = vec![0; length.next_power_of_two() + PAGE];
    }
    let skipped = buffer.as_ptr().addr().wrapping_neg() % PAGE;
    &mut buffer[skipped..skipped + length]
}

impl File for DirectFile {
    fn length(&self) -> io::Result<u64> {
        self.cached.length()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        File::read_at(&self.cached, buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut direct = self.direct.borrow_mut();
        if let Some(writer) = direct.as_mut() {
            if (offset + bytes.len() as u64).is_multiple_of(PAGE_BYTES) {
                match writer.write(&self.cached, bytes, offset) {
                    // The kernel has refused the request, perhaps because the disk has larger blocks. No write has failed.
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                        report_refusal(&error);
                        *direct = None;
                    }
                    outcome => return outcome,
                }
            } else {
                writer.last_page = None;
            }
        }
        self.cached.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.cached.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use crate::{Files, RealFiles};

    /// Guards against a frame that damages the acknowledged ones in its first page.
    #[test]
    fn a_write_leaves_the_rest_of_its_page_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("segment");
        let mut expected = vec![1; 1 << 20];
        RealFiles.create(&path).unwrap().write_at(&expected, 0).unwrap();
        if super::open_direct(&path).is_none() {
            doubles::report_skipped(
                "direct_file::tests::a_write_leaves_the_rest_of_its_page_unchanged",
                "a file system with direct writes (it only writes through the page cache)",
            );
        }
        let file = RealFiles.open(&path).unwrap();
        let after_opening = 512..4096;
        let in_the_last_page = [1024..8192, 4608..8192];
        let through_the_cache = [4096..4700, 5120..8192];
        let in_pieces = [7680..600 << 10, (599 << 10)..(600 << 10)];
        let further_back = 2048..4096;
        let after_whole_pages = [0..12288, 9000..12288];
        let writes = [
            &[after_opening][..],
            &in_the_last_page,
            &through_the_cache,
            &in_pieces,
            &[further_back],
            &after_whole_pages,
        ];
        let mut buffer = Vec::new();
        for (number, range) in writes.concat().into_iter().enumerate() {
            // Some of these need no copy.
            let bytes = super::aligned(&mut buffer, range.len());
            bytes.iter_mut().zip(range.clone()).for_each(|(byte, at)| *byte = (at / 512 + 7 * number) as u8);
            file.write_at(bytes, range.start as u64).unwrap();
            expected[range.clone()].copy_from_slice(bytes);
            assert!(std::fs::read(&path).unwrap() == expected, "after writing {range:?}");
        }
    }
}
