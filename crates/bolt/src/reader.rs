//! Reads a file from outside, and trusts nothing in it. Each page is read at most once, so time and memory are bounded by its size.

use crate::layout::*;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const DEPTH_MAX: usize = 64;
const NODE_BYTES_MAX: u64 = 256 << 20;
const PAGE_BYTES: std::ops::RangeInclusive<u64> = 128..=1 << 20;

/// A file, or its bytes.
pub trait ReadAt {
    /// # Errors
    /// If there are not as many bytes.
    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

impl ReadAt for File {
    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }
}

impl ReadAt for &[u8] {
    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        io::Read::read_exact(&mut self.get(offset as usize..).unwrap_or_default(), buffer)
    }
}

/// The number that `bytes` has in this range.
fn number(bytes: &[u8], at: usize, length: usize) -> Result<u64, String> {
    let digits = bytes.get(at..at + length).ok_or("a page is too short")?;
    Ok(digits.iter().rev().fold(0, |number, digit| number << 8 | u64::from(*digit)))
}

/// Gets the flags, the key and the value of a leaf's element.
type Visit<'a, 'f, F> = dyn FnMut(&mut Pages<'f, F>, u64, &[u8], &[u8]) -> Result<(), String> + 'a;

struct Pages<'f, F> {
    file: &'f F,
    bytes: u64,
    page_bytes: u64,
    seen: HashSet<u64>,
}

impl<'f, F: ReadAt> Pages<'f, F> {
    fn bytes_at(&self, offset: u64, length: u64) -> Result<Vec<u8>, String> {
        if length > NODE_BYTES_MAX || offset.saturating_add(length) > self.bytes {
            return Err("a page lies beyond its end".to_owned());
        }
        let mut bytes = vec![0; length as usize];
        self.file.fill(&mut bytes, offset).map(|()| bytes).map_err(|error| error.to_string())
    }

    /// The size of pages, the transaction and the root.
    fn meta(&self, offset: u64) -> Option<(u64, u64, u64)> {
        let meta = self.bytes_at(offset + HEADER_BYTES as u64, META_BYTES as u64 + 8).ok()?;
        let field = |at, length| number(&meta, at, length).ok();
        let is_valid = (field(0, 4)?, field(4, 4)?, field(META_BYTES, 8)?)
            == (MAGIC.into(), VERSION.into(), checksum(&meta[..META_BYTES]));
        Some((field(8, 4)?, field(48, 8)?, field(16, 8)?))
            .filter(|(page_bytes, ..)| is_valid && PAGE_BYTES.contains(page_bytes))
    }

    fn walk(&mut self, page: u64, depth: usize, visit: &mut Visit<'_, 'f, F>) -> Result<(), String> {
        let offset = page.saturating_mul(self.page_bytes);
        let pages = number(&self.bytes_at(offset, HEADER_BYTES as u64)?, 12, 4)? + 1;
        let node = self.bytes_at(offset, pages * self.page_bytes)?;
        if depth > DEPTH_MAX || !(page..page + pages).all(|page| self.seen.insert(page)) {
            return Err("its tree is too deep, or has a page twice".to_owned());
        }
        self.walk_node(&node, depth, visit)
    }

    fn walk_node(&mut self, node: &[u8], depth: usize, visit: &mut Visit<'_, 'f, F>) -> Result<(), String> {
        let (kind, mut free_from) = (number(node, 8, 2)? as u16, 0);
        for at in (0..number(node, 10, 2)? as usize).map(|index| HEADER_BYTES + index * ELEMENT_BYTES) {
            if kind == BRANCH {
                self.walk(number(node, at + 8, 8)?, depth + 1, visit)?;
                continue;
            }
            let [flags, distance, key_bytes, value_bytes] = [0, 4, 8, 12].map(|field| number(node, at + field, 4));
            let (start, key_bytes) = (at + distance? as usize, key_bytes? as usize);
            let end = start + key_bytes + value_bytes? as usize;
            // Elements that overlap could make a small file look huge.
            let data =
                node.get(start..end).filter(|_| kind == LEAF && start >= free_from).ok_or("a page is malformed")?;
            free_from = end;
            visit(self, flags?, &data[..key_bytes], &data[key_bytes..])?;
        }
        if [BRANCH, LEAF].contains(&kind) { Ok(()) } else { Err("a page is malformed".to_owned()) }
    }
}

/// Whether a file of this length begins like one of bbolt.
pub fn is_database(file: &impl ReadAt, bytes: u64) -> bool {
    Pages { file, bytes, page_bytes: 0, seen: HashSet::new() }.meta(0).is_some()
}

/// Gives `visit` the name of each bucket with each of its keys and values, in the order of the file. `bytes` is its length.
///
/// # Errors
/// Why the file is malformed or can't be read, or the error of `visit`.
pub fn read<F: ReadAt>(
    file: &F,
    bytes: u64,
    mut visit: impl FnMut(&[u8], &[u8], &[u8]) -> Result<(), String>,
) -> Result<(), String> {
    let mut pages = Pages { file, bytes, page_bytes: 0, seen: HashSet::new() };
    let first = pages.meta(0).ok_or("it is no file of bbolt")?;
    let root;
    (pages.page_bytes, _, root) =
        pages.meta(first.0).filter(|second| second.0 == first.0).map_or(first, |second| second.max(first));
    pages.walk(root, 0, &mut |pages, flags, name, bucket| {
        let mut visit_key = |_: &mut Pages<'_, F>, flags: u64, key: &[u8], value: &[u8]| {
            if flags & u64::from(IS_BUCKET) == 0 { visit(name, key, value) } else { Ok(()) }
        };
        match number(bucket, 0, 8)? {
            _ if flags & u64::from(IS_BUCKET) == 0 => Err("a key lies outside of all buckets".to_owned()),
            0 => pages.walk_node(bucket.get(BUCKET_BYTES..).unwrap_or_default(), 0, &mut visit_key),
            root => pages.walk(root, 0, &mut visit_key),
        }
    })
}
