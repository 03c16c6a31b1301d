//! The numbers of the format.

/// A page's ID, its kind, the number of its elements, and how many more pages it takes.
pub(crate) const HEADER_BYTES: usize = 16;
/// In a leaf: flags, the distance to the key, and the lengths of key and value. In a branch: the distance, the length, and a page.
pub(crate) const ELEMENT_BYTES: usize = 16;
/// A bucket's root page and a counter. If the root is 0, its only leaf follows.
pub(crate) const BUCKET_BYTES: usize = 16;

pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(crate) const FREE_LIST: u16 = 0x10;
/// The flag of a leaf's element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 0x01;

pub(crate) const MAGIC: u32 = 0xed0c_daed;
pub(crate) const VERSION: u32 = 2;
/// Of a meta page, after the header and before the checksum.
pub(crate) const META_BYTES: usize = 56;

/// FNV-1a.
pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
