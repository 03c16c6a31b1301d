//! One object of an archive: its blocks, their index, and a trailer of fixed size.
//!
//! Each block and the index have a checksum. With a key, each is sealed with AES-256-GCM first. The pack's own key follows from the
//! archive's and a random salt, and the nonce is the offset. So nothing can be changed or moved, and a block can be read alone.

use crate::block::{Block, Chain, Fact};
use crate::error::{Error, random};
use crate::retention::Retention;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use types::{ClusterId, PartitionCount};

pub(crate) const SUFFIX: &str = ".pack";
/// The object that keeps room free for the [upkeep](crate::upkeep).
pub(crate) const RESERVE: &str = ".reserve";
/// The second format has the [moments](crate::Moment) and the witnesses of points, and the last two fields of a [`Label`].
const FORMAT: u32 = 2;
/// The index's length and checksum, the salt, what tells the key, the format, and the checksum of all that.
pub(crate) const TRAILER_BYTES: u64 = 40;
const KEY_BYTES_MIN: usize = 32;

/// Encrypts an archive.
#[derive(Clone)]
pub struct Key(Arc<[u8]>);

impl Key {
    /// # Errors
    /// If it is so short that it could be guessed.
    pub fn new(secret: &[u8]) -> Result<Key, String> {
        let advice = "create one with: head -c 32 /dev/urandom | base64";
        (secret.len() >= KEY_BYTES_MIN)
            .then(|| Key(secret.into()))
            .ok_or(format!("a key has at least {KEY_BYTES_MIN} bytes; {advice}"))
    }

    /// The cipher of one pack, and a mark that tells a wrong key from damage.
    fn derive(&self, salt: &[u8]) -> (LessSafeKey, [u8; 8]) {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let cipher: UnboundKey = secret.expand(&[b"blocks"], &AES_256_GCM).expect("a key is short").into();
        let marker: hmac::Key = secret.expand(&[b"mark"], hmac::HMAC_SHA256).expect("a key is short").into();
        (LessSafeKey::new(cipher), std::array::from_fn(|at| hmac::sign(&marker, &[]).as_ref()[at]))
    }
}

/// The same in all packs of an archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Random. It names the lock of its followers.
    pub(crate) archive: u64,
    pub(crate) cluster: ClusterId,
    pub(crate) partitions: PartitionCount,
}

/// What a pack says about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Label {
    pub(crate) origin: Origin,
    /// The [stamp](crate::Moment) at which it was written, or the first and the last of the packs that it replaces.
    pub(crate) span: (u64, u64),
    /// Points with an earlier stamp have expired.
    pub(crate) horizon: u64,
    /// The packs that were written just before, with their stamps. So a missing one can be named.
    pub(crate) follows: Vec<(u64, String)>,
    pub(crate) retention: Option<Retention>,
    /// The packs that it was merged from. They can be deleted.
    pub(crate) replaces: Vec<String>,
}

/// A label of the first format.
type FirstLabel = (Origin, (u64, u64), u64, Vec<(u64, String)>);

impl Label {
    pub(crate) fn new(origin: Origin, stamp: u64, horizon: u64, retention: Retention) -> Label {
        Label {
            origin,
            span: (stamp, stamp),
            horizon,
            follows: Vec::new(),
            retention: Some(retention),
            replaces: Vec::new(),
        }
    }

    pub(crate) fn covers(&self, stamp: u64) -> bool {
        (self.span.0..=self.span.1).contains(&stamp)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) chain: Chain,
    pub(crate) fact: Fact,
    pub(crate) place: Place,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    offset: u64,
    pub(crate) bytes: u32,
    checksum: u32,
}

impl Place {
    pub(crate) fn range(self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.bytes.into())
    }

    /// Its bytes, if they are among those that were read from the offset `start` on.
    pub(crate) fn within(self, read: &[u8], start: u64) -> Option<&[u8]> {
        let skipped = usize::try_from(self.offset.checked_sub(start)?).ok()?;
        read.get(skipped..)?.get(..self.bytes as usize)
    }
}

pub(crate) fn nonce(offset: u64) -> Nonce {
    Nonce::assume_unique_for_key(std::array::from_fn(|at| offset.to_le_bytes().get(at).copied().unwrap_or(0)))
}

/// The date in a name is only for people.
pub(crate) fn new_name(time_ms: u64, random: u64) -> String {
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(time_ms.min(253_402_300_799_999));
    let time = humantime::format_rfc3339_millis(time).to_string().replace([':', '-'], "");
    format!("{time}-{:08x}{SUFFIX}", random as u32)
}

/// A pack that replaces others begins with the name of the last.
pub(crate) fn name_after(last: &str, random: u64) -> String {
    let stem = last.trim_end_matches(SUFFIX).split('+').next().unwrap_or_default();
    format!("{stem}+{:08x}{SUFFIX}", random as u32)
}

pub(crate) fn is_merged(name: &str) -> bool {
    name.contains('+')
}

pub(crate) fn encode(label: &Label, mut blocks: Vec<Block>, key: Option<&Key>) -> Vec<u8> {
    // So one request reads all that the pack has of a partition.
    blocks.sort_by_key(|block| (block.chain, block.fact.partition()));
    let salt: [u8; 16] = random();
    let (cipher, mark) = key.map(|key| key.derive(&salt)).unzip();
    let mut pack = Vec::with_capacity(blocks.iter().map(|block| block.bytes.len() + 80).sum());
    let mut append = |mut bytes: Vec<u8>| {
        let offset = pack.len() as u64;
        if let Some(cipher) = cipher.as_ref().filter(|_| !bytes.is_empty()) {
            cipher.seal_in_place_append_tag(nonce(offset), Aad::empty(), &mut bytes).expect("a block is short enough");
        }
        pack.extend_from_slice(&bytes);
        Place { offset, bytes: bytes.len() as u32, checksum: crc32c::crc32c(&bytes) }
    };
    let entries: Vec<Entry> =
        blocks.into_iter().map(|Block { chain, fact, bytes }| Entry { chain, fact, place: append(bytes) }).collect();
    let index = append(postcard::to_stdvec(&(label, entries)).expect("a vector grows"));
    let (length, checksum, format) = (index.bytes.to_le_bytes(), index.checksum.to_le_bytes(), FORMAT.to_le_bytes());
    let trailer = [&length[..], &checksum, &salt, &mark.unwrap_or_default(), &format].concat();
    pack.extend_from_slice(&trailer);
    pack.extend(crc32c::crc32c(&trailer).to_le_bytes());
    pack
}

/// Opens the blocks of one pack.
pub(crate) struct Seal {
    pub(crate) name: String,
    cipher: Option<LessSafeKey>,
    format: u32,
}

impl Seal {
    /// Also returns where the index is. `bytes` is the size of the pack.
    pub(crate) fn of_trailer(
        name: &str,
        trailer: &[u8],
        bytes: u64,
        key: Option<&Key>,
    ) -> Result<(Seal, Place), Error> {
        let damaged = || Error::Damaged(name.to_owned());
        let trailer: &[u8; TRAILER_BYTES as usize] = trailer.try_into().map_err(|_| damaged())?;
        let number = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| trailer[at + byte]));
        if crc32c::crc32c(&trailer[..36]) != number(36) || number(32) == 0 {
            return Err(damaged());
        } else if number(32) > FORMAT {
            return Err(Error::NewerFormat);
        }
        let cipher = match (key.map(|key| key.derive(&trailer[8..24])), &trailer[24..32]) {
            (None, [0, 0, 0, 0, 0, 0, 0, 0]) => None,
            (None, _) => return Err(Error::KeyNeeded),
            (Some(_), [0, 0, 0, 0, 0, 0, 0, 0]) => return Err(Error::NotEncrypted),
            (Some((cipher, mark)), stored) if mark == stored => Some(cipher),
            (Some(_), _) => return Err(Error::WrongKey),
        };
        let offset = bytes.checked_sub(TRAILER_BYTES + u64::from(number(0))).ok_or_else(damaged)?;
        Ok((
            Seal { name: name.to_owned(), cipher, format: number(32) },
            Place { offset, bytes: number(0), checksum: number(4) },
        ))
    }

    pub(crate) fn damaged(&self) -> Error {
        Error::Damaged(self.name.clone())
    }

    pub(crate) fn open(&self, place: Place, mut bytes: Vec<u8>) -> Result<Vec<u8>, Error> {
        if bytes.len() != place.bytes as usize || crc32c::crc32c(&bytes) != place.checksum {
            return Err(self.damaged());
        }
        if let Some(cipher) = self.cipher.as_ref().filter(|_| !bytes.is_empty()) {
            let length =
                cipher.open_in_place(nonce(place.offset), Aad::empty(), &mut bytes).map_err(|_| self.damaged())?.len();
            bytes.truncate(length);
        }
        Ok(bytes)
    }
}

/// A pack whose index was read.
pub(crate) struct Pack {
    pub(crate) seal: Seal,
    pub(crate) bytes: u64,
    pub(crate) label: Label,
    pub(crate) entries: Vec<Entry>,
}

impl Pack {
    pub(crate) fn of_index(seal: Seal, place: Place, index: Vec<u8>) -> Result<Pack, Error> {
        let index = seal.open(place, index)?;
        let decoded = if seal.format == FORMAT {
            postcard::from_bytes::<(Label, Vec<Entry>)>(&index)
        } else {
            postcard::from_bytes::<(FirstLabel, Vec<Entry>)>(&index).map(
                |((origin, span, horizon, follows), entries)| {
                    (Label { origin, span, horizon, follows, retention: None, replaces: Vec::new() }, entries)
                },
            )
        };
        let (label, entries) = decoded.map_err(|_| seal.damaged())?;
        if entries.iter().any(|entry| entry.place.range().end > place.offset) {
            return Err(seal.damaged());
        }
        Ok(Pack { seal, bytes: place.range().end + TRAILER_BYTES, label, entries })
    }

    pub(crate) fn name(&self) -> &str {
        &self.seal.name
    }

    /// All blocks, from all bytes of the pack.
    pub(crate) fn blocks(&self, bytes: &[u8]) -> impl Iterator<Item = Result<Block, Error>> {
        self.entries.iter().map(move |Entry { chain, fact, place }| {
            let stored = place.within(bytes, 0).unwrap_or_default();
            Ok(Block { chain: *chain, fact: fact.clone(), bytes: self.seal.open(*place, stored.to_vec())? })
        })
    }
}
