//! Writes a new file from front to back. Its first page names its last, so the buckets are gone through twice.

use crate::layout::*;
use std::io::{self, Write};

/// Two meta pages, and an empty list of free ones.
const FIRST_PAGES: u64 = 3;
const BRANCH_ELEMENTS: usize = 100;

/// A name, and the keys in their order with their values. Buckets must be in order, too.
pub type Bucket<'a> = (&'static str, Box<dyn Iterator<Item = (Vec<u8>, Vec<u8>)> + 'a>);

/// The size of a file, and where its root is.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    page_bytes: usize,
    pages: u64,
    root: u64,
}

struct Pages<W> {
    out: W,
    page_bytes: usize,
    next: u64,
}

/// The first key of a node, and its page.
type Child = (Vec<u8>, u64);

impl<W: Write> Pages<W> {
    fn write(&mut self, kind: u16, count: usize, body: &[u8]) -> io::Result<u64> {
        let (id, pages) = (self.next, (HEADER_BYTES + body.len()).div_ceil(self.page_bytes));
        let header = [
            &id.to_le_bytes()[..],
            &kind.to_le_bytes(),
            &(count as u16).to_le_bytes(),
            &(pages as u32 - 1).to_le_bytes(),
        ];
        let mut node = [&header.concat(), body].concat();
        node.resize(pages * self.page_bytes, 0);
        self.next += pages as u64;
        self.out.write_all(&node).map(|()| id)
    }

    fn leaf(&mut self, flags: u32, entries: &[(Vec<u8>, Vec<u8>)]) -> io::Result<Child> {
        let (mut elements, mut data) = (Vec::new(), Vec::new());
        for (key, value) in entries {
            let distance = entries.len() * ELEMENT_BYTES - elements.len() + data.len();
            elements
                .extend([flags, distance as u32, key.len() as u32, value.len() as u32].map(u32::to_le_bytes).concat());
            data.extend_from_slice(key);
            data.extend_from_slice(value);
        }
        elements.extend(data);
        Ok((
            entries.first().map(|(key, _)| key.clone()).unwrap_or_default(),
            self.write(LEAF, entries.len(), &elements)?,
        ))
    }

    fn branch(&mut self, children: &[Child]) -> io::Result<Child> {
        let (mut elements, mut data) = (Vec::new(), Vec::new());
        for (key, page) in children {
            let distance = children.len() * ELEMENT_BYTES - elements.len() + data.len();
            elements.extend([distance as u32, key.len() as u32].map(u32::to_le_bytes).concat());
            elements.extend(page.to_le_bytes());
            data.extend_from_slice(key);
        }
        elements.extend(data);
        Ok((children[0].0.clone(), self.write(BRANCH, children.len(), &elements)?))
    }

    /// Returns its root.
    fn tree(&mut self, flags: u32, entries: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> io::Result<u64> {
        let (mut level, mut leaf, mut bytes) = (Vec::new(), Vec::new(), HEADER_BYTES);
        for entry in entries {
            let entry_bytes = ELEMENT_BYTES + entry.0.len() + entry.1.len();
            if !leaf.is_empty() && bytes + entry_bytes > self.page_bytes {
                level.push(self.leaf(flags, &std::mem::take(&mut leaf))?);
                bytes = HEADER_BYTES;
            }
            bytes += entry_bytes;
            leaf.push(entry);
        }
        level.push(self.leaf(flags, &leaf)?);
        while level.len() > 1 {
            // Equal shares, because bbolt fails at a branch with a single child.
            let (children, count) = (level.len(), level.len().div_ceil(BRANCH_ELEMENTS));
            let shares = (0..count).map(|at| &level[at * children / count..(at + 1) * children / count]);
            level = shares.map(|children| self.branch(children)).collect::<io::Result<_>>()?;
        }
        Ok(level[0].1)
    }

    fn buckets(&mut self, buckets: Vec<Bucket<'_>>) -> io::Result<u64> {
        let mut roots = Vec::new();
        for (name, entries) in buckets {
            roots.push((name.into(), [self.tree(0, entries)?, 0].map(u64::to_le_bytes).concat()));
        }
        self.tree(IS_BUCKET, roots.into_iter())
    }
}

impl Plan {
    /// `page_bytes` is a power of two, usually 4096.
    pub fn of(buckets: Vec<Bucket<'_>>, page_bytes: usize) -> Plan {
        let mut pages = Pages { out: io::sink(), page_bytes, next: FIRST_PAGES };
        let root = pages.buckets(buckets).expect("a sink takes everything");
        Plan { page_bytes, pages: pages.next, root }
    }

    pub fn bytes(&self) -> u64 {
        self.pages * self.page_bytes as u64
    }

    /// The buckets must be the same as for the plan.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn write(&self, buckets: Vec<Bucket<'_>>, out: impl Write) -> io::Result<()> {
        let mut pages = Pages { out, page_bytes: self.page_bytes, next: 0 };
        for transaction in 0..2 {
            let mut meta = [MAGIC, VERSION, self.page_bytes as u32, 0].map(u32::to_le_bytes).concat();
            meta.extend([self.root, 0, FIRST_PAGES - 1, self.pages, transaction].map(u64::to_le_bytes).concat());
            meta.extend(checksum(&meta).to_le_bytes());
            pages.write(META, 0, &meta)?;
        }
        pages.write(FREE_LIST, 0, &[])?;
        assert_eq!(pages.buckets(buckets)?, self.root, "the buckets have changed");
        Ok(())
    }
}
